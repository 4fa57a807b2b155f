//! Resolves host names independently of connection attempts.
//!
//! With one dead name server, a lookup takes five seconds or more, which exceeds the connect
//! timeout. Each lookup therefore runs to completion on its own thread, even if its callers give
//! up. If a refresh is slow or fails, the last good addresses are used.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::sync::{Arc, LazyLock, Mutex, PoisonError};
use std::time::{Duration, Instant};

use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use tokio::sync::watch;

/// How long a connection waits for a refresh when cached addresses exist.
const REFRESH_MAX: Duration = Duration::from_millis(100);

/// How long a result is used without a refresh.
const FRESH: Duration = Duration::from_secs(1);

/// The system's function for looking up a host.
type Lookup = fn(&str) -> std::io::Result<Vec<IpAddr>>;

/// A caching resolver, for programs that connect to nodes themselves. Clones share the cache.
#[derive(Clone, Debug)]
pub struct Names {
    hosts: Arc<Mutex<BTreeMap<String, watch::Sender<Host>>>>,
    lookup: Lookup,
    fresh: Duration,
}

/// The cache entry for one host.
#[derive(Clone, Debug, Default)]
struct Host {
    /// The result of the last successful lookup.
    good: Option<Vec<IpAddr>>,
    found_at: Option<Instant>,
    /// Why the last lookup failed.
    problem: Option<String>,
    /// A lookup is in progress.
    is_asked: bool,
}

fn look_up(host: &str) -> std::io::Result<Vec<IpAddr>> {
    Ok((host, 0).to_socket_addrs()?.map(|address| address.ip()).collect())
}

impl Names {
    /// The process-wide resolver.
    #[must_use]
    pub fn shared() -> Self {
        static SHARED: LazyLock<Names> = LazyLock::new(|| Names::new(look_up, FRESH));
        SHARED.clone()
    }

    fn new(lookup: Lookup, fresh: Duration) -> Self {
        Self { hosts: Arc::default(), lookup, fresh }
    }

    /// The addresses of a host. The port is not part of them.
    ///
    /// # Errors
    /// The lookup failed and no earlier result is cached.
    pub async fn addresses(&self, host: &str) -> std::io::Result<Vec<IpAddr>> {
        if let Ok(address) = host.trim_matches(['[', ']']).parse() {
            return Ok(vec![address]);
        }
        let mut news = self.ask(host)?;
        let old = news.borrow().good.clone();
        let answered = news.wait_for(|host| !host.is_asked);
        let answer = match old {
            None => answered.await.ok().map(|host| host.clone()),
            Some(_) => match tokio::time::timeout(REFRESH_MAX, answered).await {
                Ok(Ok(host)) => Some(host.clone()),
                Ok(Err(_)) | Err(_) => None,
            },
        };
        let (found, problem) = answer.map_or((None, None), |host| (host.good, host.problem));
        found.or(old).ok_or_else(|| {
            std::io::Error::other(
                problem.unwrap_or_else(|| format!("{host} could not be resolved")),
            )
        })
    }

    /// Starts a lookup, unless one is in progress or the cached result is fresh.
    fn ask(&self, host: &str) -> std::io::Result<watch::Receiver<Host>> {
        let mut hosts = self.hosts.lock().unwrap_or_else(PoisonError::into_inner);
        let sender = hosts.entry(host.to_owned()).or_default();
        let is_due = sender.send_if_modified(|host| {
            let is_fresh = host.found_at.is_some_and(|found_at| found_at.elapsed() < self.fresh);
            !is_fresh && !std::mem::replace(&mut host.is_asked, true)
        });
        if is_due {
            let (answers, host, lookup) = (sender.clone(), host.to_owned(), self.lookup);
            // A blocking task on the runtime would delay process exit until the lookup returns.
            let started = std::thread::Builder::new().name("names".into()).spawn(move || {
                let found = lookup(&host);
                answers.send_modify(|host| {
                    host.is_asked = false;
                    match found {
                        Ok(found) => {
                            (host.good, host.problem) = (Some(found), None);
                            host.found_at = Some(Instant::now());
                        }
                        Err(error) => host.problem = Some(error.to_string()),
                    }
                });
            });
            if let Err(error) = started {
                sender.send_modify(|host| host.is_asked = false);
                return Err(error);
            }
        }
        Ok(sender.subscribe())
    }
}

impl Resolve for Names {
    fn resolve(&self, name: Name) -> Resolving {
        let names = self.clone();
        Box::pin(async move {
            let found = names.addresses(name.as_str()).await?;
            let found: Addrs = Box::new(found.into_iter().map(|ip| SocketAddr::new(ip, 0)));
            Ok(found)
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    const OLD: [u8; 4] = [127, 0, 0, 1];
    const NEW: [u8; 4] = [127, 0, 0, 2];

    /// Each look-up takes the next answer from here. `None` stands for an error.
    static ANSWERS: Mutex<Option<mpsc::Receiver<Option<[u8; 4]>>>> = Mutex::new(None);

    fn answer(_: &str) -> std::io::Result<Vec<IpAddr>> {
        let answers = ANSWERS.lock().expect("no test panicked");
        let next = answers.as_ref().and_then(|answers| answers.recv().ok()).flatten();
        next.map(|ip| vec![ip.into()]).ok_or_else(|| std::io::Error::other("no such host"))
    }

    #[tokio::test]
    async fn the_last_good_address_is_used_while_name_servers_are_silent() {
        let (say, answers) = mpsc::channel();
        *ANSWERS.lock().expect("no test panicked") = Some(answers);
        let names = Names::new(answer, Duration::ZERO);

        say.send(None).expect("it is read");
        assert!(names.addresses("node").await.is_err());
        // A connection gives up before the first answer, and the next one has it.
        let given_up = tokio::time::timeout(Duration::from_millis(20), names.addresses("node"));
        assert!(given_up.await.is_err());
        say.send(Some(OLD)).expect("it is read");
        assert_eq!(names.addresses("node").await.expect("found"), [IpAddr::from(OLD)]);

        // Nobody answers now. Then the host has moved, and then the name servers fail.
        assert_eq!(names.addresses("node").await.expect("known"), [IpAddr::from(OLD)]);
        say.send(Some(NEW)).expect("it is read");
        let mut news = names.ask("node").expect("a thread");
        news.wait_for(|host| host.good == Some(vec![NEW.into()])).await.expect("it is told");
        say.send(None).expect("it is read");
        assert_eq!(names.addresses("node").await.expect("known"), [IpAddr::from(NEW)]);
    }
}

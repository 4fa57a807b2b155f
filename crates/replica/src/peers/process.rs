//! The headers and requests by which a member is told from a copy; see [`engine::ProcessTable`].

use std::io::{self, ErrorKind};
use std::time::Duration;

use futures_util::future::join_all;
use reqwest::header::{HeaderMap, HeaderValue};
use tokio::time::{sleep, timeout};

use super::Peers;
use engine::{Process, Refusal};
use raft::types::Term;

/// Header on requests of peers, and on the response to a probe: the [`Process`] that sent it.
pub const PROCESS: &str = "mmapd-process";
/// Header on a refusal, and on the refused process's report: where the member responds.
const ORIGINAL: &str = "mmapd-original-url";
/// Header on a refusal: see [`Refusal::confirmed_in`].
const TERM: &str = "mmapd-original-term";

/// How long a member's address may be silent before the member counts as moved.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
const PROBE_PAUSE: Duration = Duration::from_millis(100);
/// A refused process exits after about this time.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) fn process_in(headers: &HeaderMap) -> Option<Process> {
    Process::parse(headers.get(PROCESS)?.to_str().ok()?)
}

/// The headers that carry a refusal.
#[must_use]
pub fn refusal_headers(refusal: &Refusal) -> HeaderMap {
    let mut headers = HeaderMap::new();
    if let Ok(address) = HeaderValue::from_str(&refusal.address) {
        headers.insert(ORIGINAL, address);
    }
    if let Some(term) = refusal.confirmed_in {
        headers.insert(TERM, term.0.into());
    }
    headers
}

/// Reads the result of [`refusal_headers`].
#[must_use]
pub fn refusal_in(headers: &HeaderMap) -> Option<Refusal> {
    let address = headers.get(ORIGINAL)?.to_str().ok()?.to_owned();
    let confirmed_in = headers.get(TERM).and_then(|it| it.to_str().ok()?.parse().ok()).map(Term);
    settings::url_problem(&address).is_none().then_some(Refusal { address, confirmed_in })
}

fn is_connection_refused(error: &(dyn std::error::Error + 'static)) -> bool {
    let mut causes = std::iter::successors(Some(error), |error| (*error).source());
    causes.any(|it| {
        it.downcast_ref::<io::Error>().is_some_and(|it| it.kind() == ErrorKind::ConnectionRefused)
    })
}

impl Peers {
    /// The process that responds at `url`. With `retries`, only a refused connection or another
    /// server's response ends the probe before its timeout.
    pub async fn probe_process(&self, url: &str, retries: bool) -> Option<Process> {
        let client = self.inner.client.separate();
        let probe = async {
            loop {
                match client.post(format!("{url}/v1/raft/process")).send().await {
                    Ok(response) if !response.status().is_server_error() => {
                        return process_in(response.headers());
                    }
                    Err(error) if is_connection_refused(&error) => return None,
                    Ok(_) | Err(_) if retries => sleep(PROBE_PAUSE).await,
                    Ok(_) | Err(_) => return None,
                }
            }
        };
        timeout(PROBE_TIMEOUT, probe).await.ok().flatten()
    }

    /// Tells all peers that this process was refused. They raise the alarm only then, because a
    /// refused request may also be a late one of a process that has exited.
    pub async fn report_refusal(&self, refusal: &Refusal) {
        let reports = self.all().into_iter().map(|peer| {
            let request = peer.link.requests.post(format!("{}/v1/raft/process", peer.url));
            let request = peer.link.requests.with_sender(request, &self.inner.introduction);
            request.headers(refusal_headers(refusal)).timeout(REPORT_TIMEOUT).send()
        });
        join_all(reports).await;
    }
}

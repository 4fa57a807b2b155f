//! `mmapctl login` and `mmapctl context`: saved endpoints and credentials.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::time::timeout;

use super::credentials::{self, read_pem_file};
use super::{ATTEMPT, CONNECT_TIMEOUT, Common, Failure, Output, check_same_cluster, show, whoami};
use api::node_url;
use api::text::{read_pem, read_text};
use client::{Client, ClusterCa, url_without_user};

const DEFAULT_ENDPOINT: &str = "http://127.0.0.1:3001";
const FILE: &str = "contexts.json";
/// How often ordinary commands ask for the members, and how long any command waits for them.
const LEARN_INTERVAL: Duration = Duration::from_mins(1);
const LEARN_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Default, Deserialize, Serialize)]
struct Saved {
    current: Option<String>,
    contexts: BTreeMap<String, Context>,
}

#[derive(Clone, Deserialize, Serialize)]
struct Context {
    endpoints: Vec<String>,
    /// In PEM; empty without TLS.
    ca: String,
    token: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    token_command: Option<String>,
    cert: Option<PathBuf>,
    key: Option<PathBuf>,
    /// The CA and the endpoints came from the cluster, so a later login refreshes them.
    discovered: bool,
    /// The endpoints were once all members, so they follow the membership.
    #[serde(default)]
    follows_members: bool,
    /// The endpoints that were added since the login. They may be unreachable from here.
    #[serde(default)]
    learned: Vec<String>,
    /// Where the saved credentials could list the members at the login.
    member_source: Option<MemberSource>,
}

#[derive(Clone, Copy, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
enum MemberSource {
    /// Any caller can read it, but only a cluster with its own CA has one.
    Roster,
    /// Raft's membership, which needs a permission.
    Raft,
}

impl Context {
    /// Makes the endpoints equal to the members. Returns `None` and changes nothing if the context names
    /// anything else, such as a load balancer.
    fn follow(&mut self, members: &[String]) -> Option<()> {
        let is_member = |url: &String| members.contains(url);
        if !(self.discovered || self.follows_members || self.endpoints.iter().all(is_member)) {
            return None;
        }
        // The credentials stay with the cluster that got them before, and with its scheme.
        let kept = self.endpoints.iter().find(|url| is_member(url))?;
        let scheme = format!("{}://", kept.split_once("://")?.0);
        // Commands for a single node use the first endpoint, so the order is kept.
        self.endpoints.retain(is_member);
        self.learned.retain(is_member);
        for url in members {
            if url.starts_with(&scheme) && !self.endpoints.contains(url) {
                self.endpoints.push(url.clone());
                self.learned.push(url.clone());
            }
        }
        self.follows_members = true;
        Some(())
    }

    fn member_source(&self) -> Option<MemberSource> {
        if self.discovered { Some(MemberSource::Roster) } else { self.member_source }
    }

    async fn member_urls(
        &self,
        client: &Client,
        source: MemberSource,
    ) -> Result<Vec<String>, client::Error> {
        if let MemberSource::Roster = source {
            return Ok(client.ca().await?.endpoints);
        }
        let members = client.members().await?.members.into_iter();
        // Nothing may ever have responded at a learner's address, so it gets no credentials.
        let proven = members.filter(|it| it.voter || self.endpoints.contains(&it.url));
        Ok(proven.map(|it| it.url).collect())
    }

    /// Adds the other members at a login, or warns if the context may depend on one of several nodes.
    async fn add_members(&mut self, client: &Client) {
        let list = async |source| self.member_urls(client, source).await.map(|urls| (source, urls));
        let listed = timeout(ATTEMPT, async {
            if self.endpoints.iter().all(|url| url.starts_with("https://")) {
                match list(MemberSource::Roster).await {
                    Err(error) if !error.is_retryable() => {}
                    listed => return listed,
                }
            }
            list(MemberSource::Raft).await
        });
        let why = match listed.await {
            Ok(Ok((source, members))) => {
                self.member_source = Some(source);
                self.follow(&members);
                if members.len() < 2 {
                    return;
                }
                format!("the members have other URLs: {}", members.join(","))
            }
            Ok(Err(error)) => format!("the members cannot be listed: {error}"),
            Err(_) => "the cluster did not list its members in time".to_owned(),
        };
        if self.endpoints.len() == 1 {
            show::aside(&format!(
                "warning: saved only one endpoint, because {}. Unless it is a load balancer or the \
                 only node, log in again with --endpoint URL1,URL2,URL3",
                show::text(why.as_bytes())
            ));
        }
    }
}

fn directory() -> Option<PathBuf> {
    let path = |name| std::env::var_os(name).map(PathBuf::from).filter(|it| it.is_absolute());
    Some(path("XDG_CONFIG_HOME").or_else(|| Some(path("HOME")?.join(".config")))?.join("mmapd"))
}

impl Saved {
    fn load() -> Result<Self, Failure> {
        let Some(path) = directory().map(|it| it.join(FILE)).filter(|it| it.exists()) else {
            return Ok(Self::default());
        };
        let failed = |why: String| Failure::usage(format!("{}: {why}", path.display()));
        let bytes = fs::read(&path).map_err(|error| failed(error.to_string()))?;
        let text = read_text(&bytes).map_err(|why| failed(why.to_string()))?;
        // The parser's message could quote a token.
        serde_json::from_str(&text).map_err(|error| {
            failed(format!("line {} is invalid; fix or delete the file", error.line()))
        })
    }

    /// Changes the file atomically. Only its owner can read it.
    fn update(change: impl FnOnce(&mut Self) -> Result<(), Failure>) -> Result<(), Failure> {
        let dir = directory().ok_or_else(|| Failure::usage("set HOME or XDG_CONFIG_HOME"))?;
        let failed = |error: io::Error| Failure::other(format!("{}: {error}", dir.display()));
        DirBuilder::new().recursive(true).mode(0o700).create(&dir).map_err(failed)?;
        let lock = File::open(&dir).map_err(failed)?;
        // Best effort: NFS cannot lock a directory.
        let _ = lock.lock();
        let mut saved = Self::load()?;
        change(&mut saved)?;
        let text = serde_json::to_vec_pretty(&saved).map_err(|error| failed(error.into()))?;
        files::write(&dir.join(FILE), &text).map_err(failed)
    }

    fn get(&mut self, name: &str) -> Result<&mut Context, Failure> {
        self.contexts.get_mut(name).ok_or_else(|| {
            Failure::usage("no such context; `mmapctl context list` shows the saved ones")
        })
    }
}

/// The scheme that all nodes of the cluster with these endpoints share.
pub(super) fn scheme_of(endpoints: &[String]) -> &'static str {
    if endpoints.iter().any(|url| url.starts_with("https://")) { "https" } else { "http" }
}

/// Fills in the options that were not given. A context's credentials go only to its own endpoints.
pub(super) fn apply(common: &mut Common) -> Result<(), Failure> {
    if let Some(directory) = directory() {
        show::warn_if_exposed(&directory.join(FILE));
    }
    let mut saved = Saved::load()?;
    let Some(name) = common.context.clone().or(saved.current.take()) else {
        if common.endpoints.is_empty() {
            common.endpoints.push(DEFAULT_ENDPOINT.into());
        }
        return Ok(());
    };
    let context = saved.get(&name)?.clone();
    let scheme = scheme_of(&context.endpoints);
    let given: Vec<_> = common.endpoints.iter().map(|url| node_url(url, scheme)).collect();
    if !given.iter().all(|url| context.endpoints.contains(url)) {
        let why = format!("--endpoint or MMAPD_ENDPOINTS names a node outside of context {name:?}");
        return if common.context.is_some() { Err(Failure::usage(why)) } else { Ok(()) };
    }
    (common.endpoints, common.learned) =
        if given.is_empty() { (context.endpoints, context.learned) } else { (given, Vec::new()) };
    (common.context, common.context_ca) = (Some(name), context.ca);
    if common.cert.is_none() && common.cert_key.is_none() {
        (common.cert, common.cert_key) = (context.cert, context.key);
        credentials::use_saved(common, context.token, context.token_command);
    }
    Ok(())
}

/// Whether client commands would use a cluster that the user has named, and not the default endpoint.
#[must_use]
pub fn has_chosen_cluster() -> bool {
    let is_set = |name| std::env::var(name).is_ok_and(|value| !value.trim().is_empty());
    ["MMAPD_ENDPOINTS", "MMAPD_CONTEXT"].into_iter().any(is_set)
        || Saved::load().is_ok_and(|saved| saved.current.is_some())
}

/// The name of the context in use, if its saved secret belongs to the token `name`.
pub(super) async fn using_token<'a>(common: &'a Common, name: &str) -> Option<&'a String> {
    let context = common.context.as_ref()?;
    let token = Some(Saved::load().ok()?.contexts.remove(context)?.token?);
    let saved = Common { token, token_file: None, token_command: None, ..common.clone() };
    (saved.client().ok()?.whoami().await.ok()?.name? == name).then_some(context)
}

/// The options for commands that are about the nodes that the user chose, and not about the cluster.
pub(super) fn without_learned(common: &Common) -> Common {
    let mut chosen = common.clone();
    chosen.endpoints.retain(|url| !common.learned.contains(url));
    if chosen.endpoints.is_empty() { common.clone() } else { chosen }
}

/// Stores a rotated CA in the context in use, if that got its CA from the cluster.
pub(super) fn refresh(common: &Common, ca: &ClusterCa) -> Result<(), Failure> {
    let Some(name) = &common.context else { return Ok(()) };
    Saved::update(|saved| {
        let context = saved.get(name)?;
        if context.discovered {
            (context.ca, context.endpoints) = (ca.certificates.clone(), ca.endpoints.clone());
        }
        Ok(())
    })
}

/// Whether an ordinary command should also ask for the members. A denied request would appear in the
/// audit log, so the caller must be known to have the permission.
pub(super) fn is_due(common: &Common) -> bool {
    let due = || {
        let context = Saved::load().ok()?.contexts.remove(common.context.as_ref()?)?;
        // A cluster with fewer members is usually still being set up.
        Some(
            (context.discovered || context.member_source.is_some() && context.follows_members)
                && (context.endpoints.len() < 3 || is_file_old()),
        )
    };
    due().unwrap_or(false)
}

fn is_file_old() -> bool {
    let age = || fs::metadata(directory()?.join(FILE)).ok()?.modified().ok()?.elapsed().ok();
    age().is_none_or(|age| age >= LEARN_INTERVAL)
}

/// Lets the context in use follow the cluster's members. Errors are ignored, since the command does not
/// depend on this.
pub(super) async fn learn_members(common: &Common) -> Option<()> {
    let name = common.context.as_ref()?;
    let known = Saved::load().ok()?.contexts.remove(name)?;
    let client = common.client().ok()?;
    let source = known.member_source().unwrap_or(MemberSource::Raft);
    let members = timeout(LEARN_TIMEOUT, known.member_urls(&client, source)).await.ok()?.ok()?;
    let mut updated = known.clone();
    updated.follow(&members)?;
    if updated.endpoints == known.endpoints && known.follows_members && !is_file_old() {
        return Some(());
    }
    let store = |saved: &mut Saved| {
        let context = saved.get(name)?;
        // Another command may have logged in elsewhere meanwhile.
        if context.endpoints == known.endpoints {
            context.follow(&members);
        }
        Ok(())
    };
    Saved::update(store).ok()
}

/// Arguments of `login`.
#[derive(Args, Debug)]
pub struct Login {
    /// The context's name [default: the context in use, or the first endpoint's address].
    #[arg(value_parser = parse_name)]
    name: Option<String>,
    /// Fetch the CA and the members from the cluster, after verifying this pin from `mmapd init` or
    /// `mmapctl ca status`.
    #[arg(long, value_name = "SHA256", value_parser = parse_pin)]
    ca_pin: Option<[u8; 32]>,
    /// Save a shell command that prints a token, instead of a token [default: MMAPD_TOKEN_COMMAND].
    #[arg(long, value_name = "COMMAND")]
    token_command: Option<String>,
}

fn parse_name(text: &str) -> Result<String, &'static str> {
    let is_valid = (1..=64).contains(&text.len()) && !text.contains(char::is_control);
    is_valid.then(|| text.to_owned()).ok_or("expected 1 to 64 bytes without control characters")
}

fn parse_pin(text: &str) -> Result<[u8; 32], &'static str> {
    hex::FromHex::from_hex(text.trim()).map_err(|_| "expected 64 hexadecimal digits")
}

impl Login {
    pub(super) async fn run(self, common: &Common) -> Result<(), Failure> {
        let mut common = common.clone();
        let inherited = common.token_command.as_ref().map(|it| it.as_str().to_owned());
        if let Some(command) = self.token_command.or(inherited) {
            credentials::use_command(&mut common, &command, true);
            common.expand_endpoints()?;
        }
        let common = &common;
        let previous = match &common.context {
            Some(name) => Some(Saved::load()?.get(name)?.clone()),
            None => None,
        };
        let was_discovered =
            previous.as_ref().is_some_and(|it| it.discovered) && common.cacert.is_none();
        let absolute = |path: &Option<PathBuf>| std::path::absolute(path.as_ref()?).ok();
        let mut context = Context {
            endpoints: common.endpoints.clone(),
            ca: match &common.cacert {
                Some(file) => read_pem(&read_pem_file(file)?).map_err(Failure::usage)?,
                None => common.context_ca.clone(),
            },
            token: common.token.clone(),
            token_command: common.token_command.as_ref().map(|it| it.as_str().into()),
            cert: absolute(&common.cert),
            key: absolute(&common.cert_key),
            discovered: was_discovered || self.ca_pin.is_some(),
            follows_members: false,
            learned: Vec::new(),
            member_source: None,
        };
        let client = match self.ca_pin {
            Some(pin) => {
                let urls = common.endpoints.iter().map(|url| with_https(url));
                let timeout = common.timeout.unwrap_or(CONNECT_TIMEOUT);
                common.client_of(urls)?.authority_pin(pin).connect_deadline(timeout).build()?
            }
            None => check_same_cluster(common).await?.client()?,
        };
        let caller = client.whoami().await.map_err(|error| whoami::explain(common, error))?.name;
        if context.discovered {
            let ca = client.ca().await.map_err(Failure::of_read)?;
            if self.ca_pin.is_some() {
                warn_if_replaced(&common.endpoints, &ca.endpoints);
            }
            (context.ca, context.endpoints) = (ca.certificates, ca.endpoints);
        } else {
            context.learned.clone_from(&common.learned);
            context.follows_members =
                previous.is_some_and(|it| it.follows_members && it.endpoints == context.endpoints);
            context.add_members(&client).await;
        }
        let first = url_without_user(&common.endpoints[0]);
        let address = first.split_once("://").unwrap_or_default().1;
        let name = self.name.or(common.context.clone()).unwrap_or_else(|| address.to_owned());
        Saved::update(|saved| {
            saved.contexts.insert(name.clone(), context);
            saved.current = Some(name.clone());
            Ok(())
        })?;
        show::either(common.output, &json!({"context": name, "caller": caller}), || {
            let caller = show::text(caller.as_deref().unwrap_or("anonymous").as_bytes());
            format!("logged in as {caller}; the current context is {name:?}")
        })
    }
}

fn with_https(url: &str) -> String {
    url.replacen("http://", "https://", 1)
}

/// A login with a pin saves only the members, which a client behind a load balancer may not reach.
fn warn_if_replaced(given: &[String], members: &[String]) {
    if !given.iter().any(|url| members.contains(&with_https(url))) {
        show::aside(&format!(
            "warning: saved the members' URLs instead of {}: {}. To use a load balancer, save the \
             output of `mmapctl ca cert`, and log in with --cacert instead of --ca-pin",
            show::text(url_without_user(&given[0]).as_bytes()),
            show::text(members.join(",").as_bytes())
        ));
    }
}

/// The subcommands of `context`.
#[derive(Subcommand, Debug)]
pub enum Manage {
    /// List the saved contexts.
    #[command(alias = "ls")]
    List,
    /// Make a context the current one.
    Use {
        /// The context's name.
        name: String,
    },
    /// Delete a context. Its token is not revoked.
    #[command(alias = "rm")]
    Delete {
        /// The context's name.
        name: String,
    },
}

impl Manage {
    pub(super) fn run(self, common: &Common) -> Result<(), Failure> {
        match self {
            Self::List => list(common.output),
            Self::Use { name } => Saved::update(|saved| {
                saved.get(&name)?;
                saved.current = Some(name);
                Ok(())
            }),
            Self::Delete { name } => Saved::update(|saved| {
                saved.get(&name)?;
                saved.contexts.remove(&name);
                saved.current.take_if(|current| *current == name);
                Ok(())
            }),
        }
    }
}

fn list(output: Output) -> Result<(), Failure> {
    let Saved { current, contexts } = Saved::load()?;
    let (mut items, mut rows) = (Vec::new(), Vec::new());
    for (name, context) in contexts {
        let urls: Vec<_> = context.endpoints.iter().map(|url| url_without_user(url)).collect();
        let is_current = current.as_ref() == Some(&name);
        items.push(json!({"name": name, "current": is_current, "endpoints": urls}));
        rows.push(vec![
            name,
            if is_current { "yes" } else { "no" }.into(),
            show::text(urls.join(",").as_bytes()),
        ]);
    }
    if output == Output::Json {
        show::json(&items)
    } else {
        show::table(&["NAME", "CURRENT", "ENDPOINTS"], &rows)
    }
}

//! Reads several prefixes at one revision, also during an outage.

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::endpoints::node_clients;
use crate::{Common, Failure, credentials, show};
use api::document::is_folder_marker;
use client::{Client, ConnectFailure, Consistency, Entry, Error, url_without_user};

/// How long to wait for each page of a linearizable read, and of a stale one.
const QUORUM_WAIT: Duration = Duration::from_secs(3);
const STALE_WAIT: Duration = Duration::from_secs(1);
/// The pause between rounds.
const PAUSE: Duration = Duration::from_millis(250);
const FILE: &str = "the fallback file";

#[derive(Clone, Default, PartialEq, Deserialize, Serialize)]
pub(super) struct Snapshot {
    /// `None` if the response did not name it.
    cluster: Option<String>,
    revision: u64,
    entries: Vec<Entry>,
}

impl Snapshot {
    pub(super) fn below<'a>(&'a self, prefix: &[u8]) -> impl Iterator<Item = &'a Entry> {
        self.entries
            .iter()
            .filter(move |it| it.key.starts_with(prefix) && !is_folder_marker(&it.key, &it.value))
    }

    pub(super) fn covers(&self, prefixes: &[Bytes]) -> bool {
        prefixes.iter().all(|prefix| self.below(prefix).next().is_some())
    }

    /// The revisions of different clusters are not comparable.
    fn is_newer_than(&self, other: &Self) -> bool {
        self.cluster == other.cluster && self.revision > other.revision
    }
}

/// Returns the current keys, or without a quorum the newest of the nodes' copies and `saved`.
pub(super) async fn read(
    common: &Common,
    prefixes: &[Bytes],
    saved: Option<&Snapshot>,
) -> Result<Snapshot, Failure> {
    // An outage of the network also affects the token's issuer.
    if let Some((error, saved)) = credentials::command_failure(common).zip(saved) {
        warn_of_stale(saved, FILE, &error);
        return Ok(saved.clone());
    }
    let deadline = Instant::now() + common.timeout();
    // The client gives up first, so that its error names the cause.
    let retry_timeout = (QUORUM_WAIT - PAUSE).min(common.timeout());
    let builder = common.client_of(common.endpoints.iter().cloned())?;
    let client = builder.deadline(retry_timeout).timeout(retry_timeout).build()?;
    let mut has_explained = false;
    loop {
        let error = match list(&client, prefixes, Consistency::Linearizable, QUORUM_WAIT).await {
            Ok(snapshot) => return Ok(snapshot),
            Err(error) if is_outage(&error) => error,
            Err(error) => return Err(Failure::of_read(error)),
        };
        let newest = newest_stale(common, prefixes)
            .await?
            .filter(|(_, node)| !saved.is_some_and(|file| file.is_newer_than(node)))
            .or_else(|| Some((FILE.into(), saved?.clone())));
        if let Some((source, snapshot)) = newest {
            warn_of_stale(&snapshot, &source, &error);
            return Ok(snapshot);
        }
        if Instant::now() >= deadline {
            return Err(Failure::unavailable(format!(
                "no node or fallback file has the keys: {error}"
            )));
        }
        if !std::mem::replace(&mut has_explained, true) {
            show::aside(&format!("{error}; retrying until --timeout"));
        }
        sleep(PAUSE).await;
    }
}

fn warn_of_stale(snapshot: &Snapshot, source: &str, error: &Error) {
    show::aside(&format!(
        "warning: starting with revision {} from {source}, which may be stale; \
         reading from a quorum failed: {error}",
        snapshot.revision
    ));
}

/// Whether a stale copy may stand in. It never does for a rejected caller.
fn is_outage(error: &Error) -> bool {
    match error {
        Error::Refused(problem) => problem.retryable || matches!(problem.status, 410 | 500..),
        Error::Unreachable(_) | Error::Broken(_) | Error::Unexpected(_) => true,
        Error::Invalid(_) => false,
    }
}

fn is_tls_rejection(error: &Error) -> bool {
    use ConnectFailure::{ClientCertificate, ServerCertificate, UnknownCa};
    matches!(error.connect_failures()[..], [(_, UnknownCa | ServerCertificate | ClientCertificate)])
}

/// Asks all nodes at once. Returns the URL and the copy of the newest node that has every prefix.
async fn newest_stale(
    common: &Common,
    prefixes: &[Bytes],
) -> Result<Option<(String, Snapshot)>, Failure> {
    let mut reads = JoinSet::new();
    for (url, node) in common.endpoints.iter().zip(node_clients(common, STALE_WAIT)?) {
        let (url, prefixes) = (url_without_user(url).to_string(), prefixes.to_vec());
        reads.spawn(
            async move { (url, list(&node, &prefixes, Consistency::Stale, STALE_WAIT).await) },
        );
    }
    let reads = reads.join_all().await;
    let is_misconfigured = reads.iter().all(|(_, read)| read.as_ref().is_err_and(is_tls_rejection));
    let mut copies = Vec::new();
    for (url, read) in reads {
        match read {
            Ok(snapshot) if snapshot.covers(prefixes) => copies.push((url, snapshot)),
            Err(error) if is_misconfigured || !is_outage(&error) => {
                return Err(Failure::of_read(error));
            }
            Ok(_) | Err(_) => {}
        }
    }
    // A restore raises the revision, so a restored cluster wins over its predecessor.
    Ok(copies.into_iter().max_by_key(|(_, snapshot)| snapshot.revision))
}

async fn list(
    client: &Client,
    prefixes: &[Bytes],
    consistency: Consistency,
    wait: Duration,
) -> Result<Snapshot, Error> {
    let mut prefixes = prefixes.to_vec();
    prefixes.sort();
    prefixes.dedup_by(|longer, shorter| longer.starts_with(shorter));
    let mut snapshot = Snapshot::default();
    for prefix in prefixes {
        let list = client.list().prefix(prefix).consistency(consistency);
        let mut next =
            Some(if snapshot.revision == 0 { list } else { list.at_revision(snapshot.revision) });
        while let Some(list) = next {
            let timed_out = |_| Error::Broken("the cluster is unreachable or has no quorum".into());
            let page = timeout(wait, list.page()).await.map_err(timed_out)??;
            next = list.after(&page);
            snapshot.revision = page.revision;
            snapshot.entries.extend(page.items);
        }
    }
    Ok(Snapshot { cluster: client.cluster_id().map(|id| id.to_string()), ..snapshot })
}

//! Stops a member whose cluster `mmapd recover` has replaced.
//!
//! Clients trust both clusters, and two returning machines would be a quorum. So a member looks for
//! the successor at its peers' addresses before it starts, and while it cannot reach them. It records
//! what it has found, and stays stopped even if the successor is down later.

use std::path::PathBuf;
use std::time::Duration;

use futures_util::future::join_all;

use super::{block_on, conflict, files};
use crate::exit::Fatal;
use credentials::pki::Roster;
use replica::node::Handle;
use replica::peers::inquiry::is_successor;
use settings::{Config, TlsFiles};

/// An unreachable peer delays every start by this much.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(3);
const INTERVAL: Duration = Duration::from_secs(1);

/// The file has the old cluster's ID, a space, and the successor's URL.
fn marker(tls: &TlsFiles) -> PathBuf {
    tls.roster().with_file_name("successor")
}

fn replaced(roster: &Roster, url: &str) -> Fatal {
    conflict(format!(
        "`mmapd recover` has replaced cluster {}, and its successor responded at {url}. Keep this \
         node's directory if it may have writes that the recovery lacked, and run `mmapd join` \
         with an empty one",
        roster.cluster
    ))
}

/// Fails if this node has met its cluster's successor before.
pub(crate) fn refuse_known(tls: &TlsFiles, roster: &Roster) -> Result<(), Fatal> {
    match files::read(&marker(tls))?.trim().split_once(' ') {
        Some((cluster, url)) if cluster == roster.cluster => Err(replaced(roster, url)),
        Some(_) | None => Ok(()),
    }
}

/// Fails if the cluster has a successor, so that the node does not serve a single request.
pub(crate) fn refuse_succeeded(config: &Config) -> Result<(), Fatal> {
    if !config.tls.managed {
        return Ok(());
    }
    let Some(roster) = files::read_roster(&config.tls)? else { return Ok(()) };
    refuse_known(&config.tls, &roster)?;
    block_on(search(config, &roster, |_| true, STARTUP_TIMEOUT))
}

/// Returns when a successor responds in place of a peer.
pub(crate) async fn until_succeeded(handle: &Handle, config: &Config) -> Fatal {
    loop {
        tokio::time::sleep(INTERVAL).await;
        let has_leader = handle.status().leader.is_some();
        let errors = handle.peer_errors();
        if has_leader && errors.is_empty() {
            continue;
        }
        // An exit could lose the only copy, and the marker would go to another volume. Such a node
        // acknowledges no writes.
        if handle.has_displaced_files() {
            continue;
        }
        let is_missed = |id| !has_leader || errors.iter().any(|(peer, _)| *peer == id);
        if let Ok(Some(roster)) = files::read_roster(&config.tls)
            && let Err(fatal) = search(config, &roster, is_missed, TIMEOUT).await
        {
            return fatal;
        }
    }
}

async fn search(
    config: &Config,
    roster: &Roster,
    is_asked: impl Fn(u64) -> bool,
    timeout: Duration,
) -> Result<(), Fatal> {
    let peers = roster.members.iter().filter(|(id, _)| **id != config.node.id && is_asked(**id));
    let requests = peers.map(|(_, peer)| async move {
        is_successor(&peer.url, roster, timeout).await.then_some(&peer.url)
    });
    let Some(url) = join_all(requests).await.into_iter().flatten().next() else { return Ok(()) };
    // With a full disk the node stops too, and its next start asks again.
    let _ = files::write(&marker(&config.tls), &format!("{} {url}\n", roster.cluster));
    Err(replaced(roster, url))
}

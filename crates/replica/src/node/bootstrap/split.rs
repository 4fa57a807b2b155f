//! With automatic membership, notices a listed node that runs this cluster's successor or predecessor.
//!
//! A node that finds the successor serves no clients. It keeps running, because an orchestrator would
//! restart it anyway, and an operator can then download its data.

use std::sync::atomic::Ordering;

use super::recovery::{poll, running_data};
use crate::node::handle::Handle;
use crate::peers::BootstrapClient;
use engine::OtherClusters;
use engine::data_dir::{DataDir, Marker};
use settings::Config;

const REMEDY: &str = "Then stop the nodes of the unwanted cluster, and move their data aside";

/// Polls the listed nodes, and rejects clients once one of them belongs to the successor.
pub(super) async fn check(
    others: &mut OtherClusters,
    dir: &DataDir,
    client: &BootstrapClient,
    handle: &Handle,
    config: &Config,
) {
    others.update(poll(client, config).await.into_values().flatten());
    handle.shared.is_superseded.store(others.successor().is_some(), Ordering::Relaxed);
    // The next check retries.
    if let Err(error) = others.save(dir) {
        telemetry::log!(ERROR, %error, "cannot record the successor; after a restart this node may serve clients");
    }
}

/// Why this node should get no clients.
pub(super) fn obstacle(others: &OtherClusters, dir: &DataDir, handle: &Handle) -> Option<String> {
    let Some(successor) = others.successor() else { return predecessor(others, handle) };
    let node = &successor.member;
    Some(format!(
        "{node} belongs to a cluster that has replaced this node's cluster. {}; to export its keys, \
         run `mmapctl backup --stale FILE` against it, `mmapd restore FILE --dir TEMP` and \
         `mmapd export --dir TEMP`. {REMEDY}. If you keep this node's cluster, also delete {} on \
         each of its nodes, and restart them",
        successor.describe_unrecovered(handle.status().commit_index),
        Marker::Successor.path(dir.db()).display(),
    ))
}

/// A predecessor matters only while it keeps this cluster from having a quorum.
fn predecessor(others: &OtherClusters, handle: &Handle) -> Option<String> {
    let is_relevant = !others.is_empty() && handle.status().leader.is_none();
    let own = is_relevant.then(|| running_data(handle))?.ok()?;
    let id = others.predecessor(&own.ancestors)?;
    Some(format!(
        "node {id} belongs to a cluster that this node's cluster has replaced. Each may have \
         writes that the other lacks, so back up both. {REMEDY}"
    ))
}

//! Recognizes the data of a node that has only ever run alone.
//!
//! Such a node stores no membership, and takes it from its settings. With a member list it would wait for the
//! votes of nodes that can never bootstrap with it.

use std::collections::BTreeMap;

use xxhash_rust::xxh3::Xxh3;

use super::members;
use engine::data_dir::{DataDir, Marker};
use raft::types::ClusterId;
use settings::Config;
use store::StoreError;
use store::inspect::{DbInspector, Findings, inspect_log};

/// Whether the node has led a cluster of which neither a marker nor its data names the members.
pub(crate) fn has_only_run_alone(dir: &DataDir, config: &Config) -> Result<bool, StoreError> {
    if dir.place()?.is_some() || dir.has(Marker::Claimed)? || dir.has(Marker::Recovered)? {
        return Ok(false);
    }
    let db = DbInspector::open(&**dir.disk(), dir.db(), &mut Findings::default())?;
    let state = db.as_ref().and_then(DbInspector::state);
    let Some(state) = state.filter(|it| it.membership.is_empty()) else { return Ok(false) };
    let log = inspect_log(&**dir.disk(), dir.log(), &mut |_| {})?;
    let Some(identity) = log.saved().map(|it| it.identity) else { return Ok(false) };
    let is_complete = log.lost == 0 && log.base.index <= state.applied.index;
    Ok(is_complete
        && identity.node.0 == config.node.id
        && log.hard.vote == Some(identity.node)
        && identity.cluster != cluster_of_first_release(config)
        && members(&log, state, &BTreeMap::new()).voters.is_empty())
}

/// Version 0.1.0 wrote no marker for a bootstrap, and derived the cluster's ID from the member list.
fn cluster_of_first_release(config: &Config) -> ClusterId {
    let mut hash = Xxh3::new();
    hash.update(config.cluster.name.as_bytes());
    for (id, url) in config.members() {
        hash.update(&id.to_le_bytes());
        hash.update(&(url.len() as u64).to_le_bytes());
        hash.update(url.as_bytes());
    }
    ClusterId(hash.digest128())
}

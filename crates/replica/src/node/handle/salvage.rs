//! Salvages a database when every node's copy is corrupt.
//!
//! A node quarantines a corrupt database and waits for a snapshot. If all nodes have done so, none
//! can send one. But disks fail in different places, so after a while the node builds a database
//! from its own quarantined file and the readable parts of its peers' files. The digest verifies
//! that the result is the state at the file's last entry. The log has all later entries.

use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::sync::mpsc;
use tokio::time::sleep;

use super::{Handle, PeerError};
use crate::node::runtime::status::Status;
use crate::node::runtime::throttle::ReceiveThrottle;
use crate::peers::{RemoteKeys, Wanted, decode_forwarded, encode_found};
use crate::tasks;
use engine::Alarm;
use raft::message::SnapshotMeta;
use raft::types::{NodeId, Term};
use store::db::defrag::defrag_path;
use store::db::quarantine::quarantined;
use store::db::salvage::{Found, KeySource, Salvage};
use store::inspect::{DbInspector, Findings};
use store::{DbOptions, DbState, Identity, StoreError};
use wire::Address;

/// Interval for checking whether the node still lacks a database.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Consecutive checks without progress before salvaging. A healthy leader sends a snapshot sooner.
const STALLED_CHECKS: u32 = 5;
/// Maximum backoff after a failed attempt, in checks.
const PAUSE_MAX: u32 = 300;
/// Bytes of keys and values that are sent as one piece.
const PIECE: usize = 64 << 10;
/// Pieces that are read ahead of the connection.
const READ_AHEAD: usize = 4;

/// The chunks of a response to a peer.
pub(crate) type KeyPieces = mpsc::Receiver<std::io::Result<Bytes>>;

impl Handle {
    /// Handles `POST /v1/raft/keys`: streams the readable keys of a range from the quarantined
    /// database.
    pub fn peer_keys(&self, body: Bytes) -> Result<KeyPieces, PeerError> {
        let (wanted, _) = decode_forwarded(self.shared.us, body).ok_or_else(|| {
            PeerError::Misdirected("not a request for this node of this cluster".into())
        })?;
        let wanted = Wanted::decode(wanted)
            .ok_or_else(|| PeerError::Malformed("not a range of keys".into()))?;
        let (disk, path) = (Arc::clone(&self.shared.disk), quarantined(&self.shared.db));
        let (sender, pieces) = mpsc::channel(READ_AHEAD);
        let reading = tasks::spawn_blocking(move || {
            let send = |piece: BytesMut| {
                let sent = sender.blocking_send(Ok(piece.freeze()));
                sent.map_err(|_| StoreError::Ended)
            };
            let found = DbInspector::open(&*disk, &path, &mut Findings::default())?;
            let Some(file) = found else { return Ok(()) };
            let (mut piece, high) = (BytesMut::new(), wanted.high.as_deref());
            let is_read =
                (&file).read(wanted.tree, &wanted.low, high, &mut |found: Found<'_>| {
                    encode_found(Some(found), &mut piece);
                    if piece.len() >= PIECE { send(std::mem::take(&mut piece)) } else { Ok(()) }
                })?;
            if is_read {
                encode_found(None, &mut piece);
            }
            send(piece)
        });
        // The task keeps running. The receiver detects a failure by the missing end marker.
        drop(reading);
        Ok(pieces)
    }

    /// Salvages the database whenever a rebuild makes no progress.
    pub(crate) async fn salvage_when_needed(self, options: DbOptions) {
        let mut stopping = self.shared.stopping.subscribe();
        let (mut since, mut applied, mut pause) = (0, 0, STALLED_CHECKS);
        loop {
            tokio::select! {
                () = sleep(CHECK_INTERVAL) => {}
                _ = stopping.wait_for(|stopping| *stopping) => return,
            }
            let status = self.shared.status.borrow().clone();
            let is_rebuilding = status.alarms.contains(&Alarm::DatabaseRebuilding);
            let is_stuck = is_rebuilding
                && status.applied_index == applied
                && !self.shared.snapshots.is_receiving();
            applied = status.applied_index;
            if !is_rebuilding {
                pause = STALLED_CHECKS;
            }
            since = if is_stuck { since + 1 } else { 0 };
            if since < pause {
                continue;
            }
            since = 0;
            if let Err(why) = self.salvage(options.clone(), &status).await {
                pause = (2 * pause).min(PAUSE_MAX);
                telemetry::log!(WARN, %why, "no database could be rebuilt from the corrupt copies");
            }
        }
    }

    async fn salvage(&self, options: DbOptions, status: &Status) -> Result<(), String> {
        let us = self.shared.us;
        let damaged = quarantined(&options.path);
        let path = defrag_path(&options.path);
        let Address { cluster, node, incarnation, .. } = us;
        let salvage = Salvage {
            disk: Arc::clone(&self.shared.disk),
            options: DbOptions { path: path.clone(), ..options },
            identity: Identity { cluster, node, incarnation },
            digest: state::digest,
        };
        let others = status.members.iter().filter(|member| !member.is_self);
        let others = others.filter_map(|member| self.shared.peers.remote_keys(NodeId(member.id)));
        let (others, throttle) =
            (others.collect(), ReceiveThrottle(Arc::clone(&self.shared.throttle)));
        let log = status.first_log_index..=status.commit_index;
        let making = move || make(salvage, &damaged, &log, others, &throttle);
        let made = tasks::spawn_blocking(making).await.map_err(|error| error.to_string())?;
        let state = made.map_err(|error| error.to_string())?;
        let state = state.ok_or("`quarantine` has no database that the log continues")?;
        let membership =
            wire::decode_membership(&state.membership).map_err(|error| error.to_string())?;
        let meta = SnapshotMeta { last: state.applied, membership };
        let installed = self.install((us.node, Term(status.term), meta, state, path)).await;
        installed.map(drop).map_err(|error| error.to_string())?;
        telemetry::log!(WARN, "the database is repaired");
        Ok(())
    }
}

/// Builds the database. Returns `None` if there is no quarantined file, or if the log does not
/// continue from it.
fn make(
    salvage: Salvage,
    damaged: &Path,
    log: &RangeInclusive<u64>,
    mut others: Vec<RemoteKeys>,
    throttle: &ReceiveThrottle,
) -> Result<Option<DbState>, StoreError> {
    let found = DbInspector::open(&*salvage.disk, damaged, &mut Findings::default())?;
    let Some(damaged) = found else { return Ok(None) };
    let last = damaged.state().map_or(0, |state| state.applied.index.0);
    if last + 1 < *log.start() || last > *log.end() {
        return Ok(None);
    }
    telemetry::log!(
        WARN,
        file = damaged.name(),
        "no node has an intact database; rebuilding one from the corrupt copies"
    );
    let mut others: Vec<&mut dyn KeySource> =
        others.iter_mut().map(|other| other as &mut dyn KeySource).collect();
    salvage.run(&damaged, &mut others, throttle).map(Some)
}

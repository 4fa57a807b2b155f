//! The core's part in refusing a copy of a member; see [`crate::ProcessTable`].
//!
//! A refused process records that in a marker file and exits, and its directory never starts again.
//! Otherwise it could vote while the member reboots, without the entries that the member has
//! acknowledged.

use std::path::Path;

use super::Core;
use super::ending::Cause;
use crate::data_dir::Marker;
use crate::processes::{MemberRecord, Process, Refusal};
use raft::types::NodeId;
use store::disk::beside;
use store::disk::marker::read_marker;
use store::{Disk, StoreError};

/// The suffix of the marker file. It contains the incarnation, and the address of the original.
const MARKER: &str = Marker::Duplicate.extension();

impl<W> Core<W> {
    /// This node's process. Its number is Raft's seed, which is new at every start.
    #[must_use]
    pub fn process(&self) -> Process {
        let (us, number) = (self.us, self.raft.config().seed);
        Process { cluster: us.cluster, node: us.node, incarnation: us.incarnation, number }
    }

    /// `None` if the process has the identity of no member with a known address. Its packets are
    /// then judged by their cluster, node ID and incarnation alone.
    #[must_use]
    pub fn member_record(&self, claimant: Process) -> Option<MemberRecord> {
        let id = claimant.node;
        let is_member = claimant.cluster == self.us.cluster
            && self.raft.membership().knows(id, claimant.incarnation);
        if !is_member {
            return None;
        }
        let leads = self.raft.leader() == Some(id);
        let address = if leads { self.address(id) } else { self.recorded_address(id) };
        Some(MemberRecord {
            address: address?.to_owned(),
            leads,
            from_leader: self.raft.is_leader(),
            term: self.raft.term(),
        })
    }

    /// Handles a member's refusal of this process. Returns whether it stays out for good, which it
    /// does unless that member may have an outdated address.
    ///
    /// # Errors
    /// Those of the store.
    pub fn refused(&mut self, refusal: Refusal) -> Result<bool, StoreError> {
        let Refusal { address, confirmed_in } = refusal;
        // A paused leader does not know that it has been deposed.
        let is_confirmed = confirmed_in.is_some_and(|term| term >= self.raft.term());
        let stored = self.raft.membership().addresses.get(&self.us.node);
        if self.ending.is_some() || !(is_confirmed || stored == Some(&address)) {
            return Ok(false);
        }
        let content = [&self.us.incarnation.to_le_bytes(), address.as_bytes()].concat();
        self.save_marker(Marker::Duplicate, content)?;
        self.begin_ending(Cause::Duplicate { address });
        Ok(true)
    }

    pub(super) fn duplicate_error(&self, address: String) -> StoreError {
        let file = self.db.beside(MARKER).display().to_string();
        StoreError::Duplicate { file, node: self.us.node, address }
    }
}

/// Fails if the cluster has refused a process on the data with this database and incarnation.
pub fn refuse_duplicate(
    disk: &dyn Disk,
    db: &Path,
    node: NodeId,
    incarnation: u64,
) -> Result<(), StoreError> {
    let path = beside(db, MARKER);
    let Some(content) = read_marker(disk, &path)? else { return Ok(()) };
    let address = match content.split_first_chunk() {
        // The data was deleted, and this is a new member.
        Some((refused, _)) if *refused != incarnation.to_le_bytes() => return Ok(()),
        Some((_, address)) => String::from_utf8_lossy(address).into_owned(),
        // The repair of a corrupt marker leaves it empty.
        None => "another address".to_owned(),
    };
    Err(StoreError::Duplicate { file: path.display().to_string(), node, address })
}

//! Evidence that a member stores entries, which a membership change needs.
//!
//! A member with a hung disk still answers heartbeats. A configuration whose quorum depends on it
//! would never commit, and no later change could undo that. So a member counts for a change only if it
//! has stored a new entry since the change was requested, or in the heartbeat interval before. That
//! may take any time: the driver repeats its request, and says how long it has waited.
//!
//! A member that has the whole log has nothing to store, so the leader appends an empty entry. That
//! entry need not commit, or a hung voter could not be removed from a cluster of two. A request causes
//! at most one such entry, because each member then either has evidence or lacks an entry.
//!
//! Reads and the leader's quorum check need no disk, and rely on heartbeats.

use super::message::{AppendSource, ChangeRefusal, Effects};
use super::types::{Membership, NodeId};
use super::{Raft, Role, Standing};

impl Raft {
    /// Whether member `id` has stored an entry of this term for a request that is `waited` ticks old.
    pub(super) fn stores_entries(&self, id: NodeId, waited: u32) -> bool {
        let Role::Leader(leader) = &self.role else { return false };
        let (stored, ticks) = match leader.progress.get(&id) {
            Some(progress) => (progress.matched, progress.ticks_since_stored),
            None if id == self.config.id => (self.durable(), self.writes.ticks_since_stored()),
            None => return false,
        };
        self.is_heard(id)
            && stored >= leader.first
            && ticks.saturating_sub(waited) < self.config.heartbeat_ticks
    }

    /// Whether member `id` has this leader's whole log on its disk.
    pub(super) fn has_stored_all(&self, id: NodeId) -> bool {
        let last = self.last().index;
        if id == self.config.id {
            return self.durable() == last;
        }
        self.progress().any(|(other, progress)| other == id && progress.matched == last)
    }

    /// Succeeds if the members that `config` depends on store entries: its new voters, and a quorum
    /// of each of its sets. Otherwise it makes sure that they have an entry to store.
    pub(super) fn require_evidence(
        &mut self,
        config: &Membership,
        waited: u32,
        out: &mut Effects,
    ) -> Result<(), ChangeRefusal> {
        let current = self.members.current();
        let lacks_evidence = |id: &&NodeId| !self.stores_entries(**id, waited);
        let new_voters = config.voters.iter().filter(|id| !current.voters.contains(id));
        let mut awaited: Vec<NodeId> = new_voters.filter(lacks_evidence).copied().collect();
        // A solo leader commits without its partner.
        let own = vec![self.config.id];
        let counted = if self.standing() == Some(Standing::Solo) { &own } else { &config.voters };
        for voters in [counted, &config.outgoing] {
            if 2 * voters.iter().filter(lacks_evidence).count() >= voters.len() {
                awaited.extend(voters.iter().filter(lacks_evidence));
            }
        }
        // An operator needs to hear of a member that only seems to work.
        let Some(&named) = awaited.iter().min_by_key(|id| !self.is_heard(**id)) else {
            return Ok(());
        };
        if awaited.iter().any(|id| self.is_heard(*id) && self.has_stored_all(*id)) {
            self.append_own(self.last().index.next(), AppendSource::Evidence, out);
        }
        Err(ChangeRefusal::NoEvidence(named))
    }
}

//! Tells a member from a second process that runs on a copy of its disk.
//!
//! Both have the same node ID and incarnation, so each process draws a random number at startup and
//! sends it with its requests. Before a node accepts a number that is new to it, it asks which
//! process responds at the member's address. That process is the member. If none responds, the
//! member has moved.

use std::collections::BTreeMap;
use std::fmt;

use raft::types::{ClusterId, NodeId, Term};

/// One run of a node, from its start to its exit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Process {
    pub cluster: ClusterId,
    pub node: NodeId,
    pub incarnation: u64,
    /// Random, and never stored.
    pub number: u64,
}

impl Process {
    /// Parses the output of `Display`.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let mut parts = text.split('-');
        let cluster = ClusterId(u128::from_str_radix(parts.next()?, 16).ok()?);
        let mut next = || u64::from_str_radix(parts.next()?, 16).ok();
        Some(Self { cluster, node: NodeId(next()?), incarnation: next()?, number: next()? })
    }

    /// Whether both run on the same data directory, or on copies of it.
    #[must_use]
    pub fn has_identity_of(self, other: Self) -> bool {
        Self { number: other.number, ..self } == other
    }
}

impl fmt::Display for Process {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}-{:x}-{:x}-{:x}", self.cluster.0, self.node.0, self.incarnation, self.number)
    }
}

/// What a node knows about the member that a process claims to be.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberRecord {
    pub address: String,
    /// The member leads this node.
    pub leads: bool,
    /// This node leads, so the address is not outdated.
    pub from_leader: bool,
    pub term: Term,
}

/// Why a process was refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    /// Where another process responds as this member.
    pub address: String,
    /// The term in which the cluster is known to use that process. A node that lags may instead
    /// have reached a machine that the member has left.
    pub confirmed_in: Option<Term>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    Accept,
    /// Nothing responds at the member's address, but its process still sends.
    Retry,
    Refuse(Refusal),
}

#[derive(Debug)]
struct Accepted {
    process: Process,
    address: String,
    /// It has sent something since the last check began.
    has_sent_data: bool,
}

/// The process that a node accepts for each member. Checks of one member must not overlap.
#[derive(Debug, Default)]
pub struct ProcessTable(BTreeMap<NodeId, Accepted>);

impl ProcessTable {
    /// Whether requests of this process need no check.
    #[must_use]
    pub fn is_accepted(&self, process: Process) -> bool {
        self.0.get(&process.node).is_some_and(|it| it.process == process)
    }

    /// Records data from a process whose request was admitted. Returns `false` if another process
    /// has taken its place since.
    pub fn hear(&mut self, process: Process) -> bool {
        let Some(accepted) = self.same_identity(process) else { return true };
        accepted.has_sent_data |= accepted.process == process;
        accepted.process == process
    }

    /// Call for a process without a [`MemberRecord`]. It may run on the volume of a replaced member,
    /// and must be heard to learn that, although that member's last process was another one.
    pub fn forget(&mut self, process: Process) {
        self.0.retain(|_, accepted| !accepted.process.has_identity_of(process));
    }

    fn same_identity(&mut self, process: Process) -> Option<&mut Accepted> {
        self.0.get_mut(&process.node).filter(|it| it.process.has_identity_of(process))
    }

    /// Returns the addresses to probe, in order, until a process with the identity of `claimant`
    /// responds.
    pub fn begin_check(&mut self, claimant: Process, record: &MemberRecord) -> Vec<String> {
        let mut addresses = vec![record.address.clone()];
        if let Some(accepted) = self.same_identity(claimant) {
            accepted.has_sent_data = false;
            // The member may have moved without the cluster having stored that yet.
            addresses.push(accepted.address.clone());
        }
        addresses.dedup();
        addresses
    }

    /// Ends a check. `announced` is the claimant's own address, and `found` the process that has
    /// responded, with its address.
    pub fn end_check(
        &mut self,
        claimant: Process,
        announced: &str,
        record: &MemberRecord,
        found: Option<(Process, String)>,
    ) -> Verdict {
        let is_heard = self.same_identity(claimant).is_some_and(|it| it.has_sent_data);
        if found.is_none() && is_heard {
            return Verdict::Retry;
        }
        let (process, address) = found.unwrap_or_else(|| (claimant, announced.to_owned()));
        let is_confirmed = record.from_leader || (record.leads && self.is_accepted(process));
        let accepted = Accepted { process, address: address.clone(), has_sent_data: false };
        self.0.insert(process.node, accepted);
        if process == claimant {
            Verdict::Accept
        } else {
            Verdict::Refuse(Refusal { address, confirmed_in: is_confirmed.then_some(record.term) })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn process(number: u64) -> Process {
        Process { cluster: ClusterId(7 << 100), node: NodeId(30), incarnation: 9, number }
    }

    fn record() -> MemberRecord {
        MemberRecord { address: "a".into(), leads: false, from_leader: false, term: Term(5) }
    }

    /// Checks a process at "b", while `running` says which process responds where.
    fn check(
        table: &mut ProcessTable,
        number: u64,
        record: &MemberRecord,
        running: &[(&str, u64)],
    ) -> Verdict {
        let found = table.begin_check(process(number), record).into_iter().find_map(|address| {
            let (_, number) = running.iter().find(|(at, _)| *at == address)?;
            Some((process(*number), address))
        });
        table.end_check(process(number), "b", record, found)
    }

    fn refusal(address: &str, is_confirmed: bool) -> Verdict {
        Verdict::Refuse(Refusal {
            address: address.into(),
            confirmed_in: is_confirmed.then_some(Term(5)),
        })
    }

    #[test]
    fn a_process_survives_its_encoding() {
        assert_eq!(Process::parse(&process(u64::MAX).to_string()), Some(process(u64::MAX)));
        for text in ["", "1-2-3", "1-2-3-x", "1-2-3-10000000000000000"] {
            assert_eq!(Process::parse(text), None, "{text}");
        }
    }

    #[test]
    fn the_process_at_the_stored_address_displaces_one_that_seemed_to_have_moved() {
        let mut table = ProcessTable::default();
        assert_eq!(check(&mut table, 2, &record(), &[("b", 2)]), Verdict::Accept);
        assert_eq!(check(&mut table, 3, &record(), &[("b", 2)]), refusal("b", false));
        assert!(table.hear(process(2)));
        assert_eq!(check(&mut table, 1, &record(), &[("a", 1), ("b", 2)]), Verdict::Accept);
        assert!(!table.hear(process(2)));
        assert!(table.hear(Process { incarnation: 8, ..process(2) }));
    }

    #[test]
    fn replaced_member_is_heard_after_a_restart_and_its_successor_stays_accepted() {
        let mut table = ProcessTable::default();
        check(&mut table, 1, &record(), &[("a", 1)]);
        table.forget(Process { incarnation: 8, ..process(2) });
        assert!(!table.hear(process(2)));
        table.forget(process(2));
        assert!(table.hear(process(2)));
    }

    #[test]
    fn a_member_that_sends_keeps_its_place_although_it_cannot_be_probed() {
        let mut table = ProcessTable::default();
        check(&mut table, 1, &record(), &[("a", 1)]);
        table.begin_check(process(2), &record());
        table.hear(process(1));
        assert_eq!(table.end_check(process(2), "b", &record(), None), Verdict::Retry);
        assert_eq!(check(&mut table, 2, &record(), &[]), Verdict::Accept);
    }

    #[test]
    fn a_refusal_is_confirmed_on_the_leader_and_for_the_leaders_own_process() {
        let mut table = ProcessTable::default();
        let of_leader = MemberRecord { leads: true, ..record() };
        assert_eq!(check(&mut table, 2, &of_leader, &[("a", 1)]), refusal("a", false));
        assert_eq!(check(&mut table, 2, &of_leader, &[("a", 1)]), refusal("a", true));
        let on_leader = MemberRecord { from_leader: true, ..record() };
        assert_eq!(check(&mut table, 2, &on_leader, &[("a", 4)]), refusal("a", true));
    }
}

//! The data types of the protocol: nodes, terms, indexes, entries and configurations. They have no
//! behaviour, so every part of a program can share them.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

/// The ID of a cluster, chosen when it is bootstrapped. Its text has 32 hexadecimal digits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClusterId(pub u128);

/// The error for a text that is not a [`ClusterId`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InvalidClusterId;

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl FromStr for ClusterId {
    type Err = InvalidClusterId;

    fn from_str(text: &str) -> Result<Self, InvalidClusterId> {
        let is_id = text.len() == 32 && text.bytes().all(|it| it.is_ascii_hexdigit());
        u128::from_str_radix(text, 16).ok().filter(|_| is_id).map(Self).ok_or(InvalidClusterId)
    }
}

/// The id of a node. It is never 0, and a cluster never uses it for another node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeId(pub u64);

/// A period with at most one leader (Raft 5.1). Term 0 is before the first election.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Term(pub u64);

/// An index of the log. The first entry has index 1, and 0 is the place before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Index(pub u64);

impl Index {
    /// The next index.
    #[must_use]
    pub fn next(self) -> Self {
        Self(self.0 + 1)
    }

    /// The index before this one, or 0 for index 0.
    #[must_use]
    pub fn prev(self) -> Self {
        Self(self.0.saturating_sub(1))
    }
}

impl Term {
    /// The next term.
    #[must_use]
    pub fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

/// Identifies an entry in the whole cluster.
///
/// The order of the fields matters: the derived `Ord` compares first terms and then indexes, which
/// is the "more up to date" rule of Raft 5.4.1.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LogId {
    /// Term in which the entry was proposed.
    pub term: Term,
    /// The index of the entry.
    pub index: Index,
}

impl LogId {
    /// An upper bound of all entries of `term`. No entry has this id.
    #[must_use]
    pub fn end_of(term: Term) -> Self {
        Self { term, index: Index(u64::MAX) }
    }
}

/// The persistent state of a node beside its log (Raft figure 2). A node that forgot its vote could
/// vote twice in a term.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HardState {
    /// The newest term that this node has seen.
    pub term: Term,
    /// The candidate that it voted for in that term.
    pub vote: Option<NodeId>,
}

/// The kind of an entry. The number is its byte on disk and in messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum EntryKind {
    /// The empty first entry of a leader in its term (Raft 8).
    Noop = 0,
    /// A command of the state machine.
    Command = 1,
    /// A [`Membership`].
    Config = 2,
    /// Reserved: remove what has expired up to the entry's time.
    Expire = 3,
    /// The next version of the [`Rules`]. Version 0.1.0 ignores it.
    Rules = 4,
}

impl EntryKind {
    /// The kind with this byte, if there is one.
    #[must_use]
    pub fn from_byte(byte: u8) -> Option<Self> {
        match byte {
            0 => Some(Self::Noop),
            1 => Some(Self::Command),
            2 => Some(Self::Config),
            3 => Some(Self::Expire),
            4 => Some(Self::Rules),
            _ => None,
        }
    }
}

/// A version of the rules by which committed entries change the state. A log entry activates the
/// next version, so every node applies each entry under the same rules, whichever binary it runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Rules(pub u8);

impl Rules {
    /// The rules of version 0.1.0, and of each cluster that it bootstrapped.
    pub const FIRST: Self = Self(1);

    /// The next version.
    #[must_use]
    pub fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }

    /// The previous version, saturating at [`Rules::FIRST`].
    #[must_use]
    pub fn prev(self) -> Self {
        Self(self.0.saturating_sub(1)).max(Self::FIRST)
    }

    /// The payload of the entry that activates this version.
    #[must_use]
    pub fn encode(self) -> [u8; 1] {
        [self.0]
    }

    /// Reads the result of [`Rules::encode`]. A later version may add bytes to it.
    #[must_use]
    pub fn decode(payload: &[u8]) -> Option<Self> {
        payload.first().map(|version| Self(*version)).filter(|rules| *rules > Self::FIRST)
    }
}

impl Default for Rules {
    fn default() -> Self {
        Self::FIRST
    }
}

impl fmt::Display for Rules {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// The members of the cluster. Entries, snapshots and messages contain it. `outgoing` and
/// `learners_next` are for joint consensus (thesis 4.3): while `outgoing` is not empty, majorities
/// of both sets of voters must agree.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Membership {
    /// Voting members, sorted, without duplicates.
    pub voters: Vec<NodeId>,
    /// Voters of the old configuration during a joint change. Otherwise empty.
    pub outgoing: Vec<NodeId>,
    /// Members that receive the log and do not vote.
    pub learners: Vec<NodeId>,
    /// Voters that become learners once the joint change ends.
    pub learners_next: Vec<NodeId>,
    /// Whether the leader leaves the joint configuration automatically.
    pub auto_leave: bool,
    /// Learners that the leader turns into voters once they have caught up.
    pub promote: Vec<NodeId>,
    /// The address of each member. The protocol does not use it.
    pub addresses: BTreeMap<NodeId, String>,
    /// The incarnation of each member's data directory, as soon as it is known. Messages from
    /// another incarnation are ignored.
    pub incarnations: BTreeMap<NodeId, u64>,
    /// The random ID of the witness, a further voter that is only storage. With a witness, at most
    /// two nodes vote, and no change is joint.
    pub witness: Option<u64>,
}

impl Membership {
    /// A configuration of voters only, each with its address.
    #[must_use]
    pub fn of(addresses: BTreeMap<NodeId, String>) -> Self {
        Self { voters: addresses.keys().copied().collect(), addresses, ..Self::default() }
    }

    /// Is `id` a voter, in the new or in the old configuration?
    #[must_use]
    pub fn is_voter(&self, id: NodeId) -> bool {
        self.voters.contains(&id) || self.outgoing.contains(&id)
    }

    /// Is a joint change in progress?
    #[must_use]
    pub fn is_joint(&self) -> bool {
        !self.outgoing.is_empty()
    }

    /// Whether `incarnation` matches the member's recorded incarnation, or none is recorded.
    #[must_use]
    pub fn knows(&self, id: NodeId, incarnation: u64) -> bool {
        self.incarnations.get(&id).is_none_or(|known| *known == incarnation)
    }

    /// All nodes that receive the log, sorted, without duplicates.
    #[must_use]
    pub fn members(&self) -> Vec<NodeId> {
        let mut all: Vec<NodeId> =
            [&self.voters, &self.outgoing, &self.learners, &self.learners_next]
                .into_iter()
                .flatten()
                .copied()
                .collect();
        all.sort_unstable();
        all.dedup();
        all
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "n{}", self.0)
    }
}

impl fmt::Display for Term {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

impl fmt::Display for Index {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// `term.index`, as the scripts and the log lines write it.
impl fmt::Display for LogId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.term, self.index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kinds_and_rules_survive_their_encoding() {
        use EntryKind::{Command, Config, Expire, Noop};
        for kind in [Noop, Command, Config, Expire, EntryKind::Rules] {
            assert_eq!(EntryKind::from_byte(kind as u8), Some(kind));
        }
        assert_eq!(EntryKind::from_byte(5), None);
        let (second, third) = (Rules::FIRST.next(), Rules(3));
        assert_eq!(
            (second.to_string(), third.prev(), Rules::FIRST.prev()),
            ("2".into(), second, Rules::FIRST)
        );
        assert_eq!(Rules::decode(&second.encode()), Some(second));
        assert_eq!(Rules::decode(&[7, 1, 2]), Some(Rules(7)), "what a later version adds");
        assert_eq!((Rules::decode(&[]), Rules::decode(&Rules::FIRST.encode())), (None, None));
    }

    #[test]
    fn a_membership_knows_its_members() {
        let addresses: BTreeMap<_, _> =
            [(NodeId(1), "a".to_owned()), (NodeId(2), "b".to_owned())].into();
        let mut members = Membership::of(addresses.clone());
        assert_eq!(
            (&members.addresses, members.members()),
            (&addresses, vec![NodeId(1), NodeId(2)])
        );
        members.outgoing = vec![NodeId(3)];
        let voters = (1..=4).filter(|id| members.is_voter(NodeId(*id)));
        assert_eq!(voters.collect::<Vec<_>>(), [1, 2, 3]);
        members.incarnations.insert(NodeId(1), 7);
        let known = [(1, 7), (1, 8), (2, 8)].map(|(id, life)| members.knows(NodeId(id), life));
        assert_eq!(known, [true, false, true]);
    }

    #[test]
    fn a_cluster_id_has_exactly_32_digits() {
        let text = ClusterId(0xab).to_string();
        assert_eq!(text, "0".repeat(30) + "ab");
        assert_eq!(text.to_uppercase().parse(), Ok(ClusterId(0xab)));
        for invalid in ["ab".to_owned(), format!("0{text}"), text.replacen('0', "+", 1)] {
            assert_eq!(invalid.parse::<ClusterId>(), Err(InvalidClusterId), "{invalid}");
        }
    }
}

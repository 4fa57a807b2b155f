//! Quorums: a majority of the voters, or of both voter sets during a joint change (thesis 4.3).

use super::types::{Membership, NodeId};

/// The sets of voters of one configuration. A majority of each set must agree.
#[derive(Clone, Debug)]
pub struct Quorum<'a> {
    voters: &'a [NodeId],
    outgoing: &'a [NodeId],
}

/// The result of an election so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tally {
    /// A majority has granted its vote.
    Won,
    /// Too many voters have rejected the candidate for it to win.
    Lost,
    /// More responses are needed.
    Open,
}

impl<'a> Quorum<'a> {
    /// The sets of voters of `membership`.
    #[must_use]
    pub fn of(membership: &'a Membership) -> Self {
        Self { voters: &membership.voters, outgoing: &membership.outgoing }
    }

    /// The highest value that a majority of each set has reached (Raft 5.3): an index on disk, or a
    /// confirmed read round.
    #[must_use]
    pub fn reached<V: Copy + Ord + Default>(&self, value: impl Fn(NodeId) -> V) -> V {
        let incoming = reached_by(self.voters, &value);
        if self.outgoing.is_empty() {
            incoming
        } else {
            incoming.min(reached_by(self.outgoing, &value))
        }
    }

    /// Counts the ballots. `None` is a node that has not answered.
    #[must_use]
    pub fn tally(&self, ballot: impl Fn(NodeId) -> Option<bool>) -> Tally {
        let incoming = tally_of(self.voters, &ballot);
        if self.outgoing.is_empty() {
            return incoming;
        }
        match (incoming, tally_of(self.outgoing, &ballot)) {
            (Tally::Won, Tally::Won) => Tally::Won,
            (Tally::Lost, _) | (_, Tally::Lost) => Tally::Lost,
            (Tally::Open, _) | (_, Tally::Open) => Tally::Open,
        }
    }
}

fn reached_by<V: Copy + Ord + Default>(set: &[NodeId], value: impl Fn(NodeId) -> V) -> V {
    let mut values: Vec<V> = set.iter().map(|&id| value(id)).collect();
    values.sort_unstable();
    // The nodes from this slot on are a majority, and none of them has less.
    let slot = values.len().checked_sub(majority(values.len()));
    slot.and_then(|slot| values.get(slot)).copied().unwrap_or_default()
}

fn tally_of(set: &[NodeId], ballot: impl Fn(NodeId) -> Option<bool>) -> Tally {
    let granted = set.iter().filter(|&&id| ballot(id) == Some(true)).count();
    let refused = set.iter().filter(|&&id| ballot(id) == Some(false)).count();
    let majority = majority(set.len());
    if set.is_empty() {
        Tally::Lost
    } else if granted >= majority {
        Tally::Won
    } else if set.len() - refused < majority {
        Tally::Lost
    } else {
        Tally::Open
    }
}

fn majority(members: usize) -> usize {
    members / 2 + 1
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(voters: &[u64], outgoing: &[u64]) -> Membership {
        let ids = |ids: &[u64]| ids.iter().copied().map(NodeId).collect();
        Membership { voters: ids(voters), outgoing: ids(outgoing), ..Membership::default() }
    }

    #[test]
    fn reached_is_what_over_half_have() {
        for (values, want, why) in [
            (&[][..], 0, "nobody decides nothing"),
            (&[7], 7, "one voter is its own majority"),
            (&[7, 3], 3, "two voters must both have it"),
            (&[9, 0, 4], 4, "the slowest of three may lag"),
            (&[9, 9, 4, 1], 4, "half of four is no majority"),
            (&[5, 1, 5, 1, 5], 5, "three of five"),
        ] {
            let ids: Vec<u64> = (1..).take(values.len()).collect();
            let config = config(&ids, &[]);
            let value = |id: NodeId| values[usize::try_from(id.0).unwrap() - 1];
            assert_eq!(Quorum::of(&config).reached(value), want, "{why}");
        }
    }

    #[test]
    fn a_joint_change_needs_both_majorities() {
        let config = config(&[1, 2, 3], &[3, 4, 5]);
        let quorum = Quorum::of(&config);
        assert_eq!(quorum.reached(|id| if id.0 <= 3 { 9 } else { 2 }), 2, "the old ones lag");
        let ballot = |yes: &'static [u64], no: &'static [u64]| {
            move |id: NodeId| {
                if yes.contains(&id.0) { Some(true) } else { no.contains(&id.0).then_some(false) }
            }
        };
        assert_eq!(quorum.tally(ballot(&[1, 2, 3], &[])), Tally::Open);
        assert_eq!(quorum.tally(ballot(&[1, 2, 3], &[4, 5])), Tally::Lost);
        assert_eq!(quorum.tally(ballot(&[2, 3, 4], &[])), Tally::Won);
    }

    /// Scenario 50: against counting, for every set of up to five small values.
    #[test]
    fn reached_agrees_with_counting() {
        for size in 1..=5_usize {
            let ids: Vec<u64> = (1..).take(size).collect();
            let config = config(&ids, &[]);
            for code in 0..4_usize.pow(5) {
                let value = |id: NodeId| (code >> (2 * (id.0 - 1))) & 3;
                let counted = (0..4)
                    .rev()
                    .find(|&v| 2 * ids.iter().filter(|&&id| value(NodeId(id)) >= v).count() > size)
                    .unwrap();
                assert_eq!(Quorum::of(&config).reached(value), counted);
            }
        }
    }
}

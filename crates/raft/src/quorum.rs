//! Quorums: a majority of the voters, or of both voter sets during a joint change (thesis 4.3).
//!
//! A witness is one more voter. It has no node ID, so each caller states its part explicitly. That
//! part is ignored in a configuration without a witness.

use super::types::{Membership, NodeId};

/// The sets of voters of one configuration. A majority of each set must agree.
#[derive(Clone, Debug)]
pub struct Quorum<'a> {
    voters: &'a [NodeId],
    outgoing: &'a [NodeId],
    has_witness: bool,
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
        let has_witness = membership.witness.is_some();
        Self { voters: &membership.voters, outgoing: &membership.outgoing, has_witness }
    }

    /// The highest value that a majority of each set has reached (Raft 5.3): an index on disk, or a
    /// confirmed read round.
    #[must_use]
    pub fn reached<V: Copy + Ord + Default>(&self, witness: V, value: impl Fn(NodeId) -> V) -> V {
        let incoming = reached_by(self.voters, self.has_witness.then_some(witness), &value);
        if self.outgoing.is_empty() {
            incoming
        } else {
            incoming.min(reached_by(self.outgoing, None, &value))
        }
    }

    /// Counts the ballots. `None` is a node that has not answered.
    #[must_use]
    pub fn tally(&self, witness: bool, ballot: impl Fn(NodeId) -> Option<bool>) -> Tally {
        let incoming = tally_of(self.voters, self.has_witness.then_some(witness), &ballot);
        if self.outgoing.is_empty() {
            return incoming;
        }
        match (incoming, tally_of(self.outgoing, None, &ballot)) {
            (Tally::Won, Tally::Won) => Tally::Won,
            (Tally::Lost, _) | (_, Tally::Lost) => Tally::Lost,
            (Tally::Open, _) | (_, Tally::Open) => Tally::Open,
        }
    }
}

fn reached_by<V: Copy + Ord + Default>(
    set: &[NodeId],
    witness: Option<V>,
    value: impl Fn(NodeId) -> V,
) -> V {
    let mut values: Vec<V> = set.iter().map(|&id| value(id)).chain(witness).collect();
    values.sort_unstable();
    // The nodes from this slot on are a majority, and none of them has less.
    let slot = values.len().checked_sub(majority(values.len()));
    slot.and_then(|slot| values.get(slot)).copied().unwrap_or_default()
}

fn tally_of(
    set: &[NodeId],
    witness: Option<bool>,
    ballot: impl Fn(NodeId) -> Option<bool>,
) -> Tally {
    let ballots = || set.iter().map(|&id| ballot(id)).chain(witness.map(Some));
    let granted = ballots().filter(|it| *it == Some(true)).count();
    let refused = ballots().filter(|it| *it == Some(false)).count();
    let voters = set.len() + usize::from(witness.is_some());
    let majority = majority(voters);
    if set.is_empty() {
        Tally::Lost
    } else if granted >= majority {
        Tally::Won
    } else if voters - refused < majority {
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
            assert_eq!(Quorum::of(&config).reached(0, value), want, "{why}");
        }
    }

    #[test]
    fn a_joint_change_needs_both_majorities() {
        let config = config(&[1, 2, 3], &[3, 4, 5]);
        let quorum = Quorum::of(&config);
        assert_eq!(quorum.reached(0, |id| if id.0 <= 3 { 9 } else { 2 }), 2, "the old ones lag");
        let ballot = |yes: &'static [u64], no: &'static [u64]| {
            move |id: NodeId| {
                if yes.contains(&id.0) { Some(true) } else { no.contains(&id.0).then_some(false) }
            }
        };
        assert_eq!(quorum.tally(false, ballot(&[1, 2, 3], &[])), Tally::Open);
        assert_eq!(quorum.tally(false, ballot(&[1, 2, 3], &[4, 5])), Tally::Lost);
        assert_eq!(quorum.tally(false, ballot(&[2, 3, 4], &[])), Tally::Won);
    }

    #[test]
    fn a_witness_is_one_more_voter() {
        let with_witness = |voters| Membership { witness: Some(7), ..config(voters, &[]) };
        let (pair, single) = (with_witness(&[1, 2]), with_witness(&[1]));
        let value = |id: NodeId| if id.0 == 1 { 9 } else { 2 };
        assert_eq!([0, 5].map(|witness| Quorum::of(&pair).reached(witness, value)), [2, 5]);
        assert_eq!([0, 5].map(|witness| Quorum::of(&single).reached(witness, value)), [0, 5]);
        assert_eq!(Quorum::of(&config(&[1, 2], &[])).reached(5, value), 2, "there is none");
        for members in [pair, single] {
            let tally = |witness| Quorum::of(&members).tally(witness, |id| Some(id.0 == 1));
            assert_eq!([false, true].map(tally), [Tally::Lost, Tally::Won]);
        }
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
                assert_eq!(Quorum::of(&config).reached(0, value), counted);
            }
        }
    }
}

//! The configuration at each log index.
//!
//! A configuration is in force as soon as its entry is in the log, committed or not (thesis 4.1),
//! and no longer when that entry is truncated. So this history is appended to, truncated and
//! compacted together with the log.

use super::types::{Index, Membership};

/// The configurations of the log, oldest first.
#[derive(Clone, Debug)]
pub(super) struct ConfigHistory {
    /// As of the base of the log.
    base: Membership,
    tail: Vec<(Index, Membership)>,
}

impl ConfigHistory {
    pub(super) fn new(base: Membership, tail: Vec<(Index, Membership)>) -> Self {
        assert!(tail.is_sorted_by(|a, b| a.0 < b.0), "configurations come in log order");
        Self { base, tail }
    }

    /// The configuration in force.
    pub(super) fn current(&self) -> &Membership {
        self.tail.last().map_or(&self.base, |(_, config)| config)
    }

    /// The index of the configuration in force, or 0 if it is older than the log.
    pub(super) fn newest(&self) -> Index {
        self.tail.last().map_or(Index(0), |(index, _)| *index)
    }

    /// The configuration in force at `index`.
    pub(super) fn at(&self, index: Index) -> &Membership {
        let older = self.tail.partition_point(|(at, _)| *at <= index);
        self.tail[..older].last().map_or(&self.base, |(_, config)| config)
    }

    /// The configurations that may be the newest committed one, given that the log is committed at
    /// least up to `commit`.
    pub(super) fn possible(&self, commit: Index) -> impl Iterator<Item = &Membership> {
        let later = self.tail.partition_point(|(at, _)| *at <= commit);
        let later = self.tail[later..].iter().map(|(_, config)| config);
        std::iter::once(self.at(commit)).chain(later)
    }

    pub(super) fn append(&mut self, index: Index, config: Membership) {
        assert!(self.tail.last().is_none_or(|(newest, _)| *newest < index));
        self.tail.push((index, config));
    }

    /// Drops the configurations from `from` on.
    pub(super) fn truncate(&mut self, from: Index) {
        self.tail.retain(|(index, _)| *index < from);
    }

    /// Drops the configurations up to `upto`, except the one in force there.
    pub(super) fn compact(&mut self, upto: Index) {
        let older = self.tail.partition_point(|(index, _)| *index <= upto);
        if let Some((_, newest)) = self.tail.drain(..older).next_back() {
            self.base = newest;
        }
    }

    /// Takes the configuration at `index` from a snapshot. The log may no longer have the entry of
    /// this configuration, and the database that had it may be lost.
    pub(super) fn set_base(&mut self, index: Index, config: Membership) {
        self.compact(index);
        self.base = config;
    }

    /// Adds the configuration of an entry that was unreadable when this node started.
    pub(super) fn insert(&mut self, index: Index, config: Membership) {
        if let Err(place) = self.tail.binary_search_by_key(&index, |(at, _)| *at) {
            self.tail.insert(place, (index, config));
        }
    }

    /// Drops all configurations. The empty log begins with this one.
    pub(super) fn reset(&mut self, base: Membership) {
        *self = Self { base, tail: Vec::new() };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::NodeId;

    fn of(voter: u64) -> Membership {
        Membership { voters: vec![NodeId(voter)], ..Membership::default() }
    }

    /// Scenarios 56, 57 and 77: what rules follows the log.
    #[test]
    fn the_configuration_follows_the_log() {
        let mut history = ConfigHistory::new(of(1), vec![(Index(4), of(2))]);
        history.append(Index(7), of(3));
        assert_eq!(history.current(), &of(3), "it rules when it is appended");
        assert_eq!(history.at(Index(6)), &of(2));
        let possible = |commit| history.possible(Index(commit)).cloned().collect::<Vec<_>>();
        assert_eq!(possible(3), [of(1), of(2), of(3)], "what is not known to be committed");
        assert_eq!((possible(4), possible(7)), (vec![of(2), of(3)], vec![of(3)]));
        history.truncate(Index(7));
        assert_eq!(history.current(), &of(2), "it stops to rule when it is cut off");
        history.compact(Index(5));
        assert_eq!((history.current(), history.at(Index(5))), (&of(2), &of(2)));
        history.truncate(Index(6));
        assert_eq!(history.current(), &of(2), "what is compacted stays");
        history.append(Index(9), of(4));
        history.insert(Index(8), of(5));
        history.insert(Index(9), of(6));
        assert_eq!((history.at(Index(8)), history.current()), (&of(5), &of(4)), "9 was readable");
        history.set_base(Index(8), of(7));
        assert_eq!((history.at(Index(8)), history.current()), (&of(7), &of(4)));
        assert_eq!(history.tail.len(), 1, "older ones are dropped");
        history.reset(of(8));
        assert_eq!((history.current(), history.newest()), (&of(8), Index(0)));
    }
}

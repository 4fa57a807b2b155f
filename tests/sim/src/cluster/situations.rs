//! Counts named situations, so that a test can require that its seeds have reached them.

use std::collections::BTreeMap;

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Situations(BTreeMap<&'static str, u64>);

impl Situations {
    pub(super) fn record(&mut self, situation: &'static str, count: u64) {
        if count > 0 {
            *self.0.entry(situation).or_default() += count;
        }
    }

    pub(super) fn add(&mut self, other: &Self) {
        for (situation, count) in &other.0 {
            self.record(situation, *count);
        }
    }

    pub(super) fn count(&self, situation: &str) -> u64 {
        self.0.get(situation).copied().unwrap_or(0)
    }
}

//! The union of some ranges of keys.

use crate::command::KeyRange;

/// Sorted ranges that neither overlap nor touch.
#[derive(Debug, Default)]
pub(crate) struct RangeSet(Vec<KeyRange>);

impl RangeSet {
    pub(crate) fn add(&mut self, range: &KeyRange) {
        if range.is_empty() {
            return;
        }
        let is_before = |one: &KeyRange, other: &KeyRange| {
            one.end.as_ref().is_some_and(|end| *end < other.start)
        };
        let first = self.0.partition_point(|known| is_before(known, range));
        let end = self.0.partition_point(|known| !is_before(range, known));
        let joined = self.0.drain(first..end).fold(range.clone(), |one, other| KeyRange {
            start: one.start.min(other.start),
            end: one.end.zip(other.end).map(|(one, other)| one.max(other)),
        });
        self.0.insert(first, joined);
    }

    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        let next = self.0.partition_point(|range| &range.start[..] <= key);
        self.0[..next].last().is_some_and(|range| range.contains(key))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use testing::Rng;

    #[test]
    fn it_has_the_keys_of_all_its_ranges() {
        let (mut rng, key) = (Rng::new(1), |number: u64| number.to_be_bytes().to_vec());
        for _ in 0..200 {
            let (mut set, mut all) = (RangeSet::default(), Vec::new());
            for _ in 0..8 {
                let start = 1 + rng.below(30);
                let end = (rng.below(12) > 0).then(|| key(start - 1 + rng.below(8)).into());
                all.push(KeyRange { start: key(start).into(), end });
                set.add(&all[all.len() - 1]);
                for key in (0..40).map(key) {
                    assert_eq!(set.contains(&key), all.iter().any(|it| it.contains(&key)));
                }
            }
        }
    }
}

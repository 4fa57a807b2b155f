//! How much of its caller's window a write takes. The unit is the work of one small put.
//!
//! The size of most commands tells their work. For the others it depends on the stored data, and is
//! known only once they are applied. The local state tells whether their ranges are nearly empty, as
//! those of etcd's locks and elections are.

use std::time::Duration;

use super::queue::{Cost, UNCERTAINTY_MAX};
use replica::node::Handle;
use state::{Command, KeyRange, Op, Txn};
use store::Steps;

/// The window of a lone caller. On three nodes together it stays below the capacity of the leader's
/// inbox and the default of `raft.max_uncommitted`.
pub(super) const ALONE: u64 = 2048;
/// The sum of the windows of several callers. It trades their latency against the size of batches.
pub(super) const SHARED: u64 = 384;
/// About the work of the costliest entry.
const WORST: u64 = 8192;

const BYTES_PER_UNIT: usize = 4 << 10;
const STEPS_PER_UNIT: u64 = 64;
/// About how long a node needs for one unit.
const UNIT_TIME: Duration = Duration::from_micros(12);
/// The ranges of a command count as short while reading them takes this many steps in total.
const SHORT_RANGE_STEPS: u64 = 2 * STEPS_PER_UNIT;

const SMALL: Cost = Cost::known(1);
/// An operation on a range, which may use the whole budget of an entry.
const RANGE: Cost = Cost { units: 32, uncertainty: UNCERTAINTY_MAX / 8 };
/// An operation that may copy one long value, delete the keys of one lease, pass over locked keys, or
/// find that a short range has grown.
const INDIRECT: Cost = Cost { units: 1, uncertainty: UNCERTAINTY_MAX / 64 };

/// The cost of an entry that took `steps`.
pub(super) fn of_steps(steps: u64) -> u64 {
    (steps / STEPS_PER_UNIT).min(WORST)
}

/// How long the work of `units` occupies a node.
pub(super) fn time_of(units: u64) -> Duration {
    UNIT_TIME.saturating_mul(u32::try_from(units).unwrap_or(u32::MAX))
}

/// Tells whether a range has few keys.
type IsShort<'a> = &'a mut dyn FnMut(&KeyRange) -> bool;

pub(super) fn of(command: &Command, node: &Handle) -> Cost {
    let mut steps = Steps::at_most(SHORT_RANGE_STEPS);
    let is_short: IsShort<'_> =
        &mut |range| node.stale_view().scan_within(&mut steps, range, |_| true).is_ok();
    if let Command::Put { value, .. } = command {
        Cost::known(of_value(value))
    } else if let Command::Txn(txn) = command {
        of_txn(txn, is_short)
    } else if let Command::DeleteRange { range } = command {
        of_range(range, is_short)
    } else if let Command::Batch(writes) = command {
        let puts = writes.iter().map(|write| write.put.as_ref());
        Cost::known(puts.map(|put| put.map_or(1, |put| of_value(&put.value))).sum())
    } else if let Command::Touch { .. }
    | Command::Revoke { .. }
    | Command::Unlock { .. }
    | Command::LockAny { .. } = command
    {
        INDIRECT
    } else {
        SMALL
    }
}

fn of_value(value: &[u8]) -> u64 {
    1 + (value.len() / BYTES_PER_UNIT) as u64
}

fn of_range(range: &KeyRange, is_short: IsShort<'_>) -> Cost {
    if range.only_key().is_some() {
        SMALL
    } else if is_short(range) {
        INDIRECT
    } else {
        RANGE
    }
}

/// The cost of the parts of one entry, whose budget they share.
fn total(parts: impl Iterator<Item = Cost>) -> Cost {
    parts.fold(Cost::known(0), |sum, part| Cost {
        units: sum.units + part.units,
        uncertainty: (sum.uncertainty + part.uncertainty).min(RANGE.uncertainty),
    })
}

fn of_txn(txn: &Txn, is_short: IsShort<'_>) -> Cost {
    let mut of_op = |op: &Op| match op {
        Op::Put { keep, .. } if keep.value => INDIRECT,
        Op::Put { content, .. } => Cost::known(of_value(&content.value)),
        Op::Delete { range, .. } | Op::Get { range, .. } => of_range(range, is_short),
        Op::Query(query) => of_range(&query.range, is_short),
        Op::Txn(inner) => of_txn(inner, is_short),
        Op::Grant { .. } | Op::Increment(_) => SMALL,
    };
    let then = total(txn.then.iter().map(&mut of_op));
    let otherwise = total(txn.otherwise.iter().map(of_op));
    let compares = total(txn.compares.iter().map(|compare| of_range(&compare.range, is_short)));
    Cost {
        units: compares.units / 2 + then.units.max(otherwise.units),
        uncertainty: compares.uncertainty.max(then.uncertainty).max(otherwise.uncertainty),
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use state::{Content, Keep, Lifetime};

    #[test]
    fn a_transaction_that_copies_many_values_is_as_uncertain_as_a_range() {
        let copy = Op::Put {
            key: Bytes::from_static(b"a"),
            content: Content {
                value: Bytes::new(),
                content_type: String::new(),
                lifetime: Lifetime::NewLease,
            },
            keep: Keep { value: true, lifetime: false },
            prev: false,
        };
        let uncertainty = |copies| {
            of_txn(&Txn { then: vec![copy.clone(); copies], ..Txn::default() }, &mut |_| true)
                .uncertainty
        };
        assert_eq!(
            [1, 2, 16].map(uncertainty),
            [INDIRECT.uncertainty, 2 * INDIRECT.uncertainty, RANGE.uncertainty]
        );
    }
}

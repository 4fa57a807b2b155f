//! How much of its caller's window a write takes. The unit is the work of one small put.

use state::{Command, KeyRange, Op, Txn};

/// The window of a lone caller. On three nodes together it stays below the capacity of the leader's
/// inbox and the default of `raft.max_uncommitted`.
pub(super) const ALONE: u64 = 2048;
/// The sum of the windows of several callers. It trades their latency against the size of batches.
pub(super) const SHARED: u64 = 256;

const BYTES_PER_UNIT: usize = 4 << 10;
/// An operation on a range, whose number of keys is not known in advance.
const RANGE: u64 = 32;

pub(super) fn of(command: &Command) -> u64 {
    if let Command::Put { value, .. } = command {
        of_value(value)
    } else if let Command::Txn(txn) = command {
        of_txn(txn)
    } else if let Command::DeleteRange { range } = command {
        of_range(range)
    } else if let Command::Batch(writes) = command {
        writes.iter().map(|write| write.put.as_ref().map_or(1, |put| of_value(&put.value))).sum()
    } else {
        1
    }
}

fn of_value(value: &[u8]) -> u64 {
    1 + (value.len() / BYTES_PER_UNIT) as u64
}

fn of_range(range: &KeyRange) -> u64 {
    if range.only_key().is_some() { 1 } else { RANGE }
}

fn of_txn(txn: &Txn) -> u64 {
    let of_op = |op: &Op| match op {
        Op::Put { content, .. } => of_value(&content.value),
        Op::Delete { range, .. } | Op::Get { range, .. } => of_range(range),
        Op::Query(query) => of_range(&query.range),
        Op::Txn(inner) => of_txn(inner),
        Op::Grant { .. } => 1,
    };
    let branch = |ops: &[Op]| ops.iter().map(of_op).sum::<u64>();
    let compares: u64 = txn.compares.iter().map(|compare| of_range(&compare.range)).sum();
    compares / 2 + branch(&txn.then).max(branch(&txn.otherwise))
}

//! Deletes the records whose entries the archive can restore.

use super::record::{Name, Record};
use super::requests::Store;
use raft::types::Index;

/// How many records of each witness stay. A node that has listed the newest must still find it.
pub const KEPT_RECORDS: usize = 64;

/// Deletes the records that end at `restorable` or before, except each witness's marker and its newest
/// `kept`. Returns their number.
pub async fn prune(store: &impl Store, restorable: Index, kept: usize) -> Result<usize, String> {
    assert!(kept > 0, "the newest record is the witness's state");
    let mut records = store.list(None, usize::MAX).await?;
    records.retain(|name| !name.is_marker());
    let mut expired = Vec::new();
    for sequence in records.chunk_by(|a, b| a.id == b.id) {
        let older = sequence.get(kept..).unwrap_or_default();
        let first = first_restorable(store, older, restorable).await?;
        expired.extend(older[first..].iter().map(Name::to_string));
    }
    if !expired.is_empty() {
        store.delete(&expired).await?;
    }
    Ok(expired.len())
}

/// The position of the first record that the archive covers, among `records` from the newest to the
/// oldest. `last` never decreases, so a binary search finds it.
async fn first_restorable(
    store: &impl Store,
    records: &[Name],
    restorable: Index,
) -> Result<usize, String> {
    let (mut low, mut high) = (0, records.len());
    // Usually the archive covers them all.
    let mut probe = 0;
    while low < high {
        let object = store.get(&records[probe].to_string()).await?;
        let record = object.and_then(|object| Record::decode(records[probe], &object).ok());
        if record.is_some_and(|(record, _)| record.last.id.index <= restorable) {
            high = probe;
        } else {
            low = probe + 1;
        }
        probe = low.midpoint(high);
    }
    Ok(high)
}

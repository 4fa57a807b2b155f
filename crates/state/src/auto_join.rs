//! [`Table::Admissions`], which keeps a removed node from joining again automatically.
//!
//! A row's name is a node ID in decimal. The entry that removes a member also writes its row, so
//! there is no moment at which the node could return. The row of a current member has no meaning.
//!
//! An automatic replacement removes nobody: one change makes the voter a learner with a new incarnation.

use bytes::Bytes;

use super::catalog::table_version;
use super::state::State;
use super::{Limits, Table, View, rules};
use raft::types::NodeId;
use store::{Entry, StoreError, Txn};

/// The row of an ID that stays out.
pub const REMOVED: Bytes = Bytes::from_static(b"removed");
/// The row of an ID that an operator has admitted.
pub const ADMITTED: Bytes = Bytes::from_static(b"admitted");

#[must_use]
pub fn row_name(id: NodeId) -> Bytes {
    id.0.to_string().into()
}

/// Records the members of the encoded configuration `old` that `entry` removes.
pub(super) fn record_removals(
    txn: &mut Txn<'_>,
    old: &[u8],
    entry: &Entry,
    limits: &Limits,
) -> Result<(), StoreError> {
    let members = |encoded| wire::decode_membership(encoded).unwrap_or_default().members();
    let kept = members(&entry.payload);
    let removed = members(old).into_iter().filter(|id| !kept.contains(id));
    let changes: Vec<_> = removed.map(|id| (row_name(id), Some(REMOVED))).collect();
    if changes.is_empty() || txn.state().rules < rules::ADMISSIONS {
        return Ok(());
    }
    let version = table_version(txn, Table::Admissions)?;
    let mut state = State::without_request(txn, entry.id.index.0, limits)?;
    state.change_catalog(Table::Admissions, version, &changes)?;
    state.close()
}

impl View {
    /// Whether this ID was removed, and has not been admitted since.
    pub fn is_removed(&self, id: NodeId) -> Result<bool, StoreError> {
        Ok(self.catalog_row(Table::Admissions, &row_name(id))? == Some(&REMOVED[..]))
    }
}

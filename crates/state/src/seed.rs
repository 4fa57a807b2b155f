//! Fills a new database with another store's data, which keeps its revisions and has no history.

use bytes::Bytes;

use super::state::State;
use super::{Limits, RULES, Record, TTL_MAX_MS, Table};
use store::{StoreError, Tree, Txn};

/// One item of the initial data. Each key, lease and table may occur only once.
#[derive(Debug)]
pub enum Seed<'a> {
    /// The key's lease, if it has one, must be seeded too.
    Key(&'a [u8], Record<'a>),
    Lease {
        id: u64,
        ttl_ms: u64,
    },
    Table(Table, Vec<(Bytes, Option<Bytes>)>),
}

impl Seed<'_> {
    /// Adds the item to a database that is at `revision`, and that no log belongs to yet.
    pub fn write(&self, txn: &mut Txn<'_>, revision: u64) -> Result<(), StoreError> {
        let db = txn.state_mut();
        db.revision = revision;
        db.compact_revision = revision;
        db.rules = RULES;
        let mut state = State::without_request(txn, revision, &Limits::PRODUCTION)?;
        match self {
            Self::Key(key, record) => {
                let mut bytes = Vec::new();
                record.encode(&mut bytes);
                state.set(Tree::Kv, key, &bytes, None)?;
                state.attach(key, record.lease, record.expiry_ms)?;
            }
            Self::Lease { id, ttl_ms } => {
                drop(state.grant_as(*id, (*ttl_ms).clamp(1, TTL_MAX_MS))?)
            }
            Self::Table(_, rows) if rows.is_empty() => {}
            Self::Table(table, rows) => drop(state.change_catalog(*table, 0, rows)?),
        }
        state.close()
    }
}

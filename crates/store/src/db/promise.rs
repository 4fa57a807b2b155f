//! Which versions of the rules the log next to a database may use.
//!
//! An entry that activates new [`Rules`] is in the log before it is applied. The log has no field
//! that stops an older binary, which would apply the entry under the rules it knows and diverge
//! from the other nodes. The database does have such a field: its format version. The meta pages
//! therefore record ("promise") the new rules durably before the entry is appended to the log.
//!
//! The meta pages are overwritten in place, one after the other, so one of them is always intact.
//! Two threads write them, serialized by a lock: the checkpoint thread when it finishes, and the
//! node's thread, which cannot wait for a checkpoint that has just begun.

use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::Db;
use super::meta::{Meta, SLOTS};
use crate::disk::map::PAGE;
use crate::disk::{Disk, FileKind};
use crate::error::StoreError;
use raft::types::Rules;

/// The newest rules that the meta pages of a file promise. All clones share the value.
#[derive(Clone, Debug, Default)]
pub(crate) struct PromisedRules(Arc<Mutex<Rules>>);

impl PromisedRules {
    pub(crate) fn of(rules: Rules) -> Self {
        Self(Arc::new(Mutex::new(rules)))
    }

    /// Locks the meta pages for writing. The guard holds the rules that they must promise.
    pub(crate) fn lock(&self) -> MutexGuard<'_, Rules> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Db {
    /// The newest rules that the file promises, whether they are in force or not.
    #[must_use]
    pub fn promised(&self) -> Rules {
        self.promised
    }

    /// Promises durably that the log may use these rules. From then on, binaries that do not
    /// support them reject the database. Costs nothing if they were promised before, as is nearly
    /// always the case.
    ///
    /// # Errors
    /// `Io`. Nothing is promised then.
    pub fn promise(&mut self, rules: Rules) -> Result<(), StoreError> {
        if rules > self.promised {
            let mut promised = self.promise.lock();
            write(&*self.disk, &self.options.path, rules)?;
            *promised = rules;
            self.promised = rules;
        }
        Ok(())
    }
}

/// Writes the promise to the meta pages of a file, unless it is there. No other thread may write
/// them at the same time.
pub(crate) fn write(disk: &dyn Disk, path: &Path, rules: Rules) -> Result<(), StoreError> {
    let Some(region) = disk.open_proven(path, FileKind::Db, 0)? else { return Ok(()) };
    let mut metas = Vec::new();
    let mut page = vec![0; PAGE];
    let mut is_promised = true;
    for slot in SLOTS {
        region.read_at(slot * PAGE as u64, &mut page)?;
        metas.extend(Meta::decode(&page));
        is_promised &= Meta::promised(&page).is_none_or(|promised| promised >= rules);
    }
    if is_promised {
        return Ok(());
    }
    if let [only] = &metas[..] {
        // If the write of the only intact meta page were interrupted, none would be left. So a copy
        // is written to the other slot first.
        metas.insert(0, Meta { seq: only.seq + 1, ..only.clone() });
    }
    for meta in metas {
        let at = meta.slot() * PAGE as u64;
        region.write_at(at, &meta.encode(rules))?;
        region.sync(at, PAGE as u64)?;
    }
    Ok(())
}

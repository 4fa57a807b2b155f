//! Alarms that operators raise to stop all growth of the database. Each names a member. The state
//! machine only stores them: the nodes reject the writes.
//!
//! The tree `Meta` has one pair for all of them: `A`, and the ids in order (u64, little-endian).

use super::command::Applied;
use super::meta_prefix::MetaPrefix;
use super::state::State;
use super::view::View;
use store::{StoreError, Tree};

const KEY: &[u8] = &MetaPrefix::Alarms.bytes();
/// Far more than a cluster has members.
const ALARMS_MAX: usize = 256;

fn members(stored: Option<&[u8]>) -> Vec<u64> {
    stored.unwrap_or_default().as_chunks().0.iter().copied().map(u64::from_le_bytes).collect()
}

impl State<'_, '_> {
    /// Applies [`Command::Alarm`](super::Command::Alarm).
    pub(super) fn alarm(&mut self, member: u64, raised: bool) -> Result<Applied, StoreError> {
        let old = self.txn.get(Tree::Meta, KEY)?;
        let mut all = members(old.as_deref());
        match (all.binary_search(&member), raised) {
            (Err(_), true) if all.len() >= ALARMS_MAX => return Ok(Applied::TooLarge),
            (Err(at), true) => all.insert(at, member),
            (Ok(at), false) => {
                all.remove(at);
            }
            (Ok(_), true) | (Err(_), false) => return Ok(Applied::Alarmed { changed: false }),
        }
        let new: Vec<u8> = all.into_iter().flat_map(u64::to_le_bytes).collect();
        if new.is_empty() {
            self.discard(Tree::Meta, KEY)?;
        } else {
            self.set(Tree::Meta, KEY, &new, old.as_deref())?;
        }
        Ok(Applied::Alarmed { changed: true })
    }
}

impl View {
    /// The members for which an operator has raised an alarm.
    pub fn alarms(&self) -> Result<Vec<u64>, StoreError> {
        Ok(members(self.snapshot.get(Tree::Meta, KEY)?.as_deref()))
    }
}

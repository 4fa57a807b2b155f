//! The incident `access-restored`: an earlier point may have revived access, usually because the newest
//! accounts were unknown. `withdrawal.rs` removes the access that is known to be revoked.

use serde::{Deserialize, Serialize};

/// How much text the cluster stores for an incident.
const STORED_BYTES: usize = 256 << 10;

/// The revocations and rotations that a restore has undone.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct RestoredAccess {
    /// A restored copy may lack authentication. A restore or recovery by 0.6.0 to 0.8.0 also undid revocations.
    pub changes: Vec<UndoneChange>,
    /// Some later changes of the accounts are unknown.
    pub is_incomplete: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct UndoneChange {
    /// A clause such as `token "ci" works again`.
    pub what: String,
    /// The command that revokes the access again, quoted for a POSIX shell.
    pub command: Option<String>,
}

impl RestoredAccess {
    pub const INCOMPLETE: &str = "the newest accounts are unknown, so revoked access may work again; \
        review all tokens, users, roles and bindings";

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.changes.is_empty() && !self.is_incomplete
    }

    /// One line for each change, and one if the list is incomplete.
    pub fn lines(&self) -> impl Iterator<Item = String> {
        let line = |UndoneChange { what, command }: &UndoneChange| match command {
            Some(command) => format!("{what}; run `{command}`"),
            None => what.clone(),
        };
        self.changes.iter().map(line).chain(self.is_incomplete.then(|| Self::INCOMPLETE.into()))
    }

    /// Adds the changes of another restore, as far as the cluster can store them.
    pub fn merge(&mut self, other: &Self) {
        let size = |it: &UndoneChange| it.what.len() + it.command.as_ref().map_or(0, String::len);
        let mut bytes: usize = self.changes.iter().map(size).sum();
        self.is_incomplete |= other.is_incomplete;
        for change in &other.changes {
            if bytes > STORED_BYTES {
                self.is_incomplete = true;
            } else if !self.changes.contains(change) {
                bytes += size(change);
                self.changes.push(change.clone());
            }
        }
    }

    #[must_use]
    pub fn decode(row: Option<&[u8]>) -> Self {
        let unreadable = Self { is_incomplete: true, ..Self::default() };
        row.map(|row| serde_json::from_slice(row).unwrap_or(unreadable)).unwrap_or_default()
    }

    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("plain data")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_that_is_too_long_to_store_is_incomplete() {
        let change = |n| UndoneChange { what: format!("{n:1000}"), command: None };
        let mut stored = RestoredAccess::default();
        stored.merge(&RestoredAccess {
            changes: (0..999).map(change).collect(),
            is_incomplete: false,
        });
        assert!(stored.is_incomplete && stored.encode().len() < 2 * STORED_BYTES);
    }
}

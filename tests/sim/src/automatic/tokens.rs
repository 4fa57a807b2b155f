//! Tokens come and go before a recovery to an earlier point, which must revive none of them.

use std::collections::BTreeSet;

use bytes::Bytes;

use credentials::auth::{Accounts, Hash, Kind};
use engine::Event;
use raft::types::ClusterId;
use state::{Command, PREVIOUS_RULES, Table, View};

use super::World;

const PERMANENT: &str = "permanent";
const NOW_MS: u64 = 1_000_000;

fn accounts(view: &View) -> Accounts {
    Accounts::decode(&view.catalog(Table::Accounts).unwrap().rows).unwrap()
}

fn valid_tokens(view: &View) -> BTreeSet<String> {
    let tokens = accounts(view).tokens.into_iter();
    tokens.filter(|(_, it)| it.expires_ms.is_none_or(|end| NOW_MS < end)).map(|it| it.0).collect()
}

impl World {
    /// Revokes all tokens but one, and creates another.
    pub(super) fn replace_token(&mut self) {
        let Some(leader) = self.leader() else { return };
        let view = self.view_of(leader);
        if view.rules() < PREVIOUS_RULES {
            return;
        }
        let mut next = Accounts::default();
        for name in [PERMANENT.to_owned(), format!("t{}", self.now)] {
            next.add(Kind::Token, &name).unwrap();
            next.account(Kind::Token, &name).unwrap().sha256 = Some(Hash::of(name.as_bytes()));
        }
        let stored = view.catalog(Table::Accounts).unwrap();
        let rows = next.encode::<Bytes>();
        let revoked = stored.rows.into_keys().filter(|name| !rows.contains_key(name));
        let mut changes: Vec<_> = revoked.map(|name| (name, None)).collect();
        changes.extend(rows.into_iter().map(|(name, row)| (name, Some(row))));
        let command = Command::Catalog { table: Table::Accounts, version: stored.version, changes };
        self.lab.event(leader, Event::Propose(vec![(0, command.encode())]));
        self.observe();
    }

    /// Records the tokens that the draft of `successor` must accept.
    pub(super) fn note_tokens(&mut self, successor: ClusterId, point: &View, newest: &View) {
        let earlier = valid_tokens(point);
        let expected = &earlier & &valid_tokens(newest);
        if !expected.is_empty() {
            self.count("kept a token");
        }
        if expected != earlier {
            self.count("withdrew a token");
        }
        self.expected_tokens.insert(successor, expected);
    }

    /// Checks the first node of a successor, before it has committed anything.
    pub(super) fn check_tokens(&mut self, id: u64) {
        if let Some(expected) = self.expected_tokens.remove(&self.lab.clusters[&id]) {
            assert_eq!(valid_tokens(&self.view_of(id)), expected, "the successor's tokens");
        }
    }
}

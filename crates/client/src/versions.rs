//! The progress of an upgrade.

use reqwest::Method;
use serde::Serialize;

use super::call::{Call, Kind};
use super::cluster::{Member, Members, Status};
use super::error::Error;
use super::transport::Client;

/// The remaining steps of an upgrade.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Upgrade {
    /// The current feature version.
    pub rules: u8,
    /// The next feature version, if any member supports it.
    pub next: Option<u8>,
    /// Members that have not announced support for the next version.
    pub waits_for: Vec<u64>,
    /// Members that do not support the current version. They receive no entries.
    pub outdated: Vec<u64>,
    /// Members that hold the upgrade until [`Client::finalize_upgrade`].
    pub held: Vec<u64>,
}

impl Members {
    /// Updates a member from its own status, which is newer than what other nodes know.
    pub fn hear(&mut self, id: u64, status: &Status) {
        self.rules = self.rules.max(status.rules);
        for it in self.members.iter_mut().filter(|it| it.id == id) {
            it.version = Some(status.version.clone());
            it.knows_rules = Some(status.knows_rules);
            it.upgrade_held = status.upgrade_held;
        }
    }

    /// Determines which members delay the next version, and which are outdated.
    #[must_use]
    pub fn upgrade(&self) -> Upgrade {
        let rules = self.rules;
        let knows = |it: &Member| it.knows_rules.map(|known| known + u8::from(it.upgrade_held));
        let known = self.members.iter().filter_map(knows).max().unwrap_or(rules);
        let next = (known > rules).then(|| rules + 1);
        let who = |is: &dyn Fn(Option<u8>) -> bool| {
            let members = self.members.iter().filter(|it| is(knows(it)));
            members.map(|it| it.id).collect::<Vec<_>>()
        };
        let waits_for = next.map_or_else(Vec::new, |next| who(&|it| it.is_none_or(|it| it < next)));
        let outdated = who(&|it| it.is_some_and(|it| it < rules));
        let held = self.members.iter().filter(|it| it.upgrade_held).map(|it| it.id);
        Upgrade { rules, next, waits_for, outdated, held: held.collect() }
    }
}

impl Client {
    /// Finalizes an upgrade that `cluster.hold_upgrade` holds. Afterwards no node can be rolled
    /// back.
    ///
    /// # Errors
    /// See [`Error`]; `unprocessable` if a member is unreachable or not upgraded.
    pub async fn finalize_upgrade(&self) -> Result<Members, Error> {
        self.json(Call::new(Method::POST, "/v1/cluster/upgrade", Kind::Repeatable)).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The answer of a leader. `known` has the version of the rules that each member knows.
    fn members(rules: u8, known: &[Option<u8>]) -> Members {
        let member = |(id, knows_rules): (u64, &Option<u8>)| {
            serde_json::json!({
                "id": id, "url": "", "role": "follower", "voter": true, "incarnation": null,
                "match_index": null, "next_index": null, "lag": null, "last_contact_ms": null,
                "knows_rules": knows_rules,
            })
        };
        let body = serde_json::json!({
            "cluster_id": "", "node": 1, "told_by": 1, "term": 1, "leader": 1, "changing": false,
            "rules": rules, "members": (1..).zip(known).map(member).collect::<Vec<_>>(),
        });
        serde_json::from_value(body).unwrap()
    }

    #[test]
    fn members_that_delay_an_upgrade_are_listed() {
        let of = |rules, known: &[Option<u8>]| {
            let Upgrade { rules, next, waits_for, outdated, .. } = members(rules, known).upgrade();
            (rules, next, waits_for, outdated)
        };
        assert_eq!(of(1, &[None, None]), (1, None, vec![], vec![]), "no member was heard");
        assert_eq!(of(1, &[Some(2), Some(1), None]), (1, Some(2), vec![2, 3], vec![]));
        assert_eq!(of(1, &[Some(2), Some(2)]), (1, Some(2), vec![], vec![]), "at once");
        assert_eq!(of(2, &[Some(2), Some(1), None]), (2, None, vec![], vec![2]));
        assert_eq!(of(2, &[Some(4), Some(1), Some(3)]), (2, Some(3), vec![2], vec![2]));
    }
}

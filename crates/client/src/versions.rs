//! The members' versions and the progress of an upgrade.

use reqwest::Method;
use serde::{Deserialize, Serialize};

use super::call::{Call, Kind};
use super::cluster::{Member, Members, Status};
use super::error::Error;
use super::transport::Client;
use api::answers::{self, ClusterBody, Duplicate, Replaced, StatusBody};

/// A node's status with its feature versions.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(from = "StatusBody")]
#[non_exhaustive]
pub struct Running {
    /// The status.
    #[serde(flatten)]
    pub status: Status,
    /// The feature version under which the node applies entries, or 1 if it reports none.
    pub rules: u8,
    /// The newest feature version that the node supports, or 1 if it reports none.
    pub knows_rules: u8,
    /// Whether `cluster.hold_upgrade` keeps the node at an older feature version.
    pub upgrade_held: bool,
    /// The entries that caused the alarm `entries-replaced`.
    pub replaced: Vec<Replaced>,
    /// The members that caused the alarm `duplicate-member`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub duplicates: Vec<Duplicate>,
}

/// A member with its versions, as seen by the responding node.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(from = "answers::Member")]
#[non_exhaustive]
pub struct Program {
    /// The member.
    #[serde(flatten)]
    pub member: Member,
    /// Whether the leader can reach the member, if known.
    pub answers: Option<bool>,
    /// The member's mmapd version, if known.
    pub version: Option<String>,
    /// The newest feature version that the member supports, if known.
    pub knows_rules: Option<u8>,
    /// Whether the member is holding back the upgrade. Only set by [`Programs::hear`].
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub upgrade_held: bool,
}

/// All members with their versions, as seen by one node. The leader knows all of them.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(from = "ClusterBody")]
#[non_exhaustive]
pub struct Programs {
    /// The cluster's id, in hex.
    pub cluster_id: String,
    /// The responding node.
    pub node: u64,
    /// The node's term.
    pub term: u64,
    /// The leader that the node knows.
    pub leader: Option<u64>,
    /// Whether a membership change is in progress.
    pub changing: bool,
    /// The feature version under which the node applies entries.
    pub rules: u8,
    /// The node that supplied the member details: the leader, or the responding node if it could
    /// not reach the leader. 0 for version 0.1.0, which always reports its own view.
    pub told_by: u64,
    /// The members, ordered by id.
    pub members: Vec<Program>,
}

impl From<StatusBody> for Running {
    fn from(mut answer: StatusBody) -> Self {
        let duplicates = std::mem::take(&mut answer.duplicates);
        let replaced = std::mem::take(&mut answer.replaced);
        let StatusBody { rules, knows_rules, upgrade_held, .. } = answer;
        Self { status: answer.into(), rules, knows_rules, upgrade_held, replaced, duplicates }
    }
}

impl From<answers::Member> for Program {
    fn from(mut answer: answers::Member) -> Self {
        let (version, knows_rules) = (answer.version.take(), answer.knows_rules);
        let answers = answer.answers;
        Self { member: answer.into(), answers, version, knows_rules, upgrade_held: false }
    }
}

impl From<ClusterBody> for Programs {
    fn from(answer: ClusterBody) -> Self {
        Self {
            cluster_id: answer.cluster_id,
            node: answer.node,
            term: answer.term,
            leader: answer.leader,
            changing: answer.changing,
            rules: answer.rules,
            told_by: answer.told_by,
            members: answer.members.into_iter().map(Program::from).collect(),
        }
    }
}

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

impl Programs {
    /// Updates a member from its own status, which is newer than what other nodes know.
    pub fn hear(&mut self, id: u64, running: &Running) {
        self.rules = self.rules.max(running.rules);
        for it in self.members.iter_mut().filter(|it| it.member.id == id) {
            it.version = Some(running.status.version.clone());
            it.knows_rules = Some(running.knows_rules);
            it.upgrade_held = running.upgrade_held;
        }
    }

    /// Determines which members delay the next version, and which are outdated.
    #[must_use]
    pub fn upgrade(&self) -> Upgrade {
        let rules = self.rules;
        let knows = |it: &Program| it.knows_rules.map(|known| known + u8::from(it.upgrade_held));
        let known = self.members.iter().filter_map(knows).max().unwrap_or(rules);
        let next = (known > rules).then(|| rules + 1);
        let who = |is: &dyn Fn(Option<u8>) -> bool| {
            let members = self.members.iter().filter(|it| is(knows(it)));
            members.map(|it| it.member.id).collect::<Vec<_>>()
        };
        let waits_for = next.map_or_else(Vec::new, |next| who(&|it| it.is_none_or(|it| it < next)));
        let outdated = who(&|it| it.is_some_and(|it| it < rules));
        let held = self.members.iter().filter(|it| it.upgrade_held).map(|it| it.member.id);
        Upgrade { rules, next, waits_for, outdated, held: held.collect() }
    }
}

impl From<Members> for Programs {
    fn from(members: Members) -> Self {
        let Members { cluster_id, node, term, leader, changing, members } = members;
        let unsaid = |member| Program {
            member,
            answers: None,
            version: None,
            knows_rules: None,
            upgrade_held: false,
        };
        let members = members.into_iter().map(unsaid).collect();
        Self { cluster_id, node, term, leader, changing, rules: 1, told_by: 0, members }
    }
}

impl Client {
    /// Returns the status of the responding node, with its feature versions.
    pub async fn running(&self) -> Result<Running, Error> {
        self.json(Call::of_node(Method::GET, "/v1/status", Kind::Read)).await
    }

    /// Returns the members and their versions, as seen by the responding node.
    pub async fn programs(&self) -> Result<Programs, Error> {
        self.json(Call::of_node(Method::GET, "/v1/cluster", Kind::Read)).await
    }

    /// Finalizes an upgrade that `cluster.hold_upgrade` holds. Afterwards no node can be rolled
    /// back.
    ///
    /// # Errors
    /// See [`Error`]; `unprocessable` if a member is unreachable or not upgraded.
    pub async fn finalize_upgrade(&self) -> Result<Programs, Error> {
        self.json(Call::new(Method::POST, "/v1/cluster/upgrade", Kind::Repeatable)).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The answer of a leader. `known` has the version of the rules that each member knows.
    fn programs(rules: Option<u8>, known: &[Option<u8>]) -> Programs {
        let member = |(id, knows_rules): (u64, &Option<u8>)| {
            serde_json::json!({
                "id": id, "url": "", "role": "follower", "voter": true, "incarnation": null,
                "match_index": null, "next_index": null, "lag": null, "last_contact_ms": null,
                "knows_rules": knows_rules,
            })
        };
        let mut body = serde_json::json!({
            "cluster_id": "", "node": 1, "term": 1, "leader": 1, "changing": false,
            "members": (1..).zip(known).map(member).collect::<Vec<_>>(),
        });
        if let Some(rules) = rules {
            body["rules"] = rules.into();
        }
        serde_json::from_value(body).unwrap()
    }

    #[test]
    fn members_that_delay_an_upgrade_are_listed() {
        let of = |rules, known: &[Option<u8>]| {
            let Upgrade { rules, next, waits_for, outdated, .. } = programs(rules, known).upgrade();
            (rules, next, waits_for, outdated)
        };
        assert_eq!(of(None, &[None, None]), (1, None, vec![], vec![]), "a leader of 0.1.0");
        assert_eq!(of(Some(1), &[Some(2), Some(1), None]), (1, Some(2), vec![2, 3], vec![]));
        assert_eq!(of(Some(1), &[Some(2), Some(2)]), (1, Some(2), vec![], vec![]), "at once");
        assert_eq!(of(Some(2), &[Some(2), Some(1), None]), (2, None, vec![], vec![2]));
        assert_eq!(of(Some(2), &[Some(4), Some(1), Some(3)]), (2, Some(3), vec![2], vec![2]));
    }
}

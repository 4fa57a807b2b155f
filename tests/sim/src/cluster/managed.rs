//! A cluster with its own CA, as `mmapd init` creates one. Agents, enrollments and operators execute
//! the decisions of the crate `credentials`, on records in the replicated catalog.
//!
//! Checked throughout: members trust each other, and a join token admits at most one machine.
//! Checked once the faults have ended: the rotation finishes, and the roster and the certificates
//! have the members' addresses and the extra hosts.
//!
//! Each node's roster filters Raft's packets and snapshots. Certificates and join tokens use the
//! true time, because the nodes' wall clocks are wrong by years. Trust ignores the expiry of a
//! certificate, which is checked only at the end.

mod catalog;
mod enrollment;
mod extra_hosts;
mod pki;
mod rotation;
mod unlisted;

use std::collections::{BTreeMap, BTreeSet};

use credentials::pki::{PublicKey, Roster};

use super::{Sim, Violation, id_of, node_of};
use pki::{Machine, url_at};

const CLUSTER: &str = "sim";
/// How long a healed cluster may take to finish its enrollments and its rotation.
const SETTLE_US: u64 = 40_000_000;

/// What the managed cluster of a run did.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct ManagedReport {
    /// Finished rotations.
    pub(crate) rotations: u64,
    /// CAs that were replaced before they signed, because a leader lacked their key.
    pub(crate) abandoned_cas: u64,
    /// Crashes between two steps of an agent, or between two of its files.
    pub(crate) agent_crashes: u64,
    pub(crate) joins: u64,
    pub(crate) replacements: u64,
    pub(crate) replacements_in_rotations: u64,
    /// Stored values of `tls.extra_hosts`.
    pub(crate) host_changes: u64,
    /// Requests that found their join token claimed by another machine.
    pub(crate) token_races: u64,
    /// Requests of machines that an earlier attempt had registered.
    pub(crate) join_retries: u64,
    /// Rosters that a node has adopted from a member which it did not list.
    pub(crate) adoptions: u64,
}

impl ManagedReport {
    pub(crate) fn add(&mut self, other: &Self) {
        self.rotations += other.rotations;
        self.abandoned_cas += other.abandoned_cas;
        self.agent_crashes += other.agent_crashes;
        self.joins += other.joins;
        self.replacements += other.replacements;
        self.replacements_in_rotations += other.replacements_in_rotations;
        self.host_changes += other.host_changes;
        self.token_races += other.token_races;
        self.join_retries += other.join_retries;
        self.adoptions += other.adoptions;
    }

    /// A situation that no seed has reached yet.
    pub(crate) fn missing(&self) -> Option<&'static str> {
        let situations = [
            (self.rotations > 0 && self.abandoned_cas > 0, "CAs were rotated and abandoned"),
            (self.agent_crashes > 0, "agents crashed between their steps"),
            (self.joins > 0 && self.replacements > 0, "machines joined and replaced members"),
            (self.replacements_in_rotations > 0, "members were replaced during rotations"),
            (self.host_changes > 0, "the extra hosts changed"),
            (self.token_races > 0 && self.join_retries > 0, "machines raced and retried"),
        ];
        situations.into_iter().find(|(is_reached, _)| !is_reached).map(|(_, name)| name)
    }
}

#[derive(Default)]
pub(super) struct Managed {
    /// The machines that have credentials, by node.
    machines: BTreeMap<usize, Machine>,
    /// The key of the machine that each join token has admitted, by the token's hash.
    admitted: BTreeMap<String, PublicKey>,
    /// The newest roster that a linearizable read has returned.
    newest: Option<Roster>,
    /// How many operators have work left.
    operators: u32,
}

impl Sim {
    /// Gives the initial members their credentials, and starts the agents and the operators.
    pub(super) fn start_managed(&mut self) {
        if !self.plan.managed {
            return;
        }
        let (roster, machines) = pki::bootstrap(self.plan.nodes);
        self.managed.machines = machines;
        self.managed.operators = 3;
        self.spawn(None, rotation::supervise);
        self.spawn(None, async |task| {
            catalog::store_first_roster(&task, roster).await;
            task.with(|sim| sim.spawn(None, enrollment::operate)).await;
            task.with(|sim| sim.spawn(None, extra_hosts::operate)).await;
            rotation::operate(task).await;
        });
    }

    /// Runs the healed cluster until the operators are done and the rotation has finished.
    pub(super) fn settle_managed(&mut self) -> Result<(), Violation> {
        let deadline = self.now + SETTLE_US;
        while self.plan.managed
            && let Err(why) = self.check_managed_settled()
        {
            if self.now >= deadline {
                return Err(Violation(why));
            }
            self.run_until(self.now + 200_000)?;
        }
        Ok(())
    }

    fn check_managed_settled(&mut self) -> Result<(), String> {
        let members = self.ruling().members();
        let leader = self.leader().filter(|leader| members.contains(&id_of(*leader)));
        let state = leader.and_then(|leader| self.local_state(leader));
        let roster = state.as_ref().and_then(catalog::LocalState::roster);
        let roster = roster.ok_or("a healed cluster has no leader with a roster")?;
        self.observe(&roster);
        if roster.rotation.is_some() {
            return Err(format!(
                "a rotation does not finish: it waits for {:?}",
                roster.waits_for()
            ));
        }
        if self.managed.operators > 0 {
            return Err("an operator's request does not finish in a healed cluster".into());
        }
        if !roster.members.keys().eq(members.iter().map(|id| &id.0)) {
            return Err(format!("the roster lists {:?}, not {members:?}", roster.members.keys()));
        }
        if roster.extra_hosts != state.and_then(|state| state.extra_hosts) {
            return Err(format!("the roster has outdated extra hosts: {:?}", roster.extra_hosts));
        }
        for id in members {
            let url = url_at(&self.address(id));
            if roster.members[&id.0].url != url {
                return Err(format!("the roster does not list {id} at {url}"));
            }
            let machine = self.managed.machines.get(&node_of(id.0));
            if !machine.is_some_and(|it| it.is_current(&roster, &url, self.now)) {
                return Err(format!("{id} has not saved the roster and a valid certificate"));
            }
        }
        Ok(())
    }

    /// Counts the progress of rotations in a committed roster.
    fn observe(&mut self, roster: &Roster) {
        if let Some(known) = &self.managed.newest {
            if roster.version <= known.version {
                return;
            }
            let report = &mut self.report.managed;
            report.rotations += u64::from(known.rotation.is_some() && roster.rotation.is_none());
            let next = known.newest_ca();
            report.abandoned_cas += u64::from(*next != known.ca && next != roster.newest_ca());
        }
        self.managed.newest = Some(roster.clone());
    }

    pub(super) fn lacks_credentials(&self, node: usize) -> bool {
        self.plan.managed && !self.managed.machines.contains_key(&node)
    }
}

//! The members' agents, as in `server/managed/agent.rs`, and an operator who rotates the CA.

use std::cell::RefCell;
use std::rc::Rc;

use credentials::agent::{
    AgentState, AgentStep, AgentTime, CurrentState, NodeRole, PeerGrant, PeerResponse, SAVE_ORDER,
};
use credentials::pki::{Hosts, SigningKey};
use credentials::stored::Credential;
use state::Table;

use super::catalog::{self, extra_hosts_in, members_in};
use super::pki::{Identity, SimKey, sign, url_at};
use super::{id_of, node_of};
use crate::cluster::tasks::Task;
use crate::cluster::{Happening, Sim, true_wall_ms};

const ROUND_US: u64 = 200_000;

/// Requests rotations until the faults end, and at least one.
pub(super) async fn operate(task: Task) {
    // A rotation revokes the join tokens, so enrollments get a head start.
    let mut due_us = 3_000_000 + task.below(14_000_000);
    let mut has_requested = false;
    while task.is_chaos() || !has_requested {
        task.sleep(ROUND_US).await;
        if task.now_us() < due_us {
            continue;
        }
        let requested = task.call(async |task, node| {
            let updated = catalog::update(task, node, |records| {
                records.request_rotation();
                Ok(())
            });
            updated.await?.ok()
        });
        if requested.await.is_some() {
            has_requested = true;
            due_us = task.now_us() + task.below(20_000_000);
        }
    }
    task.with(|sim| sim.managed.operators -= 1).await;
}

/// Starts an agent in each new process of a machine with credentials.
pub(super) async fn supervise(task: Task) {
    loop {
        task.with(Sim::start_agents).await;
        task.sleep(ROUND_US / 4).await;
    }
}

impl Sim {
    fn start_agents(&mut self) {
        for node in 0..self.nodes.len() {
            let has_credentials = self.managed.machines.contains_key(&node);
            if has_credentials && self.is_running(node) && self.active_identity(node).is_none() {
                let lifetime = self.nodes[node].lifetime;
                let url = url_at(&self.address(id_of(node)));
                let state = AgentState::new(self.machine(node).load(id_of(node).0, url, lifetime));
                let state = Rc::new(RefCell::new(state));
                self.spawn(Some(node), async move |task| {
                    Agent { task, node, state, table_version: 0, loses_ca_key: false }.run().await;
                });
            }
        }
    }

    fn role(&self, node: usize) -> NodeRole {
        let raft = self.nodes[node].core.as_ref().expect("its agent runs").raft();
        let view = self.local_view(node);
        NodeRole {
            is_voter: raft.membership().is_voter(raft.id()),
            is_leader: raft.is_leader(),
            has_leader: raft.leader().is_some(),
            members: view.as_ref().and_then(members_in),
            extra_hosts: view.and_then(|view| extra_hosts_in(&view).ok()?),
        }
    }

    /// The response of `peer` to `node`, from the peer's possibly outdated state.
    fn peer_response(&self, node: usize, peer: usize) -> Option<PeerResponse<SimKey>> {
        let client = self.active_identity(node)?;
        let server = self.active_identity(peer)?;
        if !(self.reaches(node, peer) && server.accepts(client) && client.accepts(server)) {
            return None;
        }
        let state = self.local_state(peer)?;
        let roster = state.roster()?;
        let ca_keys = &self.managed.machines[&peer].ca_keys;
        let grant =
            PeerGrant::new(&roster, &state.members?, &client.key.public(), ca_keys, &Hosts::new())?;
        let certificate = grant.certificate.map(|request| sign(request, self.now));
        Some(PeerResponse { roster, certificate, ca_keys: grant.ca_keys })
    }
}

struct Agent {
    task: Task,
    node: usize,
    /// Shared with the actions that the agent passes to [`Task::with`].
    state: Rc<RefCell<AgentState<SimKey>>>,
    /// The table version that was last read.
    table_version: u64,
    /// Saving the key of the CA that this agent has just created will fail.
    loses_ca_key: bool,
}

impl Agent {
    fn now(&self) -> AgentTime {
        let now_us = self.task.now_us();
        AgentTime { wall_ms: true_wall_ms(now_us), monotonic_ms: now_us / 1000 }
    }

    async fn run(mut self) {
        let node = self.node;
        loop {
            let state = Rc::clone(&self.state);
            let begin = self.task.with(move |sim| {
                let (mut state, machine) = (state.borrow_mut(), sim.machine(node));
                state.note_rejections(std::mem::take(&mut machine.rejected_by));
                if let Some(offer) = machine.offer.take() {
                    state.note_offer(offer);
                }
                state.begin_round(sim.role(node));
            });
            begin.await;
            while let Some(step) = self.next_step() {
                if self.execute(step).await.is_none() {
                    self.state.borrow_mut().step_failed();
                }
            }
            self.task.sleep(ROUND_US).await;
        }
    }

    fn next_step(&self) -> Option<AgentStep<SimKey>> {
        self.state.borrow_mut().next_step(self.now())
    }

    /// Lets other events happen, one of which may be a crash of this node.
    async fn pause(&self) {
        let node = self.node;
        if self.task.fails(150) {
            let crash = self.task.with(move |sim| {
                sim.report.managed.agent_crashes += 1;
                sim.later(0, Happening::Crash { node, lifetime: sim.nodes[node].lifetime });
            });
            crash.await;
        }
        self.task.sleep(self.task.below(3_000)).await;
    }

    /// `None` if the step fails.
    async fn execute(&mut self, step: AgentStep<SimKey>) -> Option<()> {
        // Idle rounds consist of this step, and need no more crashes than other idle moments.
        if !matches!(step, AgentStep::ReadLocal) {
            self.pause().await;
        }
        match step {
            AgentStep::ReadLocal => self.read_local().await,
            AgentStep::ReadCurrent => {
                let state = catalog::read(&self.task, self.node).await?;
                let roster = state.roster();
                let current =
                    CurrentState { members: state.members, extra_hosts: state.extra_hosts };
                self.state.borrow_mut().read_current(roster, current);
            }
            AgentStep::Renew(request) => {
                let certificate = sign(request, self.task.now_us());
                self.state.borrow_mut().credentials.set_certificate(certificate, self.now());
            }
            AgentStep::Install => self.install().await?,
            AgentStep::Offer(members) => self.offer(members).await,
            AgentStep::Fetch => self.fetch().await,
            AgentStep::Adopt { roster, .. } => {
                self.state.borrow_mut().adopt_offered(*roster);
                self.task.with(|sim| sim.report.managed.adoptions += 1).await;
            }
            AgentStep::SaveCaKeys(_) if std::mem::take(&mut self.loses_ca_key) => return None,
            AgentStep::SaveCaKeys(keys) => {
                self.disk_has_space()?;
                self.state.borrow_mut().credentials.ca_keys.clone_from(&keys);
                let node = self.node;
                self.task.with(move |sim| sim.machine(node).ca_keys = keys).await;
            }
            AgentStep::CreateCa => {
                self.loses_ca_key = self.task.fails(2);
                let key = SimKey::generate(&self.task);
                self.state.borrow_mut().created_ca(key.authority(), key);
            }
            AgentStep::SaveNextKey => {
                self.disk_has_space()?;
                let generate = || SimKey::generate(&self.task);
                self.state.borrow_mut().credentials.next_key.get_or_insert_with(generate);
                self.save(Credential::NextKey).await;
            }
            AgentStep::Update(change) => {
                let updated = catalog::update(&self.task, self.node, |records| {
                    let own = &self.state.borrow().credentials;
                    Ok(change.apply(&own.roster, &own.key, &mut records.roster)?)
                });
                updated.await?.ok()?;
            }
        }
        Some(())
    }

    fn disk_has_space(&self) -> Option<()> {
        (!self.task.fails(40)).then_some(())
    }

    async fn read_local(&mut self) {
        let node = self.node;
        let known = self.table_version;
        let changed = self.task.with(move |sim| {
            let version = sim.local_view(node)?.catalog_version(Table::Enrollment).ok();
            Some((version.filter(|it| *it != known)?, sim.local_state(node)?.roster()?))
        });
        if let Some((version, roster)) = changed.await {
            self.table_version = version;
            self.state.borrow_mut().credentials.adopt(roster);
        }
    }

    async fn install(&self) -> Option<()> {
        let node = self.node;
        let state = Rc::clone(&self.state);
        let activate = self.task.with(move |sim| {
            let own = &state.borrow().credentials;
            let identity = Identity {
                roster: own.roster.clone(),
                certificate: own.certificate.clone(),
                key: own.key.clone(),
            };
            sim.machine(node).active = Some((sim.nodes[node].lifetime, identity));
            sim.check_trust();
        });
        activate.await;
        for file in SAVE_ORDER {
            self.pause().await;
            self.disk_has_space()?;
            self.save(file).await;
        }
        let own = &mut self.state.borrow_mut().credentials;
        own.ca_keys = own.ca_keys_to_keep(&[]);
        own.is_dirty = false;
        Some(())
    }

    async fn save(&self, file: Credential) {
        let node = self.node;
        let state = Rc::clone(&self.state);
        let save = self.task.with(move |sim| {
            sim.machine(node).save(file, &state.borrow().credentials);
            if !matches!(file, Credential::Ca | Credential::CaKeys) {
                sim.check_trust();
            }
        });
        save.await;
    }

    async fn offer(&self, members: Vec<u64>) {
        let node = self.node;
        self.task.delay().await;
        for peer in members.into_iter().map(node_of).filter(|_| !self.task.fails(5)) {
            let roster = self.state.borrow().credentials.roster.clone();
            self.task.with(move |sim| sim.offer_roster(node, peer, roster)).await;
        }
    }

    async fn fetch(&self) {
        let node = self.node;
        let ids: Vec<u64> =
            self.state.borrow().credentials.roster.members.keys().copied().collect();
        let responses = self.task.with(move |sim| {
            let peers = ids.into_iter().map(node_of).filter(|peer| *peer != node);
            peers.filter_map(|peer| sim.peer_response(node, peer)).collect::<Vec<_>>()
        });
        let responses = responses.await;
        self.task.delay().await;
        for response in responses.into_iter().filter(|_| !self.task.fails(5)) {
            self.state.borrow_mut().fetched(response, self.now());
        }
    }
}

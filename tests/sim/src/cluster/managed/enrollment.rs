//! An operator who adds, replaces and removes members; machines that race for its join tokens; and
//! the handler of their requests, as in `service/enrollment/enroll.rs`.

use std::rc::Rc;

use credentials::agent::{MemberCertificate, SigningRequest, key_of};
use credentials::enrollment::{Creator, EnrollmentError, JoinRequest, JoinStep, token_hash};
use credentials::pki::{Hosts, Roster, Rotation, SigningKey};
use engine::MemberChange;
use raft::types::NodeId;

use super::catalog::{self, change_members};
use super::pki::{Identity, Machine, SimKey, sign};
use super::{id_of, node_of};
use crate::cluster::members::{SLOTS, told_by};
use crate::cluster::tasks::{POLL_US, Task};
use crate::cluster::{Happening, Sim, true_wall_ms};

/// Hands out one join token at a time until the faults end.
pub(super) async fn operate(task: Task) {
    while task.is_chaos() {
        // While a voter is absent, no rotation ends, and the quorum cannot spare a member to replace.
        let has_absentee = task.with(|sim| !sim.dead.is_empty()).await;
        if task.below(3) == 0 && !has_absentee {
            wait_for_rotation(&task).await;
        }
        let has_free_id = task.with(|sim| {
            sim.managed.newest.as_ref().is_none_or(|roster| roster.last_id < SLOTS as u64)
        });
        let token = if has_free_id.await { create_token(&task).await } else { None };
        let spare = task.choose(&task.with(|sim| sim.spare_voters()).await);
        match (token, spare) {
            (Some(hash), Some(id)) if has_absentee => {
                redeem(&task, hash, None).await;
                let has_grown = task.with(|sim| sim.ruling().voters.len() > 3).await;
                if has_grown && task.below(2) == 0 {
                    remove(&task, id).await;
                }
            }
            (Some(hash), _) => redeem(&task, hash, spare.filter(|_| task.below(5) > 0)).await,
            (None, Some(id)) if task.below(40) == 0 => remove(&task, id).await,
            (None, _) => {}
        }
        // A learner whose enrollment was abandoned has no machine, and a rotation may wait for it.
        while let Some(id) = task.with(|sim| sim.member_without_machine()).await {
            remove(&task, id).await;
        }
        task.with(Sim::stop_removed).await;
        task.sleep(task.below(400_000)).await;
    }
    task.with(|sim| sim.managed.operators -= 1).await;
}

/// Waits for a random phase of a rotation, which then has to wait for the member that is replaced.
async fn wait_for_rotation(task: &Task) {
    let wants_last_phase = task.below(2) == 0;
    let has_begun = move |sim: &mut Sim| {
        let phase = sim.managed.newest.as_ref().and_then(|roster| roster.rotation.as_ref());
        phase.is_some_and(|it| !wants_last_phase || matches!(it, Rotation::Retiring(_)))
    };
    while task.is_chaos() && !task.with(has_begun).await {
        task.sleep(4 * POLL_US).await;
    }
}

/// Returns the token's hash.
async fn create_token(task: &Task) -> Option<String> {
    let secret = u128::from(task.below(u64::MAX)).to_le_bytes();
    // Some tokens expire while they are redeemed.
    let ttl_ms = if task.fails(6) { task.below(1_000) } else { 3_600_000 };
    let now_ms = true_wall_ms(task.now_us());
    let token = task.call(async move |task, node| {
        let added = catalog::update(task, node, |records| {
            records.add_token(secret, now_ms..now_ms + ttl_ms, Creator::Anonymous)
        });
        added.await?.ok()
    });
    token.await.as_ref().map(token_hash)
}

async fn remove(task: &Task, id: NodeId) {
    while task.with(move |sim| sim.ruling().members().contains(&id)).await {
        let remove = MemberChange::Remove { id };
        task.call(async |task, node| change_members(task, node, remove).await).await;
    }
}

/// Gives a token to up to three machines, and waits until they and their requests have ended.
async fn redeem(task: &Task, token_hash: String, replace: Option<NodeId>) {
    if let Some(id) = replace {
        task.with(move |sim| sim.switch_off(node_of(id.0))).await;
    }
    let in_progress = Rc::new(());
    for _ in 0..=task.below(3) {
        let key = SimKey::generate(task);
        let request = JoinRequest {
            token_hash: token_hash.clone(),
            key: key.public(),
            url: key.url(),
            replace: replace.map(|id| id.0),
            member: None,
        };
        let in_progress = Rc::clone(&in_progress);
        let machine = async |task| join(task, key, request, in_progress).await;
        task.with(|sim| sim.spawn(None, machine)).await;
    }
    let repaired_us = task.now_us() + 3_000_000;
    let mut switched_off = replace;
    while Rc::strong_count(&in_progress) > 1 || switched_off.is_some() {
        task.sleep(POLL_US).await;
        // The other voters may need it for a quorum.
        let is_due = task.now_us() >= repaired_us || Rc::strong_count(&in_progress) == 1;
        if let Some(id) = switched_off.take_if(|_| is_due) {
            task.with(move |sim| sim.switch_on(id)).await;
        }
    }
}

struct Enrolled {
    id: u64,
    roster: Roster,
    certificate: MemberCertificate,
}

/// Runs `mmapd join` until it succeeds or the token is rejected.
async fn join(task: Task, key: SimKey, mut request: JoinRequest, in_progress: Rc<()>) {
    loop {
        let sent = request.clone();
        let in_progress = Rc::clone(&in_progress);
        let response = task.call(async move |task, node| {
            let response = enroll(task, node, sent).await;
            drop(in_progress);
            response
        });
        match response.await {
            Some(Ok(Enrolled { id, roster, certificate })) => {
                let is_rotating = roster.rotation.is_some();
                let machine = Machine::new(Identity { roster, certificate, key }, Vec::new());
                let start = task.with(move |sim| {
                    sim.report.managed.joins += 1;
                    sim.report.managed.replacements += u64::from(request.replace.is_some());
                    sim.report.managed.replacements_in_rotations +=
                        u64::from(request.replace.is_some() && is_rotating);
                    sim.managed.machines.insert(node_of(id), machine);
                    sim.check_trust();
                    sim.switch_on(NodeId(id));
                });
                return start.await;
            }
            Some(Err(EnrollmentError::InvalidToken)) => return,
            Some(Err(EnrollmentError::StillRunning(_))) if !task.fails(2) => request.replace = None,
            Some(Err(_)) | None => task.sleep(task.below(200_000)).await,
        }
    }
}

/// Returns from a handler with a rejection.
macro_rules! or_reject {
    ($result:expr) => {
        match $result {
            Ok(value) => value,
            Err(error) => return Some(Err(error)),
        }
    };
}

/// Handles a request on `node`. `None` if a step failed or its outcome is unknown.
async fn enroll(
    task: &Task,
    node: usize,
    request: JoinRequest,
) -> Option<Result<Enrolled, EnrollmentError>> {
    let state = catalog::read(task, node).await?;
    let records = state.records(task.now_us())?;
    let is_registered = or_reject!(request.is_registered(&records));
    or_reject!(signer(task, node, &records.roster).await);
    if is_registered {
        task.with(|sim| sim.report.managed.join_retries += 1).await;
    } else {
        let members = state.members.unwrap_or_default();
        if let Some(old) = or_reject!(request.check(&records.roster, &members, id_of(node).0))
            && task.with(move |sim| sim.reaches(node, node_of(old))).await
        {
            return Some(Err(EnrollmentError::StillRunning(old)));
        }
        or_reject!(admit(task, node, &request, state.highest_id).await?);
    }
    let roster = catalog::read(task, node).await?.roster()?;
    let id = or_reject!(request.assigned_id(&roster));
    let signer = or_reject!(signer(task, node, &roster).await);
    record_admission(task, &request).await;
    let hosts = roster.hosts(&request.url, &Hosts::new());
    let certificate = sign(SigningRequest { signer, id, key: request.key, hosts }, task.now_us());
    Some(Ok(Enrolled { id, roster, certificate }))
}

async fn signer(task: &Task, node: usize, roster: &Roster) -> Result<SimKey, EnrollmentError> {
    let keys = task.with(move |sim| sim.machine(node).ca_keys.clone()).await;
    key_of(&keys, &roster.ca).ok_or(EnrollmentError::NoCaKey)
}

async fn admit(
    task: &Task,
    node: usize,
    request: &JoinRequest,
    highest_id: u64,
) -> Option<Result<(), EnrollmentError>> {
    let mut has_token = false;
    let claimed = catalog::update(task, node, |records| {
        has_token = records.tokens.contains_key(&request.token_hash);
        request.claim(records, highest_id)
    });
    let claimed = claimed.await?;
    if claimed.is_err() && has_token {
        task.with(|sim| sim.report.managed.token_races += 1).await;
    }
    for step in or_reject!(claimed) {
        match step {
            JoinStep::RemoveMember(id) => {
                change_members(task, node, MemberChange::Remove { id: NodeId(id) }).await?;
            }
            JoinStep::AddLearner(id) => {
                let id = NodeId(id);
                let url = task.with(move |sim| sim.address(id)).await;
                let add = MemberChange::Add { id, url, incarnation: None, promote: true };
                change_members(task, node, add).await?;
                record_admission(task, request).await;
            }
            JoinStep::Register(id) => {
                let own = task.with(move |sim| Some(sim.identity(node)?.key.clone()));
                let own = own.await;
                let signer = own.as_ref();
                or_reject!(
                    catalog::update(task, node, |it| request.register(it, id, signer)).await?
                );
                record_admission(task, request).await;
            }
        }
    }
    Some(Ok(()))
}

/// A token has admitted a machine once a learner was added for it, its key was registered, or it
/// got a certificate.
async fn record_admission(task: &Task, request: &JoinRequest) {
    let JoinRequest { token_hash, key, url, .. } = request.clone();
    let record = task.with(move |sim| {
        if sim.managed.admitted.insert(token_hash, key.clone()).is_some_and(|first| first != key) {
            sim.wrong = Some(format!("a join token admits a second machine, {url}"));
        }
    });
    record.await;
}

impl Sim {
    /// The running voters, if the cluster can lose one. Repairing corruption takes three.
    fn spare_voters(&self) -> Vec<NodeId> {
        let voters = &self.ruling().voters;
        let has_spare = voters.len() > if self.plan.rot { 3 } else { 2 };
        voters.iter().copied().filter(|id| has_spare && self.is_running(node_of(id.0))).collect()
    }

    fn member_without_machine(&self) -> Option<NodeId> {
        let mut members = self.ruling().members().into_iter();
        members.find(|id| !self.managed.machines.contains_key(&node_of(id.0)))
    }

    fn switch_off(&mut self, node: usize) {
        if self.chaos {
            self.nodes[node].present = false;
            self.stop(node);
        }
    }

    /// Starts the node, unless it has been removed.
    fn switch_on(&mut self, id: NodeId) {
        let node = node_of(id.0);
        if !self.ruling().members().contains(&id) {
            return;
        }
        if !self.nodes[node].has_files {
            self.nodes[node].joined = Some(told_by(self.ruling(), id));
        }
        self.later(0, Happening::Join { node });
    }

    fn stop_removed(&mut self) {
        let members = self.ruling().members();
        for node in 0..SLOTS {
            if self.is_running(node) && !members.contains(&id_of(node)) {
                self.switch_off(node);
            }
        }
    }
}

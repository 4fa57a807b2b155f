//! The status of this node and of the other members.

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::admission;
use super::context::RequestContext;
use super::error::ApiError;
use super::outage::outage_hint;
use super::peer_requests::{ClusterRequest, ask};
use api::answers::{ClusterBody, Member, Replaced, Role, StatusBody, Witness, WitnessState};
use raft::Standing;
use replica::node::{
    Alarm, MemberStatus, RoleName, Status, WAYS_TO_UPGRADE, WaitsFor, WitnessStatus,
};
use state::{PREVIOUS_RULES, RULES};

pub fn own_status(context: &RequestContext) -> StatusBody {
    let status = context.handle.status();
    StatusBody {
        id: context.handle.id(),
        cluster_id: status.cluster_id.clone(),
        role: status.role.into(),
        term: status.term,
        leader: status.leader,
        commit_index: status.commit_index,
        applied_index: status.applied_index,
        revision: status.revision,
        last_log_index: status.last_log_index,
        first_log_index: status.first_log_index,
        log_size_bytes: status.log_size_bytes,
        db_size_bytes: status.db_size_bytes,
        db_live_bytes: status.db_live_bytes,
        keys: status.keys,
        alarms: alarms(context).iter().map(Alarm::to_string).collect(),
        replaced: status.replaced.iter().map(Replaced::from).collect(),
        duplicates: context.handle.duplicate_members(),
        version: api::VERSION.to_owned(),
        rules: status.rules,
        // Even if the hold is at older rules: readers add one to learn what the binary supports.
        knows_rules: if status.upgrade_held { PREVIOUS_RULES.0 } else { RULES.0 },
        upgrade_held: status.upgrade_held,
        uptime_seconds: status.uptime_ms / 1000,
    }
}

/// Waits until [`local`] has all acknowledged membership changes.
pub async fn catch_up(context: &RequestContext, timeout: Duration) -> Result<(), ApiError> {
    Ok(context.handle.wait_for_members(timeout).await?)
}

/// The node's alarms, plus those for the quota and the audit log.
pub fn alarms(context: &RequestContext) -> Vec<Alarm> {
    let status = context.handle.status();
    let own = [
        (Alarm::Quota, context.handle.within_quota().is_err()),
        (Alarm::TokensDiffer, context.tokens_differ.load(Ordering::Relaxed)),
        (Alarm::SettingsDiffer, super::cluster_settings::differ(context)),
        (Alarm::DuplicateMember, !context.handle.duplicate_members().is_empty()),
        (Alarm::Audit, context.audit.problem().is_some()),
        (Alarm::Backup, context.backup_threads.problem().is_some()),
        (Alarm::WitnessFailing, status.witness.as_ref().and_then(witness_error).is_some()),
    ];
    let raised = own.into_iter().filter(|(_, raised)| *raised).map(|(alarm, _)| alarm);
    raised.chain(status.alarms.iter().copied()).collect()
}

pub(crate) fn stalled(member: &MemberStatus) -> Option<api::answers::Stalled> {
    member.stalled.map(|it| api::answers::Stalled {
        ms: it.duration_us / 1000,
        resource: it.resource.map(|resource| resource.as_str().to_owned()),
    })
}

fn witness_error(status: &WitnessStatus) -> Option<String> {
    status.failure.clone().or_else(|| Some(status.loss?.to_string()))
}

pub(crate) fn witness(status: &WitnessStatus) -> Witness {
    let state = status.standing.map(|standing| match standing {
        Standing::Paired => WitnessState::Paired,
        Standing::Pairing => WitnessState::Pairing,
        Standing::Solo => WitnessState::Solo,
    });
    Witness { id: format!("{:016x}", status.id), state, error: witness_error(status) }
}

/// The cluster as this node knows it.
pub fn local(context: &RequestContext) -> ClusterBody {
    let status = context.handle.status();
    let election_ms = context.config.raft.election_timeout.as_millis();
    let answers = |member: &MemberStatus| match (member.is_self, status.leader) {
        (true, _) => Some(true),
        (false, Some(leader)) if leader == context.handle.id() => {
            member.last_contact_ms.map(|ms| u128::from(ms) < election_ms)
        }
        (false, Some(leader)) => (member.id == leader).then_some(true),
        (false, None) => member.voter.then(|| !status.silent.contains(&member.id)),
    };
    let members = status.members.iter().map(|member| Member {
        id: member.id,
        url: member.url.clone(),
        role: match (member.is_self, member.leader, member.voter) {
            (true, ..) => status.role.into(),
            (false, true, _) => Role::Leader,
            (false, false, true) => Role::Follower,
            (false, false, false) => Role::Learner,
        },
        voter: member.voter,
        incarnation: member.incarnation.clone(),
        match_index: member.match_index,
        next_index: member.next_index,
        lag: member.lag,
        last_contact_ms: member.last_contact_ms,
        answers: answers(member),
        version: member.version.clone(),
        knows_rules: member.knows_rules,
        waits_for: member.waits_for.map(|it| match it {
            WaitsFor::Log => "log".to_owned(),
            WaitsFor::ThirdMember => "third-member".to_owned(),
            WaitsFor::Vacancy => "vacancy".to_owned(),
        }),
        sync_us: member.sync_us,
        round_trip_us: member.round_trip_us,
        stalled: stalled(member),
    });
    ClusterBody {
        changing: status.joint.is_some(),
        cluster_id: status.cluster_id.clone(),
        node: context.handle.id(),
        term: status.term,
        leader: status.leader,
        rules: status.rules,
        told_by: context.handle.id(),
        members: members.collect(),
        witness: status.witness.as_ref().map(witness),
    }
}

/// The cluster with the members' progress, which only the leader knows. Falls back to [`local`].
pub async fn from_leader(context: &RequestContext) -> ClusterBody {
    let own = local(context);
    let Some(leader) = own.leader.filter(|id| *id != own.node) else { return own };
    match ask(context, leader, &ClusterRequest).await.ok() {
        Some(ClusterBody { node, leader, term, members, witness, .. }) if leader == Some(node) => {
            ClusterBody { leader, told_by: node, term, members, witness, ..own }
        }
        Some(_) | None => own,
    }
}

/// A condition of readiness. Each includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Readiness {
    /// Enough for stale reads.
    NotDraining,
    LeaderKnown,
    /// What probes require by default.
    CaughtUp,
    Leader,
}

/// Decides the readiness probes of both APIs. Returns the names of the checks, if all pass.
pub fn readiness(
    context: &RequestContext,
    wanted: Readiness,
) -> Result<Vec<&'static str>, ApiError> {
    let needs_peers = wanted > Readiness::NotDraining;
    admission::check_cluster(context)?;
    if needs_peers && let Some(why) = context.admission_obstacle.get() {
        return Err(ApiError::NoCluster(why));
    }
    admission::check_available(context)?;
    let status = context.handle.status();
    let checks = [
        (Readiness::NotDraining, "not draining", !context.handle.is_draining()),
        (Readiness::LeaderKnown, "leader known", status.leader.is_some()),
        (Readiness::CaughtUp, "caught up", status.caught_up),
        (Readiness::Leader, "is the leader", status.role == RoleName::Leader),
    ];
    let checks = checks.into_iter().filter(|(check, ..)| *check <= wanted);
    let not_ready = |why: String| ApiError::Draining(format!("not ready: {why}"));
    let Some((failed, name, _)) = checks.clone().find(|(.., passes)| !passes) else {
        let obstacles = [&context.administrator_obstacle, &context.reachability_obstacle];
        if needs_peers && let Some(why) = obstacles.iter().find_map(|it| it.get()) {
            return Err(not_ready(why));
        }
        return Ok(checks.map(|(_, name, _)| name).collect());
    };
    if failed != Readiness::NotDraining
        && let Some(why) = outdated(&status)
    {
        let needed = format!("this release needs {PREVIOUS_RULES}");
        return Err(ApiError::NoCluster(format!("{why}, and {needed}: {WAYS_TO_UPGRADE}")));
    }
    let errors = context.handle.peer_errors().into_iter();
    let errors: String = errors.map(|(id, error)| format!("; node {id}: {error}")).collect();
    Err(match failed {
        Readiness::LeaderKnown => {
            let hint = outage_hint(context)
                .map(|it| format!(". {}", it.trim_end_matches('.')))
                .unwrap_or_default();
            ApiError::NoCluster(format!("this node knows no leader{errors}{hint}"))
        }
        Readiness::CaughtUp => not_ready(format!("{name}: no{errors}")),
        Readiness::NotDraining | Readiness::Leader => not_ready(format!("{name}: no")),
    })
}

/// Names the members or the feature version that are too old for this node to serve.
fn outdated(status: &Status) -> Option<String> {
    if status.caught_up {
        return None;
    }
    let members = status.members.iter().filter_map(|member| {
        let known = member.knows_rules.filter(|known| *known < PREVIOUS_RULES.0)?;
        Some(format!("node {} announces feature version {known}", member.id))
    });
    let members = members.collect::<Vec<_>>().join(", ");
    if status.leader.is_none() {
        return Some(members).filter(|it| !it.is_empty());
    }
    let is_current = status.commit_index > 0 && status.applied_index >= status.commit_index;
    (is_current && status.rules < PREVIOUS_RULES.0)
        .then(|| format!("the cluster has feature version {}", status.rules))
}

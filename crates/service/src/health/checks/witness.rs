//! What two nodes with a witness tolerate, and why they serve nothing.
//!
//! The witness votes only for a node that its newest record names, so a node that reaches it may still
//! be unable to lead.

use super::findings::{Findings, cause};
use super::{Facts, Report};
use api::answers::{Member, WitnessState};
use api::findings::{self, Alarm, Kind};
use api::health::Severity::Failure;
use api::health::{WitnessEvidence, WitnessVote};

const RECOVER: &str = "`mmapd recover`, which reads the witness's records too. An encrypted archive \
                       needs --identity";

/// `kind` with the witness's runbook section, and without its general remedy.
fn for_pair(kind: Kind<'static>) -> Kind<'static> {
    Kind { section: Alarm::WitnessFailing.kind().section, remedy: None, ..kind }
}

/// What the responding voters know about the cluster's current witness.
fn evidence(facts: &Facts) -> impl Iterator<Item = (u64, &WitnessEvidence)> {
    let cluster = facts.cluster();
    let voters = cluster.members.iter().filter(|it| it.voter);
    voters.filter_map(|member| {
        let evidence = facts.reports.get(&member.id)?.observed.as_ref()?.witness.as_ref()?;
        (evidence.id == cluster.witness.as_ref()?.id).then_some((member.id, evidence))
    })
}

fn solo_leader(facts: &Facts) -> Option<u64> {
    let state = facts.cluster().witness.as_ref()?.state?;
    if state == WitnessState::Solo { facts.leader_id() } else { None }
}

/// Whether the witness stores a solo leader's writes, or would vote for a node that can lead.
pub(super) fn takes_part(facts: &Facts) -> bool {
    evidence(facts).any(|(id, it)| {
        if solo_leader(facts) == Some(id) {
            it.failure.is_none()
        } else {
            it.is_ready && it.vote == WitnessVote::Granted
        }
    })
}

/// Whether the witness would vote for either node. The follower's view of the newest record may be
/// outdated, so it only has to have read one, which shows that it reaches the same store.
pub(super) fn backs_both(facts: &Facts) -> bool {
    let ready = evidence(facts).filter(|(_, it)| it.is_ready && it.vote != WitnessVote::NoRecord);
    ready.count() == 2
        && evidence(facts).any(|(id, it)| it.names_both && facts.leader_id() == Some(id))
}

/// Reports an outage that the witness explains. Returns whether there is one.
pub(super) fn check_outage(facts: &Facts, found: &mut Findings) -> bool {
    // A recovery restarts the nodes, and a node that was replaced must not serve again.
    if facts.is_raised(Alarm::FilesDisplaced) || facts.outage_hint.is_some() || takes_part(facts) {
        return false;
    }
    let voters = facts.cluster().members.iter().filter(|it| it.voter).map(|it| it.id);
    let absent = voters.clone().find(|id| !facts.reports.contains_key(id));
    let present = Vec::from_iter(evidence(facts));
    let (kind, observed) = match (&present[..], absent) {
        ([(id, evidence)], Some(absent)) => {
            (findings::NO_QUORUM, explain_absence(*id, evidence, absent))
        }
        ([(id, evidence)], None) if voters.count() == 1 => {
            (findings::NO_QUORUM, explain_only_voter(*id, evidence))
        }
        ([_, _], _)
            if facts.leader().is_none()
                && present.iter().all(|(id, it)| lacks_entries(&facts.reports[id], it)) =>
        {
            let observed = format!(
                "Neither node has all the entries that the witness has recorded, because disks were \
                 rolled back or corrupted, or a copy of the cluster has used it. Stop both nodes \
                 and any copy, and run {RECOVER}."
            );
            (findings::NO_LEADER, observed)
        }
        _ => return false,
    };
    found.add(Failure, for_pair(kind), None, observed);
    true
}

fn lacks_entries(report: &Report, evidence: &WitnessEvidence) -> bool {
    matches!(evidence.vote, WitnessVote::LogBehind | WitnessVote::OtherNode)
        || report.raises(Alarm::LogDamaged)
        || report.raises(Alarm::LogLost)
}

/// Whether the node may serve again as soon as the witness responds.
fn waits_for_witness(evidence: &WitnessEvidence) -> bool {
    match evidence.vote {
        WitnessVote::Granted => evidence.failure.is_some(),
        WitnessVote::NoRecord => evidence.failure.is_some() || evidence.loss.is_none(),
        WitnessVote::OtherNode
        | WitnessVote::Restarted
        | WitnessVote::LogBehind
        | WitnessVote::Revoked => false,
    }
}

fn explain_absence(id: u64, evidence: &WitnessEvidence, absent: u64) -> String {
    if waits_for_witness(evidence) {
        return format!(
            "Node {id} does not reach node {absent}, and its requests to the witness fail, so no write \
             succeeds. Repair either of them."
        );
    }
    let why = match evidence.vote {
        WitnessVote::Granted => "it is not fit to lead".into(),
        WitnessVote::OtherNode => format!(
            "node {absent} has served alone, and may still do so if only the link is down, so run \
             `mmapctl health` there first. No other node can lead until it has caught up with that one"
        ),
        WitnessVote::Restarted => {
            "it has restarted, and only the other node can prove that its disk is current".into()
        }
        WitnessVote::LogBehind => "its log lacks entries that the witness has recorded".into(),
        WitnessVote::Revoked => "a recovery has begun to replace this cluster".into(),
        WitnessVote::NoRecord => "the witness is lost".into(),
    };
    format!(
        "Node {id} does not reach node {absent}, and cannot serve alone: {why}. Bring node {absent} \
         back. If it is lost for good, stop node {id} and run {RECOVER}."
    )
}

fn explain_only_voter(id: u64, evidence: &WitnessEvidence) -> String {
    if waits_for_witness(evidence) {
        return format!(
            "Node {id} is the only voting node, and has no response from the witness, so no write \
             succeeds. Repair the backup destination."
        );
    }
    if evidence.vote == WitnessVote::Granted {
        return format!("Node {id} is the only voting node, and is not fit to lead.");
    }
    format!(
        "Node {id} is the only voting node, and the witness cannot prove that its disk is current. \
         Stop it, and run {RECOVER}."
    )
}

/// Explains why a serving pair tolerates no failure, unless another finding does. Such a pair is
/// unhealthy, so that a script which waits for `health` does not stop the other node too early.
pub(super) fn check_tolerance(facts: &Facts, found: &mut Findings) {
    let has_reported = |it: &Member| facts.observed().any(|(id, _)| id == it.id);
    if let Some(leader) = solo_leader(facts) {
        if takes_part(facts) {
            let (remedy, command) = way_out_of_solo(facts, leader);
            let observed = format!(
                "Node {leader} serves alone, and each write waits for the witness. The cluster stops \
                 if either fails. {remedy}"
            );
            found.add(Failure, for_pair(findings::SINGLE_VOTER), None, observed).command = command;
        }
    } else if facts.leader().is_some()
        && facts.cluster().members.iter().filter(|it| it.voter).all(has_reported)
        && !backs_both(facts)
        && !facts.is_raised(Alarm::WitnessFailing)
    {
        let observed = "The witness cannot vote for both nodes yet, so the cluster may stop if one \
                        fails. That is normal for a few seconds after a restart or an election.";
        found.add(Failure, for_pair(findings::TWO_VOTERS), None, observed);
    }
}

/// The remedy, and its command.
fn way_out_of_solo(facts: &Facts, leader: u64) -> (String, Option<String>) {
    let others = facts.cluster().members.iter().filter(|it| it.id != leader);
    let learner = others.clone().find(|it| !it.voter && facts.reports.contains_key(&it.id));
    let Some(Member { id: partner, .. }) = others.clone().find(|it| it.voter) else {
        let command = learner.map(|it| format!("mmapctl member promote {}", it.id));
        return ("It needs a second voting node.".into(), command);
    };
    let mut remedy = format!("It pairs again once node {partner} has caught up, and keeps up.");
    if let Some(Member { id, waits_for: Some(_), .. }) = learner {
        remedy += &format!(" If that node is lost, remove it, and node {id} takes its place.");
    }
    (remedy, None)
}

/// The cause and the remedy of the alarm that node `id` raises.
pub(super) fn explain_alarm(facts: &Facts, id: u64, evidence: &WitnessEvidence) -> Vec<String> {
    if let Some(why) = &evidence.failure {
        let remedy = "Check the backup destination, and this node's access to it.";
        return vec![cause(why), remedy.into()];
    }
    let Some(why) = &evidence.loss else { return Vec::new() };
    let remedy = if solo_leader(facts) == Some(id) {
        "Do not restart this node before it has paired with a second one: it could not lead again \
         without that node, or `mmapd recover`."
    } else {
        "Two running nodes replace it within seconds. If this persists, check that both reach the \
         same destination."
    };
    vec![format!("It is lost: {why}."), remedy.into()]
}

//! Checks the quorum, the leader and each member's contact with it.

use super::findings::Findings;
use super::{Facts, ListedNode, Report, links, progress, witness};
use api::answers::Member;
use api::findings::{self, Alarm, Effect};
use api::health::Severity::{Advice, Failure, Unknown};
use replica::node::{WAYS_TO_UPGRADE, count_voters};
use state::PREVIOUS_RULES;

/// Under full load, a healthy follower can be tens of thousands of entries behind.
const LAG_MAX: u64 = 100_000;
/// A busy member may miss an election timeout, but not this.
const SILENCE_MAX_MS: u64 = 2000;

/// How many voters there are, how many of them responded, and how many make a quorum. A witness is
/// needed for the quorum, but counts as a voter only while it takes part.
fn count(facts: &Facts) -> (usize, usize, usize) {
    let voters = facts.cluster().members.iter().filter(|it| it.voter).map(|it| it.id);
    let joint = facts.joint.as_ref().filter(|_| facts.cluster().changing);
    let (nodes, responding, quorum) =
        count_voters(voters, joint, |id| facts.reports.contains_key(&id));
    if facts.cluster().witness.is_none() {
        return (nodes, responding, quorum);
    }
    let witness = usize::from(witness::takes_part(facts));
    (nodes + witness, responding + witness, 2)
}

pub(super) fn tolerated_failures(facts: &Facts) -> Option<u64> {
    let (_, responding, quorum) = count(facts);
    let cluster = facts.cluster();
    if facts.leader().is_none() || responding < quorum || cluster.changing || lacks_progress(facts)
    {
        return None;
    }
    let voters = committing_voters(facts) + usize::from(witness::backs_both(facts));
    Some(voters.saturating_sub(quorum) as u64)
}

/// Whether the cluster commits writes without the nodes whose files are displaced.
pub(super) fn has_unaffected_quorum(facts: &Facts) -> bool {
    let (_, _, quorum) = count(facts);
    facts.leader().is_some_and(|leader| !leader.raises(Alarm::FilesDisplaced))
        && !facts.cluster().changing
        && committing_voters(facts) + usize::from(witness::takes_part(facts)) >= quorum
}

fn committing_voters(facts: &Facts) -> usize {
    let can_commit = |member: &&Member| {
        let Some(report) = facts.reports.get(&member.id) else { return false };
        let mut raised = Alarm::ALL.into_iter().filter(|alarm| report.raises(*alarm));
        member.voter
            && !raised.any(|alarm| alarm.kind().effect == Effect::CannotCommit)
            && !report.is_unavailable()
            && !is_cut_off(member, report)
            && !is_too_old(facts, member)
            && !is_catching_up(report)
            && progress::stall(member, report).is_none()
            && !links::is_blamed(facts, member.id)
    };
    facts.cluster().members.iter().filter(can_commit).count()
}

/// Whether the members are known only from a follower's view.
fn lacks_progress(facts: &Facts) -> bool {
    facts.cluster().members.iter().all(|it| it.lag.is_none())
}

fn is_cut_off(member: &Member, report: &Report) -> bool {
    let is_silent = member.last_contact_ms.is_some_and(|ms| ms >= SILENCE_MAX_MS);
    report.status.leader.is_none() || (member.answers == Some(false) && is_silent)
}

/// A write would wait for it, perhaps for a whole snapshot. With these alarms, only its database lags.
fn is_catching_up(report: &Report) -> bool {
    report.observed.as_ref().is_some_and(|it| it.is_catching_up)
        && ![Alarm::DatabaseRebuilding, Alarm::ApplyLag].into_iter().any(|it| report.raises(it))
}

fn is_too_old(facts: &Facts, member: &Member) -> bool {
    member.knows_rules.is_some_and(|known| known < facts.cluster().rules)
}

/// It runs this release, and an older leader keeps the cluster below the floor.
fn is_too_new(facts: &Facts, report: &Report, leader: u64) -> bool {
    let is_current = |report: &Report| report.status.version == api::VERSION;
    facts.cluster().rules < PREVIOUS_RULES.0
        && is_current(report)
        && !facts.reports.get(&leader).is_some_and(is_current)
}

pub(super) fn check(facts: &Facts, found: &mut Findings) {
    let (voters, responding, quorum) = count(facts);
    let node = facts.local.node;
    let is_explained = witness::check_outage(facts, found);
    let mut add_outage = |kind, observed: String, hint: Option<&str>| {
        let finding = found.add(Failure, kind, None, observed);
        // A recovery restarts the nodes.
        let hint = hint.filter(|_| !facts.is_raised(Alarm::FilesDisplaced));
        finding.observed.extend(hint.map(|it| format!(" {it}")));
    };
    let hint = facts.outage_hint.as_deref();
    if is_explained {
        // The general remedies would be wrong.
    } else if let Some(leader) = links::remote_leader(facts) {
        let observed = format!("Node {node} cannot ask leader {leader} for the members' progress.");
        found.add(Unknown, findings::NOT_CHECKED, Some(leader), observed);
    } else if responding < quorum {
        let observed = format!(
            "Node {node} reaches {responding} of {voters} voters, and a quorum needs {quorum}."
        );
        let by_hand = "If they are lost for good, stop a survivor and run `mmapd recover`.";
        add_outage(findings::NO_QUORUM, observed, hint.or(Some(by_hand)));
    } else if facts.leader().is_none() {
        let observed = format!("{responding} of {voters} voters respond, but none of them leads.");
        let full = "A node with a full disk cannot record a vote, so free space first.";
        let full = facts.is_raised(Alarm::NoSpace).then_some(full);
        let stalled = "A node whose disk is stalled cannot record a vote, so repair that first.";
        let stalled = facts.reports.values().any(progress::waits_for_log).then_some(stalled);
        add_outage(findings::NO_LEADER, observed, full.or(stalled).or(hint));
    }
    for member in &facts.cluster().members {
        check_member(facts, member, found);
    }
    for listed in &facts.listed {
        check_listed(facts, listed, found);
    }
    links::check(facts, found);
    progress::check(facts, voters.saturating_sub(quorum), found);
    if let Some(leader) = facts.leader_id().filter(|_| lacks_progress(facts)) {
        let observed = "The leader did not report the members' progress.";
        found.add(Unknown, findings::NOT_CHECKED, Some(leader), observed);
    }
    if facts.cluster().changing {
        let observed = "A membership change is in progress. It needs a quorum of both the old and \
                        the new voters.";
        found.add(Advice, findings::MEMBERSHIP_CHANGING, None, observed);
    } else if facts.cluster().witness.is_some() {
        witness::check_tolerance(facts, found);
    } else {
        check_voters(facts, voters, found);
    }
    if let Err(why) = &facts.stored {
        let observed = format!("Quotas, tokens and cluster settings were not checked: {why}.");
        found.add(Unknown, findings::NOT_CHECKED, Some(node), observed);
    }
}

fn check_member(facts: &Facts, member: &Member, found: &mut Findings) {
    let Member { id, url, .. } = member;
    let node = facts.local.node;
    let Some(report) = facts.reports.get(id) else {
        let Some(failure) = facts.failures.get(id) else {
            let observed = format!("Node {node} does not know the new member {id} yet.");
            found.add(Unknown, findings::NOT_CHECKED, Some(*id), observed);
            return;
        };
        let observed = format!("Seen from node {node}, node {id} at {url} {failure}.");
        match links::reached_by(facts, *id) {
            Some(other) => {
                let observed = format!("{observed} It is running, and node {other} reaches it.");
                found.add(Failure, findings::LINK_DOWN, Some(node), observed)
            }
            None => found.add(Failure, findings::MEMBER_UNREACHABLE, Some(*id), observed),
        };
        return;
    };
    match &report.observed {
        None => {
            let observed = format!(
                "Node {id}, which runs {}, did not report its disks, clock, certificate, settings \
                 and backups.",
                report.status.version
            );
            found.add(Unknown, findings::NOT_CHECKED, Some(*id), observed);
        }
        Some(observed) => {
            if let Some(cause) = &observed.unavailable
                && !report.raises(Alarm::FilesDisplaced)
            {
                let observed = format!("Node {id} sends its clients to other nodes: {cause}.");
                found.add(Failure, findings::MEMBER_NOT_SERVING, Some(*id), observed);
            }
        }
    }
    let Some(leader) = facts.leader_id() else { return };
    if is_too_old(facts, member) {
        let observed = format!(
            "Node {id} does not support feature version {}, and receives no entries until it is \
             upgraded.",
            facts.cluster().rules
        );
        found.add(Failure, findings::MEMBER_TOO_OLD, Some(*id), observed);
    } else if is_too_new(facts, report, leader) {
        let observed = format!(
            "Node {id} serves nothing, because the cluster has feature version {}, and its release \
             needs {PREVIOUS_RULES}: {WAYS_TO_UPGRADE}.",
            facts.cluster().rules
        );
        found.add(Failure, findings::MEMBER_NOT_SERVING, Some(*id), observed);
    } else if report.raises(Alarm::NoSpace)
        || progress::waits_for_log(report)
        || report.is_unavailable()
    {
        // Such a node only looks cut off or slow. Other findings name the cause.
    } else if is_cut_off(member, report) {
        let observed = format!("Node {id} is running, but is cut off from leader {leader}.");
        found.add(Failure, findings::MEMBER_CUT_OFF, Some(*id), observed);
    } else if let Some(lag) = member.lag.filter(|lag| *lag > LAG_MAX) {
        let observed = format!("Node {id} is {lag} entries behind the leader.");
        found.add(Advice, findings::MEMBER_LAGS, Some(*id), observed);
    } else if member.voter && is_catching_up(report) && progress::stall(member, report).is_none() {
        let observed = format!("Node {id} is catching up with the leader, and is no spare yet.");
        found.add(Advice, findings::MEMBER_LAGS, Some(*id), observed);
    }
}

/// Only a running node that will never be admitted is a failure. Other nodes may be joining, or
/// the list may be about to shrink.
fn check_listed(facts: &Facts, listed: &ListedNode, found: &mut Findings) {
    let ListedNode { id, ref url, is_removed, responds } = *listed;
    if facts.cluster().members.iter().any(|it| it.id == id) {
        return;
    }
    let (severity, state) = match (responds, is_removed) {
        (true, true) => (Failure, "It is running, and stays out because its ID was removed."),
        (true, false) => (Advice, "It is running, and its /readyz says why it has not joined."),
        (false, true) => (Advice, "It is unreachable, and its ID was removed."),
        (false, false) => (Advice, "It is unreachable."),
    };
    let observed = format!("Node {id} at {url} is in cluster.peers, but is not a member. {state}");
    found.add(severity, findings::NODE_NOT_JOINED, None, observed).command =
        is_removed.then(|| format!("mmapctl member admit {id}"));
}

fn check_voters(facts: &Facts, voters: usize, found: &mut Findings) {
    let members = &facts.cluster().members;
    if voters == 1 {
        let mut observed =
            "The cluster has one voter, so it stops when that node fails.".to_owned();
        if let Some(it) = members.iter().find(|it| it.waits_for.as_deref() == Some("third-member"))
        {
            observed += &format!(" Node {} becomes a voter once a third member joins.", it.id);
        }
        found.add(Advice, findings::SINGLE_VOTER, None, observed);
    } else if voters == 2 {
        let learner = members.iter().find(|it| !it.voter && facts.reports.contains_key(&it.id));
        let observed = "The cluster has two voters, so it stops when either of them fails.";
        found.add(Advice, findings::TWO_VOTERS, None, observed).command =
            learner.map(|it| format!("mmapctl member promote {}", it.id));
    }
}

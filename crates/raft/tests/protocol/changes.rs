//! Changes of the members, on the leader: when it refuses them, and whom it keeps informed.

use raft::WaitsFor;
use raft::config::Config;
use raft::message::{ChangeRefusal, Envelope, Input, Message};
use raft::types::{Index, Membership, NodeId, Term};

use crate::host::payloads;
use crate::paper::{One, accepted, at};

fn ids(ids: &[u64]) -> Vec<NodeId> {
    ids.iter().copied().map(NodeId).collect()
}

/// These voters and learners.
fn members(voters: &[u64], learners: &[u64]) -> Membership {
    let all = voters.iter().chain(learners).map(|id| (NodeId(*id), String::new()));
    let learners = ids(learners);
    Membership { voters: ids(voters), learners, ..Membership::of(all.collect()) }
}

/// n1 leads these members, in term 2. Nobody has answered an append.
fn leading(config: Membership) -> One {
    let voters = config.voters.len() as u64;
    let mut one = One::of(Config::new(NodeId(1), 1), 1, &[], config);
    one.elect(voters);
    one
}

/// A request for which any entry of this term is evidence.
fn change(one: &mut One, to: Membership) -> Result<u64, ChangeRefusal> {
    change_after(one, to, u32::MAX)
}

fn change_after(one: &mut One, target: Membership, waited: u32) -> Result<u64, ChangeRefusal> {
    let out = one.host.step(Input::Reconfigure { target, waited }, &[], &mut Vec::new());
    let id = out.reconfigured.expect("an answer")?;
    one.host.sync_all(&mut Vec::new());
    Ok(id.index.0)
}

fn alive(one: &mut One, ids: &[u64]) -> Vec<Envelope> {
    let hear = |id: &u64| one.hear(*id, 2, Message::HeartbeatReply { read_seq: 0 });
    ids.iter().flat_map(hear).collect()
}

fn followed(one: &One) -> Vec<u64> {
    one.host.raft.progress().map(|(id, _)| id.0).collect()
}

#[test]
fn impossible_members_are_refused() {
    let mut one = leading(members(&[1, 2, 3], &[4]));
    one.hear(2, 2, accepted(1));
    let with = |change: &dyn Fn(&mut Membership)| {
        let mut target = members(&[1, 2, 3], &[4, 5]);
        change(&mut target);
        target
    };
    for (why, target) in [
        ("no voter", with(&|it| it.voters.clear())),
        ("voters twice", with(&|it| it.voters = ids(&[1, 2, 2]))),
        ("learners twice", with(&|it| it.learners = ids(&[4, 4]))),
        ("promoted twice", with(&|it| it.promote = ids(&[4, 4]))),
        ("voter and learner", with(&|it| it.learners = ids(&[3, 4]))),
        ("a voter is promoted", with(&|it| it.promote = ids(&[3]))),
        ("joint", with(&|it| it.outgoing = ids(&[1]))),
        ("joint for learners", with(&|it| it.learners_next = ids(&[1]))),
        ("nobody", with(&|it| it.learners = ids(&[0, 4]))),
    ] {
        let refused = change(&mut one, target);
        assert!(matches!(refused, Err(ChangeRefusal::Impossible(_))), "{why}: {refused:?}");
    }
    assert_eq!(change(&mut one, with(&|_| {})), Ok(2));
}

#[test]
fn a_new_leader_waits_for_the_voters_before_it_counts_them() {
    for (ticks, refusal) in [
        (19, ChangeRefusal::NoEvidence(NodeId(4))),
        (20, ChangeRefusal::NoQuorum { answering: 1, voters: 2, unreachable: NodeId(4) }),
    ] {
        let mut one = leading(members(&[1, 2, 3, 4], &[]));
        one.hear(2, 2, accepted(1));
        one.hear(3, 2, accepted(1));
        for _ in 0..ticks {
            one.tick(1);
            alive(&mut one, &[2, 3]);
        }
        assert_eq!(change(&mut one, members(&[1, 4], &[])), Err(refusal), "after {ticks} ticks");
    }
}

#[test]
fn a_voter_that_was_silent_for_too_long_does_not_answer() {
    for (ticks, answers) in [(19, true), (20, false)] {
        let mut one = leading(members(&[1, 2, 3, 4], &[]));
        for id in 2..=4 {
            one.hear(id, 2, accepted(1));
        }
        for _ in 0..20 {
            one.tick(1);
            alive(&mut one, &[2, 3, 4]);
        }
        for _ in 0..ticks {
            one.tick(1);
            alive(&mut one, &[2, 3]);
        }
        let changed = change(&mut one, members(&[1, 4], &[]));
        assert_eq!(changed.is_ok(), answers, "silent for {ticks} ticks: {changed:?}");
    }
}

#[test]
fn a_learner_votes_when_it_lacks_little_and_answers() {
    let all = members(&[1, 2, 3, 4], &[]);
    for (entries, ticks, is_ready) in [(256, 19, true), (257, 19, false), (256, 20, false)] {
        let mut one = leading(members(&[1, 2, 3], &[4]));
        one.step(Input::Propose { sizes: vec![0; 9] }, &payloads(&[7; 9]));
        one.hear(2, 2, accepted(10));
        one.hear(4, 2, accepted(10));
        let sizes = vec![0; entries];
        one.step(Input::Propose { sizes }, &payloads(&vec![7; entries]));
        one.hear(2, 2, accepted(10 + entries as u64));
        for _ in 0..ticks {
            one.tick(1);
            alive(&mut one, &[2, 3]);
        }
        let changed = change(&mut one, all.clone());
        let refusal = Err(ChangeRefusal::Behind(NodeId(4)));
        let expected = if is_ready { Ok(11 + entries as u64) } else { refusal };
        assert_eq!(changed, expected, "{entries} entries, {ticks} ticks");
        if is_ready {
            let kept = one.host.raft.progress().find(|(id, _)| *id == NodeId(2));
            assert_eq!(kept.map(|(_, it)| it.matched), Some(Index(10 + entries as u64)));
        }
    }
}

/// These members respond to heartbeats for so many ticks.
fn idle(one: &mut One, ids: &[u64], ticks: u32) {
    for _ in 0..ticks {
        one.tick(1);
        alive(one, ids);
    }
}

/// n1 leads these members, which stored its first entry `ticks` ago.
fn idle_for(config: Membership, ticks: u32) -> One {
    let mut one = leading(config);
    let others = followed(&one);
    for id in &others {
        one.hear(*id, 2, accepted(1));
    }
    idle(&mut one, &others, ticks);
    one
}

fn no_evidence(id: u64) -> Result<u64, ChangeRefusal> {
    Err(ChangeRefusal::NoEvidence(NodeId(id)))
}

#[test]
fn an_entry_is_evidence_from_a_heartbeat_interval_before_the_request() {
    for (ticks, waited, result) in
        [(3, 0, Ok(2)), (4, 0, no_evidence(1)), (13, 10, Ok(2)), (14, 10, no_evidence(1))]
    {
        let mut one = idle_for(members(&[1, 2, 3], &[]), ticks);
        assert_eq!(change_after(&mut one, members(&[1, 2], &[]), waited), result, "{ticks} ticks");
    }
}

#[test]
fn a_change_waits_for_one_entry_however_slowly_it_is_stored() {
    let mut one = idle_for(members(&[1, 2, 3], &[]), 10);
    let target = members(&[1, 2], &[]);
    assert_eq!(change_after(&mut one, target.clone(), 0), no_evidence(1));
    one.sync();
    one.hear(3, 2, accepted(2));
    for waited in 1..100 {
        idle(&mut one, &[2, 3], 1);
        one.hear(2, 2, accepted(1));
        assert_eq!(change_after(&mut one, target.clone(), waited), no_evidence(2));
    }
    one.hear(2, 2, accepted(2));
    assert_eq!(change_after(&mut one, target, 99), Ok(3));
}

#[test]
fn a_hung_voter_of_two_can_be_removed_but_not_replaced_in_one_change() {
    let mut one = idle_for(members(&[1, 2], &[3]), 10);
    let replaced = members(&[1, 3], &[]);
    assert!(change_after(&mut one, replaced.clone(), 0).is_err());
    one.sync();
    one.hear(3, 2, accepted(2));
    assert_eq!(change_after(&mut one, replaced, 0), no_evidence(2), "the old set must commit it");
    assert_eq!(one.host.raft.commit(), Index(1));
    assert_eq!(change_after(&mut one, members(&[1], &[3]), 0), Ok(3));
    assert_eq!(one.host.raft.commit(), Index(3));
}

#[test]
fn a_leader_with_a_hung_disk_does_not_count_itself() {
    let mut one = idle_for(members(&[1, 2, 3], &[]), 10);
    one.step_without_sync(Input::Propose { sizes: vec![0] }, &payloads(&[7]));
    for from in [2, 3].map(NodeId) {
        let envelope = Envelope { from, to: NodeId(1), term: Term(2), message: accepted(2) };
        one.step_without_sync(Input::Receive(envelope), &[]);
    }
    assert_eq!(change_after(&mut one, members(&[1, 2], &[]), 0), no_evidence(1));
    assert_eq!(one.host.raft.last().index, Index(2), "it has an entry to store");
}

#[test]
fn a_learner_with_a_hung_disk_is_not_promoted_and_delays_no_other() {
    let mut one = idle_for(members(&[1, 2, 3], &[4, 5]), 10);
    let promoting =
        |learners| Membership { promote: ids(learners), ..members(&[1, 2, 3], &[4, 5]) };
    assert_eq!(change(&mut one, promoting(&[4])), Ok(2));
    one.hear(2, 2, accepted(2));
    idle(&mut one, &[2, 3, 4, 5], 50);
    assert_eq!(one.host.raft.waits_for(NodeId(4)), Some(WaitsFor::Log));

    let last = one.host.raft.last().index.0 + 1;
    assert_eq!(change(&mut one, promoting(&[4, 5])), Ok(last));
    for id in [3, 5] {
        one.hear(id, 2, accepted(last));
    }
    idle(&mut one, &[2, 3, 4, 5], 1);
    assert_eq!(one.host.raft.membership().voters, ids(&[1, 2, 3, 5]));
}

#[test]
fn a_promotion_waits_for_slow_disks() {
    let mut config = members(&[1], &[2, 3]);
    config.promote = ids(&[2, 3]);
    let mut one = leading(config);
    one.hear(2, 2, accepted(1));
    idle(&mut one, &[2, 3], 10);
    one.hear(3, 2, accepted(1));
    idle(&mut one, &[2, 3], 30);
    assert_eq!(one.host.raft.last().index, Index(2), "one entry asks for evidence");
    assert_eq!([2, 3].map(|id| one.host.raft.waits_for(NodeId(id))), [Some(WaitsFor::Log), None]);
    one.hear(2, 2, accepted(2));
    one.tick(1);
    assert_eq!(one.host.raft.membership().voters, ids(&[1, 2, 3]));
}

#[test]
fn two_learners_of_a_single_voter_are_promoted_together() {
    let mut config = members(&[1], &[2, 3]);
    config.promote = ids(&[2, 3]);
    let mut one = leading(config);
    one.hear(2, 2, accepted(1));
    one.tick(2);
    assert_eq!(one.host.raft.membership().voters, ids(&[1]), "n3 is not ready");
    one.hear(3, 2, accepted(1));
    one.tick(1);
    assert_eq!(one.host.raft.membership().voters, ids(&[1, 2, 3]));
}

#[test]
fn a_voter_that_becomes_a_learner_votes_until_the_joint_change_ends() {
    let mut one = leading(members(&[1, 2, 3], &[4]));
    for id in 2..=4 {
        one.hear(id, 2, accepted(1));
    }
    assert_eq!(change(&mut one, members(&[1, 2, 4], &[3])), Ok(2));
    let joint = one.host.raft.membership().clone();
    assert_eq!((joint.outgoing, joint.learners), (ids(&[1, 2, 3]), ids(&[])));
    assert_eq!((joint.learners_next, joint.auto_leave), (ids(&[3]), true));
    one.hear(2, 2, accepted(2));
    one.hear(4, 2, accepted(2));
    let after = one.host.raft.membership().clone();
    assert_eq!((after.voters, after.learners), (ids(&[1, 2, 4]), ids(&[3])));
}

#[test]
fn a_leader_with_something_to_finish_is_not_quiet() {
    let settled = |config: Membership| {
        let mut one = leading(config);
        for id in 2..=3 {
            one.hear(id, 2, accepted(1));
        }
        one.tick(4);
        one
    };
    let mut one = settled(members(&[1, 2, 3], &[]));
    assert_eq!(one.host.raft.quiet_ticks(), 3);
    one.step(Input::Transfer { to: NodeId(2) }, &[]);
    assert_eq!(one.host.raft.quiet_ticks(), 0, "a transfer may fail");
    let mut promoting = members(&[1, 2, 3], &[4]);
    promoting.promote = ids(&[4]);
    assert_eq!(settled(promoting).host.raft.quiet_ticks(), 0, "n4 may catch up");
    let mut one = settled(members(&[1, 2, 3, 4], &[]));
    assert_eq!(change(&mut one, members(&[1, 2, 3], &[])), Ok(2));
    one.hear(2, 2, accepted(2));
    one.hear(3, 2, accepted(2));
    one.tick(4);
    alive(&mut one, &[2, 3]);
    assert_eq!(one.host.raft.quiet_ticks(), 0, "n4 does not know that it was removed");
}

#[test]
fn a_joint_change_ends_while_leadership_moves() {
    let mut one = leading(members(&[1, 2, 3], &[4]));
    for id in 2..=4 {
        one.hear(id, 2, accepted(1));
    }
    assert_eq!(change(&mut one, members(&[1, 2, 4], &[3])), Ok(2));
    one.step(Input::Transfer { to: NodeId(2) }, &[]);
    one.hear(2, 2, accepted(2));
    one.hear(4, 2, accepted(2));
    assert!(!one.host.raft.membership().is_joint());
    assert_eq!(one.host.raft.transferring_to(), Some(NodeId(2)));
}

/// A removed node learns of its removal, but the leader does not try for ever.
#[test]
fn removed_nodes_are_informed_for_a_while() {
    let removed = || {
        let mut one = leading(members(&[1, 2, 3, 4], &[]));
        for id in 2..=4 {
            one.hear(id, 2, accepted(1));
        }
        assert_eq!(change(&mut one, members(&[1, 2, 3], &[])), Ok(2));
        one.hear(2, 2, accepted(2));
        one
    };
    let mut one = removed();
    let mut ticks = 0;
    while ticks < 1000 && followed(&one) == [2, 3, 4] {
        one.tick(1);
        alive(&mut one, &[2, 3]);
        ticks += 1;
    }
    assert_eq!((ticks, followed(&one)), (80, vec![2, 3]), "four election time-outs");
    let mut one = removed();
    one.propose(1);
    one.tick(1);
    assert_eq!(followed(&one), [2, 3, 4], "what was sent may not have arrived");
    one.hear(4, 2, accepted(2));
    alive(&mut one, &[4]);
    one.tick(5);
    assert_eq!(followed(&one), [2, 3], "it knows");
}

#[test]
fn a_removed_leader_chooses_a_voter_with_the_whole_log() {
    for (unfit, target) in [(&[3][..], 4), (&[4], 3), (&[3, 4], 4)] {
        let mut one = leading(members(&[1, 2, 3, 4], &[]));
        for id in 2..=4 {
            one.hear(id, 2, accepted(1));
            one.host.raft.set_fit(NodeId(id), !unfit.contains(&id));
        }
        assert_eq!(change(&mut one, members(&[2, 3, 4], &[])), Ok(2));
        let mut said = one.hear(3, 2, accepted(2));
        said.extend(one.hear(4, 2, accepted(2)));
        let asked = said.iter().filter(|it| it.message == Message::TimeoutNow);
        assert_eq!(asked.map(|it| it.to).collect::<Vec<_>>(), ids(&[target]), "n2 lacks an entry");
        assert!(!one.host.raft.is_leader());
    }
}

#[test]
fn messages_for_others_are_ignored() {
    let mut one = One::new(3, 1, &[1]);
    let message = Message::Vote { last: at(1, 1), transfer: false };
    for (from, to) in [(2, 3), (1, 1)] {
        let (from, to, term) = (NodeId(from), NodeId(to), Term(2));
        let input = Input::Receive(Envelope { from, to, term, message: message.clone() });
        assert_eq!(one.step(input, &[]), []);
    }
    assert_eq!(one.host.raft.term(), Term(1));
}

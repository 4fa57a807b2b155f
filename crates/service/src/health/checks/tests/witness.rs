//! The rows of the failure table in `docs/two-machines.md`.

use super::*;
use api::answers::{Witness, WitnessState};
use api::health::{WitnessEvidence, WitnessVote};

impl Facts {
    /// Leaves nodes 1 and 2, which are paired. The result is the witness as the leader sees it.
    fn pair(&mut self) -> &mut Witness {
        self.local.members.pop();
        self.reports.remove(&3);
        for id in [1, 2] {
            self.of(id).witness = Some(WitnessEvidence {
                id: "w".into(),
                is_ready: true,
                names_both: id == 1,
                vote: WitnessVote::Granted,
                failure: None,
                loss: None,
            });
        }
        let state = Some(WitnessState::Paired);
        self.local.witness.insert(Witness { id: "w".into(), state, error: None })
    }

    fn witness(&mut self, id: u64) -> &mut WitnessEvidence {
        self.of(id).witness.as_mut().unwrap()
    }

    /// Only node 2 runs, and it does not lead.
    fn orphan(&mut self, vote: WitnessVote) {
        self.pair().state = None;
        self.stop(1);
        self.report(2).status.leader = None;
        self.witness(2).vote = vote;
    }

    /// Only node 2 runs, and it leads.
    fn solo(&mut self) {
        self.pair().state = Some(WitnessState::Solo);
        self.stop(1);
        self.report(2).status.role = Role::Leader;
        self.report(2).status.leader = Some(2);
    }

    fn fail(&mut self, id: u64) {
        self.raise(id, "witness-failing");
        self.witness(id).is_ready = false;
        self.witness(id).failure = Some("access denied".into());
    }
}

#[track_caller]
fn assert_says(health: &Health, text: &str) {
    assert!(health.findings.iter().any(|it| it.observed.contains(text)), "{health:#?}");
}

#[test]
fn a_pair_tolerates_a_failure_only_if_the_witness_would_vote_for_either_node() {
    let paired = |expected, change: fn(&mut Facts)| {
        let health = expect(expected, |it| {
            it.pair();
            change(it);
        });
        health.tolerates
    };
    assert_eq!(paired(&[], |_| {}), Some(1));
    let not_yet: [fn(&mut Facts); 5] = [
        |it| it.witness(1).names_both = false,
        |it| it.witness(1).is_ready = false,
        |it| it.witness(2).is_ready = false,
        |it| it.witness(2).vote = WitnessVote::NoRecord,
        |it| it.witness(2).id = "earlier".into(),
    ];
    for change in not_yet {
        assert_eq!(paired(&["failure two-voters"], change), Some(0));
    }
    assert_eq!(paired(&["failure witness-failing@2"], |it| it.fail(2)), Some(0));
    assert_eq!(paired(&["failure no-space@2"], |it| it.raise(2, "no-space")), Some(0));
}

#[test]
fn a_solo_leader_has_a_quorum_while_it_reaches_the_witness() {
    let health = expect(&["failure member-unreachable@1", "failure single-voter"], Facts::solo);
    assert_eq!(health.tolerates, Some(0));

    expect(&["failure single-voter: mmapctl member promote 2"], |it| {
        it.pair().state = Some(WitnessState::Solo);
        it.local.members[1].voter = false;
    });

    let lost = after(|it| {
        it.solo();
        it.raise(2, "witness-failing");
        it.witness(2).vote = WitnessVote::NoRecord;
        it.witness(2).loss = Some("its objects were deleted".into());
    });
    assert_eq!(lost.tolerates, Some(0));
    assert_says(&lost, "Do not restart this node");

    let expected =
        ["failure no-quorum", "failure member-unreachable@1", "failure witness-failing@2"];
    let failing = expect(&expected, |it| {
        it.solo();
        it.fail(2);
    });
    assert_eq!(failing.tolerates, None);
    assert_says(&failing, "does not reach node 1, and its requests to the witness fail");
    assert_says(&failing, "Cause: access denied.");
}

#[test]
fn a_node_that_cannot_take_over_says_why() {
    for (vote, why) in [
        (WitnessVote::OtherNode, "node 1 has served alone"),
        (WitnessVote::Restarted, "it has restarted"),
        (WitnessVote::LogBehind, "its log lacks entries"),
        (WitnessVote::Revoked, "a recovery has begun"),
    ] {
        let health = expect(
            &["failure no-quorum", "failure member-unreachable@1", "unknown not-checked"],
            |it| it.orphan(vote),
        );
        assert_eq!(health.tolerates, None);
        assert_says(&health, why);
        assert_says(&health, "stop node 2 and run `mmapd recover`");
    }
}

#[test]
fn a_node_that_waits_for_the_witness_needs_no_recovery() {
    for vote in [WitnessVote::Granted, WitnessVote::NoRecord] {
        let health = after(|it| {
            it.orphan(vote);
            it.fail(2);
        });
        assert_says(&health, "Repair either of them");
    }
}

#[test]
fn a_solo_node_with_a_corrupt_log_needs_a_recovery() {
    let health = after(|it| {
        it.pair().state = None;
        it.report(1).status.role = Role::Follower;
        it.raise(1, "log-damaged");
        it.witness(1).is_ready = false;
        it.witness(2).vote = WitnessVote::OtherNode;
    });
    assert_says(&health, "Stop both nodes");
}

#[test]
fn two_nodes_without_the_recorded_entries_need_a_recovery() {
    let health = expect(&["failure no-leader", "unknown not-checked"], |it| {
        it.pair().state = None;
        it.report(1).status.role = Role::Follower;
        it.witness(1).vote = WitnessVote::LogBehind;
        it.witness(2).vote = WitnessVote::OtherNode;
    });
    assert_says(&health, "Stop both nodes");
}

#[test]
fn an_only_node_that_has_lost_the_witness_needs_a_recovery() {
    let health = after(|it| {
        it.orphan(WitnessVote::NoRecord);
        it.local.members.remove(0);
        it.witness(2).loss = Some("its objects were deleted".into());
    });
    assert_says(&health, "Stop it, and run `mmapd recover`");
}

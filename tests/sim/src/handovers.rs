//! Who may lead next, if an operator asks for it.

use engine::{Answer, Event, MemberChange, TransferError};
use raft::types::NodeId;

use super::scripted::{Files, Lab, url};

const ALL: [u64; 3] = [1, 2, 3];

fn ask(lab: &mut Lab, id: u64, to: Option<u64>) -> Result<u64, TransferError> {
    lab.waiters += 1;
    lab.event(id, Event::HandOver(to.map(NodeId), lab.waiters));
    let answer = lab.answers.get(&lab.waiters);
    let Some(Answer::HandingOver(outcome)) = answer else { panic!("{answer:?}") };
    outcome.map(|NodeId(id)| id)
}

#[test]
fn only_a_voter_that_is_there_may_lead_next() {
    let mut lab = Lab::settled(3, |_| Files::Lazy, 1);
    assert_eq!(ask(&mut lab, 2, Some(3)), Err(TransferError::NotLeader(Some(NodeId(1)))));
    assert_eq!(ask(&mut lab, 1, Some(1)), Ok(1));
    assert_eq!(ask(&mut lab, 1, Some(9)), Err(TransferError::NotAMember(NodeId(9))));
    let add = MemberChange::Add { id: NodeId(4), url: url(4), incarnation: None, promote: false };
    lab.change(1, add);
    lab.go_on(&ALL, 10);
    assert_eq!(ask(&mut lab, 1, Some(4)), Err(TransferError::Learner(NodeId(4))));
    lab.cut(3, &[1, 2]);
    lab.go_on(&ALL, 30);
    assert_eq!(ask(&mut lab, 1, Some(3)), Err(TransferError::Unreachable(NodeId(3))));
    assert!(lab.leads(1));
    assert_eq!(ask(&mut lab, 1, None), Ok(2), "the other one is there");
    assert_eq!(ask(&mut lab, 1, None), Ok(2), "the transfer is under way");
    lab.go_on(&ALL, 4);
    assert!(lab.leads(2));

    let mut alone = Lab::alone(Files::Lazy);
    assert_eq!(ask(&mut alone, 1, None), Err(TransferError::Alone));
}

/// One pause of two seconds, and half a second and two heartbeats for each further election.
#[test]
fn a_key_expires_neither_early_nor_much_later_while_leaders_change() {
    for every in [40, 60, 200] {
        let mut lab = Lab::settled(3, |_| Files::Lazy, 1);
        lab.wait_ms(&ALL, 2_500);
        lab.put_for(1, "short", "1", 3000);
        let (start_us, mut elections) = (lab.now_us, 0);
        for tick in 1..1000 {
            lab.wait_ms(&ALL, 25);
            if tick > 4 && lab.get(1, "short").is_none() {
                break;
            }
            if tick % every == 0 {
                let leader = ALL.into_iter().find(|id| lab.leads(*id)).expect("a leader");
                elections += u64::from(ask(&mut lab, leader, None).is_ok());
            }
        }
        let took_ms = (lab.now_us - start_us) / 1000;
        let latest_ms = 3000 + 1500 + elections * (500 + 250) + 200;
        assert!((3000..latest_ms).contains(&took_ms), "{took_ms} ms, {elections} elections");
    }
}

#[test]
fn a_voter_that_lacks_too_much_may_not_lead_next() {
    for (lacks, outcome) in [(1024, Ok(3)), (1025, Err(TransferError::Behind(NodeId(3), 1025)))] {
        let mut lab = Lab::settled(3, |_| Files::Lazy, 1);
        lab.no_entries.insert((1, 3));
        lab.put_many(1, lacks);
        lab.deliver(&[1, 2]);
        assert_eq!(ask(&mut lab, 1, Some(3)), outcome);
    }
}

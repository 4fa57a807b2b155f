//! One lock has one holder, whether its clients use claims or etcd's keys.

use super::*;
use crate::rules::CONTENDERS;

const NAME: &[u8] = b"jobs";
/// etcd's lease IDs are signed.
const NEGATIVE: u64 = (-0x2a_i64).cast_unsigned();
const OURS: u64 = 1000;
const OTHER: u64 = 1001;
const THEIRS: u64 = 0xabc;

fn machine(rules: Rules) -> Machine {
    let mut machine = Machine::with_rules(rules);
    for id in [OURS, OTHER, THEIRS, NEGATIVE] {
        machine.run(Command::Grant { id, ttl_ms: 1 << 30 });
    }
    machine
}

fn lock(lease: u64, queue: bool, etcd: bool) -> Command {
    Command::Lock { name: NAME.into(), lease, ttl_ms: 0, owner: String::new(), queue, etcd }
}

/// The transaction of Go's `concurrency` package.
fn campaign(key: Bytes, lease: u64) -> Txn {
    let range = KeyRange::key(&key);
    let content = content(b"", Lifetime::Lease(lease));
    Txn {
        compares: vec![Compare {
            range: range.clone(),
            what: Subject::CreateRevision(Relation::Eq, 0),
        }],
        then: vec![Op::Put { key, content, keep: Keep::NOTHING, prev: false }],
        otherwise: vec![Op::Get { range, limit: 1 }],
        whole: true,
    }
}

fn contend(lease: u64) -> Command {
    Command::Txn(campaign(contender_key(NAME, lease), lease))
}

/// How services register, and how our own clients join etcd's queue.
fn put_own_key(lease: u64) -> Command {
    put(&contender_key(NAME, lease), b"", Lifetime::Lease(lease))
}

fn holder(machine: &Machine) -> Option<u64> {
    machine.assert_consistent();
    machine.view().lock(NAME, 0).unwrap().map(|lock| lock.holder.lease)
}

fn is_applied(outcome: &Applied) -> bool {
    matches!(outcome, Applied::Txn { succeeded: true, .. } | Applied::Put(_))
}

#[test]
fn a_claim_waits_until_the_last_contender_has_left() {
    let key = contender_key(NAME, NEGATIVE);
    assert_eq!(key, "jobs/-2a");
    let touch =
        Command::Touch { key: key.clone(), ttl_ms: Some(9), conditions: Conditions::default() };
    for leave in [
        delete(&key),
        Command::DeleteRange { range: KeyRange::prefix(NAME) },
        Command::Revoke { id: NEGATIVE },
        put(&key, b"", Lifetime::Endless),
        touch,
    ] {
        let mut machine = machine(CONTENDERS);
        assert!(is_applied(&machine.run(contend(THEIRS))));
        assert_eq!(machine.run(lock(OURS, false, false)), Applied::HeldByEtcd);
        assert!(matches!(
            machine.run(lock(OURS, true, false)),
            Applied::Locked { token: None, .. }
        ));
        assert!(is_applied(&machine.run(contend(NEGATIVE))), "a waiting claim excludes nobody");
        machine.run(Command::Revoke { id: THEIRS });
        // A leader's new value, and a repeated campaign.
        machine.run(put_own_key(NEGATIVE));
        machine.run(contend(NEGATIVE));
        machine.reopen();
        assert_eq!(holder(&machine), None);
        let revision = machine.next();
        machine.run(leave.clone());
        assert_eq!(holder(&machine), Some(OURS), "{leave:?}");
        assert_eq!(machine.view().lock(NAME, 0).unwrap().unwrap().holder.token, revision);
    }
}

#[test]
fn a_holder_excludes_contenders_unless_it_is_in_their_queue() {
    let excluded = Applied::Excluded { name: NAME.into() };
    let mut machine = machine(CONTENDERS);
    machine.run(lock(OURS, false, false));
    assert_eq!(machine.run(contend(THEIRS)), excluded);
    let nested = Op::Txn(campaign(contender_key(NAME, THEIRS), THEIRS));
    assert_eq!(machine.run(Command::Txn(Txn { then: vec![nested], ..Txn::default() })), excluded);
    assert_eq!(machine.view().keys(), 0);
    machine.run(put_own_key(OURS));
    assert!(is_applied(&machine.run(contend(THEIRS))));

    // The next claim waits for that contender, and holds up a claim with the option.
    machine.run(lock(OTHER, true, false));
    machine.run(Command::Revoke { id: OURS });
    assert_eq!(machine.run(lock(NEGATIVE, false, true)), Applied::HeldByEtcd);
    machine.run(lock(NEGATIVE, true, true));
    assert_eq!(holder(&machine), None);
    machine.run(Command::Revoke { id: OTHER });
    assert_eq!(holder(&machine), Some(NEGATIVE));

    machine.run(delete(&contender_key(NAME, THEIRS)));
    assert!(is_applied(&machine.run(contend(THEIRS))), "before the holder has written its key");
}

#[test]
fn other_keys_below_the_name_are_no_contenders() {
    let others = || {
        let create = |key: &'static str| Command::Txn(campaign(key.into(), THEIRS));
        [
            put_own_key(NEGATIVE),
            create("jobs/last"),
            create("jobs/abd"),
            create("jobs/last/abc"),
            create("jobsabc"),
        ]
    };
    for is_locked_first in [true, false] {
        let mut machine = machine(CONTENDERS);
        if is_locked_first {
            machine.run(lock(OURS, false, false));
        }
        for command in others() {
            assert!(is_applied(&machine.run(command.clone())), "{command:?}");
        }
        machine.run(lock(OURS, false, false));
        assert_eq!(holder(&machine), Some(OURS));
    }
}

#[test]
fn a_transaction_that_replaces_the_contender_passes_the_lock_to_no_claim() {
    let mut machine = machine(CONTENDERS);
    machine.run(contend(THEIRS));
    machine.run(lock(OURS, true, false));
    let mut txn = campaign(contender_key(NAME, OTHER), OTHER);
    txn.then
        .insert(0, Op::Delete { range: KeyRange::key(&contender_key(NAME, THEIRS)), prev: false });
    assert!(is_applied(&machine.run(Command::Txn(txn))));
    assert_eq!(holder(&machine), None);
}

#[test]
fn a_contender_ends_with_a_deferred_deletion() {
    for has_waited in [true, false] {
        let mut machine = machine(CONTENDERS);
        machine.run(contend(THEIRS));
        for nth in 0..10 {
            machine.run(put(&[nth], b"", Lifetime::Lease(THEIRS)));
        }
        if has_waited {
            machine.run(lock(OURS, true, false));
        }
        machine.run(Command::Revoke { id: THEIRS });
        assert_eq!(machine.db.state().deletions, 1);
        if !has_waited {
            machine.run(lock(OURS, false, false));
            assert_eq!(holder(&machine), Some(OURS));
        }
        while machine.db.state().deletions > 0 {
            machine.run(expire());
        }
        assert_eq!(holder(&machine), Some(OURS));
    }
}

#[test]
fn earlier_rules_know_neither_contenders_nor_the_option() {
    let mut machine = machine(PREVIOUS_RULES);
    assert_eq!(machine.run(lock(OURS, false, true)), Applied::Unknown);
    let mut request = Request::from(lock(OURS, false, true));
    assert_eq!(request.metadata_rules(), CONTENDERS);
    request.restrict_to(PREVIOUS_RULES);
    machine.ask(request);
    assert!(is_applied(&machine.run(contend(THEIRS))));
    assert_eq!(holder(&machine), Some(OURS));
    machine.begin_rules(CONTENDERS);
    machine.run(Command::Revoke { id: THEIRS });
    assert_eq!(holder(&machine), Some(OURS));
}

//! Deletions that take several entries. In tests an entry deletes three keys at once.

use super::*;
use crate::deletions::Deletions;
use crate::trees::Budgeted;
use store::Steps;

fn machine_with(keys: u8, lifetime: Lifetime) -> Machine {
    machine_by(RULES, keys, lifetime)
}

fn machine_by(rules: Rules, keys: u8, lifetime: Lifetime) -> Machine {
    let mut machine = Machine::with_rules(rules);
    machine.run(Command::Grant { id: 7, ttl_ms: 50 });
    for key in 0..keys {
        machine.run(put(&[b'k', key], b"v", lifetime));
    }
    machine
}

/// Sweeps until nothing is left to do. Returns the number of entries.
pub(super) fn sweep_all(machine: &mut Machine, sweep: Sweep) -> usize {
    let more = Applied::Swept { more: true };
    (1..).take_while(|_| machine.run(Command::Sweep(sweep)) == more).count() + 1
}

#[test]
fn each_entry_removes_a_limited_number_of_keys() {
    let mut machine = machine_with(20, Lifetime::Endless);
    let deleted = machine.run(Command::DeleteRange { range: KeyRange::ALL });
    let revision = machine.view().revision();
    assert_eq!(deleted, Applied::Deleted { deleted: 20, revision, prev: None });
    assert_eq!((machine.view().keys(), machine.tree(Tree::Kv).len()), (0, 20));
    // A key that is written again is another one.
    machine.run(put(&[b'k', 9], b"new", Lifetime::Endless));
    let mut left = machine.tree(Tree::Kv).len();
    while machine.run(Command::Sweep(keep_all())) == (Applied::Swept { more: true }) {
        let now = machine.tree(Tree::Kv).len();
        assert!((1..=3).contains(&(left - now)), "{left} keys became {now}");
        left = now;
    }
    assert_eq!(machine.get(&[b'k', 9]).unwrap().version, 1);
    assert_eq!(machine.tree(Tree::Kv).len(), 1);
    let changes = machine.view().changes(revision - 1, usize::MAX, usize::MAX).unwrap();
    let at = |change: &&Change| change.revision == revision && change.kind == Kind::Delete;
    assert_eq!(changes.iter().filter(at).count(), 20, "all at one revision");
}

#[test]
fn the_history_may_end_before_all_keys_are_removed() {
    let mut machine = machine_with(20, Lifetime::Lease(7));
    machine.run(Command::DeleteRange { range: KeyRange::ALL });
    let none = Sweep { history_events: 0, ..keep_all() };
    machine.run(Command::Sweep(none));
    assert!(machine.db.state().deletions > 0);
    sweep_all(&mut machine, none);
    for tree in [Tree::Kv, Tree::History, Tree::Deleted] {
        assert_eq!(machine.tree(tree), [], "{tree:?}");
    }
    assert_eq!(machine.view().lease(7).unwrap().unwrap().keys, 0);
}

fn lock(name: u8, lease: u64) -> Command {
    let name = Bytes::from(vec![name]);
    Command::Lock { name, lease, ttl_ms: 1 << 30, owner: String::new(), queue: true, etcd: false }
}

fn holder(machine: &Machine, name: u8) -> Option<Claim> {
    machine.view().lock(&[name], 0).unwrap().map(|lock| lock.holder)
}

fn fenced(name: u8, token: u64) -> Request {
    let fence = Some(Fence { name: Bytes::from(vec![name]), token });
    Request { fence, ..put(b"fenced", b"v", Lifetime::Endless).into() }
}

#[test]
fn by_rules_5_a_lock_passes_on_when_all_keys_of_the_old_lease_are_removed() {
    let mut machine = machine_by(Rules(5), 20, Lifetime::Lease(7));
    machine.run(lock(1, 7));
    machine.run(lock(1, 0));
    machine.time_ms += 50;
    machine.run(expire());
    assert_eq!((machine.view().keys(), machine.view().lease(7).unwrap()), (0, None));
    for command in [Command::KeepAlive { ids: vec![7] }, Command::Revoke { id: 7 }] {
        let refused = machine.run(command);
        let wanted = [Applied::KeptAlive { ttls_ms: vec![None] }, Applied::NoLease { id: 7 }];
        assert!(wanted.contains(&refused), "{refused:?}");
    }
    // A deletion ends by the rules by which it began.
    machine.begin_rules(RULES);
    while !machine.tree(Tree::Kv).is_empty() {
        assert_eq!(holder(&machine, 1).unwrap().lease, 7);
        machine.run(expire());
    }
    sweep_all(&mut machine, keep_all());
    assert_ne!(holder(&machine, 1).unwrap().lease, 7);
    assert_eq!(machine.run(Command::Grant { id: 7, ttl_ms: 1 }), {
        Applied::Granted(Granted { id: 7, ttl_ms: 1 })
    });
}

#[test]
fn a_lease_that_ends_releases_its_lock_and_its_id_at_once() {
    for ending in [Command::Revoke { id: 7 }, expire()] {
        let mut machine = machine_with(20, Lifetime::Lease(7));
        machine.run(lock(1, 7));
        machine.run(lock(1, 0));
        let old = holder(&machine, 1).unwrap();
        machine.time_ms += 50;
        machine.run(ending);
        let new = holder(&machine, 1).unwrap();
        assert_ne!(new.lease, 7);
        assert_eq!(machine.ask(fenced(1, old.token)), Applied::Fenced { current: Some(new.token) });

        let granted = Granted { id: 7, ttl_ms: 1 << 30 };
        assert_eq!(
            machine.run(Command::Grant { id: 7, ttl_ms: 1 << 30 }),
            Applied::Granted(granted)
        );
        machine.run(put(&[b'k', 9], b"new", Lifetime::Lease(7)));
        assert_eq!(machine.tree(Tree::Kv).len(), 20, "no sweep has removed a key yet");
        assert_eq!(machine.view().lease(7).unwrap().unwrap().keys, 1);
        sweep_all(&mut machine, keep_all());
        assert_eq!(machine.tree(Tree::Kv).len(), 1);
        assert!(matches!(
            machine.run(Command::Revoke { id: 7 }),
            Applied::Revoked { deleted: 1, .. }
        ));
    }
}

#[test]
fn locks_that_are_left_to_the_sweeps_are_free_before() {
    let mut machine = machine_with(8, Lifetime::Endless);
    let mut tokens = Vec::new();
    machine.run(lock(19, 0));
    for name in 0..20 {
        machine.run(lock(name, 7));
        tokens.push(holder(&machine, name).unwrap().token);
    }
    machine.run(lock(18, 0));
    machine.run(Command::Revoke { id: 7 });
    assert!(machine.db.state().deletions > 0);
    assert_eq!(machine.view().locks(&KeyRange::ALL, 99).unwrap().len(), 1);
    assert_eq!(machine.view().lock(&[19], 9).unwrap().unwrap().waiting, []);
    assert_eq!(machine.ask(fenced(15, tokens[15])), Applied::Fenced { current: None });
    let unlock = Command::Unlock { name: Bytes::from(vec![14]), ticket: tokens[14] };
    assert_eq!(machine.run(unlock), Applied::NoLock);

    // A new lease with the same id takes a lock that the old one held, and one that it waited for.
    machine.run(Command::Grant { id: 7, ttl_ms: 1 << 30 });
    let ticket = machine.next();
    assert_eq!(machine.run(lock(16, 7)), Applied::Locked { ticket, token: Some(ticket), lease: 7 });
    assert_eq!(
        machine.run(lock(19, 7)),
        Applied::Locked { ticket: ticket + 1, token: None, lease: 7 }
    );
    sweep_all(&mut machine, keep_all());
    let held = machine.view().locks(&KeyRange::ALL, 99).unwrap();
    assert_eq!(held.iter().map(|(name, _)| name[0]).collect::<Vec<_>>(), [16, 18, 19]);
    assert_eq!(machine.view().lock(&[19], 9).unwrap().unwrap().waiting.len(), 1);
    machine.assert_consistent();
}

#[test]
fn an_answer_with_the_deleted_records_is_limited() {
    let mut machine = Machine::with_rules(RULES);
    let half = vec![1; ANSWER_MAX / 2];
    for key in 0..4 {
        machine.run(put(&[key], &half, Lifetime::Endless));
    }
    let then = vec![Op::Delete { range: KeyRange::ALL, prev: true }];
    let outcome = machine.run(Command::Txn(Txn { then, ..Txn::default() }));
    let Applied::Txn { results, .. } = outcome else { panic!("{outcome:?}") };
    let [OpResult::Deleted { deleted: 4, prev }] = &results[..] else { panic!("{results:?}") };
    assert_eq!(prev.len(), 1, "the second would be too long by a few bytes");
    assert!(prev[0].1.value == half);
    let before = machine.view().revision() - 1;
    assert!(machine.view().get_at(&[3], before).unwrap().unwrap().value == half);
    sweep_all(&mut machine, keep_all());
    assert_eq!(machine.tree(Tree::Replaced).len(), 4);
    assert!(machine.view().get_at(&[3], before).unwrap().unwrap().value == half);
    sweep_all(&mut machine, Sweep { history_bytes: 0, ..keep_all() });
    machine.assert_only_spans_are_replaced();
}

#[test]
fn a_count_beside_a_deletion_reads_no_record() {
    let range = |start: u8, end: u8| KeyRange {
        start: Bytes::from(vec![b'k', start]),
        end: Some(Bytes::from(vec![b'k', end])),
    };
    let by_range = (Lifetime::Endless, Command::DeleteRange { range: range(0, 40) });
    let by_lease = (Lifetime::Lease(7), Command::Revoke { id: 7 });
    for (lifetime, deletion) in [by_range, by_lease] {
        let mut machine = machine_with(40, lifetime);
        for key in 40..60 {
            machine.run(put(&[b'k', key], b"v", Lifetime::Endless));
        }
        machine.run(deletion);
        let mut sweeps = 0;
        while machine.db.state().deletions > 0 {
            let snapshot = machine.snapshot();
            let deletions = Deletions::of(&snapshot).unwrap();
            for (start, end, left) in [(0, 60, 20), (0, 39, 0), (30, 50, 10), (45, 50, 5)] {
                let mut source =
                    Budgeted { snapshot: &snapshot, steps: Steps::at_most(3 * Steps::COUNT) };
                let found = deletions.count(&mut source, &range(start, end));
                assert!(source.steps.taken().is_multiple_of(Steps::COUNT));
                assert_eq!(found.unwrap(), left, "{start} to {end} after {sweeps} sweeps");
            }
            machine.run(Command::Sweep(keep_all()));
            sweeps += 1;
        }
        assert!(sweeps > 10, "{sweeps} sweeps");
    }
}

#[test]
fn the_changes_of_a_deletion_are_read_in_pieces() {
    let mut machine = machine_with(20, Lifetime::Lease(7));
    machine.run(put(b"other", b"v", Lifetime::Endless));
    let before = machine.view().revision();
    let then = vec![
        Op::Delete { range: KeyRange::prefix(b"o"), prev: false },
        Op::Delete { range: KeyRange::ALL, prev: false },
    ];
    machine.run(Command::Txn(Txn { then, ..Txn::default() }));
    machine.run(Command::Sweep(keep_all()));
    let view = machine.view();
    let budget = ChangeBudget {
        between: ChangeLimit { events: 1, bytes: 1 },
        within: ChangeLimit { events: 4, ..ChangeLimit::NONE },
    };
    let (mut keys, mut at) = (Vec::new(), ChangePosition::after(before));
    let mut pieces = 0;
    while at.revision() < view.revision() {
        let (changes, next) = view.changes_of(&at, |key| key != [b'k', 2], budget).unwrap();
        assert!(changes.len() <= 4);
        keys.extend(changes.into_iter().map(|change| change.key));
        (at, pieces) = (next, pieces + 1);
    }
    assert_eq!((keys.len(), pieces), (20, 6));
    assert_eq!(keys[0], &b"other"[..]);
    assert!(keys[1..].is_sorted());

    // Another view continues after events, but not after keys that are still to be removed.
    let (_, at) = view.changes_of(&ChangePosition::after(before), |_| true, budget).unwrap();
    let (_, later) = view.changes_of(&at, |_| true, budget).unwrap();
    sweep_all(&mut machine, keep_all());
    assert!(view.continues(&later) && !machine.view().continues(&later));
    assert!(later.is_within_revision());
}

//! One test for each rule that random requests may not reach.

use super::*;

fn lock(name: &'static [u8], lease: u64, queue: bool) -> Command {
    let (name, owner) = (Bytes::from_static(name), String::new());
    Command::Lock { name, lease, ttl_ms: 50, owner, queue, etcd: false }
}

fn unlock(name: &'static [u8], ticket: u64) -> Command {
    Command::Unlock { name: Bytes::from_static(name), ticket }
}

/// Runs a command that must be refused: it may change only the clock.
fn refused(machine: &mut Machine, command: Command) -> Applied {
    let before = machine.db.state().clone();
    let outcome = machine.run(command);
    let after = machine.db.state();
    assert_eq!((after.digest, after.revision), (before.digest, before.revision), "{outcome:?}");
    outcome
}

#[test]
fn a_lock_never_reuses_a_lease_that_a_client_created() {
    let mut machine = Machine::new();
    let id = machine.next() + 1;
    machine.run(Command::Grant { id, ttl_ms: 50 });
    // First the client uses the id that the lock would choose for its new lease. Then it takes the
    // lock with that lease.
    assert_eq!(refused(&mut machine, lock(b"l", 0, true)), Applied::LeaseExists { id });
    let id = machine.next() + 1;
    machine.run(Command::Grant { id, ttl_ms: 50 });
    assert_eq!(refused(&mut machine, lock(b"l", id, true)), Applied::LeaseExists { id });
    let again = machine.run(lock(b"l", id, true));
    let Applied::Locked { ticket, token: Some(token), lease } = again else { panic!("{again:?}") };
    assert_eq!((ticket, lease), (token, id));
    machine.run(unlock(b"l", ticket));
    assert!(machine.view().lease(id).unwrap().is_some(), "it was not made for the lock");
}

#[test]
fn a_large_lease_ends_over_several_entries_and_cannot_be_renewed() {
    let mut machine = Machine::new();
    machine.run(Command::Grant { id: 7, ttl_ms: 50 });
    machine.run(lock(b"l", 7, false));
    let keys = 2 * SMALL_LIMITS.expire_keys;
    for key in 0..keys {
        machine.run(put(format!("k{key}").as_bytes(), b"v", Lifetime::Lease(7)));
    }
    machine.time_ms += 50;
    assert_eq!(machine.run(expire()), Applied::Swept { more: true });
    assert_eq!(machine.view().keys(), SMALL_LIMITS.expire_keys as u64, "a part at a time");
    // Some keys are deleted already, so the lease can no longer be used.
    let kept = refused(&mut machine, Command::KeepAlive { ids: vec![7] });
    assert_eq!(kept, Applied::KeptAlive { ttls_ms: vec![None] });
    let put = put(b"k", b"v", Lifetime::Lease(7));
    assert_eq!(refused(&mut machine, put), Applied::NoLease { id: 7 });
    assert_eq!(refused(&mut machine, lock(b"m", 7, true)), Applied::NoLease { id: 7 });
    let grant = Command::Grant { id: 7, ttl_ms: 9 };
    assert_eq!(refused(&mut machine, grant), Applied::LeaseExists { id: 7 });
    let mut entries = 1;
    while machine.run(expire()) != (Applied::Swept { more: false }) {
        entries += 1;
    }
    assert_eq!(entries, 2, "all its keys, and then itself with its locks");
    assert_eq!(machine.tree(Tree::Meta), []);
    assert_eq!(machine.tree(Tree::Ttl), []);
    let reasons = machine.view().changes(0, usize::MAX, usize::MAX).unwrap();
    let gone = reasons.iter().filter(|change| change.kind == Kind::Delete);
    assert_eq!(gone.filter(|change| change.reason == Reason::Lease).count(), keys);
}

/// Renews lease 7 after `pause_ms`, and returns how long it then lasts.
fn renew(machine: &mut Machine, pause_ms: u64) -> u64 {
    machine.time_ms += pause_ms;
    machine.run(Command::KeepAlive { ids: vec![7] });
    machine.assert_consistent();
    let lease = machine.view().lease(7).unwrap().unwrap().lease;
    assert_eq!(lease.left_ms(machine.time_ms), lease.ttl_ms);
    lease.expiry_ms - machine.time_ms
}

#[test]
fn only_feature_version_6_gives_a_renewal_a_credit() {
    for (rules, ttl_ms, credit_ms) in [(5, 9000, 0), (6, 9000, 50), (6, 200, 10), (7, 9000, 0)] {
        let mut machine = Machine::with_rules(Rules(rules));
        machine.run(Command::Grant { id: 7, ttl_ms });
        for pause_ms in [0, 1, 100] {
            assert_eq!(renew(&mut machine, pause_ms), ttl_ms + credit_ms, "version {rules}");
        }
    }
}

/// A leader of 0.3.0 may have promised the credit to a client.
#[test]
fn a_credit_survives_the_upgrade() {
    let mut machine = Machine::with_rules(Rules(6));
    machine.run(Command::Grant { id: 7, ttl_ms: 9000 });
    renew(&mut machine, 0);
    machine.begin_rules(Rules(7));
    assert_eq!([20, 30, 1].map(|pause_ms| renew(&mut machine, pause_ms)), [9030, 9000, 9000]);
}

#[test]
fn one_entry_expires_a_limited_number_of_keys() {
    let mut machine = Machine::new();
    for lease in 1..=3 {
        machine.run(Command::Grant { id: lease, ttl_ms: 50 });
        for key in 0..SMALL_LIMITS.expire_keys - 1 {
            machine.run(put(format!("{lease}/{key}").as_bytes(), b"v", Lifetime::Lease(lease)));
        }
    }
    machine.time_ms += 50;
    let mut left = machine.view().keys();
    while machine.run(expire()) == (Applied::Swept { more: true }) {
        let now = machine.view().keys();
        assert!(left - now <= SMALL_LIMITS.expire_keys as u64);
        left = now;
    }
    assert_eq!(machine.view().keys(), 0);
}

/// The largest value that `limits.value` allows.
const VALUE_LONGEST: usize = (16 << 20) - (64 << 10);

fn op_put(key: &[u8], value: &[u8], prev: bool) -> Op {
    let content = content(value, Lifetime::Endless);
    Op::Put { keep: Keep::NOTHING, key: Bytes::copy_from_slice(key), content, prev }
}

fn get(range: KeyRange) -> Op {
    Op::Get { range, limit: u64::MAX }
}

fn transact(then: Vec<Op>) -> Command {
    Command::Txn(Txn { then, ..Txn::default() })
}

fn results(outcome: Applied) -> Vec<OpResult> {
    let Applied::Txn { results, .. } = outcome else { panic!("no transaction: {outcome:?}") };
    results
}

fn with_key(command: Command, name: &'static [u8], fingerprint: u128) -> Request {
    let idempotency = Some(Idempotency { key: Bytes::from_static(name), fingerprint });
    Request { idempotency, ..command.into() }
}

#[test]
fn the_answer_of_a_transaction_is_limited() {
    let mut machine = Machine::new();
    let third = vec![0; ANSWER_MAX / 3];
    let many = 10_000;
    for key in ["a", "b", "c", "d"] {
        machine.run(put(key.as_bytes(), &third, Lifetime::Endless));
    }
    let txn = Txn { then: vec![get(KeyRange::ALL), get(KeyRange::key(b"a"))], ..Txn::default() };
    let read = read(&machine.view(), &txn, &mut Meter::new(&mut |_| true)).unwrap();
    let found = results(read.clone());
    let seen = |result: &OpResult| {
        let OpResult::Got { items, more } = result else { panic!("no read: {result:?}") };
        (items.len(), *more)
    };
    assert_eq!(found.iter().map(seen).collect::<Vec<_>>(), [(2, true), (0, true)]);
    assert_eq!(machine.run(Command::Txn(txn)), read, "the same as an entry");
    // Previous values are returned as long as there is room.
    let steps = vec![
        op_put(b"a", b"", true),
        op_put(b"b", b"", true),
        op_put(b"c", b"", true),
        Op::Delete { range: KeyRange::key(b"d"), prev: true },
    ];
    let returned = results(machine.run(transact(steps)));
    let prev = |result: &OpResult| match result {
        OpResult::Put(written) | OpResult::Incremented { written, .. } => written.prev.is_some(),
        OpResult::Deleted { prev, .. } => !prev.is_empty(),
        OpResult::Got { .. } | OpResult::Granted(_) | OpResult::Found(_) | OpResult::Txn { .. } => {
            panic!("no write: {result:?}")
        }
    };
    assert_eq!(returned.iter().map(prev).collect::<Vec<_>>(), [true, true, false, false]);
    // Content types count too. Here the values are empty, so most of the answer is content types.
    for key in 0..4 * many {
        let content_type = "t".repeat(CONTENT_TYPE_MAX);
        let content = Content { content_type, ..content(b"", Lifetime::Endless) };
        let key = Bytes::from(format!("t/{key}"));
        let write = Write { key, put: Some(content), conditions: Conditions::default() };
        machine.run(Command::Batch(vec![write]));
    }
    let outcome = machine.run(transact(vec![get(KeyRange::prefix(b"t/"))]));
    assert!(outcome.encode().len() < ANSWER_MAX + 1024);
    assert!(matches!(&results(outcome)[..], [OpResult::Got { more: true, .. }]));
}

#[test]
fn the_outcome_of_a_large_transaction_is_stored_without_values() {
    let mut machine = Machine::new();
    machine.run(put(b"long", &vec![0; VALUE_LONGEST], Lifetime::Endless));
    let mut steps = vec![get(KeyRange::key(b"long")), op_put(b"long", b"", true)];
    steps.extend((0..2000_u32).map(|key| op_put(&key.to_le_bytes(), b"", false)));
    let request = with_key(transact(steps), b"n", 1);
    let first = machine.ask(request.clone());
    assert!(first.encode().len() > 16 << 20, "longer than a tree can hold");
    let Applied::Replayed(again) = machine.ask(request) else { panic!("it happened before") };
    assert_eq!(results(*again.clone())[2..], results(first)[2..]);
    assert_eq!(results(*again)[0], OpResult::Got { items: Vec::new(), more: true });
}

#[test]
fn the_number_of_steps_is_limited() {
    let mut machine = Machine::new();
    let many = usize::try_from(DELETE_MAX).unwrap() + 1;
    let write = |key: usize| Write {
        key: Bytes::from(key.to_string()),
        put: None,
        conditions: Conditions::default(),
    };
    let actual = DELETE_MAX + 1;
    for command in [
        Command::Batch((0..many).map(write).collect()),
        Command::KeepAlive { ids: vec![1; many] },
        transact(vec![get(KeyRange::key(b"a")); many]),
    ] {
        assert_eq!(refused(&mut machine, command), Applied::TooMany { actual });
    }
}

#[test]
fn a_new_lease_must_be_created_by_an_earlier_step() {
    let mut machine = Machine::new();
    let id = machine.next();
    assert_eq!(refused(&mut machine, put(b"k", b"v", Lifetime::NewLease)), Applied::NoLease { id });
    let grant = Op::Grant { ttl_ms: 5 };
    let put = Op::Put {
        keep: Keep::NOTHING,
        key: Bytes::from_static(b"k"),
        content: content(b"v", Lifetime::NewLease),
        prev: false,
    };
    let id = machine.next();
    let outcome = refused(&mut machine, transact(vec![put.clone(), grant.clone()]));
    assert_eq!(outcome, Applied::NoLease { id });
    let id = machine.next();
    let outcome = refused(&mut machine, transact(vec![grant.clone(), grant.clone()]));
    assert_eq!(outcome, Applied::LeaseExists { id });
    let id = machine.next();
    machine.run(transact(vec![grant, put]));
    assert_eq!(machine.get(b"k").unwrap().lease, id);
}

#[test]
fn each_missing_or_additional_index_entry_is_detected() {
    let mut machine = Machine::new();
    machine.run(Command::Grant { id: 7, ttl_ms: 50 });
    machine.run(put(b"lease", b"v", Lifetime::Lease(7)));
    machine.run(put(b"ttl", b"v", Lifetime::Ttl(9)));
    machine.ask(with_key(lock(b"l", 7, false), b"n", 1));
    machine.run(lock(b"l", 0, true));
    machine.run(delete(b"none"));
    let of =
        |tree: &Tree| machine.tree(*tree).into_iter().map(|it| (*tree, it)).collect::<Vec<_>>();
    let pairs: Vec<_> = Tree::ALL.iter().flat_map(of).collect();
    let snapshot = machine.snapshot();
    let wrong = |leave: usize, also: Option<(Tree, &[u8], &[u8])>| {
        let mut indexes = Indexes::new(&snapshot);
        for (at, (tree, (key, value))) in pairs.iter().enumerate() {
            if at != leave {
                indexes.pair(*tree, key, value);
            }
        }
        if let Some((tree, key, value)) = also {
            indexes.pair(tree, key, value);
        }
        indexes.wrong()
    };
    let none = pairs.len();
    assert_eq!(wrong(none, None), [""; 0]);
    for (at, (tree, (key, value))) in pairs.iter().enumerate() {
        let escaped = key.escape_ascii();
        assert!(!wrong(at, None).is_empty(), "{tree:?} {escaped} is missing");
        assert!(!wrong(none, Some((*tree, key, value))).is_empty(), "{tree:?} {escaped} is twice");
    }
    let returned = |tree, key: &[u8]| wrong(none, Some((tree, key, b""))).join(", ");
    let end = [&9_u64.to_be_bytes()[..], b"\0k"].concat();
    let disagrees = |what| format!("the index of {what} disagrees with the data");
    assert_eq!(returned(Tree::Ttl, &end), disagrees("key expiries"));
    let foreign = "is an unknown record";
    for tree in Tree::ALL {
        assert_eq!(returned(tree, b"\x09"), format!("{tree:?} \"\\t\" {foreign}"));
    }
    let attached = [b"K", &3_u64.to_be_bytes()[..], b"k"].concat();
    let wanted =
        [&disagrees("keys by lease"), "keys are attached to lease 3, which does not exist"];
    assert_eq!(returned(Tree::Meta, &attached), wanted.join(", "));
}

#[test]
fn each_wrong_event_is_detected() {
    let write = |key, machine: &mut Machine| machine.run(put(key, b"v", Lifetime::Endless));
    let mut machine = Machine::new();
    for round in 0..12 {
        write(b"a", &mut machine);
        write(b"b", &mut machine);
        if round % 5 == 3 {
            machine.run(delete(b"a"));
        }
    }
    machine.run(delete(b"b"));
    machine.run(Command::Sweep(Sweep { history_events: 20, ..keep_all() }));
    let pairs: Vec<_> = [Tree::Kv, Tree::History, Tree::Deleted]
        .iter()
        .flat_map(|tree| machine.tree(*tree).into_iter().map(|(key, value)| (*tree, key, value)))
        .collect();
    let compact = machine.view().compact_revision();
    let wrong = |machine: &Machine| {
        let snapshot = machine.snapshot();
        let mut indexes = Indexes::new(&snapshot);
        for tree in Tree::ALL {
            for (key, value) in machine.tree(tree) {
                indexes.pair(tree, &key, &value);
            }
        }
        indexes.wrong()
    };
    assert_eq!(wrong(&machine), [""; 0]);
    let store = |machine: &mut Machine, tree, key: &[u8], value: &[u8]| {
        let mut txn = machine.db.begin();
        txn.put(tree, key, value).unwrap();
        txn.commit().unwrap();
    };
    let key_and_head = 20 + 1;
    for (tree, key, value) in pairs {
        let wanted: Vec<usize> = match tree {
            Tree::Kv => (4..8).chain(16..24).collect(),
            // Only the digest covers the reason, the rest of the previous record, and links to
            // events that were removed from the history.
            Tree::History => {
                let event = history::Event::decode(&value).unwrap();
                let is_linked = event.back().unwrap() > history::end_of(compact);
                let link = if event.link.jump.0 > compact { 4..20 } else { 4..8 };
                let back = match event.before {
                    history::Before::Nothing => 0..0,
                    history::Before::Deleted(_) => key_and_head..value.len(),
                    history::Before::Moved { .. } => unreachable!("all are short"),
                    history::Before::Stored(_) => key_and_head + 16..key_and_head + 24,
                };
                let linked = link.chain(back).filter(|_| is_linked);
                [0, 2, 3, 20].into_iter().chain(linked).collect()
            }
            Tree::Deleted | Tree::Ttl | Tree::Session | Tree::Meta | Tree::Replaced => {
                (0..value.len()).collect()
            }
        };
        for at in wanted {
            for bit in [1, 2, 0x80] {
                let mut other = value.clone();
                other[at] ^= bit;
                store(&mut machine, tree, &key, &other);
                let escaped = key.escape_ascii();
                assert!(!wrong(&machine).is_empty(), "{tree:?} {escaped}: byte {at} is another");
            }
        }
        store(&mut machine, tree, &key, &value);
    }
    assert_eq!(wrong(&machine), [""; 0]);
}

#[test]
fn past_states_are_found_in_logarithmic_time() {
    const CHANGES: u64 = 10_000;
    let mut machine = Machine::new();
    let write = |round: u64| {
        let command = match round % 50 {
            49 => delete(b"k"),
            _ => put(b"k", &round.to_le_bytes(), Lifetime::Endless),
        };
        (1000, command.into())
    };
    machine.apply_all(&(0..CHANGES).map(write).collect::<Vec<_>>());
    machine.run(put(b"k", b"", Lifetime::Endless));
    let snapshot = machine.snapshot();
    let newest = machine.get(b"k").unwrap().as_record().written_at();
    let past = history::History::new(&snapshot).unwrap();
    let arena = store::Arena::default();
    let (mut most, mut sum) = (0, 0);
    for revision in 0..=CHANGES {
        let mut looked = 0;
        let found = history::first_after(b"k", newest, (revision, u32::MAX), |at| {
            looked += 1;
            past.event(at, &arena)
        });
        let found = found.unwrap().expect("there is one more");
        assert_eq!(found.1.back().unwrap(), (revision, 0));
        (most, sum) = (most.max(looked), sum + looked);
    }
    // log2 of 10 000 is 13.3.
    assert!(most <= 40, "{most} events were looked at");
    assert!(sum <= 27 * CHANGES, "{sum} events were looked at");
}

fn fenced(command: Command, token: u64) -> Request {
    let fence = Some(Fence { name: Bytes::from_static(b"l"), token });
    Request { fence, ..command.into() }
}

/// Takes a lock. Returns the ticket and, if the lock was free, the token.
fn take_lock(machine: &mut Machine, command: Command) -> (u64, Option<u64>) {
    let outcome = machine.run(command);
    let Applied::Locked { ticket, token, .. } = outcome else { panic!("no lock: {outcome:?}") };
    (ticket, token)
}

#[test]
fn a_fence_allows_writes_only_to_the_holder() {
    let mut machine = Machine::new();
    let write = || put(b"k", b"v", Lifetime::Endless);
    assert_eq!(machine.ask(fenced(write(), 1)), Applied::Fenced { current: None });
    let (first, token) = take_lock(&mut machine, lock(b"l", 0, true));
    assert_eq!(token, Some(first), "held at once");
    assert!(matches!(machine.ask(fenced(write(), first)), Applied::Put(_)));
    let (second, token) = take_lock(&mut machine, lock(b"l", 0, true));
    assert_eq!(token, None, "waiting");
    assert_eq!(machine.ask(fenced(delete(b"k"), second)), Applied::Fenced { current: Some(first) });
    let now = machine.next();
    assert_eq!(machine.run(unlock(b"l", first)), Applied::Unlocked { revision: now });
    assert_eq!(machine.ask(fenced(delete(b"k"), first)), Applied::Fenced { current: Some(now) });
    assert!(machine.get(b"k").is_some(), "who lost the lock changes nothing");
    assert!(matches!(machine.ask(fenced(delete(b"k"), now)), Applied::Deleted { deleted: 1, .. }));
    assert_eq!(refused(&mut machine, unlock(b"l", first)), Applied::NoLock);
    assert!(matches!(machine.run(unlock(b"l", second)), Applied::Unlocked { .. }));
}

#[test]
fn a_request_with_an_idempotency_key_is_applied_once() {
    let mut machine = Machine::new();
    let create = || Command::Put {
        key: Bytes::from_static(b"k"),
        value: Bytes::from_static(b"v"),
        content_type: String::new(),
        lifetime: Lifetime::Endless,
        conditions: Conditions { if_match: None, if_none_match: Some(Tags::Any) },
        prev: false,
    };
    let first = machine.ask(with_key(create(), b"n", 1));
    assert!(matches!(first, Applied::Put(_)));
    let replayed = Applied::Replayed(Box::new(first));
    assert_eq!(machine.ask(with_key(create(), b"n", 1)), replayed);
    machine.reopen();
    machine.run(delete(b"k"));
    assert_eq!(machine.ask(with_key(create(), b"n", 1)), replayed, "whatever happened since");
    assert_eq!(machine.ask(with_key(delete(b"k"), b"n", 2)), Applied::OtherRequest);
    assert_eq!(machine.get(b"k"), None);
    // A refusal is stored as well.
    machine.run(create());
    let failed = machine.ask(with_key(create(), b"m", 1));
    assert!(matches!(failed, Applied::ConditionFailed { .. }));
    machine.run(delete(b"k"));
    assert_eq!(machine.ask(with_key(create(), b"m", 1)), Applied::Replayed(Box::new(failed)));
    // So is a refusal because of a fence.
    let mut request = fenced(create(), 5);
    request.idempotency = with_key(create(), b"f", 1).idempotency;
    let stopped = machine.ask(request.clone());
    assert_eq!(machine.ask(request), Applied::Replayed(Box::new(stopped)));
    machine.time_ms += 100;
    machine.run(Command::Sweep(Sweep { idempotency_ms: 100, ..keep_all() }));
    assert_eq!(machine.ask(with_key(create(), b"n", 1)), replayed, "not older than that");
    machine.time_ms += 1;
    machine.run(Command::Sweep(Sweep { idempotency_ms: 100, ..keep_all() }));
    assert!(matches!(machine.ask(with_key(create(), b"n", 1)), Applied::Put(_)), "forgotten");
}

#[test]
fn a_repeated_lock_request_returns_the_same_claim() {
    let mut machine = Machine::new();
    machine.run(Command::Grant { id: 7, ttl_ms: 50 });
    machine.run(Command::Grant { id: 8, ttl_ms: 50 });
    let held = machine.run(lock(b"l", 7, false));
    assert_eq!(refused(&mut machine, lock(b"l", 7, false)), held);
    let token = machine.next() - 2;
    assert_eq!(refused(&mut machine, lock(b"l", 8, false)), Applied::Held { token });
    let waiting = machine.run(lock(b"l", 8, true));
    assert!(matches!(waiting, Applied::Locked { token: None, .. }));
    assert_eq!(refused(&mut machine, lock(b"l", 8, true)), waiting);
    // The next client in the queue acquires the lock and keeps its ticket.
    machine.time_ms += 49;
    machine.run(Command::KeepAlive { ids: vec![8] });
    machine.time_ms += 1;
    let now = machine.next();
    machine.run(expire());
    let Applied::Locked { ticket, .. } = waiting else { panic!("see above") };
    let wanted = Applied::Locked { ticket, token: Some(now), lease: 8 };
    assert_eq!(refused(&mut machine, lock(b"l", 8, true)), wanted);
}

#[test]
fn unlock_ends_the_lease_that_was_created_for_the_lock() {
    let mut machine = Machine::new();
    let (ticket, _) = take_lock(&mut machine, lock(b"l", 0, true));
    machine.run(put(b"k", b"v", Lifetime::Lease(ticket)));
    machine.run(lock(b"m", ticket, true));
    machine.run(unlock(b"l", ticket));
    assert_eq!(machine.get(b"k"), None);
    assert_eq!(machine.view().lock(b"m", 1).unwrap(), None);
    assert_eq!(machine.tree(Tree::Meta), []);
}

fn touch(key: &[u8], ttl_ms: Option<u64>) -> Command {
    let key = Bytes::copy_from_slice(key);
    Command::Touch { key, ttl_ms, conditions: Conditions::default() }
}

#[test]
fn a_key_has_either_a_ttl_or_a_lease() {
    let mut machine = Machine::new();
    machine.run(Command::Grant { id: 7, ttl_ms: 50 });
    let lifetime_of = |machine: &Machine| {
        let record = machine.get(b"k").unwrap();
        (record.lease, record.expiry_ms.saturating_sub(machine.time_ms))
    };
    machine.run(put(b"k", b"v", Lifetime::Lease(7)));
    let revision = machine.view().revision();
    machine.run(touch(b"k", None));
    assert_eq!(lifetime_of(&machine), (7, 0), "no time is taken from a lease");
    machine.run(touch(b"k", Some(5)));
    assert_eq!(lifetime_of(&machine), (0, 5), "a time takes the place of a lease");
    machine.run(touch(b"k", None));
    assert_eq!(lifetime_of(&machine), (0, 0));
    assert_eq!(machine.view().revision(), revision, "no new version");
    assert_eq!(machine.view().changes(revision, 9, 999).unwrap(), []);
    machine.run(put(b"k", b"v", Lifetime::Ttl(5)));
    assert_eq!(lifetime_of(&machine), (0, 5));
    machine.run(put(b"k", b"v", Lifetime::Lease(7)));
    assert_eq!(lifetime_of(&machine), (7, 0));
    machine.run(put(b"k", b"v", Lifetime::Endless));
    assert_eq!(lifetime_of(&machine), (0, 0));
    assert_eq!(refused(&mut machine, touch(b"none", Some(5))), Applied::NoKey);
    // A key exists until exactly its expiry.
    machine.run(put(b"k", b"v", Lifetime::Ttl(5)));
    machine.time_ms += 4;
    machine.run(expire());
    assert_eq!(lifetime_of(&machine), (0, 1));
    machine.time_ms += 1;
    machine.run(expire());
    assert_eq!(machine.get(b"k"), None);
    let last = machine.view().history(b"k", u64::MAX, 1, usize::MAX).unwrap().0;
    assert_eq!(last[0].reason, Reason::Ttl);
}

#[test]
fn the_number_of_deleted_keys_is_limited() {
    let mut machine = Machine::new();
    let most = u32::try_from(DELETE_MAX).unwrap();
    let write = |key: u32| Write {
        key: Bytes::copy_from_slice(&key.to_be_bytes()),
        put: Some(content(b"", Lifetime::Endless)),
        conditions: Conditions::default(),
    };
    machine.run(Command::Batch((0..most).map(write).collect()));
    machine.run(Command::Batch(vec![write(most)]));
    let actual = DELETE_MAX + 1;
    let range = Command::DeleteRange { range: KeyRange::ALL };
    assert_eq!(refused(&mut machine, range), Applied::TooMany { actual });
    let half = Bytes::copy_from_slice(&(most / 2).to_be_bytes());
    let halves = [
        KeyRange { start: Bytes::new(), end: Some(half.clone()) },
        KeyRange { start: half.clone(), end: None },
    ];
    let mut steps = vec![op_put(b"k", b"", false)];
    steps.extend(halves.map(|range| Op::Delete { range, prev: false }));
    assert_eq!(refused(&mut machine, transact(steps)), Applied::TooMany { actual });
    let revision = machine.next();
    machine.run(Command::Delete { key: half, conditions: Conditions::default(), prev: false });
    let outcome = machine.run(Command::DeleteRange { range: KeyRange::ALL });
    let wanted = Applied::Deleted { deleted: DELETE_MAX, revision: revision + 1, prev: None };
    assert_eq!(outcome, wanted, "as many as may be");
}

#[test]
fn a_transaction_is_atomic() {
    let mut machine = Machine::new();
    machine.run(put(b"a", b"0", Lifetime::Endless));
    let lost = Op::Put {
        keep: Keep::NOTHING,
        key: Bytes::from_static(b"z"),
        content: content(b"v", Lifetime::Lease(9)),
        prev: false,
    };
    let steps = vec![op_put(b"a", b"1", false), lost];
    assert_eq!(refused(&mut machine, transact(steps)), Applied::NoLease { id: 9 });
    let id = machine.next() + 1;
    machine.run(Command::Grant { id, ttl_ms: 5 });
    let steps = vec![op_put(b"a", b"1", false), Op::Grant { ttl_ms: 5 }];
    assert_eq!(refused(&mut machine, transact(steps)), Applied::LeaseExists { id });
    // Steps see the effects of the steps before them.
    let revision = machine.next();
    let steps = vec![
        op_put(b"b", b"1", false),
        get(KeyRange::ALL),
        Op::Delete { range: KeyRange::key(b"a"), prev: true },
        get(KeyRange::ALL),
    ];
    let found = results(machine.run(transact(steps)));
    let keys = |result: &OpResult| match result {
        OpResult::Got { items, .. } => items.iter().map(|(key, _)| key.clone()).collect(),
        OpResult::Deleted { prev, .. } => prev.iter().map(|(key, _)| key.clone()).collect(),
        OpResult::Put(written) | OpResult::Incremented { written, .. } => {
            vec![Bytes::from(written.revision.to_string())]
        }
        OpResult::Granted(_) | OpResult::Found(_) | OpResult::Txn { .. } => Vec::new(),
    };
    let wanted = [
        vec![revision.to_string()],
        vec!["a".into(), "b".into()],
        vec!["a".into()],
        vec!["b".into()],
    ];
    assert_eq!(found.iter().map(keys).collect::<Vec<_>>(), wanted);
    let changes = machine.view().changes(revision - 1, 1, 1).unwrap();
    assert_eq!(changes.len(), 2, "a revision is never cut");
}

#[test]
fn deleting_a_missing_key_changes_nothing() {
    let mut machine = Machine::new();
    machine.run(put(b"k", b"v", Lifetime::Endless));
    let revision = machine.view().revision();
    let wanted = Applied::Deleted { deleted: 0, revision, prev: None };
    assert_eq!(refused(&mut machine, delete(b"none")), wanted);
    let range = Command::DeleteRange { range: KeyRange::prefix(b"none") };
    assert_eq!(refused(&mut machine, range), wanted);
    assert_eq!(machine.view().changes(revision, 9, 999).unwrap(), []);
}

#[test]
fn each_write_of_a_batch_has_its_own_outcome() {
    let mut machine = Machine::new();
    machine.run(put(b"b", b"v", Lifetime::Endless));
    let revision = machine.next();
    let write = |key: &'static [u8], put: Option<Content>| {
        let conditions = Conditions::default();
        Write { key: Bytes::from_static(key), put, conditions }
    };
    let create = Conditions { if_match: None, if_none_match: Some(Tags::Any) };
    let writes = vec![
        write(b"a", Some(content(b"1", Lifetime::Endless))),
        Write { conditions: create, ..write(b"b", Some(content(b"1", Lifetime::Endless))) },
        write(b"c", Some(content(b"1", Lifetime::Lease(9)))),
        write(b"d", None),
    ];
    let written = Written {
        revision,
        create_revision: revision,
        version: 1,
        lease: 0,
        ttl_ms: 0,
        prev: None,
    };
    let outcomes = vec![
        Applied::Put(written),
        Applied::ConditionFailed { current: Some(revision - 1) },
        Applied::NoLease { id: 9 },
        Applied::Deleted { deleted: 0, revision, prev: None },
    ];
    assert_eq!(machine.run(Command::Batch(writes)), Applied::Batch { outcomes });
    assert_eq!(machine.view().keys(), 2);
}

#[test]
fn an_invalid_entry_changes_nothing() {
    let mut machine = Machine::new();
    let id = LogId { term: Term(1), index: Index(1) };
    let payload = Bytes::from_static(b"\xff");
    let entry = Entry { id, kind: EntryKind::Command, time_ms: 9, chain: 0, payload };
    let mut txn = machine.db.begin();
    assert_eq!(apply(&mut txn, &entry, &SMALL_LIMITS).unwrap(), Some(Applied::Unknown));
    txn.commit().unwrap();
    assert_eq!((machine.digest(), machine.view().time_ms()), (0, 9), "only the time goes on");
}

#[test]
fn a_lock_from_before_rules_4_passes_on_and_leaves_nothing_behind() {
    let mut machine = Machine::with_rules(Rules(3));
    let (empty, first) = (machine.digest(), machine.next());
    machine.run(lock(b"a", 0, true));
    machine.run(lock(b"a", 0, true));
    let mut txn = machine.db.begin();
    txn.state_mut().rules = Rules(4);
    txn.commit().unwrap();
    machine.reopen();
    let since = |machine: &Machine| machine.view().lock(b"a", 0).unwrap().unwrap().holder.since_ms;
    assert_eq!(since(&machine), None);
    machine.time_ms += 7;
    machine.run(unlock(b"a", first));
    assert_eq!(since(&machine), Some(machine.time_ms));
    machine.run(unlock(b"a", first + 1));
    assert_eq!(machine.digest(), empty);
}

#[test]
fn an_increment_gives_its_ttl_to_a_key_without_a_lifetime() {
    use crate::rules::COUNTER_TTLS;

    // The key's expiry and lease afterwards.
    for (rules, lifetime, max, expected) in [
        (COUNTER_TTLS, Lifetime::Endless, None, (1500, 0)),
        (COUNTER_TTLS, Lifetime::Endless, Some(1), (0, 0)),
        (COUNTER_TTLS, Lifetime::Ttl(70), None, (1070, 0)),
        (COUNTER_TTLS, Lifetime::Lease(7), None, (0, 7)),
        (COUNTER_TTLS.prev(), Lifetime::Endless, None, (0, 0)),
    ] {
        let mut machine = Machine::with_rules(rules);
        machine.run(Command::Grant { id: 7, ttl_ms: 50 });
        machine.run(put(b"n", b"1", lifetime));
        let increment = Increment { key: "n".into(), by: 1, min: None, max, ttl_ms: Some(500) };
        machine.run(Command::Txn(Txn { then: vec![Op::Increment(increment)], ..Txn::default() }));
        let record = machine.get(b"n").unwrap();
        assert_eq!((record.expiry_ms, record.lease), expected, "{rules:?} {lifetime:?} {max:?}");
        machine.assert_consistent();
    }
}

//! Locks on the first free key of a prefix.

use super::reference_lines::Lines;
use super::*;
use crate::rules::LOCK_ANY;
use testing::Rng;

fn lock_any(prefix: &'static str, lease: u64) -> Command {
    Command::LockAny {
        prefix: prefix.into(),
        lease,
        ttl_ms: 50,
        owner: "worker".into(),
        queue: true,
    }
}

fn lock(name: &[u8], lease: u64) -> Command {
    let name = Bytes::copy_from_slice(name);
    Command::Lock { name, lease, ttl_ms: 1 << 30, owner: String::new(), queue: true, etcd: false }
}

fn locked_key(outcome: Applied) -> Option<Bytes> {
    let Applied::LockedAny { lock, .. } = outcome else { panic!("{outcome:?}") };
    lock.map(|lock| lock.name)
}

fn with_keys(keys: impl IntoIterator<Item = impl Into<Bytes>>) -> Machine {
    let mut machine = Machine::with_rules(LOCK_ANY);
    let write = |key: Bytes| Write {
        key,
        put: Some(content(b"job", Lifetime::Endless)),
        conditions: Conditions::default(),
    };
    machine.run(Command::Batch(keys.into_iter().map(Into::into).map(write).collect()));
    machine
}

#[test]
fn random_workers_get_the_keys_of_the_model() {
    let prefixes = ["j", "j/", "j/0", "j/1", "j/2", "j/00"].map(Bytes::from);
    let (mut moved, mut with_ended_leases) = (0, 0);
    for seed in 0..20 {
        let (mut rng, mut machine, mut lines) =
            (Rng::new(seed), Machine::with_rules(LOCK_ANY), Lines::default());
        for _ in 0..400 {
            let view = machine.view();
            let mut keys = Keys::new();
            let add = |item: Item<'_>| {
                keys.insert(item.key.to_vec().into(), item.record.to_owned()).is_none()
            };
            view.scan(&Range::of(&KeyRange::ALL), add).unwrap();
            assert_eq!(
                lines.difference(&view, &keys, &KeyRange::ALL).unwrap(),
                None,
                "seed {seed}"
            );
            let key = format!("j/{}{}", rng.below(3), rng.below(4));
            let command = match rng.below(40) {
                0..5 => put(key.as_bytes(), b"", Lifetime::Endless),
                5..7 => delete(key.as_bytes()),
                7 => Command::DeleteRange { range: KeyRange::prefix(b"j/") },
                8 => Command::Sweep(keep_all()),
                _ => lines.draw(&mut rng, &prefixes),
            };
            let index = machine.next();
            let expected = lines.execute(index, &keys, &command);
            let allowance = command
                .needs_allowance()
                .then(|| Allowance { payer: rng.below(2), limit: u64::MAX });
            let mut actual = machine.ask(Request { allowance, ..command.clone().into() });
            #[expect(clippy::wildcard_enum_match_arm, reason = "other results need no adjustment")]
            match &mut actual {
                Applied::Revoked { revision, .. } => {
                    *revision = 0;
                    with_ended_leases +=
                        u32::from(machine.db.state().deletions > view.snapshot.state().deletions);
                }
                Applied::LockedAny { ticket, lock: Some(lock), .. } => {
                    moved += u32::from(lock.token > *ticket)
                }
                _ => {}
            }
            assert!(
                expected.is_none_or(|it| it == actual),
                "seed {seed}: {command:?} gave {actual:?}"
            );
            machine.assert_consistent();
        }
    }
    assert!(moved > 50 && with_ended_leases > 10, "{moved} and {with_ended_leases}");
}

#[test]
fn keys_that_others_hold_or_await_are_passed_over() {
    let mut machine = with_keys(["j/", "j/a", "j/b", "j/c"]);
    for id in 101..=103 {
        machine.run(Command::Grant { id, ttl_ms: 1 << 30 });
    }
    machine.run(lock(b"j/a", 101));
    // An etcd client holds `j/b`. Its own key is locked like any other.
    let key = contender_key(b"j/b", 102);
    let compares = vec![Compare {
        range: KeyRange::key(&key),
        what: Subject::CreateRevision(Relation::Eq, 0),
    }];
    let then = vec![Op::Put {
        key: key.clone(),
        content: content(b"", Lifetime::Lease(102)),
        keep: Keep::NOTHING,
        prev: false,
    }];
    machine.run(Command::Txn(Txn { compares, then, ..Txn::default() }));
    // The lease's plain lock is not taken for the result of an earlier request.
    let keys = [101, 0, 0, 103].map(|lease| locked_key(machine.run(lock_any("j/", lease))));
    assert_eq!(keys, [Some("j/".into()), Some(key), Some("j/c".into()), None]);
    assert!(!machine.view().can_serve_line(b"j/").unwrap());
    machine.run(Command::Revoke { id: 102 });
    assert!(machine.view().can_serve_line(b"j/").unwrap());
    assert_eq!(locked_key(machine.run(lock_any("j/", 103))).unwrap(), "j/b");
    machine.assert_consistent();
}

#[test]
fn a_dead_waiter_costs_one_key_until_its_lease_ends() {
    let mut machine = with_keys([""; 0]);
    machine.run(lock_any("j/", 0));
    machine.run(Command::Grant { id: 101, ttl_ms: 1 << 30 });
    machine.run(lock_any("j/", 101));
    for key in [b"j/1", b"j/2"] {
        machine.run(put(key, b"", Lifetime::Endless));
    }
    assert_eq!(locked_key(machine.run(lock_any("j/", 101))).unwrap(), "j/2");
    machine.time_ms += 51;
    machine.run(expire());
    assert_eq!(locked_key(machine.run(lock_any("j/", 0))).unwrap(), "j/1");
}

#[test]
fn the_work_grows_with_the_held_locks_and_not_with_the_backlog() {
    let steps = |backlog: u32, held: u32| {
        let mut machine = with_keys((0..backlog).map(|nth| format!("j/{nth:06}")));
        for _ in 0..=held {
            assert!(locked_key(machine.run(lock_any("j/", 0))).is_some());
        }
        machine.steps
    };
    assert_eq!(steps(100, 4), steps(100_000, 4));
    assert!(steps(1000, 64) < steps(1000, 4) + 64 * 8, "a locked key costs no lookup");
}

#[test]
fn a_search_beyond_the_budget_changes_nothing() {
    let mut machine = with_keys((0..500).map(|nth| format!("j/{nth:06}")));
    for _ in 0..400 {
        machine.run(lock_any("j/", 0));
    }
    machine.limits = Limits { steps: 500, steps_per_part: 0, ..machine.limits };
    let digest = machine.digest();
    assert_eq!(machine.run(lock_any("j/", 0)), Applied::TooLarge);
    assert_eq!(machine.digest(), digest);
}

#[test]
fn long_names_need_the_new_rules() {
    let name = Bytes::from(vec![b'n'; KEY_MAX]);
    let fenced = |token| Request {
        fence: Some(Fence { name: name.clone(), token }),
        ..delete(&name).into()
    };
    let mut old = Machine::with_rules(LOCK_ANY.prev());
    for request in [lock(&name, 0).into(), lock_any("n", 0).into(), fenced(1)] {
        assert_eq!(old.ask(request), Applied::Unknown);
    }
    let mut machine = with_keys([name.clone()]);
    let token = machine.next();
    let allowance = Some(Allowance { payer: 1, limit: u64::MAX });
    for command in [lock_any("n", 0), lock(&name, 0)] {
        machine.ask(Request { allowance, ..command.into() });
    }
    assert!(matches!(machine.ask(fenced(token)), Applied::Deleted { deleted: 1, .. }));
    assert!(matches!(
        machine.run(Command::Unlock { name, ticket: token }),
        Applied::Unlocked { .. }
    ));
    machine.assert_consistent();
}

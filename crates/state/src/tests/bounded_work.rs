//! No command and no read walks over more keys than its budget allows, whatever was deleted before.

use std::collections::BTreeMap;

use super::deletions::sweep_all;
use super::*;
use store::Steps;
use testing::Rng;

/// Far more keys than an entry may step over.
const KEYS: u64 = 12_000;
const LEASES: u64 = 3;
const LIMITS: Limits = Limits {
    delete_keys: 8,
    delete_bytes: 4000,
    sweep_pairs: 16,
    steps: 1000,
    steps_per_part: 200,
    unfinished: 12,
    split_unfinished: 4,
    ..Limits::PRODUCTION
};

/// The lease of each key.
type Live = BTreeMap<Bytes, u64>;

fn key(number: u64) -> Bytes {
    format!("{number:06}").into()
}

fn range(start: u64, end: u64) -> KeyRange {
    KeyRange { start: key(start), end: Some(key(end)) }
}

fn leased(lease: u64) -> Content {
    content(b"v", if lease == 0 { Lifetime::Endless } else { Lifetime::Lease(lease) })
}

fn fill(keys: impl Iterator<Item = (u64, u64)>) -> Command {
    let conditions = Conditions::default;
    let write = |(number, lease)| Write {
        key: key(number),
        put: Some(leased(lease)),
        conditions: conditions(),
    };
    Command::Batch(keys.map(write).collect())
}

fn grant(id: u64) -> Command {
    Command::Grant { id, ttl_ms: 1 << 30 }
}

fn write(number: u64) -> Op {
    Op::Put { key: key(number), content: leased(0), keep: Keep::NOTHING, prev: false }
}

fn count(range: KeyRange) -> Op {
    Op::Query(Box::new(Query { limit: 0, ..Query::all(range) }))
}

fn txn(then: Vec<Op>) -> Command {
    Command::Txn(Txn { then, ..Txn::default() })
}

fn random_range(rng: &mut Rng) -> KeyRange {
    let (start, longest) = (rng.below(KEYS), KEYS >> rng.below(8));
    range(start, start + 1 + rng.below(longest))
}

fn random_command(rng: &mut Rng) -> Command {
    match rng.below(20) {
        0..4 => {
            let (first, stride) = (rng.below(KEYS), 1 + rng.below(40));
            let lease = rng.below(LEASES + 1);
            fill((0..1 + rng.below(200)).map(|nth| (first + nth * stride, lease)))
        }
        4..6 => Command::DeleteRange { range: random_range(rng) },
        6 => Command::Revoke { id: 1 + rng.below(LEASES) },
        7..9 => grant(1 + rng.below(LEASES)),
        9..11 => expire(),
        _ => loop {
            let steps = 1 + rng.below(8);
            let step = |_| match rng.below(8) {
                0 => Op::Delete { range: random_range(rng), prev: false },
                1 | 2 => write(rng.below(KEYS)),
                3 | 4 => count(random_range(rng)),
                _ => Op::Get { range: random_range(rng), limit: rng.below(4) },
            };
            let txn = Txn { then: (0..steps).map(step).collect(), ..Txn::default() };
            if txn.check().is_ok() {
                break Command::Txn(txn);
            }
        },
    }
}

fn within<'a>(live: &'a Live, range: &KeyRange) -> impl Iterator<Item = &'a Bytes> {
    live.range::<[u8], _>(range.bounds()).map(|(key, _)| key)
}

fn remove(live: &mut Live, is_deleted: impl Fn(&Bytes, u64) -> bool) -> u64 {
    live.extract_if(.., |key, lease| is_deleted(key, *lease)).count() as u64
}

/// Applies a command that was not rejected to `live`, and compares the results. Returns what kind
/// of result it had.
fn follow(live: &mut Live, command: &Command, outcome: &Applied) -> &'static str {
    if let (Command::Batch(writes), Applied::Batch { outcomes }) = (command, outcome) {
        for (write, outcome) in writes.iter().zip(outcomes) {
            if let Applied::Put(written) = outcome {
                live.insert(write.key.clone(), written.lease);
            }
        }
    } else if let (Command::DeleteRange { range }, Applied::Deleted { deleted, .. }) =
        (command, outcome)
    {
        assert_eq!(*deleted, remove(live, |key, _| range.contains(key)));
    } else if let (Command::Revoke { id }, Applied::Revoked { deleted, .. }) = (command, outcome) {
        let exact = remove(live, |_, lease| lease == *id);
        assert!(*deleted >= exact);
        return if *deleted == exact { "revoked" } else { "revoked without an exact count" };
    } else if let (Command::Txn(txn), Applied::Txn { results, .. }) = (command, outcome) {
        for pair in txn.then.iter().zip(results) {
            match pair {
                (Op::Put { key, .. }, _) => drop(live.insert(key.clone(), 0)),
                (Op::Delete { range, .. }, OpResult::Deleted { deleted, .. }) => {
                    assert_eq!(*deleted, remove(live, |key, _| range.contains(key)));
                }
                (Op::Query(query), OpResult::Found(found)) => {
                    assert_eq!(found.count, within(live, &query.range).count() as u64);
                }
                (Op::Get { range, limit }, OpResult::Got { items, .. }) => {
                    let wanted = within(live, range).take(usize::try_from(*limit).unwrap());
                    assert!(items.iter().map(|(key, _)| key).eq(wanted));
                }
                other => panic!("{other:?}"),
            }
        }
        return "transaction";
    } else {
        let is_expected = matches!(
            outcome,
            Applied::Granted(_)
                | Applied::LeaseExists { .. }
                | Applied::NoLease { .. }
                | Applied::Swept { .. }
        );
        assert!(is_expected, "{command:?}: {outcome:?}");
    }
    "other"
}

/// A machine with all keys. Each lease has runs of them.
fn filled(rules: Rules, limits: Limits) -> (Machine, Live) {
    let (mut machine, mut live) = (Machine { limits, ..Machine::with_rules(rules) }, Live::new());
    let keys = fill((0..KEYS).map(|number| (number, number / 500 % (LEASES + 1))));
    for command in (1..=LEASES).map(grant).chain([keys]) {
        follow(&mut live, &command, &machine.run(command.clone()));
    }
    (machine, live)
}

fn check_reads(machine: &Machine, live: &Live, rng: &mut Rng) {
    let (view, range, lease) = (machine.view(), random_range(rng), 1 + rng.below(LEASES));
    assert_eq!(view.count(&range).unwrap(), within(live, &range).count() as u64);
    let keys = live.values().filter(|it| **it == lease).count() as u64;
    assert_eq!(view.lease(lease).unwrap().map_or(0, |it| it.keys), keys);
    let (mut steps, mut first) = (Steps::at_most(LIMITS.steps), None);
    let scanned = view.scan_within(&mut steps, &range, |item| {
        first = Some(Bytes::copy_from_slice(item.key));
        false
    });
    assert!(steps.taken() <= LIMITS.steps + Steps::COUNT);
    assert!(scanned.is_err() || first.as_ref() == within(live, &range).next());
}

#[test]
fn random_commands_beside_unfinished_deletions_keep_their_budget() {
    let mut kinds = BTreeMap::<&str, u64>::new();
    for seed in 0..16 {
        let (mut rng, (mut machine, mut live)) = (Rng::new(seed), filled(RULES, LIMITS));
        let mut postponed = None;
        for _ in 0..150 {
            let (command, before) = (random_command(&mut rng), machine.digest());
            let outcome = machine.run(command.clone());
            // A sweep or a revocation also removes as many keys as the limits say.
            let parts = command.budgeted_parts().unwrap_or(command.steps() + 16);
            let budget = LIMITS.steps + parts * LIMITS.steps_per_part + Steps::COUNT;
            assert!(machine.steps <= budget, "seed {seed}: {} steps: {command:?}", machine.steps);
            let kind = if outcome == Applied::Postponed {
                assert!(matches!(command, Command::Txn(_) | Command::DeleteRange { .. }));
                assert_eq!(machine.digest(), before, "a rejection changes nothing");
                postponed = Some(command);
                "postponed"
            } else {
                follow(&mut live, &command, &outcome)
            };
            *kinds.entry(kind).or_default() += 1;
            check_reads(&machine, &live, &mut rng);
        }
        machine.reopen();
        machine.assert_consistent();
        machine.limits = Limits { delete_keys: 1000, delete_bytes: 1 << 20, ..LIMITS };
        sweep_all(&mut machine, keep_all());
        machine.limits = LIMITS;
        assert_eq!(
            (machine.view().keys(), machine.db.state().deleted_keys),
            (live.len() as u64, 0)
        );
        if let Some(command) = postponed {
            follow(&mut live, &command, &machine.run(command.clone()));
        }
        machine.assert_consistent();
    }
    for kind in ["postponed", "transaction", "revoked", "revoked without an exact count"] {
        assert!(kinds.get(kind).is_some_and(|count| *count >= 5), "few are {kind}: {kinds:?}");
    }
}

/// A cluster may have nodes of 0.2.0, and a node may apply entries that 0.2.0 wrote.
#[test]
fn rules_5_have_the_results_of_the_release_that_introduced_them() {
    let mut hash = Xxh3::new();
    for seed in 0..4 {
        let (mut rng, (mut machine, mut live)) = (Rng::new(seed), filled(Rules(5), LIMITS));
        for _ in 0..150 {
            let command = random_command(&mut rng);
            let outcome = machine.run(command.clone());
            assert_ne!(follow(&mut live, &command, &outcome), "revoked without an exact count");
            hash.update(&outcome.encode());
            hash.update(&fingerprint(machine.db.state()).to_le_bytes());
        }
    }
    // Computed with the code of 0.2.0 and the same limits.
    assert_eq!(hash.digest(), 9_491_009_099_493_624_342);
}

#[test]
fn reads_seek_past_deleted_ranges() {
    let all = || range(0, KEYS);
    let get = || Op::Get { range: all(), limit: 1 };
    let delete = |range| Op::Delete { range, prev: false };
    let own = [vec![delete(all())], vec![get(); 1000]].concat();
    let sliding = (0..1000).map(|nth| delete(range(10 * nth, 10 * nth + 2000))).collect();
    let scattered =
        (0..1000).map(|nth| delete(range(nth * 7919 % KEYS, nth * 7919 % KEYS + 30))).collect();
    let rewritten = vec![
        txn(vec![delete(all())]),
        txn(vec![write(KEYS - 5)]),
        txn(vec![write(7), count(all())]),
    ];
    let limits = Limits { delete_keys: 8, ..Limits::PRODUCTION };
    for (first, steps) in [
        (Vec::new(), own),
        (Vec::new(), sliding),
        (Vec::new(), scattered),
        (rewritten, vec![Op::Get { range: all(), limit: 9 }; 1000]),
    ] {
        let (mut machine, mut live) = filled(RULES, limits);
        for command in first.into_iter().chain([txn(steps)]) {
            follow(&mut live, &command, &machine.run(command.clone()));
            assert!(machine.steps < 500 * 1000, "{} steps", machine.steps);
        }
        let revoke = Command::Revoke { id: 1 };
        assert_eq!(follow(&mut live, &revoke, &machine.run(revoke.clone())), "revoked");
    }
}

#[test]
fn a_revocation_beside_another_deletion_does_not_walk_its_keys() {
    for rules in [Rules(5), RULES] {
        let (mut machine, mut live) = filled(rules, LIMITS);
        for command in [Command::DeleteRange { range: range(0, 700) }, Command::Revoke { id: 1 }] {
            assert_ne!(follow(&mut live, &command, &machine.run(command.clone())), "transaction");
            assert!(machine.steps < 1000, "{} steps", machine.steps);
        }
        assert_eq!(machine.view().keys(), live.len() as u64);
    }
}

#[test]
fn a_rollback_keeps_the_entries_before_it_in_the_batch() {
    let (mut machine, _) = filled(RULES, LIMITS);
    let costly = txn(vec![write(KEYS), Op::Get { range: range(0, KEYS), limit: KEYS }]);
    let commands = [txn(vec![write(KEYS + 1)]), costly, txn(vec![write(KEYS + 2)])];
    let outcomes = machine.apply_all(&commands.map(|command| (1000, command.into())));
    assert_eq!(outcomes[1], Applied::TooLarge, "waiting for deletions would not help");
    let exists = [KEYS, KEYS + 1, KEYS + 2].map(|number| machine.get(&key(number)).is_some());
    assert_eq!(exists, [false, true, true]);
    machine.reopen();
    machine.assert_consistent();
}

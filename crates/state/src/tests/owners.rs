//! Two teams share a store. Rights keep them to keys and locks of their own, and owners to leases
//! and idempotency keys of their own. So one team gets the same answers whether the other exists or
//! not.

#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "it picks out the few outcomes that it changes"
)]

use super::*;
use crate::leases::drawn_ids;
use testing::Rng;

const TEAMS: [&str; 2] = ["red", "blue"];

fn of(team: &str, command: Command) -> Request {
    Request { owner: Some(Bytes::copy_from_slice(team.as_bytes())), ..command.into() }
}

/// A request of a team. It names leases and idempotency keys of both.
fn request(rng: &mut Rng, team: usize, leases: &[u64]) -> Request {
    let name = TEAMS[team];
    let mut below = |end: u64| usize::try_from(rng.below(end)).unwrap();
    let key = Bytes::from(format!("{name}/{}", below(4)));
    let lock = Bytes::from(format!("{name}/{}", below(2)));
    let lease = leases.get(below(leases.len() as u64 + 1)).copied().unwrap_or(3);
    let lifetime = [Lifetime::Endless, Lifetime::Ttl(40), Lifetime::Lease(lease)][below(3)];
    let conditions = Conditions::default();
    let command = match below(12) {
        0..=2 => {
            let (value, content_type) = (Bytes::from(vec![b'v'; below(9)]), String::new());
            Command::Put { key, value, content_type, lifetime, conditions, prev: below(2) == 0 }
        }
        3 => Command::Delete { key, conditions, prev: true },
        4 => Command::DeleteRange { range: KeyRange::prefix(name.as_bytes()) },
        5 => Command::Grant { id: [0, 1_000_000 + team as u64][below(2)], ttl_ms: 60 },
        6 => Command::KeepAlive { ids: vec![lease] },
        7 => Command::Revoke { id: lease },
        8 | 9 => {
            let lease = [0, lease][below(2)];
            let (owner, queue) = (String::new(), below(2) == 0);
            Command::Lock { name: lock, lease, ttl_ms: 50, owner, queue, etcd: false }
        }
        10 => Command::Unlock { name: lock, ticket: lease },
        _ => {
            let content = content(b"new", Lifetime::NewLease);
            let then = vec![
                Op::Grant { ttl_ms: 30 },
                Op::Put { keep: Keep::NOTHING, key, content, prev: true },
            ];
            Command::Txn(Txn { then, ..Txn::default() })
        }
    };
    let idempotency = (below(3) == 0).then(|| {
        let key = Bytes::from(below(5).to_string());
        Idempotency { key, fingerprint: below(2) as u128 }
    });
    Request { idempotency, ..of(name, command) }
}

/// The leases that an outcome names.
fn leases_of(outcome: &Applied) -> Vec<u64> {
    match outcome {
        Applied::Granted(granted) => vec![granted.id],
        Applied::Locked { lease, .. } => vec![*lease],
        Applied::Txn { results, .. } => {
            let id = |result: &OpResult| match result {
                OpResult::Granted(granted) => Some(granted.id),
                _ => None,
            };
            results.iter().filter_map(id).collect()
        }
        _ => Vec::new(),
    }
}

/// An outcome without the revision of the whole store, which everybody may know.
fn own_part(outcome: Applied) -> Applied {
    match outcome {
        Applied::Deleted { deleted, prev, .. } => Applied::Deleted { deleted, revision: 0, prev },
        Applied::Revoked { deleted, .. } => Applied::Revoked { deleted, revision: 0 },
        Applied::Txn { succeeded, results, .. } => Applied::Txn { succeeded, revision: 0, results },
        Applied::Replayed(first) => Applied::Replayed(Box::new(own_part(*first))),
        other => other,
    }
}

#[test]
fn a_team_notices_nothing_of_another() {
    for seed in 0..20 {
        let mut rng = Rng::new(seed);
        let (mut shared, mut alone) = (Machine::with_rules(RULES), Machine::with_rules(RULES));
        let mut leases = Vec::new();
        for _ in 0..300 {
            let time_ms = shared.time_ms + rng.below(9);
            (shared.time_ms, alone.time_ms) = (time_ms, time_ms);
            if rng.below(10) == 0 {
                let sweep = Sweep {
                    idempotency_min_ms: None,
                    expire: true,
                    young: None,
                    history_events: u64::MAX,
                    history_bytes: u64::MAX,
                    idempotency_ms: 500,
                    idempotency_count: u64::MAX,
                    idempotency_bytes: u64::MAX,
                };
                // One entry removes only a few keys, whoever has them.
                let done = Applied::Swept { more: false };
                while [&mut shared, &mut alone].map(|it| it.run(Command::Sweep(sweep)) == done)
                    != [true; 2]
                {}
                continue;
            }
            let team = usize::from(rng.below(2) == 0);
            let request = request(&mut rng, team, &leases);
            let outcome = shared.ask(request.clone());
            leases.extend(leases_of(&outcome));
            if team == 0 {
                let other = alone.ask(request.clone());
                assert_eq!(own_part(outcome), own_part(other), "seed {seed}: {request:?}");
            } else {
                alone.run(Command::Txn(Txn::default()));
            }
        }
    }
}

#[test]
fn nobody_can_keep_others_from_new_leases() {
    let mut machine = Machine::with_rules(RULES);
    for id in machine.next()..machine.next() + 40 {
        machine.ask(of("red", Command::Grant { id: id + 40, ttl_ms: 1000 }));
    }
    for _ in 0..10 {
        let revision = machine.next();
        let outcome = machine.ask(of("blue", Command::Grant { id: 0, ttl_ms: 1000 }));
        let Applied::Granted(granted) = outcome else { panic!("{outcome:?}") };
        assert_eq!(granted.id, drawn_ids(revision)[1]);
        let name = Bytes::from_static(b"l");
        let lock = Command::Lock {
            name,
            lease: 0,
            ttl_ms: 9,
            owner: String::new(),
            queue: false,
            etcd: false,
        };
        let outcome = machine.ask(of("blue", lock));
        let Applied::Locked { ticket, lease, .. } = outcome else { panic!("{outcome:?}") };
        machine.ask(of("blue", Command::Unlock { name: Bytes::from_static(b"l"), ticket }));
        assert_eq!(machine.view().lease(lease).unwrap(), None, "it was made for the lock");
    }
}

#[test]
fn a_lease_without_an_owner_belongs_to_everyone() {
    let mut machine = Machine::with_rules(RULES);
    machine.ask(of("", Command::Grant { id: 7, ttl_ms: 1000 }));
    let renewed = machine.ask(of("red", Command::KeepAlive { ids: vec![7] }));
    assert_eq!(renewed, Applied::KeptAlive { ttls_ms: vec![Some(1000)] });
    machine.ask(of("red", Command::Grant { id: 8, ttl_ms: 1000 }));
    assert_eq!(machine.ask(of("", Command::Revoke { id: 8 })), Applied::NoLease { id: 8 });
    let ended = machine.run(Command::Revoke { id: 8 });
    assert!(matches!(ended, Applied::Revoked { .. }), "an operator may: {ended:?}");
}

#[test]
fn a_neighbour_displaces_no_outcomes_of_others() {
    let mut machine = Machine::with_rules(RULES);
    let named = |team: &str, key: u64| {
        let idempotency = Idempotency { key: key.to_string().into(), fingerprint: 1 };
        Request { idempotency: Some(idempotency), ..of(team, put(b"k", b"v", Lifetime::Endless)) }
    };
    machine.ask(named("red", 0));
    for key in 0..50 {
        machine.ask(named("blue", key));
    }
    let unlimited = Sweep { expire: false, ..Sweep::default() };
    let sweep = Sweep {
        young: None,
        history_events: 99,
        history_bytes: u64::MAX,
        idempotency_count: 99,
        ..unlimited
    };
    let sweep = Sweep { idempotency_ms: u64::MAX, idempotency_bytes: 1000, ..sweep };
    while machine.run(Command::Sweep(sweep)) == (Applied::Swept { more: true }) {}
    let is_known =
        |machine: &mut Machine, request| matches!(machine.ask(request), Applied::Replayed(_));
    assert!(is_known(&mut machine, named("red", 0)), "it is the oldest of all");
    assert!(is_known(&mut machine, named("blue", 49)), "the newest ones are left");
    assert!(!is_known(&mut machine, named("blue", 0)));
}

#[test]
fn an_outcome_with_long_values_is_stored_without_them() {
    let mut machine = Machine::with_rules(RULES);
    let long = vec![b'v'; 100_000];
    machine.run(put(b"k", &long, Lifetime::Endless));
    let idempotency = Some(Idempotency { key: Bytes::from_static(b"1"), fingerprint: 1 });
    let (key, conditions) = (Bytes::from_static(b"k"), Conditions::default());
    let request = Request { idempotency, ..Command::Delete { key, conditions, prev: true }.into() };
    let first = machine.ask(request.clone());
    let Applied::Deleted { prev: Some(prev), revision, .. } = first else { panic!("{first:?}") };
    assert_eq!(prev.value, long);
    let rest = Applied::Deleted { deleted: 1, revision, prev: None };
    let again = Applied::Replayed(Box::new(Applied::WithoutValues(Box::new(rest))));
    assert_eq!(machine.ask(request), again);
    assert!(machine.db.state().session_bytes < 1000);
}

#[test]
fn a_lease_of_an_operator_has_an_owner_from_rules_7_on() {
    let grant = Command::Grant { id: 8, ttl_ms: 60 };
    let grant = Request { effective_owner: Some("ops".into()), ..grant.into() };
    let revoke = Command::Revoke { id: 8 };

    let mut machine = Machine::with_rules(RULES);
    assert!(matches!(machine.ask(grant.clone()), Applied::Granted(_)));
    for team in ["red", ""] {
        assert_eq!(machine.ask(of(team, revoke.clone())), Applied::NoLease { id: 8 });
    }
    assert!(matches!(machine.ask(of("ops", revoke.clone())), Applied::Revoked { .. }));

    // 0.3.0 cannot decode the request, so no node may apply it.
    let mut machine = Machine::with_rules(Rules(6));
    assert_eq!(machine.ask(grant.clone()), Applied::Unknown);
    let restricted = Request { effective_owner: None, ..grant };
    assert!(matches!(machine.ask(restricted), Applied::Granted(_)));
    assert!(matches!(machine.ask(of("red", revoke)), Applied::Revoked { .. }));
}

#[test]
fn the_history_names_callers_from_rules_7_on() {
    let mut request = Request::from(put(b"k", b"v", Lifetime::Endless));
    request.name_caller(&"\u{e9}".repeat(200));
    let by = |machine: &Machine| machine.view().last_cause(b"k", u64::MAX).unwrap().unwrap().1;

    let mut machine = Machine::with_rules(RULES);
    machine.ask(request.clone());
    assert_eq!(by(&machine), Some("\u{e9}".repeat(127)), "shortened between characters");

    // 0.3.0 cannot decode the request, so no node may apply it.
    let mut machine = Machine::with_rules(Rules(6));
    assert_eq!(machine.ask(request.clone()), Applied::Unknown);
    request.caller = None;
    assert_eq!(request.encode(), put(b"k", b"v", Lifetime::Endless).encode());
    machine.ask(request);
    assert_eq!(by(&machine), None);
}

#[test]
fn an_operator_replays_only_the_same_request_of_its_owner_from_rules_9_on() {
    let write = |fingerprint| Request {
        idempotency: Some(Idempotency { key: "once".into(), fingerprint }),
        ..put(b"k", b"v", Lifetime::Endless).into()
    };
    for (rules, owner, fingerprint, is_replayed) in
        [(9, "red", 1, true), (8, "red", 1, false), (9, "blue", 1, false), (9, "red", 2, false)]
    {
        let mut machine = Machine::with_rules(Rules(rules));
        let first = machine.ask(Request { owner: Some("red".into()), ..write(1) });
        let retry =
            machine.ask(Request { effective_owner: Some(owner.into()), ..write(fingerprint) });
        assert_ne!(retry, Applied::OtherRequest);
        assert_eq!(retry == Applied::Replayed(Box::new(first)), is_replayed, "{rules} {owner}");
    }
}

#[test]
fn a_default_owner_begins_with_its_rules_and_keeps_earlier_leases_and_outcomes() {
    use crate::rules::DEFAULT_OWNERS;
    let by = |name: &'static str, command: Command| Request {
        owner: Some(Bytes::new()),
        effective_owner: Some(name.into()),
        idempotency: Some(Idempotency { key: "invoice".into(), fingerprint: name.len() as u128 }),
        ..command.into()
    };
    let grant = |id| Command::Grant { id, ttl_ms: 50 };
    let mut machine = Machine::with_rules(PREVIOUS_RULES);
    let mut first = by("red", grant(7));
    assert_eq!(first.metadata_rules(), DEFAULT_OWNERS);
    first.restrict_to(PREVIOUS_RULES);
    let granted = machine.ask(first);
    machine.begin_rules(DEFAULT_OWNERS);
    assert_eq!(machine.ask(by("red", grant(7))), Applied::Replayed(Box::new(granted)));
    assert!(matches!(machine.ask(by("blue", grant(8))), Applied::Granted(_)), "its own key");
    let renewal =
        Request { idempotency: None, ..by("red", Command::KeepAlive { ids: vec![7, 8] }) };
    assert_eq!(machine.ask(renewal), Applied::KeptAlive { ttls_ms: vec![Some(50), None] });
    machine.assert_consistent();
}

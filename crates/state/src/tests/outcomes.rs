//! How owners share the space for outcomes.

use super::deletions::sweep_all;
use super::*;
use crate::rules::YOUNG_OUTCOMES;
use testing::Rng;

const OWNERS: [Option<&str>; 4] = [None, Some(""), Some("red"), Some("blue")];
/// The size of an outcome without an owner.
const SMALLEST: u64 = 122;

fn request(owner: Option<&'static str>, nth: u64, prev: bool) -> Request {
    let (key, conditions) = (Bytes::from_static(b"absent"), Conditions::default());
    Request {
        owner: owner.map(Bytes::from),
        idempotency: Some(Idempotency { key: format!("{nth:04}").into(), fingerprint: 1 }),
        ..Command::Delete { key, conditions, prev }.into()
    }
}

fn write(machine: &mut Machine, owner: Option<&'static str>, keys: std::ops::Range<u64>) {
    for nth in keys {
        machine.ask(request(owner, nth, false));
    }
}

fn is_stored(machine: &Machine, owner: Option<&'static str>, nth: u64) -> bool {
    let Request { owner, idempotency, .. } = request(owner, nth, false);
    machine.view().has_outcome(owner.as_ref(), &idempotency.unwrap().key).unwrap()
}

fn within(idempotency_bytes: u64) -> Sweep {
    Sweep { idempotency_min_ms: Some(100), idempotency_bytes, ..keep_all() }
}

#[test]
fn young_outcomes_displace_no_older_ones_of_other_owners() {
    let mut machine = Machine::with_rules(YOUNG_OUTCOMES);
    write(&mut machine, Some("red"), 0..5);
    let sweep = within(2 * machine.db.state().session_bytes);
    machine.time_ms += 1000;
    write(&mut machine, Some("blue"), 0..100);
    machine.time_ms += 100;
    assert!(!is_due(&machine.snapshot(), machine.time_ms, &sweep).unwrap());
    sweep_all(&mut machine, sweep);
    assert!(is_stored(&machine, Some("red"), 0) && is_stored(&machine, Some("blue"), 0));

    machine.time_ms += 1;
    assert!(is_due(&machine.snapshot(), machine.time_ms, &sweep).unwrap());
    sweep_all(&mut machine, sweep);
    assert!(is_stored(&machine, Some("red"), 0) && is_stored(&machine, Some("blue"), 99));
    assert!(machine.db.state().session_bytes <= sweep.idempotency_bytes);
}

#[test]
fn sweeps_keep_young_outcomes_bound_the_others_and_are_never_idle() {
    let (mut machine, mut rng) = (Machine::with_rules(YOUNG_OUTCOMES), Rng::new(1));
    let (mut written, mut sweeps) = (Vec::new(), 0);
    for nth in 0..1500 {
        let owner = OWNERS[rng.index(4).min(rng.index(4))];
        machine.time_ms += rng.below(if nth % 100 == 0 { 300 } else { 4 });
        machine.ask(request(owner, nth, false));
        written.push((machine.time_ms, owner, nth));
        let sweep = within(1000 + 3000 * (nth / 500));
        if !is_due(&machine.snapshot(), machine.time_ms, &sweep).unwrap() {
            continue;
        }
        let before = machine.db.state().session_bytes;
        sweeps += sweep_all(&mut machine, sweep);
        assert!(machine.db.state().session_bytes < before, "the sweep was idle");
        let mut old = 0;
        written.retain(|&(time_ms, owner, nth)| {
            let (is_old, is_stored) =
                (time_ms + 100 < machine.time_ms, is_stored(&machine, owner, nth));
            assert!(is_old || is_stored, "outcome {nth} was evicted young");
            old += u64::from(is_old && is_stored);
            is_stored
        });
        assert!(old * SMALLEST <= sweep.idempotency_bytes);
    }
    assert!(sweeps > 100);
    machine.assert_consistent();
}

#[test]
fn only_new_values_of_large_owners_are_rejected_and_only_beyond_both_limits() {
    let mut machine = Machine::with_rules(YOUNG_OUTCOMES.prev());
    write(&mut machine, None, 0..50);
    write(&mut machine, Some("red"), 100..140);
    write(&mut machine, Some("blue"), 200..202);
    let all = machine.db.state().session_bytes;
    let excess = |view: &View, request: &Request, bytes, quota| {
        view.excess_outcomes(request, bytes, quota).unwrap().map(|it| it.wait_ms)
    };
    let swap = request(None, 99, true);
    assert_eq!(excess(&machine.view(), &swap, 0, all / 2), None, "older sweeps make space");

    machine.begin_rules(YOUNG_OUTCOMES);
    let view = machine.view().at(machine.time_ms + 1000);
    let wait = Some(OUTCOME_MIN_MS - 1000);
    for (request, bytes, quota, expected, why) in [
        (swap.clone(), 0, all / 2, wait, "the largest owner"),
        (request(Some("red"), 99, true), 0, all / 2, wait, "another one above its share"),
        (request(Some("red"), 99, true), 0, all - 1, None, "which now has less than that"),
        (request(Some("blue"), 99, true), 0, all / 2, None, "a small owner"),
        (request(None, 99, false), 0, all / 2, None, "a result without values"),
        (request(None, 0, true), 0, all / 2, None, "a retry"),
        (Request { idempotency: None, ..swap.clone() }, 0, all / 2, None, "no idempotency key"),
        (swap.clone(), all, 0, None, "within idempotency_bytes"),
        (swap.clone(), 0, all, None, "within the quota"),
    ] {
        assert_eq!(excess(&view, &request, bytes, quota), expected, "{why}");
    }
    let later = view.at(machine.time_ms + 2 * OUTCOME_MIN_MS);
    assert_eq!(excess(&later, &swap, 0, all / 2), None, "the leader evidently has space");
}

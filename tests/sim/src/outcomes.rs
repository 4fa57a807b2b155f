//! How long the leader keeps the results of writes with an idempotency key.
#![expect(clippy::unwrap_used, reason = "clippy does not see that helpers of tests are tests")]

use bytes::Bytes;
use engine::{Answer, CoreOptions, Event};
use raft::types::Rules;
use state::rules::YOUNG_OUTCOMES;
use state::{Applied, Idempotency, Lifetime, RULES, Request};

use super::scripted::{Files, Lab, put};

const LIMIT: u64 = 2000;
const MIN_MS: u64 = 8000;

fn options(options: &mut CoreOptions) {
    options.sweep.idempotency_bytes = LIMIT;
    options.sweep.idempotency_min_ms = Some(MIN_MS);
}

/// Returns whether the write was a replay.
fn write(lab: &mut Lab, nth: u64) -> bool {
    let idempotency = Some(Idempotency { key: Bytes::from(nth.to_string()), fingerprint: 1 });
    let plain = Request::decode(&put("key", "value", Lifetime::Endless)).unwrap();
    lab.waiters += 1;
    lab.event(1, Event::Propose(vec![(lab.waiters, Request { idempotency, ..plain }.encode())]));
    matches!(lab.answers[&lab.waiters], Answer::Write { result: Ok(Applied::Replayed(_)), .. })
}

/// A single node whose clock runs, and whose results take several times their limit.
fn flooded(rules: Rules) -> Lab {
    let mut lab = Lab::tuned(1, |_| Files::Lazy, |_| rules, options);
    lab.wait_ms(&[1], 4000);
    assert!(!(0..50).any(|nth| write(&mut lab, nth)));
    lab
}

fn bytes(lab: &Lab) -> u64 {
    lab.nodes[&1].core.db().state().session_bytes
}

#[test]
fn young_results_are_kept_and_cause_no_sweeps() {
    let mut lab = flooded(RULES);
    let last = lab.raft(1).last();
    lab.wait_ms(&[1], MIN_MS - 500);
    assert_eq!(lab.raft(1).last(), last, "no sweep was proposed");
    assert!(write(&mut lab, 0) && bytes(&lab) > 3 * LIMIT);
    lab.wait_ms(&[1], 1000);
    assert!(bytes(&lab) <= LIMIT);
    assert!(write(&mut lab, 49) && !write(&mut lab, 0));
}

#[test]
fn a_full_disk_shortens_the_time_for_which_results_are_kept() {
    let mut lab = flooded(RULES);
    lab.set_full(1, true);
    lab.wait_ms(&[1], MIN_MS / 16 - 100);
    assert!(bytes(&lab) > 3 * LIMIT);
    lab.wait_ms(&[1], 200);
    assert!(bytes(&lab) <= LIMIT);
}

#[test]
fn older_feature_versions_evict_results_of_any_age() {
    let mut lab = flooded(YOUNG_OUTCOMES.prev());
    lab.wait_ms(&[1], 100);
    assert!(bytes(&lab) <= LIMIT);
}

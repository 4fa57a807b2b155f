//! Requests to a node whose state is empty, behind, or being rebuilt.
#![expect(clippy::unwrap_used, reason = "clippy does not see that helpers of tests are tests")]

mod case;
mod scene;

use std::collections::BTreeSet;
use std::thread;

use serde_json::json;

use crate::access::accounts::{ask, begin, ok};
use crate::harness::routes;
use crate::support::etcd::Http2;
use crate::support::process::{Node, wait};
use crate::support::proxy::Held;
use case::{Case, NEW, OLD, Outcome};
use scene::{Auth, Outdated, Scene};

/// A connection without valid credentials may have only 32 requests at once.
const PER_CONNECTION: usize = 24;

/// Sends all requests, runs `meanwhile`, and returns the results.
fn send_all<'a>(
    node: &Node,
    cases: impl Iterator<Item = &'a Case<'a>>,
    meanwhile: impl FnOnce(),
) -> Vec<Outcome> {
    let cases: Vec<_> = cases.collect();
    let connections: Vec<_> = cases.chunks(PER_CONNECTION).map(|_| Http2::to(node.addr)).collect();
    let send = |(nth, case): (usize, &&Case<'_>)| case.send(&connections[nth / PER_CONNECTION]);
    let exchanges: Vec<_> = cases.iter().enumerate().map(send).collect();
    meanwhile();
    cases.iter().zip(exchanges).map(|(case, exchange)| case.receive(exchange)).collect()
}

/// Sends each request to an outdated node, lets the node catch up, and then sends an equivalent
/// request to the leader. Both must have the same result and the same effect, unless the first was
/// rejected without any effect.
fn compare_every_route(outdated: Outdated, auth: Auth) {
    let mut scene = Scene::new(auth);
    let targets = routes::all(scene.leader(), &scene.admin);
    let targets: Vec<_> = targets.iter().filter(|it| !it.path.starts_with("/v1/raft/")).collect();
    let mut pairs = Vec::new();
    for caller in scene.callers() {
        for target in &targets {
            for is_local in [false, true].into_iter().filter(|it| !it || Case::can_be_local(target))
            {
                let number = 2 * pairs.len();
                pairs.push([number, number + 1].map(|it| Case::new(it, target, &caller, is_local)));
            }
        }
    }
    let cases: Vec<&Case<'_>> = pairs.iter().flatten().collect();
    Case::prepare(&scene, &cases);
    scene.outdate(outdated, |scene| {
        scene.restrict_access();
        Case::set_values(scene, &cases, NEW);
    });
    let untouched: Vec<String> = Case::effects(&scene, &cases);

    let results = send_all(scene.follower(), pairs.iter().map(|[case, _]| case), || {
        scene.catch_up();
    });
    let expected = send_all(scene.leader(), pairs.iter().map(|[_, case]| case), || {});
    let effects = Case::effects(&scene, &cases);

    let mut wrong = Vec::new();
    let mut served = BTreeSet::new();
    for (nth, [case, _]) in pairs.iter().enumerate() {
        let (got, want) = (&results[nth], &expected[nth]);
        let effect = &effects[2 * nth];
        // A caller without permission may get another error instead, but a permitted one must not
        // be told that something does not exist.
        let is_rejected = got.is_unavailable() || want.is_denial() && got.is_error();
        if is_rejected && *effect == untouched[2 * nth] {
            continue;
        }
        if got == want && *effect == effects[2 * nth + 1] {
            served.extend(got.is_success().then_some(&*case.target.path));
        } else if !case.may_be_outdated(outdated) || got.has_new_value && !want.has_new_value {
            let other = &effects[2 * nth + 1];
            let effects =
                if effect == other { String::new() } else { format!("; {effect}, not {other}") };
            wrong.push(format!("{case}: {got:?}, not {want:?}{effects}"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    // Otherwise the requests were invalid, or the node rejected everything.
    for path in ["/v1/keys/{key}", "/v1/leases", "/v1/locks/{name}", "/etcdserverpb.KV/Txn"] {
        assert!(served.contains(path), "{path} is not among {served:?}");
    }
    assert!(served.len() > if auth == Auth::Accounts { 35 } else { 65 }, "{served:?}");
}

#[test]
fn an_empty_node_responds_like_a_current_one() {
    compare_every_route(Outdated::Empty, Auth::Accounts);
    compare_every_route(Outdated::Empty, Auth::TokensFile);
}

#[test]
fn a_lagging_node_responds_like_a_current_one() {
    compare_every_route(Outdated::Lagging, Auth::Accounts);
    compare_every_route(Outdated::Lagging, Auth::TokensFile);
}

#[test]
fn a_rebuilding_node_responds_like_a_current_one() {
    compare_every_route(Outdated::Rebuilding, Auth::Accounts);
    compare_every_route(Outdated::Rebuilding, Auth::TokensFile);
}

/// Idempotency keys belong to an owner, which the first format of a write does not name.
#[test]
fn a_retry_through_a_node_without_state_is_applied_once() {
    for outdated in [Outdated::Empty, Outdated::Rebuilding] {
        let mut scene = Scene::new(Auth::TokensFile);
        let send = |node: &Node| {
            let headers = [("Authorization", "Bearer writer"), ("Idempotency-Key", "invoice-17")];
            let mut client = node.client();
            client.send("PUT", "/v1/keys/payment", &headers, b"100").unwrap();
            client
        };
        let first = send(scene.leader()).receive().unwrap();
        scene.outdate(outdated, |_| {});
        let mut retry = send(scene.follower());
        scene.catch_up();
        let retry = retry.receive().unwrap();
        assert_eq!((retry.status, retry.json()), (201, first.json()), "{outdated:?}");
    }
}

/// The follower applies the revocation, the new value and slow transactions in one step. Readers
/// see each of these entries before that step ends.
#[test]
fn a_revoked_token_reads_nothing_that_was_written_afterwards() {
    let mut scene = Scene::new(Auth::Accounts);
    let lines: String = (0..5000)
        .map(|n| format!("{}\n", json!({"put": {"key": format!("jobs/{n}"), "value": ""}})))
        .collect();
    scene.leader().client().ask("POST", "/v1/batch", &[], lines.as_bytes()).unwrap();
    ok(scene.leader(), "", "PUT /v1/keys/app/secret", json!(OLD));
    let slow = json!({
        "if": [{"prefix": "jobs/", "mod_revision": {"gt": 0}}],
        "then": [{"put": {"key": "last", "value": ""}}],
    });
    scene.outdate(Outdated::Lagging, |scene| {
        scene.restrict_access();
        ok(scene.leader(), &scene.admin, "PUT /v1/keys/app/secret", json!(NEW));
        for _ in 0..30 {
            ok(scene.leader(), &scene.admin, "POST /v1/txn", slow.clone());
        }
    });
    let follower = scene.follower();
    let polls = [
        ("GET /v1/keys/app/secret?consistency=stale", json!(null)),
        ("GET /v1/history/app/secret?consistency=stale", json!(null)),
        ("POST /v1/txn?consistency=stale", json!({"then": [{"get": {"key": "app/secret"}}]})),
    ];
    let started = std::sync::Barrier::new(2 * polls.len() + 1);
    thread::scope(|scope| {
        for token in ["", &scene.revoked] {
            for (line, body) in &polls {
                let poll = move || begin(follower, token, line, body.clone()).receive().unwrap();
                let started = &started;
                scope.spawn(move || {
                    let mut reply = poll();
                    started.wait();
                    assert!(reply.text().contains(OLD), "{line}: {}", reply.text());
                    while reply.status == 200 {
                        assert!(!reply.text().contains(NEW), "{line} with {token:?}");
                        reply = poll();
                    }
                    assert_eq!(reply.status, 401, "{line}: {}", reply.text());
                });
            }
        }
        started.wait();
        scene.gate.hold(Held::Nothing);
    });
}

#[test]
fn a_reduced_role_cannot_delete_keys_by_revoking_a_lease() {
    let mut scene = Scene::new(Auth::Accounts);
    let set_role = |scene: &Scene, prefix: &str| {
        let rights = json!([{"verbs": ["write"], "prefix": prefix}, {"verbs": ["lease"]}]);
        ok(scene.leader(), &scene.admin, "PUT /v1/auth/roles/app", json!({"rights": rights}));
    };
    set_role(&scene, "");
    scene.restrict_access();
    let grant = begin(scene.leader(), &scene.stranger, "POST /v1/leases", json!({"ttl": "1h"}));
    let lease = { grant }.receive().unwrap().json()["id"].clone();
    ok(scene.leader(), &scene.admin, &format!("PUT /v1/keys/bank?lease={lease}"), json!(1));
    scene.outdate(Outdated::Lagging, |scene| set_role(scene, "app/"));
    let line = format!("DELETE /v1/leases/{lease}");
    let revoke = || begin(scene.follower(), &scene.stranger, &line, json!(null));
    let mut first = revoke();
    let probe = ask(scene.follower(), &scene.admin, "GET /v1/keys/bank?timeout=500ms");
    assert_eq!(probe.status, 503, "the follower is not outdated");
    scene.gate.hold(Held::Nothing);
    assert!(matches!(first.receive().unwrap().status, 403 | 503));
    assert_eq!(revoke().receive().unwrap().status, 403);
    assert_eq!(ask(scene.leader(), &scene.admin, "GET /v1/keys/bank").status, 200);
}

#[test]
fn a_member_that_restarts_while_it_joins_serves_no_anonymous_client() {
    let mut scene =
        Scene::with_settings(Auth::Accounts, "[storage]\ncheckpoint_interval = '100ms'\n");
    ok(scene.leader(), "", "PUT /v1/keys/secret", json!(OLD));
    let secret_index = scene.leader().number("applied_index").unwrap();
    // These fill more than one message.
    for _ in 0..40 {
        ok(scene.leader(), "", "PUT /v1/keys/filler", json!("x".repeat(200_000)));
    }
    ok(scene.leader(), "", "PUT /v1/keys/filler", json!("late".repeat(100)));
    scene.restrict_access();
    scene.gate.hold(Held::From("latelate"));
    for is_restart in [false, true] {
        scene.follower_mut().spawn();
        scene.wait_for_follower(|status| status["applied_index"].as_u64() >= Some(secret_index));
        let reply =
            ask(scene.follower(), "", "GET /v1/keys/secret?consistency=stale&timeout=300ms");
        assert_eq!(reply.status, 503, "{}", reply.text());
        // The next start finds the key in the database.
        wait("a checkpoint", || (is_restart || scene.follower().checkpoints() > 0).then_some(()));
        scene.follower_mut().kill();
    }
}

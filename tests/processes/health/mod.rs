//! `mmapctl health`, its route and its metrics, on clusters that are broken in many ways.
#![expect(clippy::unwrap_used, reason = "clippy does not see that helpers of tests are tests")]

mod faults;
mod scene;

use std::fs;
use std::process::Stdio;
use std::thread;
use std::time::{Duration, Instant};

use client::{Health, HealthFinding, Severity, Verdict};
use rustix::process::Signal;
use serde_json::json;

use crate::access::accounts::{ask, ok};
use crate::availability::clocks::library;
use crate::disks::faults::Undo;
use crate::harness::skip::require;
use crate::support::process::{Cluster, free_port, metric, pause, wait, whole_machine};
use crate::support::programs::mmapctl;
use crate::support::timing::no_pauses;
use faults::Fault;
use scene::Scene;

/// Repeats `step` and `mmapctl health` until the result is as wanted.
fn until(
    scene: &Scene,
    patience: Duration,
    what: &str,
    step: fn(&Scene),
    is_wanted: impl Fn(&Health) -> bool,
) -> Health {
    let start = Instant::now();
    loop {
        step(scene);
        let (health, code) = scene.health();
        assert!(health.node.is_some(), "{what}: node 1 did not respond in time: {health:#?}");
        let fails = health.findings.iter().any(|it| it.severity != Severity::Advice);
        assert_eq!((code, health.verdict != Verdict::Healthy), (fails.into(), fails), "{health:?}");
        if is_wanted(&health) {
            return health;
        }
        assert!(start.elapsed() < patience, "waited in vain for {what}: {:#?}", health.findings);
        (0..5).for_each(|_| pause());
    }
}

fn until_healthy(scene: &Scene, what: &str) {
    let is_healthy = |it: &Health| it.findings.is_empty() && it.tolerates == Some(1);
    until(scene, Duration::from_secs(40), what, |it| it.write(1), is_healthy);
}

fn break_and_cure(scene: &mut Scene, fault: &Fault, patience: Duration) {
    let start = Instant::now();
    let is_expected = |it: &&HealthFinding| {
        format!("{} {}", it.severity.as_str(), it.name) == fault.finding
            && it.member == fault.member
            && it.observed.contains(fault.cause)
    };
    (fault.cause_it)(scene);
    let health = until(scene, patience, fault.finding, fault.meanwhile, |health| {
        health.findings.iter().any(|it| is_expected(&it))
    });
    let finding = health.findings.iter().find(is_expected).unwrap();
    match (fault.cure, &finding.command) {
        (Some(cure), None) => cure(scene),
        (None, Some(command)) => drop(scene.run(command)),
        // A rotated token keeps its short lifetime, so it is due again at once.
        (Some(cure), Some(command)) if command.contains("token rotate") => {
            scene.run(command);
            cure(scene);
        }
        (_, command) => panic!("{} has the command {command:?}", fault.finding),
    }
    until_healthy(scene, &format!("the cure of {}", fault.finding));
    println!("{:.1?}: {}: {}", start.elapsed(), fault.finding, finding.observed);
}

fn run_table(lists: &[&[Fault]], patience: Duration) {
    let _machine = whole_machine();
    let Some(faketime) = library() else { return };
    let disks = tempfile::tempdir().unwrap();
    let mut undo = Undo::default();
    let mut scenes = Vec::new();
    for number in 0..lists.len() {
        let mut scene = Scene::new();
        let rigged = scene.rig(&disks.path().join(number.to_string()), &faketime, &mut undo);
        let Some(()) = require("mount", rigged) else { return };
        scenes.push(scene);
    }
    thread::scope(|scope| {
        for (mut scene, faults) in scenes.into_iter().zip(lists) {
            scope.spawn(move || {
                scene.start();
                until_healthy(&scene, "a new cluster");
                faults.iter().for_each(|fault| break_and_cure(&mut scene, fault, patience));
            });
        }
    });
}

#[test]
fn measured_each_fault_is_named_and_cured() {
    run_table(&faults::QUICK, Duration::from_secs(20));
}

#[test]
#[ignore = "takes over a minute; the stage `health` of .ci/long runs it"]
fn measured_slow_faults_are_named_and_cured() {
    run_table(&faults::SLOW, Duration::from_mins(2));
}

#[test]
fn measured_cluster_under_load_has_no_finding() {
    let _machine = whole_machine();
    let mut scene = Scene::new();
    // Beside other tests, nodes can starve until they hold real elections. The long run has the
    // machine to itself, and uses the default timeout.
    let seconds = std::env::var("HEALTH_LOAD_SECONDS").unwrap_or_else(|_| {
        (1..=3).for_each(|id| scene.node(id).tune("[raft]\nelection_timeout = '2s'\n"));
        "1".into()
    });
    scene.start();
    until_healthy(&scene, "a new cluster");
    let printed = scene.run("mmapctl health --strict");
    assert!(printed.starts_with("healthy: tolerates 1 voter failure\nID "), "{printed}");
    assert_eq!(printed.lines().count(), 5, "{printed}");
    let line = format!("exec mmapctl bench --connections 64 --duration {seconds}");
    scene.culprit = Some(scene.shell(&line).stdout(Stdio::null()).spawn().unwrap());
    let status = loop {
        assert_eq!(scene.health().0.findings, []);
        if let Some(status) = scene.culprit.as_mut().unwrap().try_wait().unwrap() {
            break status;
        }
        pause();
    };
    assert!(status.success());
}

#[test]
fn observers_see_no_names_of_tokens() {
    let mut scene = Scene::new();
    scene.start();
    let node = scene.node(1);
    let role = json!({"rights": [{"verbs": ["observe"]}]});
    ok(node, "admin", "PUT /v1/auth/roles/observer", role);
    let token = json!({"name": "secret-project", "roles": ["observer"], "ttl": "1h"});
    let observer = ok(node, "admin", "POST /v1/auth/tokens", token);
    for (token, sees_name) in [("admin", true), (&observer, false)] {
        for route in ["/v1/cluster/health", "/metrics"] {
            let text = ask(node, token, &format!("GET {route}")).text();
            assert!(text.contains("token-expires"), "{text}");
            assert_eq!(text.contains("secret-project"), sees_name && route != "/metrics", "{text}");
        }
    }
    let rejected = scene.shell("mmapctl health --token wrong").output().unwrap();
    assert_eq!(rejected.status.code(), Some(1));
    assert!(rejected.stdout.starts_with(b"unknown: "), "{rejected:?}");
}

/// The exit code and the output of `mmapctl health`.
fn health_of(endpoint: &str, options: &[&str]) -> (Option<i32>, String) {
    let output = mmapctl(endpoint).arg("health").args(options).output().unwrap();
    (output.status.code(), String::from_utf8(output.stdout).unwrap())
}

#[test]
fn a_single_node_gets_advice_and_a_scrape_starts_the_checks() {
    let mut cluster = Cluster::start(1, "");
    let address = cluster.nodes[0].addr;
    let verdict = |name| metric(address, &format!("mmapd_health{{verdict=\"{name}\"}}"));
    assert_eq!(verdict("unknown"), Some(1.0), "no check runs before the first scrape");
    wait("a verdict", || (verdict("healthy") == Some(1.0)).then_some(()));
    assert!(metric(address, "mmapd_disk_free_bytes{file=\"log\"}") > Some(0.0));

    let endpoint = address.to_string();
    let (code, printed) = health_of(&endpoint, &[]);
    assert_eq!(code, Some(0), "{printed}");
    assert!(printed.starts_with("healthy: tolerates no voter failure\n"), "{printed}");
    for name in ["single-voter", "no-backups", "no-authentication"] {
        assert!(printed.contains(&format!("\nadvice: {name}\n")), "{printed}");
    }
    assert_eq!(health_of(&endpoint, &["--strict"]).0, Some(1));
    cluster.nodes[0].kill();
    let (code, printed) = health_of(&endpoint, &[]);
    assert!(code == Some(1) && printed.starts_with("unknown: "), "{printed}");
}

#[test]
fn members_report_over_a_separate_peer_port() {
    let mut cluster = Cluster::new(3, "");
    let urls = [(); 3].map(|()| format!("http://127.0.0.1:{}", free_port()));
    for (node, url) in cluster.nodes.iter_mut().zip(&urls) {
        node.env.push(("MMAPD_CLIENTS__LISTEN".into(), url.into()));
    }
    cluster.start_all();
    wait("all members are checked", || {
        health_of(&urls[0], &[]).1.starts_with("healthy: tolerates 1 ").then_some(())
    });
}

#[test]
fn a_certificate_is_reported_until_it_is_renewed() {
    let mut cluster = Cluster::new(1, "[tls]\ncert = 'cert.pem'\nkey = 'key.pem'\n");
    let node = &mut cluster.nodes[0];
    let config = node.dir.join("node.toml");
    fs::write(&config, fs::read_to_string(&config).unwrap().replace("http:", "https:")).unwrap();
    let key = rcgen::KeyPair::generate().unwrap();
    let certificate = node.dir.join("cert.pem");
    let issue = |days: u64| {
        let mut params = rcgen::CertificateParams::new(["127.0.0.1".into()]).unwrap();
        let now =
            rcgen::date_time_ymd(1970, 1, 1) + Duration::from_millis(replica::node::wall_ms());
        params.not_after = now + Duration::from_hours(24 * days + 1);
        fs::write(&certificate, params.self_signed(&key).unwrap().pem()).unwrap();
    };
    fs::write(node.dir.join("key.pem"), key.serialize_pem()).unwrap();
    issue(3);
    node.spawn();
    let check = || health_of(&node.addr.to_string(), &["--cacert", certificate.to_str().unwrap()]);
    let finding =
        "failure: certificate-expires (node 1)\n  The certificate of node 1 expires in 3 days";
    wait("the finding", || check().1.find(finding));
    issue(90);
    node.signal(Signal::HUP);
    wait("the renewal", || (check().0 == Some(0)).then_some(()));
}

#[test]
fn a_ca_that_expires_before_the_certificate_is_reported() {
    let mut cluster = Cluster::new(1, "[tls]\ncert = 'cert.pem'\nkey = 'key.pem'\n");
    let node = &mut cluster.nodes[0];
    let config = node.dir.join("node.toml");
    fs::write(&config, fs::read_to_string(&config).unwrap().replace("http:", "https:")).unwrap();
    let ca_key = rcgen::KeyPair::generate().unwrap();
    let mut ca = rcgen::CertificateParams::default();
    ca.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    ca.distinguished_name.push(rcgen::DnType::CommonName, "test CA");
    let lasting = ca.self_signed(&ca_key).unwrap().pem();
    let now = rcgen::date_time_ymd(1970, 1, 1) + Duration::from_millis(replica::node::wall_ms());
    ca.not_after = now + Duration::from_hours(24 * 3 + 1);
    let expiring = ca.self_signed(&ca_key).unwrap().pem();
    let key = rcgen::KeyPair::generate().unwrap();
    let params = rcgen::CertificateParams::new(["127.0.0.1".into()]).unwrap();
    let leaf = params.signed_by(&key, &rcgen::Issuer::new(ca, ca_key)).unwrap().pem();
    let chain = node.dir.join("cert.pem");
    fs::write(node.dir.join("key.pem"), key.serialize_pem()).unwrap();
    fs::write(&chain, format!("{leaf}{expiring}")).unwrap();
    node.spawn();
    let check = || health_of(&node.addr.to_string(), &["--cacert", chain.to_str().unwrap()]);
    let finding = "A CA certificate in the chain of node 1 expires in 3 days";
    wait("the finding", || check().1.find(finding));
    fs::write(&chain, format!("{leaf}{expiring}{lasting}")).unwrap();
    node.signal(Signal::HUP);
    wait("the renewal", || (check().0 == Some(0)).then_some(()));
}

#[test]
fn an_explicit_timeout_waits_for_a_node_to_listen() {
    no_pauses();
    let mut cluster = Cluster::new(1, "");
    let node = &mut cluster.nodes[0];
    let endpoint = node.addr.to_string();
    assert!(health_of(&endpoint, &[]).1.contains("not-checked"));
    let asking = thread::spawn(move || health_of(&endpoint, &["--timeout", "60s"]));
    assert!(health_of(&node.addr.to_string(), &["--timeout", "500ms"]).1.contains("not-checked"));
    assert!(!asking.is_finished());
    node.spawn();
    let (_, printed) = asking.join().unwrap();
    assert!(!printed.contains("could be reached"), "{printed}");
}

//! Renewal, removed members and CA rotation.

use std::sync::mpsc::{TryRecvError, channel};
use std::time::Duration;

use client::Client;
use rustix::process::Signal;

use super::site::Site;
use crate::support::process::{pause, wait, wait_at_most};
use crate::support::timing::{DEADLINE, quick_elections};

/// Runs `work` during writes through every node, on old and new connections. None may fail.
fn under_load(site: &Site, work: impl FnOnce()) {
    let (ca, token) = (&site.ok("mmapctl ca cert"), &site.printed(0, "mmapd_")[0]);
    std::thread::scope(|scope| {
        let mut running = Vec::new();
        for (_, address) in &site.places[..site.nodes.len()] {
            let ready = format!("mmapctl --endpoint {address} put load 0");
            wait("the node has caught up", || site.run(&ready).ok());
            let (sender, stopped) = channel::<()>();
            running.push(sender);
            scope.spawn(move || {
                let builder = Client::builder([format!("https://{address}")])
                    .token(token)
                    .attempts(1)
                    .timeout(DEADLINE);
                let builder = builder.authority(ca.as_bytes()).expect("a CA");
                let connect = || builder.clone().build().expect("a client");
                let (runtime, old) =
                    (tokio::runtime::Runtime::new().expect("a runtime"), connect());
                while stopped.try_recv() == Err(TryRecvError::Empty) {
                    for client in [&old, &connect()] {
                        runtime
                            .block_on(async { client.put("load", "1").await })
                            .expect("no request fails");
                    }
                    pause();
                }
            });
        }
        work();
    });
}

fn wait_for_expiry(site: &Site, file: &str, seconds: u64) {
    let end = u64::from(credentials::tls::leaf(&site.read(file)).end());
    assert_ne!(end, 0);
    wait_at_most(DEADLINE + Duration::from_secs(seconds), "the certificate expires", || {
        (replica::node::wall_ms() / 1000 > end + 1).then_some(())
    });
}

/// Three voters and a learner outlive their first certificates.
fn renew_under_load(seconds: u64) -> Site {
    let mut site = Site::new().bootstrap(3, &format!("--cert-lifetime {seconds}s"));
    site.wait_for_voters(&[1, 2, 3]);
    site.ok(r#"printf '[cluster]\nlearner = true' >learner.toml"#);
    site.start(3, &format!("join {} --config ../learner.toml", site.join_token()));
    site.ok("mmapctl login");
    under_load(&site, || wait_for_expiry(&site, "3/data/tls/node.pem", seconds));
    assert!(!site.path("3/data/tls/ca.key").exists(), "a learner does not get the CA's key");
    site
}

#[test]
fn certificates_are_renewed_under_load() {
    renew_under_load(10);
}

#[test]
#[ignore = "takes over two minutes; the stage `certificates` of .ci/long runs it"]
fn one_minute_certificates_are_renewed_under_load_and_after_an_outage() {
    let mut site = renew_under_load(60);
    site.nodes.iter_mut().for_each(|node| node.kill());
    (0..4).for_each(|n| wait_for_expiry(&site, &format!("{n}/data/tls/node.pem"), 60));
    (0..3).for_each(|machine| site.restart(machine));
    let token = wait("the voters recover", || site.run("mmapctl join-token create").ok());
    site.start(3, &format!("join {token}"));
    site.ok("mmapctl --endpoint $M3 put a 1");
}

fn node_keys(site: &Site) -> Vec<String> {
    (0..site.nodes.len()).map(|n| site.read(&format!("{n}/data/tls/node.key"))).collect()
}

#[test]
fn a_key_rotation_survives_crashes_and_a_lost_next_key() {
    let mut site = Site::new().bootstrap(3, "");
    site.wait_for_voters(&[1, 2, 3]);
    let old_keys = node_keys(&site);
    site.nodes[2].kill();
    site.fails("mmapctl ca rotate --timeout 1s", "waiting for members");
    wait("two next keys", || {
        (site.read("1/data/tls/roster.json").matches("next_key").count() == 2).then_some(())
    });
    assert_eq!(node_keys(&site), old_keys, "no key changes while a member cannot learn of it");
    site.nodes[1].kill();
    site.ok("echo lost >1/data/tls/next.key");
    site.restart(1);
    site.restart(2);

    // The files are set back to a crash between saving the certificate and saving its key.
    wait("the switch", || (node_keys(&site)[2] != old_keys[2]).then_some(()));
    site.nodes[2].kill();
    site.ok("cd 2/data/tls; mv node.key next.key");
    std::fs::write(site.path("2/data/tls/node.key"), &old_keys[2]).expect("a file");
    site.restart(2);
    wait("the rotation ends", || {
        (site.json("mmapctl ca status")["rotating"] == false).then_some(())
    });
    assert!(node_keys(&site).iter().all(|key| !old_keys.contains(key)));
    site.ok("for node in $M0 $M1 $M2; do mmapctl --endpoint $node put a 1; done");
    assert_eq!(site.ok("find . -name next.key"), "");
}

#[test]
fn a_rotation_ends_once_its_dead_member_is_replaced_or_removed() {
    quick_elections();
    let mut site = Site::new().bootstrap(3, "");
    site.wait_for_voters(&[1, 2, 3]);
    let stall_rotation = |site: &mut Site, dead: usize| {
        site.nodes[dead].kill();
        wait("a leader", || site.run("mmapctl put a 1").ok());
        site.fails("mmapctl ca rotate --timeout 1s", "waiting for members");
        site.json("mmapctl ca status")["pin"].clone()
    };
    let wait_for_end = |site: &Site, old_pin| {
        wait("the rotation ends", || {
            let status = site.json("mmapctl ca status");
            (status["rotating"] == false).then(|| assert_ne!(status["pin"], old_pin))
        });
        site.ok("mmapctl login");
    };
    let old_pin = stall_rotation(&mut site, 2);
    site.start(3, &format!("join {} --replace 3", site.join_token()));
    wait_for_end(&site, old_pin);
    site.wait_for_voters(&[1, 2, 4]);
    site.ok("mmapctl --endpoint $M3 put a 2");

    let old_pin = stall_rotation(&mut site, 1);
    site.ok("mmapctl member remove 2");
    wait_for_end(&site, old_pin);
}

#[test]
fn the_ca_is_rotated_under_load() {
    let site = Site::new().bootstrap(3, "");
    site.wait_for_voters(&[1, 2, 3]);
    let (old_key, token) = (site.ca_key(0), site.join_token());
    site.ok("mmapctl ca cert >old.pem; cp -r 1/data/tls old");
    let old_node_keys = node_keys(&site);
    under_load(&site, || drop(site.ok("mmapctl ca rotate; mmapctl ca rotate")));
    for (event, count) in [
        ("admin  *started a CA rotation", "2"),
        ("completed the rotation", "2"),
        ("join token .*added node 2", "1"),
    ] {
        assert_eq!(site.ok(&format!("mmapctl events | grep -c '{event}'")), count);
    }
    site.ok("mmapctl ca cert >new.pem");
    for machine in 0..3 {
        wait("only the new CA is trusted", || {
            site.run(&format!("cmp new.pem {machine}/data/tls/ca.pem")).ok()
        });
        assert_ne!(site.ca_key(machine), old_key);
    }
    assert!(node_keys(&site).iter().all(|key| !old_node_keys.contains(key)));
    // A stolen key is useless, even with a certificate of the new CA.
    let status =
        site.ok("openssl req -x509 -key old/node.key -subj /CN=thief -CA 0/data/tls/ca.pem \
         -CAkey 0/data/tls/ca.key -addext basicConstraints=CA:FALSE -out thief.pem
         curl -s -o /dev/null -w '%{http_code}' --cacert new.pem --cert thief.pem \
         --key old/node.key https://$M0/v1/keys");
    assert_eq!(status, "401");
    for ca in ["old.pem", "new.pem"] {
        site.ok(&format!("curl -fsS --cacert {ca} https://$M1/livez"));
        site.ok(&format!(
            "cd 1/data/tls; openssl verify -x509_strict -CAfile ~/{ca} -untrusted node.pem node.pem"
        ));
    }
    let old_root = site.read("old.pem");
    assert!(
        !site.read(".config/mmapd/contexts.json").contains(old_root.lines().nth(1).expect("PEM"))
    );
    site.fails(
        "curl -fsS --cacert new.pem --cert old/node.pem --key old/node.key https://$M0/livez",
        "curl",
    );
    let join = "mmapd join --no-start --advertise $M3";
    site.fails(&format!("{join} {token}"), "revoked");
    site.ok(&format!("{join} {}", site.join_token()));
}

#[test]
fn a_removed_members_certificate_is_rejected() {
    quick_elections();
    let mut site = Site::new().bootstrap(3, "");
    site.wait_for_voters(&[1, 2, 3]);
    site.ca_key(2);
    let status = |site: &Site, name: &str| {
        site.ok(&format!(
            "cd 2/data/tls; curl -s -o /dev/null -w '%{{http_code}}' --cacert ca.pem \
             --cert {name}.pem --key {name}.key https://$M0/v1/keys"
        ))
    };
    assert_eq!(status(&site, "node"), "200");
    site.nodes[2].kill();
    site.fails("mmapctl ca rotate --timeout 2s", "waiting for members");
    // The CA's key is not enough to become a member, or the user `root`.
    for name in ["mmapd member 2", "root"] {
        site.ok(&format!("cd 2/data/tls; openssl req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 \
             -subj '/CN={name}' -CA ca.pem -CAkey ca.key -addext basicConstraints=CA:FALSE -keyout other.key -out other.pem"));
        assert_eq!(status(&site, "other"), "401");
    }
    // The rotation continues when the member returns.
    site.restart(2);
    wait("the rotation ends", || {
        (site.json("mmapctl ca status")["rotating"] == false).then_some(())
    });
    assert_eq!(status(&site, "node"), "200");

    site.ok("mmapctl member remove 3");
    wait("the certificate is rejected", || (status(&site, "node") == "401").then_some(()));
    wait("the node knows", || {
        site.ok("curl -s --cacert 0/data/tls/ca.pem https://$M2/readyz").find("removed")
    });
    site.nodes[0].signal(Signal::HUP);
    wait("the reload", || site.output(0).find("tokens="));
    assert_eq!(status(&site, "node"), "401");
    site.nodes[2].kill();
    let rejoin = "mmapd join --no-start --dir 2/data --advertise $M2";
    site.fails(&format!("{rejoin} {}", site.join_token()), "was removed");
    site.ok("rm -r 2/data/mmapd.toml 2/data/db* 2/data/log");
    site.fails(&format!("{rejoin} {}", site.printed(0, "mmapd-join-")[1]), "already used");
}

#[test]
fn a_member_accepts_a_leader_that_joined_while_it_was_down() {
    let mut site = Site::new().bootstrap(3, "");
    site.wait_for_voters(&[1, 2, 3]);
    site.nodes[2].kill();
    site.start(3, &format!("join {}", site.join_token()));
    site.wait_for_voters(&[1, 2, 3, 4]);
    site.ok("mmapctl leader --transfer 4; mmapctl put a 1");
    site.restart(2);
    assert_eq!(site.ok("mmapctl --endpoint $M2 get a"), "1");
}

#[test]
fn a_rotation_replaces_a_lost_ca_key() {
    let mut site = Site::new().bootstrap(2, "");
    site.nodes[0].kill();
    site.ok("rm 0/data/tls/ca.key");
    site.restart(0);
    site.ok("mmapctl ca rotate");
    site.start(2, &format!("join {}", site.join_token()));
    site.wait_for_voters(&[1, 2, 3]);
}

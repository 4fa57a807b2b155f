//! A voter that was stopped while the members changed.

use std::fs;

use credentials::pki::{Member, PrivateKey, Roster};
use credentials::stored::StoredRoster;

use super::recover::{RECOVER, assert_has, finding, three_machines};
use super::site::Site;
use crate::support::process::wait;
use crate::support::programs::MMAPD;
use crate::support::timing::quick_elections;
use crate::upgrade::Release;

/// Node 3, which is stopped in these tests.
const OUTDATED: usize = 2;

fn roster(site: &Site, machine: usize) -> Roster {
    let file = site.read(&format!("{machine}/data/tls/roster.json"));
    StoredRoster::decode(file.as_bytes()).expect("a roster").roster
}

fn key(site: &Site, file: &str) -> PrivateKey {
    PrivateKey::parse_all(&site.read(file)).pop().expect("a key")
}

/// Stops node 3 once it has the other two members' keys and a write.
fn stop_outdated(site: &mut Site) {
    site.ok("mmapctl --endpoint $M2 put before 1");
    site.nodes[OUTDATED].stop();
}

/// Starts the next machine, and waits until the voters are these.
fn join(site: &mut Site, voters: &[u64]) {
    site.start(site.nodes.len(), &format!("join {}", site.join_token()));
    site.wait_for_voters(voters);
    site.ok("mmapctl login");
}

fn remove(site: &mut Site, id: usize, voters: &[u64]) {
    site.ok(&format!("mmapctl member remove {id}"));
    site.nodes[id - 1].kill();
    site.wait_for_voters(voters);
}

/// Waits until node 3 has the write `meanwhile`, and takes part in another.
fn wait_for_service(site: &Site) {
    let line = "mmapctl --endpoint $M2 put after 1; mmapctl --endpoint $M2 get meanwhile";
    wait("node 3 serves", || site.run(line).ok());
}

/// Requests a path of machine 0 with the certificate in `dir`. Returns the body and the status.
fn post(site: &Site, dir: &str, path: &str, body: &str) -> String {
    site.ok(&format!(
        "curl -sS --cacert 0/data/tls/ca.pem --cert {dir}/node.pem --key {dir}/node.key \
         -w ' %{{http_code}}' --data-binary {body} https://$M0{path}"
    ))
}

/// Does what the holder of the CA's key and of `signer` can do: adds member 9 to `roster`, and
/// writes that member's credentials and the roster into `dir`.
fn forge_member(site: &Site, dir: &str, mut roster: Roster, signer: &PrivateKey) {
    let (own, url) = (PrivateKey::generate().expect("a key"), "https://127.0.0.1:1");
    roster.version += 1000;
    roster.endorse(9, own.public(), signer).expect("a signature");
    roster
        .members
        .insert(9, Member { key: own.public(), url: url.into(), token: None, next_key: None });
    roster.version += 1;
    let certificate = roster.issue(&key(site, "2/data/tls/ca.key"), 9, url, &own.public());
    fs::create_dir(site.path(dir)).expect("a directory");
    for (name, text) in [
        ("node.key", own.pem()),
        ("node.pem", certificate.expect("a certificate")),
        ("roster.json", roster.encode()),
    ] {
        fs::write(site.path(dir).join(name), text).expect("a file");
    }
}

#[test]
fn it_completes_a_quorum_after_the_cluster_grew_to_five_during_a_rotation() {
    quick_elections();
    let mut site = three_machines();
    let old_pin = site.json("mmapctl ca status")["pin"].clone();
    stop_outdated(&mut site);
    let token = &site.printed(0, "mmapd_")[0];
    site.ok(&format!(
        "curl -fsS --cacert 0/data/tls/ca.pem -H 'Authorization: Bearer {token}' -X POST \
         https://$M0/v1/cluster/ca/rotate"
    ));
    join(&mut site, &[1, 2, 3, 4]);
    join(&mut site, &[1, 2, 3, 4, 5]);
    site.ok("mmapctl put meanwhile 1");
    wait("the new members know each other", || {
        [3, 4].iter().all(|it| roster(&site, *it).members.len() == 5).then_some(())
    });
    site.nodes[..2].iter_mut().for_each(|node| node.kill());

    site.restart(OUTDATED);
    wait_for_service(&site);
    assert_has(&site.output(OUTDATED), &["adopted the roster"]);

    remove(&mut site, 1, &[2, 3, 4, 5]);
    remove(&mut site, 2, &[3, 4, 5]);
    wait("the rotation ends", || roster(&site, OUTDATED).rotation.is_none().then_some(()));
    assert_ne!(site.json("mmapctl ca status")["pin"], old_pin);
    assert_eq!(roster(&site, OUTDATED).endorsements, []);
    assert!(!site.path("2/data/tls/newer-members.json").exists());
}

#[test]
fn it_rejoins_a_leader_after_both_its_peers_and_one_successor_were_replaced() {
    quick_elections();
    let mut site = three_machines();
    stop_outdated(&mut site);
    join(&mut site, &[1, 2, 3, 4]);
    remove(&mut site, 1, &[2, 3, 4]);
    join(&mut site, &[2, 3, 4, 5]);
    remove(&mut site, 2, &[3, 4, 5]);
    // Node 3 has never heard of the member that vouches for node 6.
    join(&mut site, &[3, 4, 5, 6]);
    remove(&mut site, 4, &[3, 5, 6]);
    site.ok("mmapctl put meanwhile 1");
    wait("node 6 leads", || site.run("mmapctl leader --transfer 6").ok());

    site.restart(OUTDATED);
    wait_for_service(&site);
    site.nodes[4].kill();
    wait_for_service(&site);
}

#[test]
fn a_recovery_hears_the_members_that_replaced_its_peers_and_can_be_undone() {
    quick_elections();
    let mut site = three_machines();
    site.ca_key(OUTDATED);
    stop_outdated(&mut site);
    join(&mut site, &[1, 2, 3, 4]);
    remove(&mut site, 1, &[2, 3, 4]);
    join(&mut site, &[2, 3, 4, 5]);
    remove(&mut site, 2, &[3, 4, 5]);
    site.ok("mmapctl put meanwhile 1");
    let credentials = || site.ok("cat 2/data/tls/* | cksum");
    let before = credentials();
    let plan = || site.run("mmapd recover --dir 2/data").err();
    assert_has(&wait("the leader calls in time", plan), &["still has a quorum", "let it catch up"]);
    assert_eq!(credentials(), before);

    site.nodes[3..].iter_mut().for_each(|node| node.kill());
    site.start(OUTDATED, "recover --majority-is-lost");
    for machine in [3, 4] {
        site.nodes[machine].spawn();
        assert_eq!(site.nodes[machine].exit_code(), Some(78));
    }
    site.nodes[OUTDATED].stop();
    site.ok("rm 3/data/tls/successor 4/data/tls/successor");
    site.restart(3);
    site.restart(4);
    wait("the old cluster serves", || site.run("mmapctl --endpoint $M3 get meanwhile").ok());
    site.ok("mmapctl --endpoint $M3 member remove 3");
}

#[test]
fn a_removed_voter_with_the_ca_key_adds_no_member() {
    quick_elections();
    let mut site = three_machines();
    let offer =
        |site: &Site, dir: &str| post(site, dir, "/v1/cluster/roster", "@forged/roster.json");
    forge_member(&site, "forged", roster(&site, 2), &key(&site, "2/data/tls/node.key"));
    remove(&mut site, 3, &[1, 2]);
    wait("node 1 knows of the removal", || (roster(&site, 0).members.len() == 2).then_some(()));
    wait("a leader", || offer(&site, "forged").contains("from its leader").then_some(()));
    site.nodes[1].kill();
    wait("no leader", || (!offer(&site, "forged").contains("from its leader")).then_some(()));
    let before = roster(&site, 0);
    for sender in ["forged", "2/data/tls"] {
        assert_has(&offer(&site, sender), &["has vouched for the sender", " 409"]);
        assert_has(&post(&site, sender, "/v1/raft/vote", "x"), &[" 401"]);
    }
    site.ok("head -c 300000 /dev/zero >large");
    assert_has(&post(&site, "forged", "/v1/cluster/roster", "@large"), &[" 413"]);
    assert_has(&post(&site, "forged", "/v1/cluster/roster", "'{\"version\":'"), &[" 400"]);
    let anonymous = "curl -fsS --cacert 0/data/tls/ca.pem -d @forged/roster.json";
    site.fails(&format!("{anonymous} https://$M0/v1/cluster/roster"), "401");
    assert_eq!(roster(&site, 0), before);
    wait("a warning against the sender's roster", || {
        let outage = finding(&site, "mmapctl --endpoint $M0", "no-quorum");
        outage.observed.find("Never copy that file from a removed machine")
    });

    // The same request succeeds with the key of a member that node 1 still lists.
    forge_member(&site, "endorsed", before, &key(&site, "1/data/tls/node.key"));
    assert_eq!(post(&site, "endorsed", "/v1/cluster/roster", "@endorsed/roster.json"), "202");
    wait("node 1 adopts it", || roster(&site, 0).members.contains_key(&9).then_some(()));
}

/// Three members of the last release that stored no endorsements. Node 3 is stopped.
fn without_endorsements() -> Site {
    quick_elections();
    let mut site = Site::new();
    site.program = Release::named("0.6.0").binary();
    site = site.bootstrap(1, "");
    site.start(1, &format!("join {}", site.join_token()));
    join(&mut site, &[1, 2, 3]);
    site.ca_key(OUTDATED);
    stop_outdated(&mut site);
    site
}

/// Stops all machines, and starts these with the current release.
fn upgrade(site: &mut Site, machines: &[usize]) {
    for node in &mut site.nodes {
        if node.runs() {
            node.kill();
        }
        node.program = MMAPD.into();
    }
    machines.iter().for_each(|machine| site.restart(*machine));
}

#[test]
#[ignore = "runs released binaries: .ci/long older-upgrades"]
fn without_endorsements_a_recovery_asks_a_newer_follower_that_never_contacted_the_node() {
    let mut site = without_endorsements();
    join(&mut site, &[1, 2, 3, 4]);
    join(&mut site, &[1, 2, 3, 4, 5]);
    remove(&mut site, 2, &[1, 3, 4, 5]);
    remove(&mut site, 1, &[3, 4, 5]);
    upgrade(&mut site, &[3, 4]);
    wait("node 4 leads", || site.run("mmapctl leader --transfer 4").ok());
    assert_has(&site.ok("mmapd recover --dir 2/data"), &["start it and check"]);

    site.restart(OUTDATED);
    let follower = format!("https://{}", site.places[4].1);
    let recorded = || fs::read_to_string(site.path("2/data/tls/newer-members.json")).ok();
    wait("node 3 records the follower", || recorded()?.find(&follower));
    site.nodes[OUTDATED].stop();
    site.nodes[3].kill();
    site.fails(&format!("{RECOVER} --dir 2/data"), "first try to rejoin");
}

#[test]
#[ignore = "runs released binaries: .ci/long older-upgrades"]
fn without_endorsements_no_message_leads_to_the_outdated_member() {
    let mut site = without_endorsements();
    join(&mut site, &[1, 2, 3, 4]);
    remove(&mut site, 2, &[1, 3, 4]);
    site.ok("mmapctl put meanwhile 1");
    upgrade(&mut site, &[3, OUTDATED]);

    let [old, new] = [OUTDATED, 3].map(|it| roster(&site, it));
    assert_eq!(new.endorsements, []);
    let rejection = format!("its roster has version {}, and this node's has", old.version);
    wait("node 4 explains the 401", || site.output(3).find(&rejection));
    wait("node 3 records node 4", || site.output(OUTDATED).find("joined after this node's roster"));
    let health = site.ok("mmapctl --endpoint $M3 health || true");
    assert_has(&health, &[&rejection, "tls/roster.json"]);
    let node_4 = format!("node 4 at https://{}", site.places[3].1);
    let own = format!("Node 3 has roster version {}", old.version);
    let outage = finding(&site, "mmapctl --endpoint $M2", "no-quorum");
    assert_has(&outage.observed, &[&own, &node_4, "with roster version", "tls/roster.json"]);

    site.nodes[3].stop();
    site.fails(&format!("{RECOVER} --dir 3/data"), "print the plan there too");
    site.restart(3);
    site.nodes[OUTDATED].stop();
    site.fails(&format!("{RECOVER} --dir 2/data"), &format!("{node_4} may have newer writes"));

    // The remedy in the messages restores the quorum.
    site.ok("cp -a 2/data outdated; cp 3/data/tls/roster.json 2/data/tls");
    site.restart(OUTDATED);
    wait_for_service(&site);

    site.nodes[OUTDATED..].iter_mut().for_each(|node| node.kill());
    let warning = format!("warning   {node_4} joined after this data ends");
    site.ok("rm -r 2/data; cp -a outdated 2/data; cp 3/data/tls/roster.json 2/data/tls");
    site.ok("rm 2/data/tls/newer-members.json");
    assert_has(&site.ok("mmapd recover --dir 2/data"), &[&warning]);
    site.ok("rm -r 2/data; mv outdated 2/data");
    assert_has(&site.ok(&format!("{RECOVER} --dir 2/data")), &[&warning, "Recovered 1 key "]);
}

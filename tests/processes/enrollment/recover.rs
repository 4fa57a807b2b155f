//! `mmapd recover`.

use client::{Client, Health, HealthFinding};

use super::site::Site;
use crate::backups::continuous::{PRIVATE_KEY, PUBLIC_KEY};
use crate::support::process::{Cluster, Node, wait};
use crate::support::timing::{DEADLINE, quick_elections};

pub(super) const RECOVER: &str = "mmapd recover --majority-is-lost --no-start";
/// Lists the files of machine 2 with their checksums. Lock files name the last process.
const FILES: &str = "find 2/data -type f ! -iname '*lock' -exec cksum {} + | sort";

/// Three voters that have the CA's key.
pub(super) fn three_machines() -> Site {
    let site = Site::new().bootstrap(3, "");
    site.wait_for_voters(&[1, 2, 3]);
    assert_eq!(site.ca_key(1), site.ca_key(2));
    site
}

pub(super) fn enable_backups(site: &Site, options: &str) {
    site.ok("mmapctl settings set backup.interval=100ms");
    site.ok(&format!("mmapctl backups enable $PWD/archive {options}"));
}

/// Writes the key `order`, and waits until the archive has it. Returns the revision.
pub(super) fn archive(site: &Site, value: &str) -> u64 {
    let revision = site.json(&format!("mmapctl put order {value}"))["revision"].as_u64();
    let revision = revision.expect("a revision");
    wait("the write is archived", || {
        let status = site.run("mmapctl backups -o json").ok()?;
        let status: serde_json::Value = serde_json::from_str(&status).ok()?;
        (status["ranges"].as_array()?.last()?["to_revision"].as_u64()? >= revision)
            .then_some(revision)
    })
}

/// The findings with this name. `mmapctl` is that command with its options.
pub(super) fn findings(site: &Site, mmapctl: &str, name: &str) -> Vec<HealthFinding> {
    let health: Health = wait("a response", || {
        let text = site.ok(&format!("{mmapctl} health -o json || true"));
        serde_json::from_str(&text).ok().filter(|it: &Health| it.node.is_some())
    });
    health.findings.into_iter().filter(|it| it.name == name).collect()
}

/// Waits for a finding with this name.
pub(super) fn finding(site: &Site, mmapctl: &str, name: &str) -> HealthFinding {
    wait(name, || findings(site, mmapctl, name).pop())
}

pub(super) fn kill_all(site: &mut Site) {
    site.nodes.iter_mut().for_each(Node::kill);
}

#[track_caller]
pub(super) fn assert_has(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part:?} is not in:\n{text}");
    }
}

#[test]
fn an_untouched_client_continues_after_two_machines_are_lost() {
    let mut site = three_machines();
    enable_backups(&site, "");
    site.ok("mmapctl role set shop --prefix order; mmapctl ca cert >ca.pem");
    let urls = site.places[..3].iter().map(|(_, address)| format!("https://{address}"));
    let builder = Client::builder(urls).token(site.ok("mmapctl token create shop --role shop"));
    let builder = builder.authority_file(site.path("ca.pem")).expect("a CA");
    let client = builder.deadline(DEADLINE).build().expect("a client");
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let put = |key: &'static str| runtime.block_on(async { client.put(key, "old").await });
    put("order").expect("a write");
    assert_eq!(site.ok("mmapctl --endpoint $M2 get order"), "old");

    // The survivor misses a write that the archive has.
    site.nodes[2].kill();
    archive(&site, "new");
    site.fails(&format!("{RECOVER} --dir 2/data"), "still has a quorum");
    kill_all(&mut site);
    site.ok("rm -r 0 1; cp 2/data/db.mmapd old.db");

    let files = site.ok(FILES);
    let plan = site.ok("mmapd recover --dir 2/data");
    assert_has(&plan, &["source    the archive", "node 1 at", "CA        kept", "Nothing was"]);
    let backup = site.ok("mmapd backup file --dir 2/data --majority-is-lost 2>&1");
    assert_has(&backup, &["is newer than this backup", "`mmapd recover`"]);
    site.ok("mv archive unmounted");
    site.fails(&format!("{RECOVER} --dir 2/data"), "--without-archive");
    for (options, source) in [("--without-archive", "survivor"), ("--from unmounted", "archive")] {
        let plan = site.ok(&format!("mmapd recover --dir 2/data {options}"));
        assert_has(&plan, &[&format!("source    the {source}")]);
    }
    site.ok("mv unmounted archive");
    assert_eq!(site.ok(FILES), files);

    std::thread::scope(|scope| {
        scope.spawn(|| wait("the client writes again", || put("order/2").ok()));
        site.start(2, "recover --majority-is-lost");
    });
    let order = runtime.block_on(async { client.get("order").await }).expect("a read");
    assert_eq!(order.expect("the key").value, "new");
    site.ok("cmp old.db 2/data/quarantine/recovered-*/db.mmapd; cmp ca.pem 2/data/tls/ca.pem");
    site.ok("mmapd backup old --majority-is-lost --dir 2/data/quarantine/recovered-*");
    assert_has(&site.ok("mmapd restore old --dir temp; mmapd export --dir temp"), &["old"]);
    site.fails("mmapd export old.db none", "none has no log");

    for (machine, token) in site.printed(2, "mmapd-join-").iter().enumerate() {
        site.start(machine, &format!("join {token}"));
    }
    site.wait_for_voters(&[3, 4, 5]);
    archive(&site, "resumed");
    site.nodes[2].kill();
    put("order").expect("a write through a new machine");
}

#[test]
fn lost_machines_that_return_stop_when_they_meet_the_successor() {
    let mut site = three_machines();
    site.ok("mmapctl put order old; mmapctl --endpoint $M2 get order");
    site.fails(&format!("{RECOVER} --dir 2/data"), "a node is running");
    site.nodes[0].kill();
    site.nodes[2].kill();
    site.fails(&format!("{RECOVER} --dir 2/data"), "still has a quorum");
    site.nodes[1].kill();
    site.ok("cp -a 1/data copy");
    site.fails(&format!("{RECOVER} --dir copy"), "files of another directory");
    site.ok(&format!("{RECOVER} --config 2/data/mmapd.toml"));

    // The majority was only cut off.
    site.restart(0);
    site.restart(1);
    wait("the old cluster serves", || site.run("mmapctl --endpoint $M0 put order split").ok());
    site.start(2, "recover --majority-is-lost");
    assert_has(&site.output(2), &["already recovered"]);
    for machine in [0, 1] {
        assert_eq!(site.nodes[machine].exit_code(), Some(78));
        assert_has(&site.output(machine), &["its successor responded at"]);
    }
    assert_has(&(site.output(0) + &site.output(1)), &["has the committed entries"]);
    assert_eq!(site.ok("mmapctl --endpoint $M2 get order"), "old");

    // A machine that was off neither starts nor creates another successor, even after a rotation.
    site.ok("mmapctl ca rotate; rm -r 1/data; mv copy 1/data");
    site.fails(&format!("{RECOVER} --dir 1/data"), "this cluster's successor");
    let starts = |site: &Site| [0, 1].map(|it| site.output(it).matches(" serving ").count());
    let before = starts(&site);
    site.nodes[1].spawn();
    assert_eq!(site.nodes[1].exit_code(), Some(78));

    // They stay stopped while the successor is down, and keep their writes.
    site.nodes[2].kill();
    site.nodes[0].spawn();
    assert_eq!(site.nodes[0].exit_code(), Some(78));
    assert_eq!(starts(&site), before);
    let output = site.output(0);
    let command = |start| output.split('`').rfind(|it| it.starts_with(start)).unwrap();
    site.ok(command("mmapd backup"));
    site.ok(command("mmapd restore"));
    assert_has(&site.ok(command("mmapd export")), &["split"]);
}

#[test]
fn a_total_loss_is_recovered_from_the_archive_and_the_saved_ca() {
    let mut site = Site::new().bootstrap(1, "");
    enable_backups(&site, &format!("--encrypt-to {PUBLIC_KEY}"));
    archive(&site, "first");
    let old = site.ok("mmapctl cluster id");
    site.ok(&format!("umask 077; echo {PRIVATE_KEY} >age.key; cp -a 0/data/tls saved"));
    let elsewhere =
        format!("{RECOVER} --dir new --advertise $M1 --identity age.key --from archive");
    site.fails(&elsewhere, "is running");
    kill_all(&mut site);
    site.ok("rm -r 0; mkdir other; cp saved/node.key other/ca.key");

    for (command, cause) in [
        (format!("{RECOVER} --dir new --from archive"), "--advertise"),
        (format!("{RECOVER} --dir new --advertise $M1"), "--from URL"),
        (elsewhere.replace("--identity age.key", ""), "--identity"),
        (format!("{elsewhere} --ca-dir other"), "belongs to another cluster"),
        (format!("{elsewhere} --ca-dir archive"), "a voter's tls directory"),
    ] {
        site.fails(&command, cause);
    }
    assert_has(&site.ok(&elsewhere.replace("--majority-is-lost", "")), &["CA        new"]);
    assert!(!site.path("new").exists(), "{}", site.ok("find new"));

    let recover = "recover --majority-is-lost --from ../archive --identity ../age.key";
    site.start(0, &format!("{recover} --ca-dir ../saved"));
    assert_eq!(site.ok("mmapctl get order"), "first");
    archive(&site, "second");
    site.fails("mmapctl backups verify", "--identity");

    // The second loss includes the CA's key.
    kill_all(&mut site);
    site.fails(&format!("{elsewhere}/{old}"), "already has a successor");
    site.start(1, recover);
    assert_has(&site.output(1), &["--ca-pin"]);
    site.ok("! cmp -s saved/ca.pem 1/data/tls/ca.pem");
    assert_has(&site.output(1), &["Recovered 1 key", "Continuous backups resume"]);
    kill_all(&mut site);
    assert_has(&site.ok("mmapd export --dir 1/data"), &["second"]);
}

#[test]
fn an_interrupted_recovery_continues_with_its_choice_of_ca() {
    let mut site = Site::new().bootstrap(1, "");
    let token = site.printed(0, "mmapd_").remove(0);
    site.ok("mmapctl put order old; cp -a 0/data/tls saved");
    kill_all(&mut site);

    // The command fails after it has replaced the data and the keys.
    site.ok("cd 0/data/tls; rm node.pem; mkdir node.pem");
    site.fails(&format!("{RECOVER} --dir 0/data --new-ca"), "repeat the command");
    site.ok("rmdir 0/data/tls/node.pem");
    site.fails("mmapd --config 0/data/mmapd.toml", "was interrupted");
    site.start(0, "recover --majority-is-lost");

    let get = format!("curl -fsS --oauth2-bearer {token} https://$M0/v1/keys/order --cacert");
    assert_eq!(site.ok(&format!("{get} 0/data/tls/ca.pem")), "old");
    site.fails(&format!("{get} saved/ca.pem"), "certificate");
    site.ok("cmp saved/ca.key 0/data/quarantine/credentials-*/ca.key");
    assert_eq!(site.ok("ls -d 0/data/quarantine/recovered-*").lines().count(), 1);
}

#[test]
fn a_survivor_with_another_history_than_the_archive_is_refused() {
    let mut site = Site::new().bootstrap(1, "");
    enable_backups(&site, "");
    kill_all(&mut site);
    site.ok("mkdir image; cp -a 0/data archive image");
    site.restart(0);
    archive(&site, "original");
    kill_all(&mut site);
    site.ok("mv archive original; rm -r 0/data; mv image/data 0; mv image/archive .");
    site.restart(0);
    site.ok("mmapctl put order copy");
    kill_all(&mut site);
    site.fails(&format!("{RECOVER} --dir 0/data --from original"), "two histories");
    assert_has(&site.ok("mmapd recover --dir 0/data"), &["source    the survivor"]);
}

#[test]
fn a_hand_configured_cluster_is_recovered_on_its_newest_survivor() {
    quick_elections();
    let site = Site::new();
    let mut cluster = Cluster::start(4, "");
    let put = |node: &Node, key| {
        wait("a write", || node.client().put(key, "1").ok().filter(|it| it.status < 300));
        wait("a read", || node.client().read(key).ok().filter(|it| it.status == 200));
    };
    put(&cluster.nodes[0], "early");
    cluster.nodes[0].kill();
    put(&cluster.nodes[1], "late");
    cluster.nodes[2..].iter_mut().for_each(Node::kill);
    wait("the quorum is lost", || cluster.nodes[1].status()?["leader"].is_null().then_some(()));
    let behind = cluster.nodes[0].dir.display();
    site.fails(&format!("cd {behind}; {RECOVER} --config node.toml"), "may have newer writes");

    let newest = &mut cluster.nodes[1];
    newest.kill();
    let args = ["recover", "--majority-is-lost", "--config", "node.toml"];
    let mut node = Node::new(newest.id, newest.port, &newest.dir, &args);
    node.start();
    assert_eq!(node.client().read("late").expect("a response").text(), "1");
    node.stop();

    // The old list of members does not keep the node from its new cluster.
    newest.start();
    put(newest, "after");
}

#[test]
fn root_leaves_only_files_of_the_directory_owner() {
    let is_root = rustix::process::geteuid().is_root().then_some(());
    let Some(()) = crate::harness::skip::require("root", is_root.ok_or("chown needs root".into()))
    else {
        return;
    };
    let mut site = Site::new().bootstrap(1, "");
    enable_backups(&site, "");
    archive(&site, "old");
    kill_all(&mut site);
    site.ok("mkdir empty; chown -R 4242:4242 0/data archive empty");
    site.ok(&format!("{RECOVER} --dir empty/data --advertise $M1 --from archive"));
    site.start(0, "recover --majority-is-lost");
    archive(&site, "new");
    site.nodes[0].stop();
    assert_eq!(site.ok("find 0/data archive empty ! -uid 4242 ! -name '*.part'"), "");
}

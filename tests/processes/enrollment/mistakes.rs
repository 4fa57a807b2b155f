//! A failed `init`, `join` or `restore` changes nothing, and secrets stay out of logs and arguments.

use super::site::Site;
use crate::harness::net::Net;
use crate::harness::skip::require;
use crate::support::process::wait;

/// Lists the files and directories with their checksums, except for what running nodes write.
fn snapshot(site: &Site, running: &str) -> String {
    site.ok(&format!(
        "find . \\( -path './[{running}]/data/log' -o -path './[{running}]/data/db.*' \
         -o -name stderr.log \\) -prune -o -type f -exec cksum {{}} + -o -print | sort"
    ))
}

/// The members' addresses and the unused join tokens.
fn membership(site: &Site) -> String {
    site.ok("mmapctl cluster | grep -o 'https://[^ ]*'; mmapctl join-token list")
}

#[test]
fn a_failed_init_or_restore_leaves_nothing_behind() {
    let mut site = Site::new().bootstrap(1, "");
    site.ok(r#"mmapctl save backup; head -c 300 backup >torn; mkdir empty; echo nonsense >bad.toml
               printf '[log]\naudit = "missing/audit.log"' >audit.toml
               printf '[http]\nprobe_listen = "%s"' $M0 >probes.toml
               printf '[storage]\ndb = "backup/db"' >storage.toml"#);
    let before = snapshot(&site, "0");
    for dir in ["new/node", "empty"] {
        for (command, cause) in [
            ("init --advertise $M0", "cannot listen"),
            ("init --advertise $M1 --config bad.toml", "bad.toml"),
            ("init --advertise $M1 --config audit.toml", "log.audit"),
            ("init --advertise $M1 --config probes.toml", "http.probe_listen"),
            ("init --advertise $M1 --config storage.toml", "backup"),
            ("init --advertise $M1 --admin-token-file missing/token", "--admin-token-file"),
            ("init --advertise $M1 --admin-token-file token >/dev/full", "standard output"),
            ("init --advertise $M1 --admin-token-file bad.toml >/dev/full", "standard output"),
            ("restore torn", "nothing was restored"),
            ("restore --from missing", "nothing was restored"),
            ("import bad.toml", "nothing was imported"),
        ] {
            site.fails(&format!("timeout 60 mmapd {command} --dir {dir}"), cause);
            assert_eq!(snapshot(&site, "0"), before, "{command}");
        }
    }
    site.fails("mmapd restore backup --dir 0/data", "belongs to an existing node");
    site.fails("mmapd init --dir 0/data --advertise $M0 --listen $M1", "a node is running");
    assert_eq!(snapshot(&site, "0"), before);

    // The offline commands read the directory that they are given, also if it was moved.
    site.ok("mmapctl put color blue");
    site.fails("mmapd check --dir 0/data", "stop the other process");
    site.nodes[0].kill();
    site.ok("mv 0/data moved; mmapd backup offline --dir moved; mmapd restore offline --dir copy");
    for dir in ["moved", "copy"] {
        assert!(site.ok(&format!("mmapd export --dir {dir}")).contains("blue"));
        assert!(site.ok(&format!("mmapd check --dir {dir}")).contains("Clean"));
    }

    // Settings must not lead `init` past restored data, nor its token into the node's own files.
    site.ok(r#"printf '[storage]\ndb = "big/db"' >big.toml"#);
    site.fails("mmapd init --dir copy --advertise $M1 --config big.toml", "the same --config");
    let init = "mmapd init --dir copy --advertise $M1 --admin-token-file copy/tls/ca.key";
    site.fails(init, "a file of the node");
}

#[test]
fn a_failed_join_changes_neither_the_directory_nor_the_cluster() {
    let mut site = Site::new().bootstrap(2, "");
    let [used, token] = &site.printed(0, "mmapd-join-")[..] else { panic!("two join commands") };
    site.ok(r#"printf '[log]\naudit = "missing/audit.log"' >audit.toml"#);
    // Another cluster's node listens at the third address.
    site.start(2, "init");
    wait("the learner has its data", || site.run("mmapctl --endpoint $M1 put a 1").ok());
    let before = (snapshot(&site, "012"), membership(&site));
    let closed = format!("cannot reach the new node at {}: Connection refused", site.places[4].1);
    for (options, cause) in [
        (format!("{used} --dir new/node --advertise $M3"), "already used"),
        (format!("{token} --dir 0/data --advertise $M3"), "a node is running"),
        (format!("{token} --dir 1/data --advertise $M3"), "a node is running"),
        (format!("{token} --advertise $M3 --listen $M0"), "cannot listen"),
        (format!("{token} --advertise $M3 --config audit.toml"), "log.audit"),
        (format!("{token} --advertise $M3 --replace 1"), "still running"),
        (format!("{token} --advertise $M4 --listen $M3"), &closed),
        (format!("{token} --advertise $M4 --listen $M3 --no-start --require-reachable"), &closed),
        (format!("{token} --advertise $M3 --replace 1 --no-start"), "still running"),
        (format!("{token} --advertise $M2 --listen $M3"), "another server responds there"),
    ] {
        site.fails(&format!("timeout 60 mmapd join {options}"), cause);
        assert_eq!((snapshot(&site, "012"), membership(&site)), before, "{cause}");
    }

    // A clone of a running member.
    site.ok(r#"cp -a 1/data clone; sed -i "s|$PWD/1/data|$PWD/clone|" clone/mmapd.toml"#);
    let before = (snapshot(&site, "012"), membership(&site));
    let address = site.places[1].1.to_string();
    site.fails(&format!("mmapd join {token} --no-start --dir clone --advertise $M3"), &address);
    assert_eq!((snapshot(&site, "012"), membership(&site)), before);
    site.ok("rm -r clone");

    let unchecked = format!("mmapd join {token} --dir 3 --advertise $M4 --listen $M3 --no-start");
    assert!(site.ok(&format!("{unchecked} --no-check")).starts_with("Set up node 3"));

    // A stopped member is not moved to another cluster, nor does `init` start its data.
    site.nodes[1].kill();
    site.nodes[0].kill();
    let other = &site.printed(2, "mmapd-join-")[0];
    site.ok("rm 0/data/mmapd.toml");
    let before = snapshot(&site, "2");
    site.fails(&format!("mmapd join {other} --dir 1/data --advertise $M1"), "another cluster");
    site.fails("mmapd init --dir 0/data --advertise $M0", "an existing cluster");
    assert_eq!(snapshot(&site, "2"), before);
}

#[test]
fn join_without_start_warns_if_the_node_is_not_reachable_yet() {
    let mut site = Site::new().bootstrap(1, "");
    let join = format!("join {}", site.join_token());
    let options = "--no-start --dir 1/data --advertise $M1 --listen $M2";
    let joined = site.ok(&format!("mmapd {join} {options} 2>warnings"));
    assert!(joined.starts_with("Joined") && joined.ends_with("as node 2."), "{joined}");
    let warnings = site.read("warnings");
    assert!(warnings.contains("warning: member 1 cannot reach the new node"), "{warnings}");

    site.start(1, &format!("{join} --listen {}", site.places[1].1));
    site.login(0);
    wait("the learner has its data", || site.run("mmapctl --endpoint $M1 put a 1").ok());
}

#[test]
fn every_member_must_reach_the_new_node() {
    let Some(mut net) = require("netns", Net::new(3)) else { return };
    std::thread::scope(|scope| {
        scope.spawn(|| {
            net.enter();
            let mut site = Site::in_network(&net).bootstrap(2, "");
            site.ok("mmapctl --endpoint $M1 put a 1");
            let token = &site.printed(0, "mmapd-join-")[1];
            let (space, address) = &net.places()[2];
            let join = format!("ip netns exec {space} mmapd join {token} --no-start --require-reachable --advertise");
            let before = membership(&site);
            site.fails(&format!("{join} typo.invalid"), "the new node at typo.invalid:3001");
            net.cut(1, 2);
            site.fails(
                &format!("{join} $M2"),
                &format!("member 2 cannot reach the new node at {address}: the connection timed"),
            );
            assert_eq!(membership(&site), before);
            assert!(!site.path("data").exists());
            net.heal();
            // The kernel remembers for a moment that the address did not resolve.
            wait("a successful join", || site.run(&format!("{join} $M2 --dir 2/data")).ok());
            site.start(2, &format!("join {token}"));
            site.wait_for_voters(&[1, 2, 3]);
        });
    });
}

#[test]
fn tokens_can_stay_out_of_the_output_and_the_arguments() {
    let mut site = Site::new();
    site.start(0, "init --admin-token-file ../admin.token");
    site.ok("test $(stat -c %a admin.token) = 600");
    let output = site.output(0);
    let login = output.lines().find(|line| line.contains("mmapctl login")).expect("a command");
    site.ok(&format!("cd 0; {login}"));
    assert_eq!(site.ok("mmapctl join-token list").lines().count(), 1, "only the heading");

    let join = "mmapd join --no-start --dir 2/data --advertise $M2";
    site.fails(join, "no join token");
    site.fails(&format!("{join} --token-file missing"), "--token-file: missing");
    site.fails(&format!("{join} --token-file admin.token"), "in admin.token is incomplete");
    site.fails(&format!("MMAPD_JOIN_TOKEN=x {join}"), "in MMAPD_JOIN_TOKEN is incomplete");
    site.ok(r"printf '\357\273\277%s\r\n' $(mmapctl join-token create) >join.token");
    site.start(1, "join --token-file ../join.token");
    let joined = site.ok(&format!("MMAPD_JOIN_TOKEN=$(mmapctl join-token create) {join} 2>&1"));
    assert!(joined.starts_with("Joined") && joined.ends_with("as node 3."), "{joined}");
    let check = "MMAPD_JOIN_TOKEN=x mmapd --config 2/data/mmapd.toml --check-config 2>&1";
    assert!(!site.ok(check).contains("MMAPD_JOIN_TOKEN"));

    // A repeated `init` keeps the file.
    let token = site.read("admin.token");
    site.nodes[0].kill();
    site.restart(0);
    assert_eq!(site.read("admin.token"), token);
    for machine in [0, 1] {
        assert!(!site.output(machine).lines().any(credentials::auth::is_secret));
    }
}

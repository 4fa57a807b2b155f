//! `mmapd init`, `mmapd join` and `mmapctl login`.

mod certificates;
mod clients;
mod contexts;
mod copies;
mod extra_hosts;
mod files;
mod mistakes;
mod moves;
mod outdated_roster;
mod recover;
mod recover_points;
mod recover_splits;
mod saved_files;
mod site;
mod threads;
mod wrong_clocks;

use api::enrollment::JoinToken;

use crate::harness::net::Net;
use crate::harness::skip::require;
use crate::support::jwt;
use crate::support::process::wait;
use crate::support::timing::no_pauses;
use site::Site;

#[test]
fn six_commands_create_a_secure_cluster_and_one_replaces_a_machine() {
    let Some(net) = require("netns", Net::new(3)) else { return };
    std::thread::scope(|scope| {
        scope.spawn(|| {
            net.enter();
            let mut site = Site::in_network(&net).bootstrap(3, "");
            site.ok("mmapctl role set payments --prefix payments/");
            let team = site.ok("mmapctl token create payments --role payments");

            site.wait_for_voters(&[1, 2, 3]);
            site.ok(&format!("mmapctl --token {team} put payments/a 1"));
            for command in ["put other 1", "join-token create", "join-token list", "ca rotate"] {
                site.fails(&format!("mmapctl --token {team} {command}"), "permission");
            }
            site.fails(
                "curl -fsS --cacert 0/data/tls/ca.pem https://$M1/v1/keys/payments/a",
                "401",
            );

            // The first machine is replaced by an empty one at the same address.
            assert_eq!(site.ca_key(1), site.ca_key(0));
            site.nodes[0].kill();
            site.ok("rm -r 0");
            site.start(0, &format!("join {} --replace 1", site.join_token()));
            site.wait_for_voters(&[2, 3, 4]);
            site.nodes[1].kill();
            assert_eq!(site.ok("mmapctl --endpoint $M0 get payments/a"), "1");
        });
    });
}

#[test]
fn a_join_token_works_once_and_survives_mistakes() {
    let mut site = Site::new();
    site.ok(r#"printf '[log]\naudit = "audit.log"' >audit.toml"#);
    site = site.bootstrap(2, "--config ../audit.toml");
    let [used, token] = &site.printed(0, "mmapd-join-")[..] else { panic!("two join commands") };
    let join = |token: &str| format!("mmapd join --no-start --dir 2/data --advertise $M2 {token}");
    let expired = site.ok("mmapctl join-token create --ttl 1ms");
    let revoked = site.json("mmapctl join-token create");
    site.ok(&format!("mmapctl join-token revoke {}", revoked["id"]));
    for invalid in [used, &expired, &revoked["token"].to_string()] {
        site.fails(&join(invalid), "expired, revoked or already used");
    }

    site.ok("mmapctl role set ops --verbs operate,observe");
    let ops = site.ok("mmapctl token create ops --role ops");
    site.fails(&format!("mmapctl --token {ops} join-token create"), "needs all permissions");
    assert_eq!(site.ok(&format!("mmapctl --token {ops} join-token list")).lines().count(), 2);
    site.fails("mmapctl join-token create --ttl 31d", "30d");
    site.fails(&format!("mmapctl join-token revoke {token}"), "not shown");

    let other_ca = JoinToken { pin: [7; 32], ..JoinToken::parse(token).expect("a token") };
    site.fails(&join(&other_ca.encode()), "does not match the pin");
    site.fails(&join(&token[..token.len() - 4]), "incomplete");
    for (mistake, cause) in [
        ("--replace 1", "still running"),
        ("--replace 2", "still running"),
        ("--replace 9", "no other member 9"),
        ("--listen $M0", "cannot listen"),
        (token, "looks like a key or token"),
    ] {
        site.fails(&format!("{} {mistake}", join(token)), cause);
    }
    site.fails(&join(token).replace("$M2", "$M1 --listen $M2"), "--replace 2");

    // The command is interrupted before it can save the response.
    assert!(site.ok(&join(token)).ends_with("as node 3."));
    site.ok("cd 2/data; rm mmapd.toml tls/*.pem tls/roster.json");
    site.start(2, &format!("join {token}"));
    site.wait_for_voters(&[1, 2, 3]);
    wait("the audit log", || site.read("0/audit.log").find("with join token"));
    assert!(!site.read("0/audit.log").lines().any(credentials::auth::is_secret));

    // A member moves to another address.
    site.nodes[2].kill();
    site.places.swap(2, 3);
    site.fails(&join(token), "to move it");
    site.start(2, &format!("join {}", site.join_token()));
    site.ok("mmapctl login; mmapctl --endpoint $M2 put a 1");
    site.wait_for_voters(&[1, 2, 3]);

    // Without its config file, a member's data is neither reinitialized nor reused.
    let rejoin = format!("join {}", site.join_token());
    site.nodes[0].kill();
    site.ok("rm 0/data/mmapd.toml; cp -r 0/data/tls before");
    for command in ["init", &rejoin] {
        site.fails(
            &format!("mmapd {command} --no-start --dir 0/data --advertise $M0"),
            "an empty directory",
        );
    }
    site.ok("diff -r before 0/data/tls");
}

#[test]
fn a_join_token_ends_with_the_access_of_its_creator() {
    no_pauses();
    let mut site = Site::new();
    site.ok(r#"printf '[auth]\ntokens = "../tokens.toml"' >tokens.conf"#);
    site.ok(r#"printf '[[roles]]\nname = "all"\nrights = [{ verbs = [%s] }]\n' \
               '"read", "write", "lease", "lock", "observe", "operate"' >roles.toml
               printf '[[tokens]]\nname = "file"\nroles = ["all"]\nsha256 = "%s"\n' \
               $(printf from-file | sha256sum | cut -c-64) | cat roles.toml - >tokens.toml"#);
    site = site.bootstrap(1, "--config ../tokens.conf");
    let join = |token: &str| format!("mmapd join --no-start --dir 1/data --advertise $M1 {token}");
    let create = |creator: &str| site.ok(&format!("mmapctl --token {creator} join-token create"));
    let count = || site.ok("mmapctl join-token list").lines().count() - 1;
    let log_in = "echo secret | mmapctl user login ann";
    let add_user = "echo secret | mmapctl user create ann --role root";
    let add_token = "mmapctl token create ops --role root";
    for (credentials, end) in [
        (add_token.to_owned(), format!("mmapctl token revoke ops; {add_token}")),
        (
            format!("{add_user} >/dev/null; {log_in}"),
            format!("mmapctl user delete ann; {add_user}"),
        ),
        (
            "mmapctl role set all --verbs read,write,lease,lock,observe,operate --all >/dev/null
             mmapctl token create weak --role all"
                .into(),
            "mmapctl role set all --verbs observe,operate".into(),
        ),
        (
            format!(
                "echo '{}' >keys.json
                 mmapctl auth issuer set ci --iss {} --audience mmapd --keys keys.json >/dev/null
                 mmapctl auth binding set first --issuer ci --claim /sub=job >/dev/null
                 mmapctl auth binding set second --issuer ci --claim /sub=job --role root >/dev/null
                 echo {}",
                jwt::key_set(&testing::jwt::SIGNERS),
                jwt::ISS,
                jwt::token(serde_json::json!({}))
            ),
            "mmapctl auth binding del second".into(),
        ),
    ] {
        let token = create(&site.ok(&credentials));
        assert_eq!(count(), 3, "{credentials}");
        site.ok(&end);
        assert_eq!(count(), 2, "{end}");
        site.fails(&join(&token), "its creator lost access");
    }

    let expiring = create(&site.ok("mmapctl token create brief --role root --ttl 2s"));
    let from_file = create("from-file");
    wait("the creator expires", || (count() == 3).then_some(()));
    site.ok("cp roles.toml tokens.toml");
    site.nodes[0].signal(rustix::process::Signal::HUP);
    wait("the reload", || (count() == 2).then_some(()));
    let successor = site.ok("mmapctl token create successor --role root");
    let valid = create(&successor);
    site.ok("mmapctl token revoke admin");
    for token in [&expiring, &from_file, &site.printed(0, "mmapd-join-")[0]] {
        site.fails(&join(token), "its creator lost access");
    }
    site.ok(&join(&valid));
}

#[test]
fn init_can_be_repeated_and_gives_a_restored_cluster_a_new_ca() {
    let site = Site::new();
    site.fails("mmapd init --no-start --dir 0/data --advertise $M0 >/dev/full", "standard output");
    let mut site = site.bootstrap(1, "");
    site.ok("mmapctl put a 1");
    site.nodes[0].kill();
    site.restart(0);
    assert_eq!(site.printed(0, "mmapd_").len(), 1, "the admin token is shown once");
    site.ok("mmapctl save backup");
    let key = site.ca_key(0);
    let search = format!("grep -rlF -e {} .", key.lines().nth(2).expect("a key"));
    assert_eq!(site.ok(&search), "./0/data/tls/ca.key");
    assert_eq!(site.ok("stat -c %a 0/data/tls/*.key .config/mmapd/* | uniq"), "600");

    site.ok("mmapd restore backup --dir 1/data");
    site.start(1, "init");
    assert_ne!(site.ca_key(1), key);
    site.start(2, &format!("join {}", site.printed(1, "mmapd-join-")[0]));
    site.login(1);
    assert_eq!(site.ok("mmapctl --endpoint $M2 get a"), "1");

    // There are two contexts now, and each applies only to its own endpoints.
    site.ok("mmapctl put a 2");
    assert_eq!(site.ok("mmapctl --context $M0 get a"), "1");
    site.fails("mmapctl --endpoint https://$M0 get a", "unknown CA");
    site.fails("mmapctl --context $M0 --endpoint $M1 get a", "outside of context");
    site.fails("mmapctl login --token wrong", "valid token");
    site.fails("mmapctl context use other", "no such context");
    assert_eq!(site.ok("mmapctl get a"), "2");
    assert_eq!(site.ok("mmapctl context use $M0; mmapctl context delete $M1; mmapctl get a"), "1");
    let list = site.ok("mmapctl context list");
    assert!(list.lines().count() == 2 && !list.contains("mmapd_"), "{list}");
}

/// Uses a private mount namespace. `systemctl` is a stand-in that records its arguments, and the
/// test itself runs the drop-in's command as the service user.
#[test]
fn init_and_join_prepare_the_systemd_service() {
    let site = Site::new();
    let Some(_) = require("mount", site.run("unshare -m mount -t tmpfs tmpfs /var/lib")) else {
        return;
    };
    let site = site.bootstrap(1, "");
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/processes/enrollment/systemd.sh");
    site.ok("mmapctl join-token create >join.token");
    for command in ["init", "init --admin-token-file admin.token", "join --token-file join.token"] {
        let output = site.ok(&format!("sh {script} $M1 {command}"));
        assert!(output.ends_with("daemon-reload\nenable --now mmapd.service\nok"), "{output}");
        assert_eq!(output.contains("--systemd --advertise HOST"), command.starts_with("init"));
        assert_eq!(output.lines().any(credentials::auth::is_secret), command == "init", "{output}");
    }
    assert_eq!(site.ok("stat -c %a:%u admin.token; cut -c-6 admin.token"), "600:0\nmmapd_");
}

//! What the holder of a limited token is told.

use credentials::auth::Hash;

use super::support::process::Cluster;
use super::{Ctl, FAILURE, text};

#[test]
fn a_limited_token_learns_which_permission_it_lacks() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("tokens.toml");
    let entry = |name: &str, prefix: &str| {
        let hash = Hash::of(name.as_bytes());
        format!(
            "[[tokens]]\nname = '{name}'\nsha256 = '{hash}'\nroles = ['{name}']\nowner = 'team'\n\
             [[roles]]\nname = '{name}'\n\
             rights = [{{ verbs = ['read', 'write'], prefix = '{prefix}' }}, {{ verbs = ['lease'] }}]\n"
        )
    };
    std::fs::write(&file, entry("ci", "app/") + &entry("admin", "")).expect("a file");
    let cluster = Cluster::start(1, &format!("[auth]\ntokens = {file:?}\n"));
    let ctl = Ctl::of(&cluster);
    ctl.says(&["--token=admin", "lease", "grant", "1h", "--id=7"]);
    ctl.says(&["--token=admin", "put", "hidden", "x", "--lease=7"]);
    for (args, want) in [
        (&["get", "app"][..], r#"read permission on key "app""#),
        (&["put", "a\"\x1b\n", "x"], r#"write permission on key "a\"\u{1b}\n""#),
        (&["ls", "pay/"], r#"read permission on prefix "pay/""#),
        (&["del", "--range", "a", "c"], r#"write permission on the keys from "a" to "c""#),
        (&["lock", "show", "jobs"], r#"lock permission on lock "jobs""#),
        (&["lease", "revoke", "7"], "write permission on a key attached to lease 7"),
        (&["status"], "observe permission"),
    ] {
        let done = ctl.run(&[&["--token=ci"], args].concat());
        let why = text(&done.stderr);
        assert_eq!(done.status.code(), FAILURE, "{why}");
        assert!(why.contains(&format!("token \"ci\" has no {want}")), "{why}");
        assert!(why.contains("whoami") && !why.contains("hidden"), "{why}");
    }
    for (token, state) in [("ci", "forbidden"), ("wrong", "unauthenticated")] {
        let table = text(&ctl.run(&["--token", token, "status"]).stdout);
        assert!(table.contains(state), "{table}");
    }
    assert_eq!(
        ctl.says(&["--token=ci", "whoami"]),
        "token \"ci\"\nPERMISSIONS  SCOPE\nread,write   prefix \"app/\"\nlease        all\n"
    );
    assert_eq!(ctl.json(&["--token=ci", "whoami"])["rights"][0]["prefix"], "app/");
}

#[test]
fn wildcards_and_accounts_without_a_role_get_a_warning() {
    let cluster = Cluster::start(1, "");
    let ctl = Ctl::of(&cluster);
    let wildcard = "not a wildcard; the prefix \"pay/\" covers";
    for (line, warning) in [
        ("role set pay --prefix pay/", ""),
        ("role set pay --prefix a/ --prefix pay/*", wildcard),
        ("role grant pay --exact pay/*", wildcard),
        ("role grant pay --prefix *", "not a wildcard\n"),
        ("role revoke pay --prefix *", ""),
        ("token create ci --role pay", ""),
        ("token create idle -o json", "`mmapctl token update --grant ROLE -- idle`"),
        ("token update --grant pay -- idle", ""),
        ("token update ci --revoke pay", "token \"ci\" has no role"),
        ("user create app", "user \"app\" has no role"),
        ("user update --grant pay -- app", ""),
        ("user update app --revoke pay", "user \"app\" has no role"),
    ] {
        let input = if line.starts_with("user create") { "password" } else { "" };
        let done = ctl.with_input(&line.split(' ').collect::<Vec<_>>(), input.as_bytes());
        let said = text(&done.stderr);
        assert!(done.status.success() && said.contains(warning), "{line}: {said}");
        assert_eq!(said.is_empty(), warning.is_empty(), "{line}: {said}");
        assert!(!text(&done.stdout).contains("warning"), "{line}");
    }
}

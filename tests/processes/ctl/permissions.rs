//! What the holder of a limited token is told.

use mmapd::auth::Hash;

use super::support::process::Cluster;
use super::{Ctl, FAILURE, text};

#[test]
fn a_limited_token_learns_which_permission_it_lacks() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("tokens.toml");
    let entry = |name: &str, prefix: &str| {
        let hash = Hash::of(name.as_bytes());
        format!(
            "[[tokens]]\nname = '{name}'\nsha256 = '{hash}'\nroles = ['{name}']\n\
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

//! `mmapctl auth apply`.

use std::fs;

use serde_json::{Value as Json, json};

use super::support::jwt;
use super::support::process::Cluster;
use super::terminal::on_terminal;
use super::{Ctl, USAGE, text};

fn document(names: &[(&str, &str)]) -> Json {
    let issuer = json!({
        "iss_from": "token", "audience": "mmapd", "keys": jwt::fixed_issuer()["keys"]
    });
    let mut document = json!({"issuers": {"ci": issuer}});
    for (name, subject) in names {
        let right = json!({"verbs": ["write"], "prefix": format!("{subject}/")});
        document["roles"][name] = json!({"rights": [right]});
        document["bindings"][name] = jwt::binding(subject, name);
    }
    document
}

#[test]
fn auth_apply_grants_revokes_and_leaves_other_names_alone() {
    let mut cluster = Cluster::new(1, "");
    cluster.start_all();
    let ctl = Ctl::of(&cluster);
    let admin = ctl.says(&["token", "create", "admin", "--role=root"]);
    let admin = format!("--token={}", admin.trim());
    ctl.says(&["auth", "enable", &admin]);
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("access.json");
    let sample = jwt::token(json!({"aud": "other", "exp": 1}));
    fs::write(dir.path().join("token"), format!("\u{feff}{sample}\r\n")).unwrap();
    let apply = |content: &str, options: &[&str]| {
        fs::write(&file, format!("\u{feff}{content}\r\n")).unwrap();
        ctl.run(&[&["auth", "apply", file.to_str().unwrap(), &admin], options].concat())
    };
    let steps = |document: &Json, options: &[&str]| {
        let output = apply(&document.to_string(), options);
        assert!(output.status.success(), "{}", text(&output.stderr));
        text(&output.stdout)
    };
    let writers = || {
        ["web", "cron", "other"].map(|subject| {
            let token = format!("--token={}", jwt::token(json!({"sub": subject})));
            ctl.run(&["put", &format!("{subject}/key"), "1", &token]).status.success()
        })
    };

    steps(&document(&[("ci:web", "web"), ("ci:cron", "cron"), ("by-hand", "other")]), &[]);
    let renamed = document(&[("ci:site", "web")]);
    let planned = steps(&renamed, &["--prune=ci:", "--dry-run"]);
    assert!(planned.starts_with("delete binding \"ci:cron\"\n"), "{planned}");
    let shown = on_terminal(&ctl, &format!("auth apply {} --dry-run {admin}", file.display()));
    assert!(shown.contains(r#"created role "ci:site": write on prefix "web/""#), "{shown}");
    assert!(shown.contains("would change: 2"), "{shown}");
    assert!(!steps(&document(&[]), &[]).contains("delete"));

    let with_pruned_role = json!({"bindings": {"ci:web": jwt::binding("web", "ci:web")}});
    let issuer = |fields: &str| format!(r#"{{"issuers": {{"ci": {{"audience": "a"{fields}}}}}}}"#);
    let role = |right: &str| format!(r#"{{"roles": {{"a": {{"rights": [{right}]}}}}}}"#);
    let groups = |second: &str| {
        let claims = format!(r#"{{"/groups": "ops", "/groups": "{second}"}}"#);
        format!(r#"{{"bindings": {{"a": {{"issuer": "ci", "claims": {claims}}}}}}}"#)
    };
    assert!(apply(&groups("ops"), &["--dry-run"]).status.success());
    for (content, message) in [
        (groups("staff"), "claim \"/groups\" is given twice"),
        (String::new(), "a JSON object"),
        ("{\"roles\": {".into(), "invalid JSON"),
        ("[]".into(), "a JSON object"),
        (r#"{"roles": NaN}"#.into(), "no NaN"),
        ("{\"roles\":\u{a0}{}}".into(), "column 10; replace the no-break space"),
        ("\u{a0}{}".into(), "no-break space"),
        ("// roles\n{}".into(), "begins with a comment"),
        ("# roles\n{}".into(), "begins with a comment"),
        (r#"{"binding": {}}"#.into(), "unknown field `binding`"),
        (r#"{"roles": {"a": {"rights": []}, "a": {"rights": []}}}"#.into(), "\"a\" is given twice"),
        (role(r#"{"verbs": ["read"], "prefx": "a/"}"#), "unknown field `prefx`"),
        (role(r#"{"verbs": ["read"], "prefix": ""}"#), "empty prefix"),
        (role(r#"{"verbs": ["read"], "prefix": null}"#), "has null"),
        (issuer(""), "either iss or iss_from"),
        (issuer(r#", "iss_from": "access.json""#), "expected a JWT"),
        (issuer(r#", "iss": "a", "keys": "-----BEGIN PRIVATE KEY-----""#), "a private key"),
        (with_pruned_role.to_string(), "which --prune would delete"),
        (" ".repeat(4 << 20), "larger than"),
    ] {
        let output = apply(&content, &["--prune=ci:"]);
        let error = text(&output.stderr);
        assert_eq!(output.status.code(), USAGE, "{error}");
        assert!(error.contains(message) && error.contains("nothing was changed"), "{error}");
    }
    assert_eq!(apply("{}", &["--prune="]).status.code(), USAGE);
    assert_eq!(writers(), [true, true, true]);

    assert_eq!(steps(&renamed, &["--prune=ci:"]), planned);
    assert_eq!(writers(), [true, false, true]);
    assert!(!steps(&renamed, &["--prune=ci:"]).contains("delete"));

    let binding =
        |name: &str, role| json!({"bindings": {name: jwt::binding("a", role)}}).to_string();
    for (content, message) in [
        (role(r#"{"verbs": ["fly"]}"#), "cannot set role \"a\""),
        (issuer(r#", "iss": "a", "keys": "<html>""#), "cannot set issuer \"ci\""),
        (binding("admin", "root"), "cannot set binding \"admin\""),
        (binding("a", "missing"), "role \"missing\" does not exist"),
    ] {
        for options in [&["--prune=ci:"][..], &["--prune=ci:", "--dry-run"]] {
            let output = apply(&content, options);
            let error = text(&output.stderr);
            assert!(!output.status.success() && error.contains(message), "{error}");
        }
    }
    assert_eq!(writers(), [true, false, true]);
    let printed = steps(&json!({}), &["--prune=ci:", "-ojson"]);
    let last: Json = serde_json::from_str(printed.lines().last().unwrap()).unwrap();
    assert_eq!(last, json!({"action": "delete", "kind": "role", "name": "ci:site"}));

    let administrator = |name: &str| json!({"bindings": {name: jwt::binding("boss", "root")}});
    steps(&administrator("ci:old"), &[]);
    fs::write(&file, administrator("ci:new").to_string()).unwrap();
    let boss = format!("--token={}", jwt::token(json!({"sub": "boss"})));
    let rename = ["auth", "apply", file.to_str().unwrap(), &boss, "--prune=ci:"];
    assert!(ctl.fails(&rename).1.contains("without --prune"));
    ctl.says(&rename[..4]);
    ctl.says(&rename);
}

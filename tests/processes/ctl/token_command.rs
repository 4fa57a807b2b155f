//! Token commands, saved logins, and what a rejected caller is told.

use std::fs;
use std::time::Duration;

use client::{Client, TokenCommand};
use serde_json::json;
use tempfile::TempDir;

use super::support::jwt;
use super::support::process::{Cluster, wait};
use super::{Ctl, DEADLINE, text};
use crate::access::accounts::{ok, set_tokens};

struct Person {
    cluster: Cluster,
    home: TempDir,
}

impl Person {
    fn new() -> Self {
        let mut cluster = Cluster::new(1, "");
        set_tokens(&mut cluster.nodes[0], &["admin"]);
        cluster.start_all();
        ok(&cluster.nodes[0], "admin", "PUT /v1/auth/issuers/ci", jwt::fixed_issuer());
        ok(&cluster.nodes[0], "admin", "PUT /v1/auth/bindings/deploy", jwt::binding("job", "root"));
        Self { cluster, home: tempfile::tempdir().expect("a directory") }
    }

    /// Returns all output, which must contain `expected`.
    #[track_caller]
    fn run(&self, args: &[&str], variables: &[(&str, &str)], expected: &str) -> String {
        let mut command = Ctl::of(&self.cluster).command(args);
        command.current_dir(&self.home).env("XDG_CONFIG_HOME", self.home.path());
        let output = command.envs(variables.iter().copied()).output().expect("mmapctl runs");
        let output = text(&output.stdout) + &text(&output.stderr);
        assert!(output.contains(expected), "{args:?}: {output}");
        output
    }

    /// A command that prints the next of these tokens at each run.
    fn command(&self, tokens: &[&str]) -> String {
        fs::write(self.home.path().join("tokens"), tokens.join("\r\n")).expect("a file");
        fs::write(self.home.path().join("runs"), "").expect("a file");
        format!(
            "cd '{}'; echo >>runs; sed -n $(($(wc -l <runs)))p tokens",
            self.home.path().display()
        )
    }

    fn read(&self, file: &str) -> String {
        fs::read_to_string(self.home.path().join(file)).expect("a file")
    }
}

#[test]
fn a_saved_command_runs_only_when_needed_and_once_more_after_a_rejection() {
    let (person, valid) = (Person::new(), jwt::token(json!({})));
    let unbound = jwt::token(json!({"sub": "a\u{1b}", "a/b": {"groups": ["x", "y"]}}));
    let command = person.command(&["revoked", &valid, &unbound, &unbound, &valid]);
    person.run(&["login", "work", "--token-command", &command], &[], "logged in as deploy");
    assert!(!person.read("mmapd/contexts.json").contains(&valid));
    person.run(&["context", "list"], &[], "work");
    person.run(&["whoami", "--token=admin"], &[], "\"admin\"");
    person.run(&["whoami"], &[("MMAPD_TOKEN_COMMAND", "echo admin")], "\"admin\"");
    assert_eq!(person.read("runs").len(), 2);
    let rejection = person.run(&["whoami"], &[], "    /a~1b/groups=y\n");
    assert!(!rejection.contains('\u{1b}') && !rejection.contains(&unbound), "{rejection}");
    person.run(&["put", "a", "1"], &[], "created");
}

#[test]
fn a_failing_command_is_reported_without_its_output() {
    let person = Person::new();
    for (command, timeout, message) in [
        ("echo hunter2; exit 3", "50s", "exit status: 3"),
        ("echo sign in first >&2; false", "50s", "sign in first"),
        ("cat", "50s", "one token"),
        ("echo Token: hunter2", "50s", "one token"),
        (r#"echo '{"value":"hunter2"}'"#, "50s", "one token"),
        ("yes hunter2", "50s", "64 KiB"),
        ("echo hunter2; sleep 600 | cat", "200ms", "did not finish within 200ms"),
    ] {
        let args = ["login", "--timeout", timeout, "--token-command", command];
        assert!(!person.run(&args, &[], message).contains("hunter2"));
    }
    assert!(!person.home.path().join("mmapd").exists());
}

#[test]
fn concurrent_requests_share_a_run_and_a_failed_renewal_keeps_the_token() {
    let person = Person::new();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let client = |tokens: &[&str]| {
        let builder =
            Client::builder(Ctl::of(&person.cluster).endpoints).timeout(Duration::from_secs(30));
        builder
            .token_command(TokenCommand::new(person.command(tokens), DEADLINE))
            .unwrap()
            .build()
            .unwrap()
    };
    let rejected = client(&["revoked", "admin"]);
    let requests = (0..50).map(|_| rejected.whoami());
    runtime.block_on(futures_util::future::try_join_all(requests)).unwrap();
    assert_eq!(person.read("runs").len(), 2);

    // Nodes accept this token for another minute.
    let expiring = client(&[&jwt::token(json!({"exp": jwt::now() + 2})), "", "admin"]);
    wait("the next token", || {
        runtime.block_on(expiring.whoami()).unwrap().name.filter(|it| it == "admin")
    });
}

#[test]
fn token_rotate_says_when_it_ends_the_saved_login() {
    let person = Person::new();
    let [own, _] = ["own", "other"].map(|name| {
        ok(
            &person.cluster.nodes[0],
            "admin",
            "POST /v1/auth/tokens",
            json!({"name": name, "roles": ["root"]}),
        )
    });
    person.run(&["login", "work", "--token", &own], &[], "logged in");
    assert!(!person.run(&["token", "rotate", "other"], &[], "the new secret").contains("context"));
    person.run(
        &["token", "rotate", "own", "--overlap=0"],
        &[],
        "context \"work\" has the old secret",
    );
}

#[test]
fn a_sign_in_may_take_longer_than_a_request() {
    let variables = [("MMAPD_TOKEN_COMMAND", "sleep 31; echo admin")];
    Person::new().run(&["login"], &variables, "logged in as admin");
}

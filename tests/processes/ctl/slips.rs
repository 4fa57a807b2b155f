//! Slips get a warning or a hint, while exit codes and piped output stay as they are.

use std::fs::{self, File};
use std::process::Stdio;

use super::support::process::{Cluster, Node, wait};
use super::terminal::on_terminal;
use super::{Ctl, FAILURE, NOT_FOUND, PRECONDITION, USAGE, text};
use crate::accounts::set_tokens;
use crate::support::programs::{MMAPCTL, MMAPD, isolated};

const SUCCESS: Option<i32> = Some(0);

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

#[test]
fn an_ignored_variable_is_named_unless_the_cluster_was_selected() {
    let cluster = Cluster::start(1, "");
    let (ctl, home) = (Ctl::of(&cluster), tempfile::tempdir().unwrap());
    let stderr = |line: &str, variables: &[(&str, &str)]| {
        let mut command = isolated(MMAPCTL);
        command.args(words(line)).env("HOME", home.path()).envs(variables.iter().copied());
        let done = command.output().unwrap();
        assert!(done.status.success(), "{line}: {}", text(&done.stderr));
        text(&done.stderr)
    };
    let url = ctl.endpoints[0].as_str();
    stderr("login production", &[("MMAPD_ENDPOINTS", url)]);
    for (name, intended) in [
        ("MMAPD_ENDPOINT", "MMAPD_ENDPOINTS"),
        ("mmapd_endpoints", "MMAPD_ENDPOINTS"),
        ("MMAPCTL_CONTEXT", "MMAPD_CONTEXT"),
        ("MMAPD_CONTEX", "MMAPD_CONTEXT"),
        ("MMPAD_ENDPOINTS", "MMAPD_ENDPOINTS"),
    ] {
        let slip = (name, "secret");
        let warning = stderr("ls", &[slip, ("MMAPD_ENDPOINTS", " ")]);
        assert!(warning.contains(&format!("{name} is ignored; set {intended}")), "{warning}");
        assert!(warning.lines().count() == 1 && !warning.contains("secret"), "{warning}");
        assert_eq!(stderr("ls --context=production", &[slip]), "");
        assert_eq!(stderr("ls", &[slip, ("MMAPD_ENDPOINTS", url)]), "");
    }
    for (name, intended) in [("MMAPD_CA_CERT", "MMAPD_CACERT"), ("MMAP_TOKEN", "MMAPD_TOKEN")] {
        let warning = stderr("ls --context=production", &[(name, "secret")]);
        assert!(warning.contains(&format!("{name} is ignored; set {intended} ")), "{warning}");
    }
    assert_eq!(
        stderr("ls", &[("MMAPD_TOKEN2", "a"), ("MMAPD_TOKEN", "b"), ("MMAPD_PORT", "1")]),
        ""
    );
    let others = [("MMAPD_URL", ""), ("MMAPD_SERVICE_HOST", "a"), ("MMAPD_CLUSTER__NAME", "a")];
    assert_eq!(stderr("ls", &others), "");
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs the options of Linux's `script`")]
fn changes_of_many_keys_name_their_cluster_on_a_terminal() {
    let cluster = Cluster::start(1, "");
    let ctl = Ctl::of(&cluster);
    let file = cluster.nodes[0].dir.join("keys.json");
    fs::write(&file, r#"{"a/1": "x", "b/1": "y"}"#).unwrap();
    let load = format!("load {}", file.display());
    for line in [&*load, "mv a/ c/ --prefix", "txn 'del-prefix b/'", "del --prefix c/"] {
        let printed = on_terminal(&ctl, line);
        assert!(printed.contains(&format!("cluster: {}", ctl.endpoints[0])), "{line}: {printed}");
    }
    assert!(!on_terminal(&ctl, "del --all -o json").contains("cluster:"));
    assert!(ctl.says(&["del", "--all"]).starts_with("0 removed"));
}

#[test]
fn habits_from_other_stores_get_a_hint() {
    let cluster = Cluster::start(1, "");
    let (ctl, node) = (Ctl::of(&cluster), &cluster.nodes[0]);
    ctl.says(&["put", "app/a", "1"]);
    ctl.says(&["put", "certs/*.example", "1"]);
    let wildcard = "not a wildcard; the prefix \"app/\"";
    for (line, code, hint) in [
        ("put new 1 --if-revision 0", PRECONDITION, "--if-absent"),
        ("del app/a --if-revision 0", PRECONDITION, "no key has revision 0"),
        ("ls app/*", SUCCESS, wildcard),
        ("ls app/* --count", SUCCESS, wildcard),
        ("du app/*", SUCCESS, wildcard),
        ("del --prefix app/*", SUCCESS, wildcard),
        ("watch app/* -n 0", SUCCESS, wildcard),
        ("cp app/* b/ --prefix", NOT_FOUND, wildcard),
        ("del app/*", NOT_FOUND, "use --prefix"),
        ("del app/*.tmp", NOT_FOUND, "not a wildcard\n"),
        ("del --prefix app/*/tmp*", SUCCESS, "not a wildcard\n"),
        ("backup list", SUCCESS, "`mmapctl backups`"),
        ("backup now", SUCCESS, "`mmapctl backups now`"),
    ] {
        let done = ctl.command(&words(line)).current_dir(&node.dir).output().unwrap();
        let why = text(&done.stderr);
        assert!(done.status.code() == code && why.contains(hint), "{line}: {}: {why}", done.status);
    }
    assert_eq!(text(&ctl.run(&["ls", "certs/*"]).stderr), "", "a key has this prefix");
    for (path, end) in [
        ("/v1/kv/app/a", "use /v1/keys/app/a"),
        ("/v2/keys/", "use /v1/keys"),
        ("/keys/a", "use /v1/keys/a"),
        ("/v1/kvm", "no route /v1/kvm"),
    ] {
        let problem = node.client().get(path).unwrap().json();
        assert_eq!(problem["status"], 404);
        assert!(problem["detail"].as_str().unwrap().ends_with(end), "{problem}");
    }
}

#[test]
fn habits_from_other_servers_get_a_hint() {
    for (line, hint) in [
        ("serve", "without a command"),
        ("run", "without a command"),
        ("--id 1 start", "without a command"),
        ("--dir a", "--db DIR/db.mmapd --log DIR/log"),
        ("--data-dir=a", "--config DIR/mmapd.toml"),
    ] {
        let done = isolated(MMAPD).args(words(line)).output().unwrap();
        let why = text(&done.stderr);
        assert!(done.status.code() == USAGE && why.contains(hint), "{line}: {why}");
    }
}

#[test]
fn a_command_says_that_it_waits_for_a_quorum() {
    let mut cluster = Cluster::start(2, "");
    cluster.nodes.iter_mut().for_each(Node::kill);
    cluster.nodes[0].spawn();
    let path = cluster.nodes[0].dir.join("mmapctl.stderr");
    let mut command = Ctl::of(&cluster).command(&["leader", "--timeout=10m"]);
    command.stdout(Stdio::null()).stderr(File::create(&path).unwrap());
    let mut child = command.spawn().unwrap();
    wait("the explanation", || fs::read_to_string(&path).ok()?.find("quorum"));
    cluster.nodes[1].start();
    assert!(child.wait().unwrap().success());
    assert_eq!(fs::read_to_string(&path).unwrap().lines().count(), 1);
}

#[test]
fn with_a_tokens_file_both_errors_name_the_way_to_disable_authentication() {
    for was_enabled in [false, true] {
        let mut cluster = Cluster::new(1, "");
        let ctl = Ctl::of(&cluster);
        let node = &mut cluster.nodes[0];
        set_tokens(node, &["admin"]);
        node.start();
        wait("the requirement is stored", || node.log_tail().find("stored whether"));
        let root = was_enabled.then(|| {
            ctl.says(&words("--token=admin auth enable"));
            ctl.says(&words("--token=admin token create rescue --role root"))
        });
        let is_explained = || {
            let (code, why) = ctl.fails(&words("--token=admin auth disable"));
            let remedy = if was_enabled { "root token" } else { "auth.optional" };
            assert!(code == FAILURE && why.contains(remedy), "{why}");
        };
        is_explained();
        node.kill();
        node.env.clear();
        node.start();
        is_explained();
        if let Some(root) = root {
            ctl.says(&["--token", root.trim(), "auth", "disable"]);
        } else {
            node.kill();
            node.env.push(("MMAPD_AUTH__OPTIONAL".into(), "true".into()));
            node.start();
        }
        wait("the node is open", || ctl.run(&["ls"]).status.success().then_some(()));
    }
}

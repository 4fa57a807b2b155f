//! A slip that would change or expose something else is rejected, and others get a hint.

use std::fs::{self, File};
use std::process::Stdio;

use super::support::process::{Cluster, Node, wait};
use super::terminal::on_terminal;
use super::{Ctl, FAILURE, NOT_FOUND, PRECONDITION, USAGE, text};
use crate::access::accounts::set_tokens;
use crate::support::programs::{MMAPCTL, MMAPD, isolated};

const SUCCESS: Option<i32> = Some(0);

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

#[test]
fn an_ignored_variable_is_an_error_unless_the_cluster_was_selected() {
    let cluster = Cluster::start(1, "");
    let (ctl, home) = (Ctl::of(&cluster), tempfile::tempdir().unwrap());
    let run = |line: &str, variables: &[(&str, &str)]| {
        let mut command = isolated(MMAPCTL);
        command.args(words(line)).env("HOME", home.path()).envs(variables.iter().copied());
        command.output().unwrap()
    };
    let stderr = |line: &str, variables: &[(&str, &str)]| {
        let done = run(line, variables);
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
        let done = run("del --all", &[slip, ("MMAPD_ENDPOINTS", " ")]);
        let why = text(&done.stderr);
        assert!(done.status.code() == USAGE && why.contains(intended), "{why}");
        assert!(why.contains(name) && !why.contains("secret"), "{why}");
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

    stderr("login admin --token=saved", &[]);
    let slip = [("MMAPD_TOKENFILE", "secret")];
    let done = run("del --all", &slip);
    let why = text(&done.stderr);
    assert!(done.status.code() == USAGE && why.contains("set MMAPD_TOKEN_FILE"), "{why}");
    assert!(stderr("ls --token=own", &slip).contains("is ignored"));
    assert!(stderr("ls", &[("MMAPD_CA_CERT", "secret")]).contains("is ignored"));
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
        ("backup list", USAGE, "`mmapctl backups`"),
        ("backup now", USAGE, "`mmapctl backups now`"),
        ("backup ./now", SUCCESS, ""),
        ("mv --prefix app/ new", USAGE, "final slash"),
        ("cp --prefix app/ new", USAGE, "final slash"),
        ("cp --prefix app/ new_", SUCCESS, ""),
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

#[test]
fn a_prefix_that_matches_its_folder_and_other_keys_changes_nothing() {
    let cluster = Cluster::start(1, "");
    let ctl = Ctl::of(&cluster);
    let put = |key| ctl.json(&["put", key, "1"])["revision"].to_string();
    let first = put("shop");
    for other in ["shop-payments/a", "shops"] {
        put("shop/a");
        put(other);
        let revert = format!("revert --prefix shop --revision {first}");
        assert_eq!(ctl.fails(&["txn", "del-prefix shop"]).0, USAGE);
        ctl.says(&words("role set locker --verbs lock --prefix shop"));
        ctl.says(&words("role revoke locker --verbs lock --prefix shop"));
        for line in [
            "del --prefix shop",
            "mv shop store --prefix",
            "cp shop store --prefix",
            "role set team --prefix shop",
            "role grant locker --verbs READ --prefix shop",
            &revert,
        ] {
            let (code, why) = ctl.fails(&words(line));
            assert!(code == USAGE && why.contains("final slash"), "{line}: {why}");
        }
        assert!(ctl.says(&words("del --prefix shop/")).starts_with("1 removed"));
        ctl.says(&["del", other]);
    }
    put("shop/a");
    ctl.says(&words("role set team --prefix shop"));
    assert!(ctl.says(&words("del --prefix shop")).starts_with("2 removed"));
    put("user1");
    put("user2");
    assert!(ctl.says(&words("del --prefix user")).starts_with("2 removed"));
}

#[test]
fn a_transaction_deletes_a_prefix_without_the_read_permission() {
    let cluster = Cluster::start(1, "");
    let ctl = Ctl::of(&cluster);
    ctl.says(&["txn", "put shop/a 1", "put shops 1"]);
    ctl.says(&words("role set drop --verbs write --all"));
    let [admin, writer] = ["root", "drop"].map(|role| {
        format!("--token={}", ctl.says(&["token", "create", role, "--role", role]).trim())
    });
    ctl.says(&["auth", "enable", &admin]);
    assert!(ctl.says(&["txn", "del-prefix shop", &writer]).contains("del: 2"));
}

#[test]
fn a_number_is_not_compared_as_text_and_backups_need_a_whole_path() {
    let cluster = Cluster::start(1, "");
    let ctl = Ctl::of(&cluster);
    ctl.says(&["put", "n", "10"]);
    for (args, remedy) in [
        (&["txn", "if value n > 9"][..], "min=N"),
        (&["txn", "IF VALUE n < -1.5 "], "min=N"),
        (&["backups", "enable", "my-bucket/mmapd"], "s3://"),
        (&["settings", "set", "backup.url=my-bucket/mmapd"], "s3://"),
    ] {
        let (code, why) = ctl.fails(args);
        assert!(code == USAGE && why.contains(remedy), "{args:?}: {why}");
    }
    ctl.says(&["txn", "if value n < '9'", "if value n = 10", "if value n < a"]);
}

/// 0.0.0.0 reaches this machine, but is not a loopback address.
#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "connects to 0.0.0.0")]
fn a_token_leaves_loopback_in_clear_text_only_with_http() {
    let cluster = Cluster::start(1, "");
    let port = cluster.nodes[0].addr.port();
    let run = |host: &str, options: &[&str]| {
        let ctl = Ctl { endpoints: vec![format!("{host}:{port}")] };
        ctl.run(&[&["ls"], options].concat())
    };
    let failed = run("0.0.0.0", &["--token=secret"]);
    let why = text(&failed.stderr);
    assert!(why.contains("https://0.0.0.0") && why.contains("http://HOST:PORT"), "{why}");
    for (host, token) in [("0.0.0.0", ""), ("http://0.0.0.0", "secret"), ("localhost", "secret")] {
        assert!(run(host, &["--token", token]).status.success(), "{host}");
    }
}

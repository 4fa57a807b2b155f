//! Messages of a node that did not start, or that warns: whoever does what they say has a node that
//! serves. The commands are taken from the messages.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;

use crate::harness::skip::require;
use crate::support::process::{Cluster, Node, free_port, metric, wait};
use crate::support::programs::{MMAPD, isolated, mmapctl, shell};
use crate::support::timing::quick_elections;

/// The user and group of the service, who are never root.
const SERVICE: u32 = 65534;

/// A folder that the service can enter, and a node that runs as the service. `None` without root.
fn service(args: &[&str]) -> Option<(tempfile::TempDir, Node)> {
    let is_root = rustix::process::geteuid().is_root();
    require(
        "root",
        is_root.then_some(()).ok_or_else(|| "only root can run a node as another user".into()),
    )?;
    let dir = tempfile::tempdir().expect("a folder");
    fs::set_permissions(dir.path(), Permissions::from_mode(0o755)).expect("it is ours");
    let (port, home) = (free_port(), dir.path().join("home"));
    let user = SERVICE.to_string();
    let as_service = ["--reuid", &user, "--regid", &user, "--clear-groups"];
    let listen = ["--port", &port.to_string()].map(str::to_owned);
    // The service may be unable to reach the folder with the program that was built.
    let program = dir.path().join("mmapd");
    // Not copied by this process: what other tests start at the same time would keep the file open
    // for writing, and then it cannot run.
    let copied = isolated("cp").arg(MMAPD).arg(&program).status();
    assert!(copied.expect("cp runs").success(), "room for the program");
    let program = [program.to_str().expect("text"), &listen[0], &listen[1]];
    let mut node = Node::new(1, port, &home, &[&as_service[..], &program, args].concat());
    node.program = "setpriv".into();
    Some((dir, node))
}

fn give(path: &Path) {
    std::os::unix::fs::chown(path, Some(SERVICE), Some(SERVICE)).expect("root may");
}

/// The part of the node's log from `start` up to `end`.
#[track_caller]
fn told(node: &Node, start: &str, end: char) -> String {
    let log = node.log_tail();
    let from = log.rfind(start).unwrap_or_else(|| panic!("nothing says {start:?}:\n{log}"));
    log[from..].split(end).next().unwrap_or_default().to_owned()
}

fn run_script(dir: &Path, command: &str) {
    assert!(shell(dir, command).status().expect("a shell").success(), "{command}");
}

/// The command in a message that begins like this.
#[track_caller]
fn command(message: &str, start: &str) -> String {
    let mut commands = message.split('`').skip(1).step_by(2);
    let found = commands.find(|command| command.starts_with(start));
    found.unwrap_or_else(|| panic!("no command {start:?} in {message}")).to_owned()
}

/// The chapter of the manual that a message names in quotes, which has to be there.
#[track_caller]
fn chapter(message: &str) -> String {
    let manual = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/recovery.md");
    let manual = fs::read_to_string(manual).expect("a file");
    let (before, _) = message.split_once("\" in docs/recovery.md").expect("it names a chapter");
    let title = before.rsplit('"').next().expect("a title").trim_end_matches('\\');
    let chapter = manual.split("\n## ").find(|text| text.starts_with(&format!("{title}\n")));
    chapter.unwrap_or_else(|| panic!("there is no chapter {title:?}")).to_owned()
}

/// What a node answers while it serves no clients.
fn waits(node: &Node, words: &str) -> String {
    wait(&format!("it says {words:?}"), || {
        let reply = node.client().get("/readyz").ok()?;
        Some(reply.text()).filter(|text| reply.status == 503 && text.contains(words))
    })
}

/// Replaces the list of members in the settings of a node.
fn replace_list(node: &Node, cluster: &str) {
    let path = node.dir.join("node.toml");
    let text = fs::read_to_string(&path).expect("settings");
    let rest = text.split("\n[[cluster.peers]]").next().expect("the rest");
    let rest = rest.split("\n[cluster]").next().expect("the rest");
    fs::write(path, format!("{rest}\n[cluster]\n{cluster}\n")).expect("a file");
}

fn write(node: &Node, keys: &[&str]) {
    for key in keys {
        let put = || (node.client().put(key, "1").ok()?.status < 300).then_some(());
        wait("it takes writes", put);
    }
}

#[test]
fn a_service_opens_what_root_restored() {
    let Some((_dir, mut node)) = service(&[]) else { return };
    give(&node.dir);
    node.start();
    assert_eq!(node.client().put("a", "1").expect("an answer").status, 201);
    let backup = node.client().get("/v1/backup").expect("an answer").body;
    node.kill();
    fs::write(node.dir.join("backup"), backup).expect("a file");
    fs::remove_dir_all(node.dir.join("data")).expect("a folder");
    run_script(&node.dir, "mmapd restore backup --id 1");
    for name in ["data", "data/log", "data/db.mmapd"] {
        let meta = fs::metadata(node.dir.join(name)).expect("it was restored");
        assert_eq!((meta.uid(), meta.gid()), (SERVICE, SERVICE), "{name}");
    }
    node.start();
    assert_eq!(node.client().read("a").expect("an answer").body, b"1");
}

#[test]
fn a_service_gets_the_folder_of_another_user_as_it_says() {
    let Some((_dir, mut node)) = service(&[]) else { return };
    let data = node.dir.join("data");
    fs::create_dir(&data).expect("a folder");
    fs::set_permissions(&data, Permissions::from_mode(0o700)).expect("it is ours");
    node.spawn();
    assert_eq!(node.exit_code(), Some(74));
    let command = told(&node, "chown -R", '`').replace("DIRECTORY", "data");
    run_script(&node.dir, &command);
    node.start();
}

#[test]
fn a_secret_that_is_made_private_as_the_node_says_can_still_be_read() {
    let Some((dir, mut node)) = service(&["--config", "../settings.toml"]) else { return };
    give(&node.dir);
    let secret = dir.path().join("peer secret");
    fs::write(&secret, "a-secret-of-the-nodes-that-is-long-enough\n").expect("a file");
    fs::set_permissions(&secret, Permissions::from_mode(0o644)).expect("it is ours");
    fs::write(dir.path().join("settings.toml"), "[auth]\npeer_secret = \"../peer secret\"\n")
        .expect("a file");
    node.start();
    let command = told(&node, "chgrp", '\n');
    let command = command.rsplit_once(" path=").map_or(&*command, |(command, _)| command);
    node.kill();
    run_script(&node.dir, command);
    assert_eq!(fs::metadata(&secret).expect("a file").mode() & 0o7777, 0o640);
    let warnings = |node: &Node| node.log_tail().matches("can read this file").count();
    assert_eq!(warnings(&node), 1);
    node.start();
    assert_eq!(warnings(&node), 1, "it warns again");
}

#[test]
fn a_node_with_little_address_space_starts_with_the_map_that_it_names() {
    // In KiB, as for small containers.
    for limit in [2_000_000, 3_145_728] {
        let (dir, port) = (tempfile::tempdir().expect("a folder"), free_port());
        // The shell becomes the program.
        let limited = format!("ulimit -v {limit} && exec mmapd --port {port}");
        let mut node = Node::new(1, port, dir.path(), &["-c", &limited]);
        node.program = "sh".into();
        node.spawn();
        assert_eq!(node.exit_code(), Some(74));
        let remedy = told(&node, "lower storage.map_max and storage.quota to at most ", ',');
        let size = remedy.rsplit(' ').next().expect("a size").to_owned();
        node.env = ["MAP_MAX", "QUOTA"]
            .map(|name| (format!("MMAPD_STORAGE__{name}"), size.clone().into()))
            .into_iter()
            .collect();
        node.start();
        wait("it takes writes", || (node.client().put("a", "1").ok()?.status == 201).then_some(()));
    }
}

/// The group of the service has another name here, and the folder another place.
#[test]
fn a_node_that_is_installed_as_the_manual_says_warns_of_no_file() {
    let Some((dir, mut node)) = service(&["--config", "../settings.toml"]) else { return };
    give(&node.dir);
    let manual = Path::new(env!("CARGO_MANIFEST_DIR"));
    let text = fs::read_to_string(manual.join("deploy/README.md")).expect("a file");
    let installed = dir.path().join("etc").display().to_string();
    let is_auth = |line: &&str| line.contains("install") && line.contains("/etc/mmapd/");
    let names = ["/etc/mmapd/tokens.toml", "/etc/mmapd/secret"];
    for name in names {
        let command = text.lines().filter(is_auth).find(|line| line.contains(name));
        let command = command.unwrap_or_else(|| panic!("nothing installs {name}"));
        let command =
            command.replace("/etc/mmapd", &installed).replace("-g mmapd", &format!("-g {SERVICE}"));
        run_script(manual, &command);
    }
    let [tokens, secret] = names.map(|name| name.replace("/etc/mmapd", &installed));
    let settings = format!("[auth]\ntokens = \"{tokens}\"\npeer_secret = \"{secret}\"\n");
    fs::write(dir.path().join("settings.toml"), settings).expect("a file");
    node.start();
    assert!(!node.log_tail().contains("can read this file"), "{}", node.log_tail());
}

/// Rolls back the disks of nodes 1 and 2, whose new entries then have the indexes and the term of
/// eight lost ones. Node 3 has those, and is down. `None` if either side needed more than one term.
fn roll_back_within_a_term(new_keys: &[&str]) -> Option<Cluster> {
    let mut cluster = Cluster::start(3, "");
    let dir = cluster.nodes[0].dir.parent().expect("a folder").to_owned();
    write(&cluster.nodes[0], &["early"]);
    cluster.settle();
    let next_term = cluster.nodes[0].number("term").expect("it runs") + 1;
    cluster.nodes.iter_mut().for_each(Node::kill);
    run_script(&dir, "mkdir old && cp -a node1 node2 old/");
    cluster.start_all();
    write(&cluster.nodes[0], &["a", "b", "c", "d", "e", "f", "g", "h"]);
    cluster.settle();
    if cluster.nodes[2].number("term") != Some(next_term) {
        return None;
    }
    // Node 3 goes first, so that it takes part in no further election.
    cluster.nodes.iter_mut().rev().for_each(Node::kill);
    run_script(&dir, "rm -r node1 node2 && cp -a old/* .");
    cluster.nodes[..2].iter_mut().for_each(Node::spawn);
    cluster.nodes[..2].iter_mut().for_each(Node::wait_ready);
    write(&cluster.nodes[0], new_keys);
    (cluster.leader_after(0).1 == next_term).then_some(cluster)
}

#[test]
fn a_reused_term_with_fewer_new_writes_raises_the_alarm_and_loses_nothing() {
    check_reused_term(&["x", "y"]);
}

#[test]
fn a_reused_term_with_more_new_writes_raises_the_alarm_and_loses_nothing() {
    check_reused_term(&["x"; 20]);
}

fn check_reused_term(new_keys: &[&str]) {
    quick_elections();
    let mut cluster = (0..20)
        .find_map(|_| roll_back_within_a_term(new_keys))
        .expect("both sides elect a leader in their first term");
    cluster.nodes[2].spawn();
    // Either side may lead, and the other one exits.
    let ended = wait("an alarm that names a node that has exited", || {
        let id =
            cluster.nodes.iter().find_map(|it| it.status()?["replaced"][0]["node"].as_u64())?;
        let at = usize::try_from(id - 1).ok()?;
        cluster.nodes[at].exited().map(|_| at)
    });
    assert_eq!(cluster.nodes[ended].exit_code(), Some(65));
    let said = told(&cluster.nodes[ended], "differ from the leader's", '\n');
    assert!(said.contains("do not empty the directory of any node"), "{said}");
    assert!(chapter(&said).contains("Either side"));

    // As the chapter says, where the others find no leader.
    cluster.nodes.iter_mut().for_each(Node::kill);
    for command in [
        "mmapd backup saved --config node.toml --majority-is-lost",
        "mmapd export --config node.toml >keys",
        "mkdir kept && mv db.mmapd* log kept",
        "mmapd restore ../node3/saved --config node.toml",
    ] {
        cluster.nodes.iter().for_each(|node| run_script(&node.dir, command));
    }
    cluster.start_all();
    assert_eq!(cluster.nodes[0].client().read("h").expect("an answer").text(), "1");
    let lost = fs::read_to_string(cluster.nodes[0].dir.join("keys")).expect("a file");
    assert!(lost.contains("\"x\"") && !lost.contains("\"h\""), "{lost}");
}

#[test]
fn a_node_whose_volume_was_not_mounted_serves_its_data_once_it_is() {
    let mut cluster = Cluster::new(3, "[auth]\npeer_secret = \"../secret\"\n");
    let dir = cluster.nodes[0].dir.parent().expect("a folder").to_owned();
    fs::write(dir.join("secret"), "a-secret-of-the-nodes-that-is-long-enough\n").expect("a file");
    cluster.start_all();
    write(&cluster.nodes[0], &["a"]);
    cluster.settle();
    let id = cluster.nodes[0].cluster_id();
    cluster.nodes.iter_mut().for_each(Node::kill);
    cluster.nodes.iter().for_each(|node| replace_list(node, ""));
    // The third one finds an empty folder, and nobody who could object.
    run_script(&dir, "mkdir volume wrong && mv node3/db.mmapd* node3/log volume/");
    cluster.nodes[2].start();
    cluster.nodes[..2].iter_mut().for_each(Node::spawn);
    waits(&cluster.nodes[2], "stop it and mount its volume");
    cluster.nodes[2].kill();
    replace_list(&cluster.nodes[2], &format!("id = \"{id}\""));
    cluster.nodes[2].spawn();
    assert_eq!(cluster.nodes[2].exit_code(), Some(78));
    let said = told(&cluster.nodes[2], "which cluster.id names; ", '\n');
    assert!(said.contains("names; mount its volume"), "{said}");
    run_script(&dir, "mv node3/db.mmapd* node3/log wrong/ && mv volume/* node3/");
    cluster.nodes[2].start();
    assert_eq!(cluster.nodes[2].cluster_id(), id);
    assert_eq!(cluster.nodes[2].client().read("a").expect("an answer").text(), "1");
}

#[test]
fn a_single_node_that_lost_its_data_gets_it_from_a_backup_as_it_says() {
    let mut cluster = Cluster::new(1, "");
    let node = &mut cluster.nodes[0];
    replace_list(node, "");
    node.start();
    write(node, &["a"]);
    let backup = node.client().get("/v1/backup").expect("an answer").body;
    fs::write(node.dir.join("saved"), backup).expect("a file");
    replace_list(node, &format!("id = \"{}\"", node.cluster_id()));
    node.kill();
    run_script(&node.dir, "rm -r db.mmapd log");
    node.spawn();
    waits(node, "If this was the only node, remove cluster.id and restore a backup");
    node.kill();
    replace_list(node, "");
    run_script(&node.dir, "mmapd restore saved --config node.toml");
    node.start();
    assert_eq!(node.client().read("a").expect("an answer").text(), "1");
}

#[test]
fn a_member_that_lost_its_data_joins_again_as_it_says() {
    let mut cluster = Cluster::start(3, "");
    write(&cluster.nodes[0], &["a"]);
    cluster.settle();
    let dir = cluster.nodes[2].dir.clone();
    cluster.nodes[2].kill();
    run_script(&dir, "rm -r db.mmapd* log");
    cluster.nodes[2].spawn();
    let said = waits(&cluster.nodes[2], "mount their volume");
    assert!(chapter(&said).contains("--majority-is-lost"));
    let endpoint = format!("http://{}", cluster.nodes[0].addr);
    let remove = command(&said, "mmapctl");
    run_script(&dir, &format!("export MMAPD_ENDPOINTS={endpoint}; {remove}"));
    cluster.nodes[2].kill();
    // The settings still have the list.
    let replace = "replace cluster.peers with cluster.join";
    assert!(said.contains(replace), "{said}");
    cluster.nodes[2].env = vec![("MMAPD_CLUSTER__JOIN".into(), endpoint.clone().into())];
    cluster.nodes[2].spawn();
    assert_eq!(cluster.nodes[2].exit_code(), Some(78));
    told(&cluster.nodes[2], "replace cluster.peers or cluster.id with cluster.join", '\n');
    cluster.nodes[2].env.clear();
    replace_list(&cluster.nodes[2], &format!("join = \"{endpoint}\""));
    cluster.nodes[2].start();
    wait("it has the data", || {
        (cluster.nodes[2].client().read("a").ok()?.text() == "1").then_some(())
    });
}

/// Runs `mmapctl` for a node, and returns what it says about its failure; `None`: it succeeded.
fn failure(node: &Node, args: &[&str]) -> Option<String> {
    let done = mmapctl(node.addr).args(args).output().expect("mmapctl runs");
    (!done.status.success()).then(|| String::from_utf8_lossy(&done.stderr).into_owned())
}

#[test]
fn the_address_of_a_member_that_is_off_is_changed_as_mmapctl_says() {
    let mut cluster = Cluster::start(3, "");
    cluster.nodes[2].kill();
    let node = &cluster.nodes[0];
    let members: Vec<String> =
        cluster.nodes.iter().map(|node| format!("{}=http://{}", node.id, node.addr)).collect();
    let urls = [free_port(), free_port()].map(|port| format!("http://127.0.0.1:{port}"));
    let url = ["member", "url", "3", &urls[0]];
    let said = failure(node, &url).expect("nobody answers there");
    assert!(said.contains("add --force") && !said.contains("true"), "{said}");
    assert_eq!(failure(node, &[&url[..], &["--force"]].concat()), None);
    let moved = format!("3={}", urls[1]);
    let set = ["member", "set", &members[0], &members[1], &moved];
    let said = failure(node, &set).expect("nobody answers there");
    let first = command(&said, "mmapctl").replace("ID URL", &format!("3 {}", urls[1]));
    let first: Vec<&str> = first.split(' ').skip(1).collect();
    assert_eq!(failure(node, &first), None);
    // The node that is asked may learn the new address a moment after the leader.
    wait("the list is taken", || failure(node, &set).is_none().then_some(()));
}

#[test]
fn a_folder_that_the_service_may_not_make_is_made_as_it_says() {
    let Some((dir, mut node)) = service(&["--db", "../kv/data/db.mmapd", "--log", "../kv/log"])
    else {
        return;
    };
    give(&node.dir);
    node.spawn();
    assert_eq!(node.exit_code(), Some(74));
    run_script(dir.path(), &told(&node, "install -d", '`'));
    node.start();
}

#[test]
fn a_service_on_a_low_port_is_told_which_ports_it_may_use() {
    let first = fs::read_to_string("/proc/sys/net/ipv4/ip_unprivileged_port_start");
    let is_open = first.is_ok_and(|first| first.trim() == "0");
    let ports = if is_open { Err("every user may bind every port".into()) } else { Ok(()) };
    let Some(()) = require("privileged-ports", ports) else { return };
    let Some((_dir, mut node)) = service(&[]) else { return };
    give(&node.dir);
    node.env = vec![("MMAPD_HTTP__PROBE_LISTEN".into(), "127.0.0.1:1".into())];
    node.spawn();
    assert_eq!(node.exit_code(), Some(1));
    told(&node, "choose a port of 1024 or above", '\n');
}

/// The secret belongs to root and to the group of the service, as the manual installs it.
#[test]
fn a_node_that_root_starts_leaves_the_secret_to_the_service() {
    let Some((dir, mut node)) = service(&["--config", "../settings.toml"]) else { return };
    give(&node.dir);
    let secret = dir.path().join("secret");
    fs::write(&secret, "a-secret-of-the-nodes-that-is-long-enough\n").expect("a file");
    fs::set_permissions(&secret, Permissions::from_mode(0o644)).expect("it is ours");
    std::os::unix::fs::chown(&secret, Some(0), Some(SERVICE)).expect("root may");
    fs::write(dir.path().join("settings.toml"), "[auth]\npeer_secret = \"../secret\"\n")
        .expect("a file");
    let port = free_port();
    let args = ["--config", "../settings.toml", "--port", &port.to_string()];
    let mut of_root = Node::new(1, port, &dir.path().join("root"), &args);
    of_root.start();
    let command = told(&of_root, "chmod", '\n');
    run_script(&of_root.dir, command.split(" path=").next().expect("a command"));
    of_root.kill();
    assert_eq!(fs::metadata(&secret).expect("a file").mode() & 0o7777, 0o640);
    of_root.start();
    assert_eq!(of_root.log_tail().matches("can read this file").count(), 1, "it warns again");
    node.start();
}

/// Whoever deletes values because the alert says so has room at once, and the number of the alert
/// shows it. The history keeps the values for a while.
#[test]
fn deleted_values_end_the_alert_about_the_quota() {
    let mut cluster = Cluster::new(1, "[storage]\nquota = \"1MiB\"\n");
    cluster.start_all();
    let number = |name| metric(cluster.nodes[0].addr, name);
    let (live, counted) = ("mmapd_db_live_bytes", "mmapd_db_quota_used_bytes");
    let near = 0.85 * f64::from(1 << 20);
    let mut client = cluster.nodes[0].client();
    let value = vec![b'x'; 300_000];
    for key in ["a", "b", "c"] {
        assert_eq!(client.put(key, &value).expect("an answer").status, 201);
    }
    wait("the alert", || (number(counted)? > near).then_some(()));
    for key in ["a", "b"] {
        assert_eq!(client.delete(key).expect("an answer").status, 200);
    }
    wait("its end", || (number(counted)? < near).then_some(()));
    assert!(number(live).expect("a number") > near, "the history has them");
    assert_eq!(client.put("d", &value).expect("an answer").status, 201);
}

/// Everything that the runbook puts into backticks. `tests/docs/docs_check.py` runs the commands.
fn named_in_runbook() -> Vec<String> {
    let manual = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/runbook.md");
    let manual = fs::read_to_string(manual).expect("a file");
    let (_, runbook) = manual.split_once("# Runbook\n").expect("it has a runbook");
    runbook.split('`').skip(1).step_by(2).map(|text| text.replace('\n', " ")).collect()
}

#[test]
fn every_setting_that_the_runbook_says_to_raise_can_be_raised() {
    let mut cluster = Cluster::new(1, "");
    let node = &mut cluster.nodes[0];
    let output = isolated(MMAPD).arg("--print-config").output().expect("mmapd runs");
    let printed = String::from_utf8(output.stdout).expect("text");
    let (mut section, mut raised) = (String::new(), 0);
    let named = named_in_runbook();
    for line in printed.lines() {
        if let Some(name) = line.strip_prefix('[').and_then(|rest| rest.split(']').next()) {
            section = name.to_owned();
        }
        let Some((key, value)) = line.split_once(" = ") else { continue };
        let name = format!("{section}.{key}");
        let value = value.split(" #").next().unwrap_or_default().trim_matches('"');
        let digits = value.find(|letter: char| !letter.is_ascii_digit()).unwrap_or(value.len());
        if !named.contains(&name) || digits == 0 {
            continue;
        }
        let twice = 2 * value[..digits].parse::<u64>().expect("a number");
        let variable = format!("MMAPD_{}", name.to_uppercase().replace('.', "__"));
        node.env.push((variable, format!("{twice}{}", &value[digits..]).into()));
        raised += 1;
    }
    assert!(raised >= 8, "{:?}", node.env);
    node.start();
    write(node, &["a"]);
}

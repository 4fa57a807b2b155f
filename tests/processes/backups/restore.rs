//! Restores from archives that are slow, failing, forked or stamped by wrong clocks, and
//! `backups verify`.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, UNIX_EPOCH};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value as Json, json};

use crate::availability::clocks::{follow_file, library, set_clock};
use crate::backups::continuous::{Fixture, PRIVATE_KEY, PUBLIC_KEY, has, now};
use crate::support::process::{free_port, wait};
use crate::support::programs::{MMAPCTL, copy_dir, isolated, mmapd};
use api::moment;
use replica::node::wall_ms;

const S3_URL: &str = "s3://bucket/archive";
const PAGE: usize = 4;

/// Given a request's target and all targets so far, returns a response in place of the usual one.
type Rule = dyn Fn(&str, &dyn Fn() -> Vec<String>) -> Option<(u16, String)> + Send + Sync;

/// Serves a fixture's archive as [`S3_URL`], read-only.
struct S3 {
    endpoint: String,
    requests: Arc<Mutex<Vec<String>>>,
}

impl S3 {
    fn start(it: &Fixture, rule: Box<Rule>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let endpoint = format!("http://{}", listener.local_addr().expect("an address"));
        let requests = Arc::<Mutex<Vec<String>>>::default();
        let shared = Arc::new((it.dir.path().join("disk"), rule, Arc::clone(&requests)));
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let shared = Arc::clone(&shared);
                thread::spawn(move || serve(&stream, &shared.0, &shared.1, &shared.2));
            }
        });
        Self { endpoint, requests }
    }

    fn reads(&self, part: &str) -> usize {
        self.requests.lock().expect("a lock").iter().filter(|it| reads_object(it, part)).count()
    }
}

/// Whether a request is for an object whose name has this part.
fn reads_object(target: &str, part: &str) -> bool {
    !target.contains('?') && target.contains(part)
}

fn serve(mut stream: &TcpStream, root: &Path, rule: &Rule, requests: &Mutex<Vec<String>>) {
    let lines = BufReader::new(stream).lines().map_while(Result::ok);
    let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
    let Some(target) = head.first().and_then(|line| line.split(' ').nth(1)) else { return };
    let target = target.replace("%2F", "/");
    requests.lock().expect("a lock").push(target.clone());
    let special = rule(&target, &|| requests.lock().expect("a lock").clone());
    let (status, body) = match (special, target.split_once('?')) {
        (Some((status, body)), _) => (status, body.into_bytes()),
        (None, Some((_, query))) => (200, listing(root, query).into_bytes()),
        (None, None) => fs::read(root.join(target.trim_start_matches("/bucket/")))
            .map_or((404, Vec::new()), |content| (200, content)),
    };
    let head = format!(
        "HTTP/1.1 {status} \r\nContent-Length: {}\r\nContent-Type: application/json\r\n\
         ETag: \"0\"\r\nLast-Modified: Thu, 01 Jan 1970 00:00:00 GMT\r\nConnection: close\r\n\r\n",
        body.len()
    );
    drop(stream.write_all(&[head.as_bytes(), &body].concat()));
}

fn listing(root: &Path, query: &str) -> String {
    let parameter = |name: &str| query.split('&').find_map(|it| it.strip_prefix(name));
    let prefix = parameter("prefix=").unwrap_or_default();
    let key = |path: &PathBuf| path.strip_prefix(root).expect("a key").display().to_string();
    let mut body = String::new();
    if parameter("delimiter=").is_some() {
        for child in children(&root.join(prefix)).iter().filter(|it| it.is_dir()) {
            body += &format!("<CommonPrefixes><Prefix>{}/</Prefix></CommonPrefixes>", key(child));
        }
    } else {
        let after = parameter("continuation-token=").or(parameter("start-after=")).unwrap_or("");
        let rest: Vec<_> =
            files(&root.join(prefix)).into_iter().filter(|it| *key(it) > *after).collect();
        for path in rest.iter().take(PAGE) {
            body += &format!(
                "<Contents><Key>{}</Key><Size>{}</Size><LastModified>{}</LastModified></Contents>",
                key(path),
                fs::metadata(path).expect("a file").len(),
                moment::utc(wall_ms())
            );
        }
        if rest.len() > PAGE {
            body +=
                &format!("<NextContinuationToken>{}</NextContinuationToken>", key(&rest[PAGE - 1]));
        }
    }
    format!("<ListBucketResult>{body}</ListBucketResult>")
}

fn children(directory: &Path) -> Vec<PathBuf> {
    let mut all: Vec<_> =
        fs::read_dir(directory).into_iter().flatten().flatten().map(|it| it.path()).collect();
    all.sort();
    all
}

fn files(directory: &Path) -> Vec<PathBuf> {
    let below = |path: PathBuf| if path.is_dir() { files(&path) } else { vec![path] };
    children(directory).into_iter().flat_map(below).collect()
}

fn name(path: &Path) -> String {
    path.file_name().expect("a name").display().to_string()
}

/// `mmapctl` with test keys for `endpoint`, and a directory of its own for temporary files.
fn ctl_with_s3(it: &Fixture, endpoint: &str, args: &[&str]) -> Command {
    let mut command = isolated(MMAPCTL);
    fs::create_dir_all(it.dir.path().join("tmp")).expect("a directory");
    command.current_dir(it.dir.path()).env("TMPDIR", it.dir.path().join("tmp"));
    command.envs([("AWS_ACCESS_KEY_ID", "test-id"), ("AWS_SECRET_ACCESS_KEY", "test-secret")]);
    command.env("AWS_ENDPOINT_URL", endpoint).args(args);
    command
}

/// Runs `backups verify`. Returns its result and its messages.
#[track_caller]
fn verify(it: &Fixture, endpoint: &str, args: &[&str], code: i32) -> (Json, String) {
    let mut command =
        ctl_with_s3(it, endpoint, &[&["backups", "verify", "-o=json"], args].concat());
    let output = command.output().expect("it runs");
    let messages = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(code), "{args:?}: {messages}");
    assert_eq!(children(&it.dir.path().join("tmp")), [""; 0].map(PathBuf::from));
    (serde_json::from_slice(&output.stdout).unwrap_or_default(), messages)
}

fn closed_port() -> String {
    format!("http://127.0.0.1:{}", free_port())
}

/// Restarts the node until it has taken a full backup of the current keys. Returns its revision.
pub(crate) fn take_full_backup(it: &mut Fixture, revision: u64) -> u64 {
    let node = &mut it.cluster.nodes[0];
    node.kill();
    node.env.push(("MMAPD_BACKUP__FULL_INTERVAL".into(), "100ms".into()));
    it.cluster.start_all();
    let newest = |status: &Json| status["full"].as_array()?.last()?["revision"].as_u64();
    it.until("a full backup", |status| newest(status) >= Some(revision));
    let node = &mut it.cluster.nodes[0];
    node.kill();
    node.env.pop();
    it.cluster.start_all();
    // The new leader's claim takes a revision.
    it.until("a verified backup", |status| status["verified"].is_object());
    let last = it.objects("full").pop().expect("a manifest");
    name(&last)[..20].parse().expect("an index")
}

#[test]
fn a_restore_reads_ahead_rides_out_outages_and_ignores_what_it_does_not_need() {
    let mut it = Fixture::start(1, "");
    let old = [it.objects("full"), it.objects("parts")].concat();
    let first = it.archived(it.put("k", "old"));
    let full = take_full_backup(&mut it, first);
    let revisions = ["1", "2", "3", "4", "5"].map(|value| it.archived(it.put("k", value)));
    let time = now();
    let past = it.archived(it.put("k", "6"));
    let last = it.archived(it.put("k", "7"));
    it.cluster.nodes[0].kill();
    let log = it.objects("log");
    let segment = |revision: u64| {
        let has_it =
            |path: &&PathBuf| name(path)[21..41].parse::<u64>().expect("an index") >= revision;
        name(log.iter().find(has_it).expect("a segment"))
    };
    let needed = revisions.map(segment);
    let [past, last] = [past, last].map(segment);
    let from = format!("--from={S3_URL}");

    // Each outage outlasts the four attempts of the S3 client.
    let old: Vec<_> = old.iter().map(|path| name(path)).collect();
    let broken = last.clone();
    let rule = move |target: &str, seen: &dyn Fn() -> Vec<String>| {
        let count = |part: &str| seen().iter().filter(|it| it.contains(part)).count();
        let reads = |name: &str| seen().iter().filter(|it| reads_object(it, name)).count();
        if reads_object(target, &needed[0]) {
            wait("requests for later objects", || (reads(&needed[4]) > 0).then_some(()));
        }
        if old.iter().any(|name| reads_object(target, name)) {
            return Some((403, "<Error><Code>AccessDenied</Code></Error>".into()));
        }
        let is_busy = ["delimiter=", "continuation-token="]
            .iter()
            .any(|part| target.contains(part) && count(part) <= 4)
            || (reads_object(target, &needed[2]) && reads(&needed[2]) <= 4)
            || reads_object(target, &broken);
        is_busy.then(|| (503, "<Error><Code>SlowDown</Code></Error>".into()))
    };
    let s3 = S3::start(&it, Box::new(rule));
    let (result, messages) = verify(&it, &s3.endpoint, &[&from, "--at", &time], 0);
    assert_eq!(
        (&result["revision"], &result["full_revision"]),
        (&json!(revisions[4]), &json!(full))
    );
    assert_eq!(result["warnings"], json!([]));
    has(&messages, "SlowDown; retrying for up to");
    has(&messages, &format!("using the S3 endpoint {} ", s3.endpoint));
    let is_resumed =
        s3.requests.lock().expect("a lock").iter().any(|it| it.contains("start-after="));
    assert!(is_resumed, "the listing began again");

    let s3 = S3::start(&it, Box::new(|_, _| None));
    verify(&it, &s3.endpoint, &[&from, &format!("--revision={}", revisions[4])], 0);
    assert_eq!([past.as_str(), &last, "/full/"].map(|part| s3.reads(part)), [0, 0, 1]);

    for directory in ["full", "parts"] {
        let newest = format!("/{directory}/{full:020}");
        let denied = move |target: &str, _: &dyn Fn() -> Vec<String>| {
            reads_object(target, &newest).then(|| (403, String::new()))
        };
        let (result, _) = verify(&it, &S3::start(&it, Box::new(denied)).endpoint, &[&from], 0);
        assert!(result["full_revision"].as_u64() < Some(full));
        has(&result["warnings"].to_string(), "looking for an older full backup");
    }
}

#[test]
fn a_destination_that_never_responds_fails_the_restore() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut command = mmapd(&dir);
    command.env("AWS_ENDPOINT_URL", closed_port());
    command.envs([("AWS_ACCESS_KEY_ID", "test-id"), ("AWS_SECRET_ACCESS_KEY", "test-secret")]);
    let output = command.args(["restore", "--from", S3_URL]).output().expect("it runs");
    let messages = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(74), "{messages}");
    assert!(messages.contains("refused") && !messages.contains("retrying"), "{messages}");
}

#[test]
fn a_wrong_clock_is_outvoted_or_named() {
    let Some(library) = library() else { return };
    let mut it = Fixture::new(1, "");
    follow_file(&mut it.cluster.nodes[0], &library);
    it.cluster.start_all();
    it.until("a verified backup", |status| status["verified"].is_object());
    let put_with_clock = |it: &Fixture, offset: i64, key: &str| {
        set_clock(it.node(), offset);
        let revision = it.put(key, "v");
        set_clock(it.node(), 0);
        it.archived(revision)
    };
    let before = it.archived(it.put("first", "v"));
    let fast = put_with_clock(&it, 3600, "fast");
    let after_fast = now();
    it.restores(&["--at", &after_fast], fast);
    let order = it.archived(it.put("order", "paid"));
    let after_order = now();
    put_with_clock(&it, -3600, "slow");
    let later = it.archived(it.put("later", "v"));

    // The replicated clock pauses after an election, so the slow write may be left undecided.
    let from = format!("--from={}", it.url);
    let mut command =
        ctl_with_s3(&it, &closed_port(), &["backups", "verify", &from, "--at", &after_order]);
    let output = command.output().expect("it runs");
    let (stream, expected) = if output.status.success() {
        (&output.stdout, format!("verified: revision {order} "))
    } else {
        (&output.stderr, format!("use --revision {order} "))
    };
    has(&String::from_utf8_lossy(stream), &expected);
    has(&String::from_utf8_lossy(&output.stderr), "a clock was wrong");

    let full = take_full_backup(&mut it, later);
    let last = it.archived(it.put("last", "v"));
    let end = now();
    it.archived(it.put("excluded", "v"));
    it.cluster.nodes[0].kill();
    let (result, _) = verify(&it, &closed_port(), &[&from, "--at", &end], 0);
    assert_eq!((&result["revision"], &result["full_revision"]), (&json!(last), &json!(full)));

    // A later copy of the archive has lost the destination's times.
    let tomorrow = UNIX_EPOCH + Duration::from_millis(wall_ms() + 86_400_000);
    for path in files(it.url.as_ref()) {
        File::open(path).and_then(|file| file.set_modified(tomorrow)).expect("a file");
    }
    let (output, _) = it.restore(&["--at", &after_order], 1);
    has(&output, &format!("a clock was wrong: revision {fast} is stamped"));
    has(&output, &format!("use --revision {before} "));
}

#[test]
fn a_restore_past_a_fork_fails_with_or_without_a_note() {
    let mut it = Fixture::start(1, "");
    let shared = it.archived(it.put("k", "shared"));
    let time = now();
    let last_shared = it.archived(it.put("k", "shared too"));
    it.cluster.nodes[0].kill();
    let home = it.cluster.nodes[0].dir.clone();
    let archive = PathBuf::from(&it.url);
    let [disks, objects, original] =
        ["disks", "objects", "original"].map(|name| it.dir.path().join(name));
    copy_dir(&home, &disks);
    copy_dir(&archive, &objects);
    it.cluster.start_all();
    let forked = it.archived(it.put("k", "original"));
    it.cluster.nodes[0].kill();
    let is_refused = |it: &Fixture| {
        // Both copies may begin their next term with the same entry.
        let (output, _) = it.restore(&[], 1);
        let is_named = |index: &u64| output.contains(&format!("fork after revision {index}:"));
        let last_shared = (last_shared..forked).find(is_named).expect(&output);
        for point in [format!("--revision={forked}"), format!("--at={}", now())] {
            let (output, _) = it.restore(&[&point], 1);
            has(&output, &format!("fork after revision {last_shared}"));
            has(&output, &format!("--revision {last_shared} and earlier"));
        }
        has(&it.restore(&["--at", &time], 0).0, &format!("--revision {shared}\n"));
        it.restore(&[&format!("--revision={last_shared}")], 0);
    };

    let (name, content) = archive::layout::Note::Fork.encode(last_shared);
    let own = it.objects("full")[0].ancestors().nth(2).expect("a parent").to_owned();
    let note = own.join(name);
    fs::create_dir_all(note.parent().expect("a parent"))
        .and_then(|()| fs::write(&note, content))
        .expect("a file");
    is_refused(&it);
    let listed = ctl_with_s3(&it, &closed_port(), &["backups", "--from", &it.url]).output();
    has(
        &String::from_utf8_lossy(&listed.expect("it runs").stdout),
        &format!("after revision {last_shared}:"),
    );
    fs::remove_file(note).expect("a file");

    fs::rename(&archive, &original).and_then(|()| fs::rename(&objects, &archive)).expect("a move");
    fs::remove_dir_all(&home).and_then(|()| fs::rename(&disks, &home)).expect("a move");
    it.cluster.start_all();
    it.put("k", "copy");
    it.archived(it.put("k", "which is longer"));
    it.cluster.nodes[0].kill();
    copy_dir(&original, &archive);
    is_refused(&it);

    fs::remove_dir_all(own.join("full")).expect("a directory");
    has(&it.restore(&[], 1).0, "but no full backup");
}

#[test]
fn verify_restores_what_the_cluster_reports_and_leaves_nothing_behind() {
    let mut it = Fixture::start(1, &format!("encrypt_to = '{PUBLIC_KEY}'"));
    fs::write(it.dir.path().join("key"), PRIVATE_KEY).expect("a file");
    let [first, last] = ["a", "b"].map(|key| it.archived(it.put(key, "v")));
    let cluster = format!("--endpoint=http://{}", it.node().addr);
    let unused = closed_port();
    let (result, _) = verify(&it, &unused, &[&cluster, "--identity=key"], 0);
    assert_eq!((&result["revision"], &result["keys"]), (&json!(last), &json!(2)));
    assert!(result["age_ms"].is_u64() && result["warnings"] == json!([]), "{result}");
    let earlier =
        it.ctl(&["backups", "verify", "--identity=key", &format!("--revision={first}")], 0);
    has(&earlier, &format!("verified: revision {first} at "));
    has(&earlier, " ago), 1 key,");
    has(&verify(&it, &unused, &[&cluster], 2).1, "--identity");

    let saved = ctl_with_s3(&it, &unused, &["backup", "now", &cluster]).output().expect("it runs");
    has(&String::from_utf8_lossy(&saved.stderr), "run `mmapctl backups now`");
    assert!(!saved.status.success() && !it.dir.path().join("now").exists());

    // The cluster has not noticed yet that the newest segment is gone.
    let mut status = it.until("the status", |_| true);
    it.cluster.nodes[0].kill();
    status["url"] = S3_URL.into();
    let stale = move |target: &str, _: &dyn Fn() -> Vec<String>| {
        target.starts_with("/v1/backups").then(|| (200, status.to_string()))
    };
    let s3 = S3::start(&it, Box::new(stale));
    fs::remove_file(it.objects("log").last().expect("a segment")).expect("a file");
    let cluster = format!("--endpoint={}", s3.endpoint);
    let (_, messages) = verify(&it, &s3.endpoint, &[&cluster, "--identity=key"], 1);
    has(&messages, &format!("but the cluster reports that revision {last} is restorable"));

    let down = |target: &str, _: &dyn Fn() -> Vec<String>| {
        reads_object(target, "/log/").then(|| (503, String::new()))
    };
    let s3 = S3::start(&it, Box::new(down));
    let args = ["backups", "verify", "--from", S3_URL, "--identity=key"];
    let mut job =
        ctl_with_s3(&it, &s3.endpoint, &args).stderr(Stdio::null()).spawn().expect("it runs");
    wait("the replay", || (s3.reads("/log/") > 0).then_some(()));
    assert!(!files(&it.dir.path().join("tmp")).is_empty());
    kill_process(Pid::from_child(&job), Signal::TERM).expect("a signal");
    assert_eq!(job.wait().expect("it ends").code(), Some(1));
    assert!(children(&it.dir.path().join("tmp")).is_empty());
}

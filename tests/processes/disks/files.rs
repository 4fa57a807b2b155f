//! Files that are corrupt or belong to another program, and settings that leave no file descriptors.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use crate::disks::lost_databases::damage;
use crate::support::process::{Cluster, Node, free_port};
use crate::support::programs::{code_and_text, mmapd};

fn run(dir: &Path, args: &[&str]) -> (Option<i32>, String) {
    code_and_text(mmapd(dir).args(args))
}

pub(crate) fn contents(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for path in fs::read_dir(dir).expect("a directory").map(|it| it.expect("an entry").path()) {
        found.extend(if path.is_dir() { contents(&path) } else { BTreeMap::new() });
        found.insert(path.clone(), fs::read(&path).unwrap_or_default());
    }
    found
}

#[test]
fn the_files_of_another_program_are_named_and_left_unchanged() {
    let page = |first: &[u8]| [first, &[0; 1 << 17]].concat();
    let bbolt = page(&[&[0; 16][..], &0xed0c_daed_u32.to_le_bytes()].concat());
    let wal = "0000000000000000-0000000000000000.wal";
    let cases = [
        (Some(bbolt), Some(wal), "bbolt"),
        (Some(page(b"SQLite format 3\0")), None, "SQLite"),
        (Some(b"my notes\n".to_vec()), None, "not an mmapd database"),
        (None, Some(wal), "an etcd data directory"),
    ];
    for (database, in_log, named) in cases {
        let dir = tempfile::tempdir().expect("a directory");
        let data = dir.path().join("data");
        fs::create_dir_all(data.join("wal/lost+found")).expect("a directory");
        database.inspect(|bytes| fs::write(data.join("db"), bytes).expect("a file"));
        in_log.inspect(|name| fs::write(data.join("wal").join(name), "entries").expect("a file"));
        let (before, port) = (contents(&data), free_port());
        let args = ["--port", &port.to_string(), "--db", "data/db", "--log", "data/wal"];
        let mut node = Node::new(1, port, dir.path(), &args);
        node.spawn();
        assert_eq!(node.exit_code(), Some(78), "{}", node.log_tail());
        assert!(node.log_tail().contains(named), "{}", node.log_tail());
        assert!(contents(&data) == before, "{named}");
    }
}

#[test]
fn a_database_that_is_overwritten_beside_its_own_log_is_rebuilt() {
    let mut cluster = Cluster::start(3, "");
    cluster.nodes[0].client().put("color", "blue").expect("a response");
    let node = &mut cluster.nodes[2];
    node.stop();
    fs::write(node.dir.join("db.mmapd"), vec![0xee; 1 << 20]).expect("a file");
    node.start();
    assert_eq!(node.client().read("color").expect("a response").text(), "blue");
}

#[test]
fn a_member_with_a_new_database_beside_its_old_one_does_not_start() {
    let mut cluster = Cluster::start(3, "");
    cluster.nodes[0].client().put("color", "blue").expect("a response");
    let node = &mut cluster.nodes[2];
    node.stop();
    node.args.extend(["--db".into(), "new.db".into()]);
    node.spawn();
    assert_eq!(node.exit_code(), Some(78));
    assert!(node.log_tail().contains("belongs to the database"), "{}", node.log_tail());
    fs::remove_file(node.dir.join("db.mmapd")).expect("a file");
    node.start();
    assert_eq!(node.client().read("color").expect("a response").text(), "blue");
}

#[test]
fn a_corrupt_marker_is_reported_and_rebuilt() {
    let mut cluster = Cluster::start(3, "");
    let node = &mut cluster.nodes[2];
    // A repair needs the members from a committed entry. The node knows of that commit after the
    // first read, and its log records it with the second write.
    for color in ["red", "blue"] {
        node.client().put("color", color).expect("a response");
        assert_eq!(node.client().read("color").expect("a response").text(), color);
    }
    // The repair of `founder` writes `joined`.
    for (marker, is_running) in [
        ("founder", false),
        ("started", false),
        ("joined", false),
        ("started", true),
        ("joined", true),
    ] {
        let name = format!("db.mmapd.{marker}");
        let mut bytes = fs::read(node.dir.join(&name)).expect(marker);
        *bytes.last_mut().expect("a checksum") ^= 1;
        fs::write(node.dir.join(&name), bytes).expect("a file");
        if is_running {
            let scrub = node.client().ask("POST", "/v1/admin/scrub", &[], b"").expect("a response");
            assert!(scrub.text().contains(&name), "{}", scrub.text());
        }
        node.stop();
        let (code, report) = run(&node.dir, &["check", "--db", "db.mmapd", "--log", "log"]);
        assert_eq!(
            (code == Some(0), report.contains(&name)),
            (is_running, !is_running),
            "{report}"
        );
        node.start();
        assert_eq!(node.client().read("color").expect("a response").text(), "blue");
    }
}

#[test]
fn check_reports_every_kind_of_corrupt_marker() {
    let mut cluster = Cluster::start(1, "");
    let node = &mut cluster.nodes[0];
    node.stop();
    let names = replica::node::Marker::ALL.map(|it| format!("db.mmapd.{}", it.extension()));
    names.iter().for_each(|name| fs::write(node.dir.join(name), "?").expect("a file"));
    let (code, report) = run(&node.dir, &["check", "--db", "db.mmapd", "--log", "log"]);
    assert!(code == Some(65) && names.iter().all(|name| report.contains(name)), "{report}");
}

/// Version 0.1.0 writes such a backup of a corrupt database.
#[test]
fn verify_rejects_corrupt_data_inside_valid_checksums() {
    let released = tempfile::tempdir().expect("a directory");
    crate::support::released::unpack(released.path());
    let file = fs::read(released.path().join("exports/online.backup")).expect("a backup");
    check_corruption_inside_valid_checksums(file, true, "the checksum does not match");

    let cluster = Cluster::start(1, "");
    let mut client = cluster.nodes[0].client();
    client.put("digits", "0123456789abcdef").expect("a response");
    let file = client.get("/v1/backup").expect("a response").body;
    check_corruption_inside_valid_checksums(file, false, "digest");
}

/// A backup consists of pages up to feature version 6, and then of pairs.
fn check_corruption_inside_valid_checksums(mut file: Vec<u8>, has_pages: bool, finding: &str) {
    let dir = tempfile::tempdir().expect("a directory");
    let dir = dir.path();
    fs::write(dir.join("intact"), &file).expect("a file");
    for at in 0..file.len() {
        if file[at..].starts_with(b"0123456789abcdef") {
            file[at] = b'U';
        }
    }
    let length = |file: &[u8], at: usize| {
        u32::from_le_bytes(file[at..at + 4].try_into().expect("four bytes")) as usize
    };
    let mut at = 14 + length(&file, 6);
    while has_pages && let bytes @ 1.. = length(&file, at) {
        let checksum = crc32c::crc32c(&file[at + 8..at + 4 + bytes]);
        file[at + 4..at + 8].copy_from_slice(&checksum.to_le_bytes());
        at += 4 + bytes;
    }
    let (body, checksum) = file.split_last_chunk_mut().expect("a checksum");
    *checksum = crc32c::crc32c(body).to_le_bytes();
    fs::write(dir.join("corrupt"), &file).expect("a file");

    let before = contents(dir).into_keys().collect::<Vec<_>>();
    assert_eq!(run(dir, &["verify", "intact"]).0, Some(0));
    let (code, message) = run(dir, &["verify", "corrupt"]);
    assert!(code == Some(1) && message.contains(finding), "{code:?}: {message}");
    assert!(contents(dir).into_keys().eq(before), "no temporary file is left");
    assert_eq!(run(dir, &["restore", "corrupt", "--db", "d", "--log", "l"]).0, Some(65));
}

#[test]
fn the_backup_of_a_corrupt_node_names_the_cause_and_tries_the_next_endpoint() {
    for size in [1, 3] {
        let cluster = Cluster::start(size, "");
        let urls: Vec<String> =
            cluster.nodes.iter().map(|it| format!("http://{}", it.addr)).collect();
        let (node, all) = (&cluster.nodes[0], urls.join(","));
        node.client().put("color", "ultramarine".repeat(2000)).expect("a response");
        assert_eq!(run(&node.dir, &["save", "first", "--endpoint", &urls[0]]).0, Some(0));
        assert!(damage(&node.dir.join("db.mmapd"), &"ultramarine".repeat(100)) > 0);

        let (code, message) = run(&node.dir, &["save", "second", "--endpoint", &all]);
        assert_eq!(code, Some(i32::from(size == 1)), "{message}");
        assert_eq!(message.contains("corrupt page"), size == 1, "{message}");
        assert_eq!(node.dir.join("second").exists(), size > 1);
    }
}

#[test]
fn a_node_does_not_start_if_its_log_may_need_all_file_descriptors() {
    let mut cluster = Cluster::new(1, "[storage]\nsegment = \"1MiB\"\nlog_retain = \"2GiB\"\n");
    let node = &mut cluster.nodes[0];
    node.limit_files("-n 2048");
    node.spawn();
    assert_eq!(node.exit_code(), Some(78));
    assert!(node.log_tail().contains("raise storage.segment"), "{}", node.log_tail());
}

#[test]
fn a_segment_takes_one_file_descriptor() {
    let cluster = Cluster::start(1, "[storage]\nsegment = \"64KiB\"\n");
    let node = &cluster.nodes[0];
    for _ in 0..100 {
        assert!(node.client().put("key", [b'x'; 40_000]).expect("a response").status < 300);
    }
    assert_eq!(
        node.client().ask("POST", "/v1/admin/scrub", &[], b"").expect("a scrub").status,
        200
    );
    let open = fs::read_dir(format!("/proc/{}/fd", node.pid())).expect("it runs").flatten();
    let mut segments: Vec<PathBuf> = open.flat_map(|it| fs::read_link(it.path())).collect();
    segments.retain(|path| path.extension().is_some_and(|it| it == "seg"));
    let descriptors = segments.len();
    segments.sort_unstable();
    segments.dedup();
    assert!(segments.len() >= 50 && descriptors == segments.len(), "{descriptors}: {segments:?}");
}

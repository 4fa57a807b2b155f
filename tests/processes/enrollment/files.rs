//! The files of a node and of the commands: corruption, modes, and warnings about secrets.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use serde_json::Value as Json;

use super::site::Site;
use crate::support::process::wait;
use crate::support::timing::default_timeouts;

/// Files whose contents the node never uses.
const UNUSED: [&str; 4] = ["log/paths", "db.mmapd.lock", "db.mmapd.reserve", "log/LOCK"];

/// Flips one bit, and returns the intact contents.
fn corrupt(site: &Site, file: &str) -> Vec<u8> {
    let intact = fs::read(site.path(file)).expect(file);
    let mut bytes = intact.clone();
    let at = match intact.windows(9).position(|it| it == b"listen = ") {
        // A digit of the address, so that the config file stays valid.
        Some(line) => line + "listen = \"127.0.0.".len(),
        None if intact.is_ascii() => intact.len() / 2,
        // Large files have unused parts, but begin with a header.
        None => 20.min(intact.len() - 1),
    };
    bytes[at] ^= 2;
    fs::write(site.path(file), bytes).expect(file);
    intact
}

/// What `mmapd check` reports about the node's files, without the list of intact ones.
fn complaints(site: &Site, machine: usize) -> String {
    let report = site.ok(&format!("cd {machine}; mmapd check --json || test $? = 65"));
    let report: Json = serde_json::from_str(&report).expect("JSON");
    format!("{}{}", report["damage"], report["notes"])
}

/// The name under which FORMATS.md lists a file.
fn documented_name(file: &str) -> String {
    match file.rsplit_once('.') {
        Some((_, "seg")) => "*.seg".into(),
        Some(("db.mmapd", marker)) => format!("<db>.{marker}"),
        Some(("db", "mmapd")) => "storage.db".into(),
        _ => file.trim_start_matches("log/").into(),
    }
}

#[test]
fn every_file_of_a_node_is_documented_checked_and_repaired_or_named() {
    let mut site = Site::new().bootstrap(2, "");
    site.ok(r#"printf '[storage]\nsegment = "256KiB"' >small.toml"#);
    site.start(2, &format!("join {} --config ../small.toml", site.join_token()));
    site.wait_for_voters(&[1, 2, 3]);
    site.ca_key(2);
    site.ok("mmapctl login; mmapctl put color blue; mmapctl --endpoint $M2 get color");
    site.nodes[2].stop();
    assert!(site.ok("cd 2; mmapd check").contains("Clean"));
    let files = site.ok("cd 2/data; find * -type f ! -name 'spare.*' | sort -r");
    assert!(files.contains("tls/roster.json") && files.contains("db.mmapd.joined"), "{files}");
    for file in files.lines() {
        let name = format!("`{}`", documented_name(file));
        assert!(include_str!("../../../FORMATS.md").contains(&name), "document {name}");
        let path = format!("2/data/{file}");
        let mode = fs::metadata(site.path(&path)).expect(file).permissions().mode();
        assert_eq!(mode & 0o777, 0o600, "{file}");
        if UNUSED.contains(&file) {
            continue;
        }
        let intact = corrupt(&site, &path);
        let reported = complaints(&site, 2);
        assert!(reported.contains(file), "{file}: {reported}");

        let before = site.output(2).len();
        let remedy = match file {
            "tls/node.key" => "mmapd join --replace 3",
            "mmapd.toml" => "mmapd.toml was edited or is corrupt",
            _ => {
                site.restart(2);
                assert_eq!(site.ok("mmapctl --endpoint $M2 get color"), "blue", "{file}");
                site.ca_key(2);
                site.nodes[2].stop();
                assert!(!file.starts_with("tls") || !complaints(&site, 2).contains(file), "{file}");
                continue;
            }
        };
        site.nodes[2].spawn();
        wait(remedy, || site.output(2)[before..].find(remedy));
        site.nodes[2].kill();
        fs::write(site.path(&path), intact).expect(file);
    }
}

#[test]
fn a_roster_of_0_3_0_is_accepted_and_repaired_from_the_database() {
    let mut site = Site::new().bootstrap(1, "");
    site.nodes[0].stop();
    let intact = site.read("0/data/tls/roster.json");
    site.ok(r#"sed -i 's/,"checksum":"[0-9a-f]*"//' 0/data/tls/roster.json"#);
    assert!(site.ok("cd 0; mmapd check").contains("Clean"));
    site.ok("sed -i s/127.0.0.1/127.0.0.3/ 0/data/tls/roster.json");
    assert!(complaints(&site, 0).contains("roster.json"));
    site.restart(0);
    wait("the repair", || (site.read("0/data/tls/roster.json") == intact).then_some(()));
}

#[test]
fn a_single_node_recovers_from_the_loss_of_its_key() {
    let mut site = Site::new().bootstrap(1, "");
    site.ok("mmapctl put color blue");
    site.nodes[0].stop();
    site.ok("rm 0/data/tls/node.key");
    site.fails("mmapd --config 0/data/mmapd.toml", "docs/recovery.md");
    site.ok("rm 0/data/mmapd.toml 0/stderr.log");
    site.restart(0);
    site.login(0);
    assert_eq!(site.ok("mmapctl get color"), "blue");
}

#[test]
fn outputs_are_private_and_may_be_links_or_pipes() {
    let mut site = Site::new();
    site.ok(r#"printf '[backup]\nurl = "%s/archive"' "$PWD" >backup.toml"#);
    site = site.bootstrap(1, "--config ../backup.toml");
    site.ok("umask 0; mmapctl put color blue; mmapctl save backup; mmapctl debug --interval 1ms --out debug.tgz");
    wait("a full backup", || site.run("ls archive/*/full/*.json").ok());
    site.nodes[0].stop();
    let export = "mmapd export --config 0/data/mmapd.toml --output";
    site.ok(&format!(
        "umask 0; touch old; ln -s new link; {export} old; {export} link; test -L link"
    ));
    assert!(site.read("new").contains("blue"));
    let created = "backup debug.tgz old new .config archive";
    assert_eq!(site.ok(&format!("find {created} -type f ! -perm 600")), "");
    assert!(site.ok(&format!("{export} /dev/fd/1")).contains("blue"));
    let appended = site.ok(&format!("{{ {export} /dev/fd/1; echo end; }} >>out; cat out"));
    assert!(appended.contains("blue") && appended.ends_with("end"), "{appended}");
    let piped = site.ok(&format!("mkfifo pipe; {export} pipe & timeout 20 cat pipe; test -p pipe"));
    assert!(piped.contains("blue"));
}

#[test]
fn a_restart_keeps_the_settings_that_init_and_join_were_given() {
    default_timeouts();
    let mut site = Site::new();
    site.ok(r#"printf '[storage]\nquota = "3GiB"' >extra.toml"#);
    site = site.bootstrap(1, "--config ../extra.toml");
    let join = format!("mmapd join {} --no-start --dir 1/data --advertise $M1", site.join_token());
    site.ok(&format!("{join} --config extra.toml"));
    let quota = |site: &Site, options: &str| {
        site.ok(&format!("mmapd {options} --print-config | grep ^quota | cut -d '\"' -f 2"))
    };
    assert_eq!(quota(&site, "--config 1/data/mmapd.toml"), "3GiB");

    // The file is included, not copied, so that later edits apply.
    site.nodes[0].stop();
    site.ok("sed -i s/3GiB/4GiB/ extra.toml");
    site.start(0, "init");
    assert_eq!(site.ok("mmapctl settings list | grep -c 'storage.quota  *file  *4GiB'"), "1");

    site.ok(r#"printf '[storage]\nquota = "5GiB"' >other.toml"#);
    assert_eq!(quota(&site, "--config other.toml --config 1/data/mmapd.toml"), "5GiB");
    site.ok("rm extra.toml");
    site.fails("mmapd --config 1/data/mmapd.toml", "`# mmapd:include` line in 1/data/mmapd.toml");
    site.ok(&format!("{join} --config other.toml"));
    // None of these replaces the working include.
    site.fails(&format!("echo nonsense >bad.toml; {join} --config bad.toml"), "bad.toml");
    site.fails(&format!("{join} --config typo.toml"), "typo.toml");
    site.ok(&format!("{join} --config 1/../1/data/mmapd.toml"));
    site.fails(&format!("{join} --config /dev/stdin <other.toml"), "save the settings in a file");
    assert_eq!(quota(&site, "--config 1/data/mmapd.toml"), "5GiB");

    site.nodes[0].stop();
    site.start(0, "init --config ../other.toml");
    assert!(!site.output(0).contains("was edited"), "the checksum covers the includes");
}

#[test]
fn readable_secret_files_are_named() {
    let mut site = Site::new().bootstrap(1, "");
    assert!(!site.ok("mmapctl put a 1 2>&1").contains("warning"));
    site.nodes[0].stop();
    site.ok("touch identity; chmod 644 identity 0/data/tls/* .config/mmapd/contexts.json");
    site.restart(0);
    let warned = |output: &str| -> Vec<String> {
        let warnings = output.lines().filter(|line| line.contains("can read this file"));
        let name = |line: &str| line.rsplit(['/', ' ']).next().expect("a path").to_owned();
        warnings.map(name).collect()
    };
    assert_eq!(warned(&site.output(0)), ["ca.key", "node.key"]);
    let output = site.ok("cd 0/data/tls; mmapctl --cert node.pem --key node.key get a 2>&1");
    assert_eq!(warned(&output), ["contexts.json", "node.key"]);
    let output = site.ok("! mmapd restore --from archive --identity identity 2>&1");
    assert_eq!(warned(&output), ["identity"], "{output}");
}

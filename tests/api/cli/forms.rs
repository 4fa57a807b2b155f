//! Files, variables and bodies in the forms that people, Windows and other tools save them in. Each
//! is read as it is meant, or the message names what is wrong with it.

#![expect(clippy::unwrap_used, reason = "in a test a panic is the message")]

use std::fs;
use std::path::Path;

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use settings::Config;

use crate::cli::{Running, expect, output};
use crate::support::http::{Connection, Server};
use crate::support::programs::{MMAPCTL, code_and_text, isolated};
use crate::tls::Authority;

const MARK: &str = "\u{feff}";

/// The same text with a byte-order mark, with Windows line ends, with those of old Macs, and in
/// pieces that were joined.
fn forms(text: &str) -> [String; 4] {
    [
        format!("{MARK}{text}"),
        format!("{MARK}{}", text.replace('\n', "\r\n")),
        text.replace('\n', "\r"),
        text.replace('\n', &format!("\n{MARK}")),
    ]
}

fn utf16(text: &str) -> Vec<u8> {
    format!("{MARK}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect()
}

fn unmarked_utf16(text: &str) -> Vec<u8> {
    utf16(text).split_off(2)
}

/// [`forms`], and the one that Windows PowerShell saves.
fn file_forms(text: &str) -> Vec<Vec<u8>> {
    let windows = utf16(&text.replace('\n', "\r\n"));
    forms(text).map(String::into_bytes).into_iter().chain([windows]).collect()
}

fn windows_1252(text: &str) -> Vec<u8> {
    text.chars().map(|letter| u8::try_from(u32::from(letter)).unwrap()).collect()
}

const SETTINGS: &str = "# Z\u{fc}rich\n[node]\nid = 7\n[log]\nlevel = \"WARN\"\nformat = \" Json\"\n\
    [raft]\nlease = True # yes\n[limits]\nvalue = \"1 MB\"\nrequest_timeout = 3\n[http]\nidle_timeout = \"90\"\n\
    [[cluster.peers]]\nid = 7\nurl = \"HTTP://127.0.0.1:3001/\"\n\
    [[cluster.peers]]\nid = 8\nurl = \"localhost:3002\"\n";

#[test]
fn settings_are_read_in_all_forms_of_text() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let args = ["--config", "a.toml", "--print-config"];
    for text in file_forms(SETTINGS) {
        fs::write(dir.join("a.toml"), text).unwrap();
        let lines = [
            "id = 7 #",
            "level = \"warn\"",
            "format = \"json\"",
            "lease = true",
            "value = \"1000000B\"",
            "request_timeout = \"3s\"",
            "idle_timeout = \"90s\"",
            "url = \"http://127.0.0.1:3001\"",
            "url = \"http://localhost:3002\"",
        ];
        expect(&output(dir, &args, &[]), 0, &lines, &[]);
    }
    for (bytes, why) in [
        (unmarked_utf16(SETTINGS), "a.toml: it is in UTF-16; save it as UTF-8"),
        (windows_1252(SETTINGS), "a.toml: line 1 is not in UTF-8, but perhaps in Windows-1252"),
        (b"[node]\nlisten = \"localhost:3002\"".into(), "write 127.0.0.1:3002 for loopback"),
        (b"[node]\nlisten = 3002".into(), "correct it, as in listen = \"127.0.0.1:3001\""),
        ("[node]\nid\u{a0}= 2".into(), "no-break space"),
        ("[node]\nid =\u{a0}2".into(), "no-break space"),
        ("[node]\n\u{a0}\u{a0}id = 2".into(), "no-break space"),
        (b"port = 3002".into(), "set node.listen instead"),
        (b"[node]\nport = 3002".into(), "set node.listen instead"),
        (b"[server]\nport = 3002".into(), "set node.listen instead"),
        (b"[storage]\ndb = 5".into(), "correct it, as in db = \"data/db.mmapd\""),
        (b"[cluster]\nname = true".into(), "correct it, as in name = \"...\""),
        (b"[cluster]\npeers = [\"a\"]".into(), "write for example 2=http://10.0.0.2:3001"),
        (b"[cluster.peers]\nid = 1".into(), "such as [{ id = 1, url = "),
        (b"[log]\nlevel = INFO".into(), "a.toml: log.level: "),
        (b"[log]\nlevel = INFO".into(), "a string needs quotes: write \"INFO\""),
    ] {
        fs::write(dir.join("a.toml"), bytes).unwrap();
        expect(&output(dir, &args, &[]), 78, &[], &[why]);
    }
}

#[test]
fn numbers_flags_and_lists_in_settings_may_be_written_as_text_and_lists_too() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let args = ["--config", "a.toml", "--print-config"];
    for (text, line) in [
        ("[node]\nid = \"2\"", "id = 2 # a.toml"),
        ("[http]\nworkers = \"3\"", "workers = 3 # a.toml"),
        ("[raft]\nlease = \"True\"", "lease = true # a.toml"),
        ("[log]\naudit_reads = \"no\"", "audit_reads = false # a.toml"),
        ("[http]\nhosts = [\"a\", \"b\"]", "hosts = \"a,b\" # a.toml"),
        (
            "[cluster]\njoin = [\":1\", \"http://127.0.0.1:2\"]",
            "join = \"http://127.0.0.1:1,http://127.0.0.1:2\"",
        ),
        (
            "[cluster]\npeers = [\"1=127.0.0.1:3001\", \"2=127.0.0.1:3002\"]",
            "id = 2\nurl = \"http://127.0.0.1:3002\"",
        ),
        ("[cluster]\npeers = \"1=127.0.0.1:3001\"", "id = 1\nurl = \"http://127.0.0.1:3001\""),
    ] {
        fs::write(dir.join("a.toml"), text).unwrap();
        expect(&output(dir, &args, &[]), 0, &[line], &[]);
    }
}

#[test]
fn variables_are_read_as_people_and_tools_set_them() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    fs::write(dir.join("a.toml"), "[cluster]\njoin = \"http://127.0.0.1:9\"\n").unwrap();
    let check = |env: &[(&str, &str)]| output(dir, &["--config", "a.toml", "--print-config"], env);
    for (env, line) in [
        (("MMAPD_RAFT__LEASE", "True"), "lease = true"),
        (("MMAPD_LOG__LEVEL", "INFO\r"), "level = \"info\""),
        (("MMAPD_NODE__ID", " 3\r"), "id = 3"),
        (("PORT", "4001\r"), "listen = \"127.0.0.1:4001\""),
        // `docker --env-file` keeps quotes.
        (("PORT", "\"4001\""), "listen = \"127.0.0.1:4001\""),
        (("MMAPD_NODE__ID", "'3'"), "id = 3"),
        (("MMAPD_STORAGE__DB", "\"x/db\""), "db = \"x/db\" "),
        (("MMAPD_STORAGE__DB", "\"\""), "db = \"data/db.mmapd\" # default"),
        (("MMAPD_CLUSTER__JOIN", "\"\""), "join = \"\""),
        (("MMAPD_STORAGE__DB", "x/db\r"), "db = \"x/db\" "),
        (
            ("MMAPD_CLUSTER__JOIN", ":3001, localhost:3002"),
            "http://127.0.0.1:3001,http://localhost:3002",
        ),
        // It clears the value from the file.
        (("MMAPD_CLUSTER__JOIN", ""), "join = \"\""),
        // It would be a mistake, so it counts as not set.
        (("MMAPD_NODE__ID", ""), "id = 1 # default"),
        (("MMAPD_STORAGE__DB", ""), "db = \"data/db.mmapd\" # default"),
        (("PORT", ""), "listen = \"127.0.0.1:3001\" # default"),
        (("MMAPD_RAFT__TICK", " "), "tick = \"25ms\" # default"),
    ] {
        expect(&check(&[env]), 0, &[line], &[]);
    }
    let peers = [("MMAPD_PEERS", "\"1=127.0.0.1:3001\""), ("MMAPD_CLUSTER__JOIN", "")];
    expect(&check(&peers), 0, &["url = \"http://127.0.0.1:3001\""], &[]);
    let both = [("MMAPD_CLUSTER__JOIN", ""), ("MMAPD_NODE__ID", ""), ("MMAPD_STORAGE__LOG", "")];
    expect(&check(&both), 0, &["join = \"\"", "id = 1 #", "log = \"data/log\""], &[]);
    for ((name, text), why) in [
        (("MMAPD_RAFT__ELECTION_TIMEOUT", "500"), "a duration with its unit"),
        (("MMAPD_CLUSTER__NAME", "a\tb"), "control character"),
        (("MMAPD_STORAGE__DB", "a\nb/db"), "control character"),
        (("MMAPD_STORAGE__DB", "a\rb/db"), "control character"),
        (("MMAPD_STORAGE__DB", "~/db"), "use an absolute path"),
        (("MMAPD_LOG__AUDIT", "$HOME/audit"), "~ and $ are not expanded"),
    ] {
        let parts = [&format!("environment variable {name}: ")[..], why];
        expect(&check(&[(name, text)]), 78, &[], &parts);
    }
    for (name, text, why) in [
        ("MMAPD_LISTEN", "127.0.0.1:1", "write MMAPD_NODE__LISTEN"),
        ("MMAPD_DATABASE", "x", "config.toml lists every setting"),
        ("mmapd_node__id", "2", "write MMAPD_NODE__ID"),
    ] {
        expect(
            &check(&[(name, text)]),
            0,
            &[],
            &["warning", &format!("{name} has no effect"), why],
        );
    }
    let others = [
        ("MMAPD_SERVICE_PORT_HTTP", "3001"),
        ("MMAPD_PORT", "tcp://10.0.0.1:3001"),
        ("MMAPD_PORT_3001_TCP_ADDR", "10.0.0.1"),
        ("MMAPD_TOKEN", "x"),
    ];
    assert!(check(&others).stderr.is_empty(), "Kubernetes and mmapctl have their own");
}

/// Version 0.1.0 took each path as it was written.
#[test]
fn a_store_with_a_strange_name_is_used_until_it_is_renamed() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    fs::write(dir.join("seed.json"), r#"{"color":"blue"}"#).unwrap();
    expect(&output(dir, &["import", "seed.json"], &[]), 0, &[], &[]);
    let env = [("MMAPD_STORAGE__DB", "data/db.mmapd\r"), ("MMAPD_STORAGE__LOG", "data/log\r")];
    fs::rename(dir.join("data/db.mmapd"), dir.join("data/db.mmapd\r")).unwrap();
    fs::rename(dir.join("data/log"), dir.join("data/log\r")).unwrap();
    let serves = |env: &[(&str, &str)]| {
        let node = Running::start(dir, env);
        let answer = node.get("/v1/keys/color");
        assert!(answer.ends_with("\r\n\r\nblue"), "{answer}");
        node.signal("TERM");
        assert_eq!(node.end().0, Some(0));
    };
    serves(&env);
    let remedies = [r#"rename it to "data/db.mmapd""#, r#"rename it to "data/log""#];
    expect(&output(dir, &["--check-config"], &env), 0, &[], &remedies);
    fs::rename(dir.join("data/db.mmapd\r"), dir.join("data/db.mmapd")).unwrap();
    fs::rename(dir.join("data/log\r"), dir.join("data/log")).unwrap();
    serves(&env);
    assert!(output(dir, &["--check-config"], &env).stderr.is_empty());

    let home = [("MMAPD_STORAGE__DB", "~/db.mmapd"), ("MMAPD_STORAGE__LOG", "~/log")];
    fs::rename(dir.join("data"), dir.join("~")).unwrap();
    serves(&home);
    let why = ["\"~\" is the literal name", "set its new absolute path"];
    expect(&output(dir, &["--check-config"], &home), 0, &[], &why);
}

/// Settings that are corrected no longer name the store, and a node must not start empty beside it.
#[test]
fn a_store_with_a_strange_name_is_not_forgotten_when_the_settings_are_corrected() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let home = dir.join("home").to_str().unwrap().to_owned();
    fs::create_dir_all(dir.join("home/data")).unwrap();
    fs::write(dir.join("seed.json"), r#"{"color":"blue"}"#).unwrap();
    expect(&output(dir, &["import", "seed.json"], &[]), 0, &[], &[]);
    let below_home = format!("{home}/data");
    for (folder, strange) in [
        ("data", "data/NAME\r"),
        ("data", " data/NAME"),
        ("data", "\"data/NAME\""),
        (&below_home, "~/data/NAME"),
        (&below_home, "$HOME/data/NAME"),
        (&below_home, "\"${HOME}/data/NAME\""),
    ] {
        // As version 0.1.0 made it.
        let names = ["db.mmapd", "log"];
        let [db, log] = names.map(|name| strange.replace("NAME", name));
        let [right_db, right_log] = names.map(|name| format!("{folder}/{name}"));
        let parent = Path::new(&db).parent().unwrap();
        fs::create_dir_all(dir.join(parent)).unwrap();
        fs::rename(dir.join("data/db.mmapd"), dir.join(&db)).unwrap();
        fs::rename(dir.join("data/log"), dir.join(&log)).unwrap();
        let env =
            |db, log| [("HOME", &*home), ("MMAPD_STORAGE__DB", db), ("MMAPD_STORAGE__LOG", log)];
        let uncorrected = output(dir, &["export"], &env(&db, &log));
        expect(&uncorrected, 0, &["blue"], &["is the literal name"]);

        let env = env(&right_db, &right_log);
        for args in [&["--port", "0"][..], &["export"], &["import", "seed.json"]] {
            let name = format!("but at {db:?}");
            expect(&output(dir, args, &env), 78, &[], &["storage.db: ", &name, "rename that to"]);
        }
        fs::rename(dir.join(&db), dir.join(&right_db)).unwrap();
        let name = format!("but at {log:?}");
        expect(&output(dir, &["--port", "0"], &env), 78, &[], &["storage.log: ", &name]);
        fs::rename(dir.join(&log), dir.join(&right_log)).unwrap();
        let export = output(dir, &["export"], &env);
        expect(&export, 0, &["blue"], &[]);
        assert!(!String::from_utf8_lossy(&export.stderr).contains("warning"), "{strange}");
        if folder != "data" {
            fs::rename(dir.join(&right_db), dir.join("data/db.mmapd")).unwrap();
            fs::rename(dir.join(&right_log), dir.join("data/log")).unwrap();
        }
    }
}

#[test]
fn an_argument_with_a_line_end_is_no_secret_and_may_name_a_store() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let args = ["--db", "a\nb/db", "--log", "a\nb/log"];
    let refused = output(dir, &[&["export"][..], &args].concat(), &[]);
    expect(&refused, 2, &[], &["an argument has a control character"]);
    fs::write(dir.join("seed.json"), r#"{"color":"blue"}"#).unwrap();
    expect(&output(dir, &["import", "seed.json"], &[]), 0, &[], &[]);
    fs::rename(dir.join("data"), dir.join("a\nb")).unwrap();
    fs::rename(dir.join("a\nb/db.mmapd"), dir.join("a\nb/db")).unwrap();
    expect(&output(dir, &[&["export"][..], &args].concat(), &[]), 0, &["blue"], &["literal name"]);
    let key = "-----BEGIN PRIVATE KEY-----\nabcd\n";
    let refused = output(dir, &["--db", key], &[]);
    expect(&refused, 2, &[], &["an argument looks like a key or token"]);
}

#[test]
fn imports_are_read_in_all_forms_of_text() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let map = "{\n\"a\":\"Z\u{fc}rich\",\n\"b\":\"2\"\n}\n";
    let lines = "{\"type\":\"key\",\"key\":\"a\",\"value\":\"Z\u{fc}rich\",\"encoding\":\"utf-8\"}\n\
                 {\"type\":\"key\",\"key\":\"b\",\"value\":\"2\",\"encoding\":\"utf-8\"}\n";
    for (text, args) in [(map, &["import", "in"][..]), (lines, &["import", "in", "--lines"])] {
        for text in file_forms(text) {
            fs::write(dir.join("in"), text).unwrap();
            expect(&output(dir, args, &[]), 0, &[], &["imported 2 keys"]);
            expect(
                &output(dir, &["export"], &[]),
                0,
                &["\"a\":\"Z\u{fc}rich\",\n\"b\":\"2\""],
                &[],
            );
            fs::remove_dir_all(dir.join("data")).unwrap();
        }
        for (bytes, why) in [
            (unmarked_utf16(text), "in: it is in UTF-16; save it as UTF-8; nothing was imported"),
            (windows_1252(text), "is not in UTF-8, but perhaps in Windows-1252"),
        ] {
            fs::write(dir.join("in"), bytes).unwrap();
            expect(&output(dir, args, &[]), 65, &[], &[why]);
        }
    }
}

#[test]
fn errors_of_imports_and_tokens_files_name_the_remedy() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    for (text, remedy) in [
        ("{\"debug\": false}", "use `mmapctl load`"),
        ("{\"db\": {\"host\": \"a\"}}", "use `mmapctl load`"),
        ("debug: false", "use `mmapctl load`"),
        ("{\"a\":\u{a0}\"b\"}", "with a space; nothing was imported\n"),
    ] {
        fs::write(dir.join("keys"), text).unwrap();
        expect(&output(dir, &["import", "keys"], &[]), 65, &[], &[remedy]);
    }
    fs::write(dir.join("tokens.toml"), "\nanonymous\u{a0}= []\n").unwrap();
    let checked = output(dir, &["--check-config"], &[("MMAPD_AUTH__TOKENS", "tokens.toml")]);
    expect(&checked, 78, &[], &["line 2: ", "no-break space"]);
}

#[test]
fn a_time_to_live_in_an_import_may_be_a_number_of_seconds() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let map = r#"{"a":{"value":"1","ttl":3000},"b":{"value":"2","ttl":"50m"}}"#;
    let line = r#"{"type":"key","key":"a","value":"1","encoding":"utf-8","ttl":3000}"#;
    for (text, args) in [(map, &["import", "in"][..]), (line, &["import", "in", "--lines"])] {
        fs::write(dir.join("in"), text).unwrap();
        expect(&output(dir, args, &[]), 0, &[], &["imported "]);
        let export = output(dir, &["export"], &[]);
        let map: serde_json::Value = serde_json::from_slice(&export.stdout).unwrap();
        for (key, value) in map.as_object().unwrap() {
            let left = settings::parse_duration(value["ttl"].as_str().unwrap()).unwrap();
            assert!((2900..=3000).contains(&left.as_secs()), "{key} ends in {left:?}");
        }
        fs::remove_dir_all(dir.join("data")).unwrap();
    }
}

#[test]
fn bodies_are_read_in_all_forms_of_text() {
    let server = Server::start(Config::default());
    let ask = |method: &str, path: &str, body: &[u8]| {
        let mut connection = server.connect();
        let kind = if method == "PATCH" { "application/merge-patch+json" } else { "text/plain" };
        let head = format!(
            "{method} {path} HTTP/1.1\r\nHost: localhost\r\nContent-Type: {kind}\r\nContent-Length: {}",
            body.len()
        );
        connection.send(&[head.as_bytes(), b"\r\n\r\n", body].concat());
        let reply = connection.reply(false).unwrap();
        (reply.status, String::from_utf8(reply.body).unwrap())
    };
    let txn = "{\"then\":\n[{\"put\":{\"key\":\"a\",\"value\":\"Z\u{fc}rich\"}}]}\n";
    let bodies = [
        ("POST", "/v1/txn", txn),
        ("PATCH", "/v1/keys/a", "{\n\"ttl\":\"30\"}"),
        ("POST", "/v1/leases", "{\n\"ttl\":\"30 S\"}"),
        ("PUT", "/v1/admin/log", "{\n\"filter\":\"info\"}"),
        ("POST", "/v1/locks/a", "{\n\"ttl\":\"30s\"}"),
    ];
    for (method, path, text) in bodies {
        for text in forms(text) {
            let (status, body) = ask(method, path, text.as_bytes());
            // The first of the requests for the lock gets it.
            assert!(status < 300 || status == 409, "{method} {path} {text:?}: {body}");
        }
        let (status, body) = ask(method, path, &utf16(text));
        assert!(status == 400 && body.contains("UTF-16"), "{method} {path}: {body}");
    }
    let (status, body) = ask("POST", "/v1/txn", &windows_1252(txn));
    assert!(status == 400 && body.contains("line 2 is not in UTF-8"), "{body}");

    let batch =
        "{\"put\":{\"key\":\"b\",\"value\":\"Z\u{fc}rich\"}}\n{\"delete\":{\"key\":\"c\"}}\n";
    for text in [&forms(batch)[..2], &forms(batch)[3..]].concat() {
        let (_, body) = ask("POST", "/v1/batch", text.as_bytes());
        assert!(body.contains("{\"end\":true,\"lines\":2,\"applied\":2}"), "{text:?}: {body}");
    }
    let (_, body) = ask("POST", "/v1/batch", &windows_1252(batch));
    assert!(body.contains("perhaps in Windows-1252"), "{body}");
    // Values are bytes.
    assert_eq!(ask("PUT", "/v1/keys/raw", &utf16("a\r\n")).0, 201);
    assert_eq!(server.ask("GET", "/v1/keys/raw").body, utf16("a\r\n"));
}

#[test]
fn certificates_tokens_and_secrets_are_read_in_all_forms_of_text() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let (first, second) = (Authority::new("first"), Authority::new("second"));
    let (cert, key) = second.sign("node");
    let authorities = format!("{}{}", first.pem(), second.pem());
    let tokens = "[[tokens]]\nname = \"a\"\nroles = []\nsha256 = \
                  \"ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad\"\n";
    let secrets = format!("# old and new\n{}\n  {}\n", "x".repeat(32), "y".repeat(32));
    let texts = [
        ("tls.cert", cert.clone()),
        ("tls.key", key.clone()),
        ("tls.ca", authorities.replace('\n', "\n  ")),
        ("auth.tokens", tokens.into()),
        ("auth.peer_secret", secrets),
    ];
    let settings: String = texts.iter().map(|(name, _)| format!("{name} = \"{name}\"\n")).collect();
    fs::write(dir.join("a.toml"), settings + "tls.names = \"node, node 1\"\n").unwrap();
    let check = || output(dir, &["--config", "a.toml", "--check-config"], &[]);
    for form in 0..file_forms("").len() {
        for (name, text) in &texts {
            fs::write(dir.join(name), &file_forms(text)[form]).unwrap();
        }
        expect(&check(), 0, &["is valid"], &[]);
    }
    let der = CertificateDer::from_pem_slice(cert.as_bytes()).unwrap().to_vec();
    let encrypted = key.replace("PRIVATE", "ENCRYPTED PRIVATE");
    for (name, bytes, why) in [
        ("tls.cert", der, "is in the binary form DER; convert it"),
        ("tls.key", encrypted.into(), "is encrypted, and passphrases are not supported"),
        ("tls.key", key.replace('\n', " ").into(), "must keep its line breaks"),
        ("tls.ca", unmarked_utf16(&authorities), "UTF-16"),
        (
            "auth.tokens",
            windows_1252(&format!("# Z\u{fc}rich\n{tokens}")),
            "line 1 is not in UTF-8",
        ),
        ("auth.peer_secret", unmarked_utf16(&"x".repeat(32)), "UTF-16"),
    ] {
        let before = fs::read(dir.join(name)).unwrap();
        fs::write(dir.join(name), bytes).unwrap();
        expect(&check(), 78, &[], &["a.toml: ", &format!("{name}: {name}: "), why]);
        fs::write(dir.join(name), before).unwrap();
    }
}

#[test]
fn a_table_of_tokens_may_have_blanks_capitals_and_a_date_in_quotes() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let tokens = "[[roles]]\nname = \"app\"\nrights = [{ verbs = [\"Read\", \" write\"] }]\n\
                  [[tokens]]\nname = \"a \"\nroles = [\"app \"]\nexpires = \"2127-01-31T00:00:00Z\"\n\
                  sha256 = \" BA7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad\\r\"\n";
    fs::write(dir.join("tokens"), tokens).unwrap();
    let node = Running::start(dir, &[("MMAPD_AUTH__TOKENS", "tokens")]);
    // The hash is that of "abc".
    let head = "Host: localhost\r\nAuthorization: Bearer abc\r\nContent-Length: 1";
    let ask = |method: &str, path: &str| {
        let mut connection = Connection::to(node.address.parse().unwrap());
        connection.send(format!("{method} {path} HTTP/1.1\r\n{head}\r\n\r\n1").as_bytes());
        connection.reply(false).unwrap().status
    };
    assert_eq!((ask("PUT", "/v1/keys/a"), ask("POST", "/v1/leases")), (201, 403));
}

fn ctl_with_input(endpoint: &str, args: &[&str], input: &Path) -> (Option<i32>, String) {
    let mut command = isolated(MMAPCTL);
    command.env("MMAPD_TOKEN", "a-token\r").args(["--endpoint", endpoint]).args(args);
    code_and_text(command.stdin(fs::File::open(input).unwrap()))
}

#[test]
fn commands_are_read_in_all_forms_and_endpoints_as_people_write_them() {
    let dir = tempfile::tempdir().unwrap();
    let input = dir.path().join("in");
    let server = Server::start(Config::default());
    let port = server.address.port();
    let commands = "# Z\u{fc}rich\nput a 'gr\u{fc}n'\nget a\n";
    for text in file_forms(commands) {
        fs::write(&input, text).unwrap();
        let (code, said) = ctl_with_input(&format!(":{port}"), &["txn"], &input);
        assert!(code == Some(0) && said.contains("get: a gr\u{fc}n"), "{said}");
    }
    for bytes in [unmarked_utf16(commands), windows_1252(commands)] {
        fs::write(&input, bytes).unwrap();
        let (code, said) = ctl_with_input(&format!("localhost:{port}"), &["txn"], &input);
        assert!(code == Some(2) && said.contains("UTF-8; nothing was done"), "{said}");
    }
    for endpoint in [format!("HTTP://127.0.0.1:{port}/"), format!(" 127.0.0.1:{port}\r")] {
        assert_eq!(ctl_with_input(&endpoint, &["get", "a"], &input), (Some(0), "gr\u{fc}n".into()));
        let (code, _) = ctl_with_input(&endpoint, &["get", "none"], &input);
        assert_eq!(code, Some(3));
    }
    // No node has this path, so nobody said that the key is missing.
    for path in ["kv", "v1"] {
        let endpoint = format!("http://127.0.0.1:{port}/{path}");
        let (code, said) = ctl_with_input(&endpoint, &["get", "a"], &input);
        assert!(code == Some(1) && said.contains("correct the path"), "{said}");
    }
}

#[test]
fn files_and_variables_share_one_grammar_for_durations_and_sizes() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    for (key, given, want) in [
        ("history_age", "'1h30m'", Some("90m")),
        ("history_age", "1.5", Some("1500ms")),
        ("history_age", "'1M'", None),
        ("quota", "8589934592", Some("8GiB")),
        ("quota", "'1.5 GiB'", Some("1536MiB")),
        ("quota", "'1G'", None),
    ] {
        fs::write(dir.join("a.toml"), format!("[storage]\n{key} = {given}")).unwrap();
        let variable = format!("MMAPD_STORAGE__{}", key.to_uppercase());
        for done in [
            output(dir, &["--config", "a.toml", "--print-config"], &[]),
            output(dir, &["--print-config"], &[(&variable, given)]),
        ] {
            match want {
                Some(want) => expect(&done, 0, &[&format!("{key} = {want:?}")], &[]),
                None => expect(&done, 78, &[], &["ambiguous"]),
            }
        }
    }
}

#[test]
fn a_lone_record_is_one_key_and_an_export_stays_a_map() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let import = |args: &[&str], said: &[&str]| {
        expect(&output(dir, &[&["import"], args].concat(), &[]), 0, &[], said);
        fs::write(dir.join("export"), output(dir, &["export"], &[]).stdout).unwrap();
        fs::remove_dir_all(dir.join("data")).unwrap();
    };
    fs::write(dir.join("in"), r#"{"key":"a","value":"b"}"#).unwrap();
    import(&["in"], &["imported 1 key;", "--map"]);
    import(&["in", "--lines"], &["imported 1 key;"]);
    import(&["in", "--map"], &["imported 2 keys"]);
    import(&["export"], &["imported 2 keys"]);
}

#[test]
fn misleading_permissions_and_invalid_token_names_are_reported() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    for (right, why) in [
        ("verbs = ['read'], prefix = 'billing/*'", "not a wildcard; prefix = \"billing/\""),
        ("verbs = ['read'], key = '*'", "not a wildcard; prefix = \"\""),
        ("verbs = ['observe'], prefix = 'a/'", "observe applies to the whole cluster"),
    ] {
        let role = format!("[[roles]]\nname = 'r'\nrights = [{{ {right} }}]");
        fs::write(dir.join("tokens"), role).unwrap();
        let checked = output(dir, &["--check-config"], &[("MMAPD_AUTH__TOKENS", "tokens")]);
        expect(&checked, 0, &[], &["warning", "role \"r\"", why]);
    }
    let token = format!("[[tokens]]\nname = 'ci'\nsha256 = '{}'\nroles = []", "0".repeat(64));
    fs::write(dir.join("tokens"), token).unwrap();
    let checked = output(dir, &["--check-config"], &[("MMAPD_AUTH__TOKENS", "tokens")]);
    expect(&checked, 0, &[], &["warning", "token \"ci\" has no role"]);
    expect(&output(dir, &["token"], &[]), 0, &["[[tokens]]"], &["warning", "has no role"]);
    for option in ["--name", "--owner"] {
        expect(&output(dir, &["token", option, "nightly job"], &[]), 2, &[], &["without spaces"]);
    }
}

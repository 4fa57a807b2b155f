//! Input files as editors, shells and other tools save them. `enrollment/saved_files.rs` has those
//! that need a cluster with TLS, and `tests/api/cli/forms.rs` the config and tokens files.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::path::Path;
use std::sync::mpsc;
use std::thread;

use serde_json::{Value as Json, json};

use crate::backups::continuous::{Fixture, PRIVATE_KEY, PUBLIC_KEY, has, run};
use crate::support::process::{Cluster, wait};
use crate::support::programs::{code_and_text, mmapctl, mmapd};

const SECRET: &str = "a-secret-of-this-test-that-ends-like_base64==";

/// The text with a byte-order mark, CRLF and trailing spaces, then with each of them alone.
pub(crate) fn saved_forms(text: &str) -> Vec<String> {
    vec![
        format!("\u{feff}{}", text.replace('\n', " \r\n")),
        format!("\u{feff}{text}"),
        text.replace('\n', "\r\n"),
        text.replace('\n', " \t\n"),
    ]
}

/// Files with these variables, also with quotes, `export` and comments.
fn variable_forms(variables: &[(&str, &str)]) -> Vec<String> {
    let file = |line: &str| -> String {
        let fill =
            |(name, value): &(&str, &str)| line.replace("NAME", name).replace("VALUE", value);
        variables.iter().map(fill).collect()
    };
    let mut forms = saved_forms(&file("export NAME=\"VALUE\"\n"));
    forms.extend(["NAME=VALUE\n", "# a comment\n\nNAME = 'VALUE' # another\n"].map(file));
    forms
}

/// Files with one secret, alone or as a variable.
pub(crate) fn secret_forms(secret: &str) -> Vec<String> {
    let mut forms = variable_forms(&[("THE_SECRET", secret)]);
    forms.extend([format!("\u{feff}{secret} \r\n"), format!("\"{secret}\""), secret.to_owned()]);
    forms
}

/// Without a byte-order mark, so the encoding would have to be guessed.
fn utf16(text: &str) -> Vec<u8> {
    text.encode_utf16().flat_map(u16::to_le_bytes).collect()
}

fn write(path: impl AsRef<Path>, content: impl AsRef<[u8]>) {
    fs::write(path, content).expect("a file");
}

/// Runs a client command with `input`. Returns whether it succeeded, and all that it printed.
fn ctl(cluster: &Cluster, args: &[&str], input: &str) -> (bool, String) {
    let file = tempfile::NamedTempFile::new().expect("a file");
    write(&file, input);
    let input = file.reopen().expect("a file");
    let (code, said) = code_and_text(mmapctl(cluster.nodes[0].addr).args(args).stdin(input));
    (code == Some(0), said)
}

#[test]
fn the_admin_token_and_the_peer_secret() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("secret");
    // Without `export`, quotes and `NAME=` are part of a peer secret.
    let exported = saved_forms(&format!("export PEER_SECRET='{SECRET}'\n"));
    for (setting, forms) in [("admin_token", secret_forms(SECRET)), ("peer_secret", exported)] {
        for form in forms {
            write(&file, &form);
            let cluster =
                Cluster::start(1, &format!("[auth]\nrequired = true\n{setting} = {file:?}"));
            let put = |token: &str| ctl(&cluster, &["--token", token, "put", "k", "v"], "").0;
            wait(&format!("{setting} {form:?}"), || put(SECRET).then_some(()));
            assert!(!put("wrong"));
        }
    }
}

#[test]
fn a_password_keeps_its_spaces_and_quotes_with_a_warning() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("password");
    let settings = format!("[auth]\nroot_password = {file:?}");
    write(dir.path().join("node.toml"), &settings);
    for (password, warning) in [
        ("correct horse", None),
        ("correct horse ", Some("whitespace at the start or end is part of the password")),
        ("\"correct horse\"", Some("quotes are part of the password")),
        ("export PASSWORD=horse", Some("the whole line is the password")),
    ] {
        let saved = format!("\u{feff}{password}\r\n");
        write(&file, &saved);
        let checked = run(dir.path(), &["--config=node.toml", "--check-config"], 0);
        let cluster = Cluster::start(1, &settings);
        let login =
            |input: &str| Some(ctl(&cluster, &["user", "login", "root"], input)).filter(|it| it.0);
        wait("a login", || login(password));
        for said in [checked, login(&saved).expect("a login").1] {
            assert_eq!(said.contains("the password"), warning.is_some(), "{said}");
            assert!(
                said.contains(warning.unwrap_or_default()) && !said.contains("horse"),
                "{said}"
            );
        }
    }
}

#[test]
fn an_age_identity() {
    let it = Fixture::start(1, &format!("encrypt_to = '{PUBLIC_KEY}'"));
    let file = it.dir.path().join("key");
    let generated = format!("# public key: {PUBLIC_KEY}\n{PRIVATE_KEY}\n");
    let verify = ["backups", "verify", "--identity=key"];
    for form in [saved_forms(&generated), secret_forms(PRIVATE_KEY)].concat() {
        write(&file, form);
        it.ctl(&verify, 0);
    }
    for (content, cause) in [(utf16(&generated), "UTF-16"), (PUBLIC_KEY.into(), "a private key")] {
        write(&file, content);
        has(&it.ctl(&verify, 2), cause);
    }
}

#[test]
fn s3_credentials() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let endpoint = listener.local_addr().expect("an address");
    let (sender, requests) = mpsc::channel();
    thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
            drop(sender.send(head.join("\n") + "\n"));
            drop(
                stream
                    .write_all(b"HTTP/1.1 403 \r\nContent-Length: 0\r\nConnection: close\r\n\r\n"),
            );
        }
    });
    let dir = tempfile::tempdir().expect("a directory");
    let settings = format!("[backup]\nendpoint = 'http://{endpoint}'\ncredentials = 'keys'");
    write(dir.path().join("node.toml"), settings);
    let restore = || {
        let mut command = mmapd(&dir);
        command.args(["restore", "--config=node.toml", "--from=s3://bucket/archive"]);
        let output = command.output().expect("it runs");
        String::from_utf8_lossy(&output.stderr).into_owned()
    };
    let forms = variable_forms(&[
        ("AWS_ACCESS_KEY_ID", "test-id"),
        ("aws_secret_access_key", "test/secret+"),
        ("AWS_SESSION_TOKEN", "session=="),
    ]);
    for form in &forms {
        write(dir.path().join("keys"), form);
        let said = restore();
        let request = requests.try_iter().last().unwrap_or_else(|| panic!("{form:?}: {said}"));
        has(&request, "Credential=test-id/");
        has(&request, "x-amz-security-token: session==\n");
    }
    write(dir.path().join("keys"), utf16(&forms[2]));
    has(&restore(), "UTF-16");
}

#[test]
fn etcds_config_file() {
    let dir = tempfile::tempdir().expect("a directory");
    let yaml = "name: \"infra1\"\ninitial-cluster-token: 'blue'\nelection-timeout: 1234\n";
    for form in saved_forms(yaml) {
        write(dir.path().join("etcd.yml"), form);
        let printed = run(dir.path(), &["etcd", "--config-file=etcd.yml", "--print-config"], 0);
        for line in ["name = \"infra1\"", "name = \"blue\"", "election_timeout = \"1234ms\""] {
            has(&printed, line);
        }
    }
}

#[test]
fn apply_and_sync_keep_every_byte_of_a_value() {
    let cluster = Cluster::start(1, "");
    let dirs = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
    let [source, copy] = dirs.each_ref().map(|dir| dir.path().to_str().expect("text"));
    let forms = secret_forms("value");
    for (name, form) in forms.iter().enumerate() {
        write(format!("{source}/{name}"), form);
    }
    assert!(ctl(&cluster, &["apply", source, "--prefix=app/"], "").0);
    assert!(ctl(&cluster, &["sync", "app/", copy, "--once"], "").0);
    for (name, form) in forms.iter().enumerate() {
        assert_eq!(&fs::read_to_string(format!("{copy}/{name}")).expect("a file"), form);
    }
}

#[test]
fn an_array_of_records_is_loaded_and_imported() {
    let cluster = Cluster::start(1, "");
    let says = |args: &[&str], input: &str| {
        let (succeeded, said) = ctl(&cluster, args, input);
        assert!(succeeded, "{args:?}: {said}");
        said
    };
    let values = json!({"a": " \"quoted\" \r\n", "b": "YQ=="});
    says(&["load", "-"], &values.to_string());
    let listing = says(&["ls", "--values", "-o=json"], "");
    let listed: Json = listing.lines().map(|it| it.parse::<Json>().expect("JSON")).collect();
    let written = json!([{"key": "a", "value": values["a"]}, {"key": "b", "value": values["b"]}]);
    for form in saved_forms(&format!("{listed:#}\n")).into_iter().chain([written.to_string()]) {
        says(&["del", "--all"], "");
        says(&["load", "-"], &form);
        assert_eq!(json!({"a": says(&["get", "a"], ""), "b": says(&["get", "b"], "")}), values);

        let dir = tempfile::tempdir().expect("a directory");
        write(dir.path().join("keys.json"), form);
        run(dir.path(), &["import", "keys.json"], 0);
        run(dir.path(), &["export", "--output=out.json"], 0);
        let exported = fs::read_to_string(dir.path().join("out.json")).expect("a file");
        assert_eq!(exported.parse::<Json>().expect("JSON"), values);
    }
    for (input, cause) in [
        (r#"[{"key":"c","value":"1"},{"key":"d"}]"#, "the value is missing"),
        (r#"[{"key":"c","value":"1"},"#, "truncated"),
        (r#"[{"key":"Yw==","value":"MQ==","mod_revision":2}]"#, "etcd's keys"),
    ] {
        let (succeeded, said) = ctl(&cluster, &["load", "-"], input);
        assert!(!succeeded && said.contains(cause), "{said}");
    }
    assert_eq!(cluster.nodes[0].client().list("").expect("a response"), ["a", "b"]);
}

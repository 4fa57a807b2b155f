//! No byte of a key, a secret or a token is in any output, also where people put them by mistake.

use std::fs;
use std::path::Path;

use rustix::process::Signal;

use crate::access::auth::sha256;
use crate::support::process::{Cluster, wait};
use crate::support::programs::{code_and_text, mmapd};
use crate::tls::{Authority, alone, runtime, secure, write};

/// Settings that name a file with a secret, or one that is easily taken for it.
const READ: [&str; 5] = ["auth.tokens", "auth.peer_secret", "tls.cert", "tls.key", "tls.ca"];
/// Settings that name files which the node makes.
const MADE: [&str; 3] = ["storage.db", "storage.log", "log.audit"];
/// So many bytes in a row are no accident.
const PART: usize = 12;

/// The part of `secret` that the text shows, as characters or as a list of numbers.
fn shown(text: &str, secret: &str) -> Option<String> {
    let lines = secret.split("-----").filter(|part| !part.contains(" PRIVATE "));
    let lines = lines.flat_map(|part| part.split(['\n', ' ', '\\'])).map(str::as_bytes);
    let mut parts = lines.flat_map(|line| line.windows(PART));
    let found = parts.find(|part| {
        let numbers = format!("{part:?}");
        text.contains(numbers.trim_matches(['[', ']']))
            || text.contains(std::str::from_utf8(part).expect("ASCII"))
    });
    found.map(|part| String::from_utf8_lossy(part).into_owned())
}

/// Every form in which a secret comes, and whether it can be told from a path.
fn secrets(key: &str) -> Vec<(String, bool)> {
    let body: String = key.lines().filter(|line| !line.starts_with("--")).collect();
    let token = format!("mmapd_{}", sha256("a token"));
    vec![
        (key.to_owned(), true),
        (key.replace('\n', " "), true),
        (key.replace('\n', "\\n"), true),
        (token, true),
        (body, false),
        ("correct-horse/battery-staple+of.forty-one".into(), false),
    ]
}

/// All that the daemon says about its settings.
fn output(dir: &Path, env: Option<(&str, &str)>) -> String {
    let mut all = String::new();
    for flag in ["--check-config", "--print-config"] {
        all += &code_and_text(mmapd(dir).args(["--config", "node.toml", flag]).envs(env)).1;
    }
    assert!(!all.is_empty());
    all
}

#[test]
fn secrets_in_wrong_places_are_not_shown() {
    let authority = Authority::new("ours");
    let pair = authority.sign("node 1");
    let dir = tempfile::tempdir().expect("a directory");
    let dir = dir.path();
    write(dir, &pair, Some(&authority.pem()));
    let sound = |without: &str| {
        let all = [("tls.cert", "cert.pem"), ("tls.key", "key.pem"), ("tls.ca", "ca.pem")];
        let others = all.iter().filter(|(name, _)| *name != without);
        others.map(|(name, file)| format!("{name} = {file:?}\n")).collect::<String>()
    };
    for (secret, is_clear) in secrets(&authority.sign("another").1) {
        let made = MADE.into_iter().filter(|_| is_clear);
        for setting in READ.into_iter().chain(made) {
            let check = |how: &str, text: &str| {
                let part = shown(text, &secret);
                assert_eq!(part, None, "{setting}, {how}: {text}");
                assert!(text.contains("mmapd: "), "{setting}, {how}, is refused: {text}");
            };
            let variable = format!("MMAPD_{}", setting.replace('.', "__").to_uppercase());
            fs::write(dir.join("node.toml"), sound(setting)).expect("a file");
            let text = output(dir, Some((&variable, &secret)));
            assert!(text.contains(setting), "{text}");
            check("in a variable", &text);
            let (section, name) = setting.split_once('.').expect("a section");
            for (how, value) in [
                ("as a string", format!("{secret:?}")),
                ("without quotes", secret.clone()),
                ("with one quote", format!("\"{secret}")),
                ("in a list", format!("[{secret:?}]")),
            ] {
                let text = format!("{}[{section}]\n{name} = {value}\n", sound(setting));
                // A table is either dotted or has a header.
                let text = if section == "tls" {
                    format!("{}{setting} = {value}\n", sound(setting))
                } else {
                    text
                };
                fs::write(dir.join("node.toml"), text).expect("a file");
                check(how, &output(dir, None));
            }
            if READ.contains(&setting) {
                fs::write(dir.join("wrong"), &secret).expect("a file");
                let text = format!("{}{setting} = \"wrong\"\n", sound(setting));
                fs::write(dir.join("node.toml"), text).expect("a file");
                let text = output(dir, None);
                // There one of them is where it belongs.
                if setting == "auth.peer_secret" {
                    assert_eq!(shown(&text, &secret), None, "{text}");
                } else {
                    check("in its file", &text);
                }
            }
        }
        if is_clear {
            for flag in ["--config", "--db"] {
                let output = mmapd(dir).args([flag, &secret]).output().expect("the binary starts");
                let text = String::from_utf8_lossy(&output.stderr);
                assert_eq!(
                    (output.status.code(), shown(&text, &secret)),
                    (Some(2), None),
                    "{text}"
                );
            }
        }
        // Within a file of tokens.
        for text in [
            format!("[[tokens]]\nname = {secret:?}\nsha256 = \"\"\nroles = []\n"),
            format!("[[tokens]]\nname = \"a\"\nsha256 = {secret:?}\nroles = []\n"),
            format!("[[tokens]]\nname = \"a\"\nsecret = {secret:?}\n"),
            format!("[[tokens]]\nname = \"a\"\nsha256 = {secret}\n"),
        ] {
            // A name that people choose is no secret.
            if !is_clear && text.contains("sha256 = \"\"") {
                continue;
            }
            fs::write(dir.join("tokens.toml"), text).expect("a file");
            fs::write(dir.join("node.toml"), "auth.tokens = \"tokens.toml\"\n").expect("a file");
            let text = output(dir, None);
            assert_eq!(shown(&text, &secret), None, "{text}");
            assert!(text.contains("auth.tokens: tokens.toml: "), "{text}");
        }
    }
}

#[test]
fn a_node_that_logs_everything_logs_no_secret() {
    const TOKEN: &str = "a-token-of-somebody-who-reads";
    const SECRET: &str = "a-secret-that-both-of-the-nodes-know";
    let authority = Authority::new("ours");
    let mut cluster = Cluster::new(2, "[log]\nlevel = \"trace\"\naudit = \"audit.json\"\n");
    for node in &mut cluster.nodes {
        secure(node, &authority);
        let tokens = format!(
            "[[roles]]\nname = \"all\"\nrights = [{{ verbs = [\"read\", \"write\"] }}]\n\
             [[tokens]]\nname = \"one\"\nsha256 = {:?}\nroles = [\"all\"]\n",
            sha256(TOKEN)
        );
        fs::write(node.dir.join("tokens.toml"), tokens).expect("a file");
        fs::write(node.dir.join("secret"), SECRET).expect("a file");
        node.tune("[auth]\ntokens = \"tokens.toml\"\npeer_secret = \"secret\"\n");
        node.spawn();
    }
    let runtime = runtime();
    let node = &cluster.nodes[0];
    let builder = client::Client::builder([format!("https://{}", node.addr)]).token(TOKEN);
    let client = builder.authority(authority.pem().as_bytes()).expect("an authority");
    let client = client.build().expect("a URL");
    wait("it serves", || runtime.block_on(async { client.put("k", "v").await }).ok());
    assert!(runtime.block_on(async { alone(node, &authority).get("k").await }).is_err());
    let key = fs::read_to_string(node.dir.join("key.pem")).expect("a file");
    fs::write(node.dir.join("key.pem"), key.replace('\n', "\\n")).expect("a file");
    node.signal(Signal::HUP);
    wait("it complains", || node.log_tail().contains("must keep its line breaks").then_some(()));
    for node in &cluster.nodes {
        for file in ["stderr.log", "audit.json"] {
            let text = fs::read_to_string(node.dir.join(file)).expect("a file");
            for secret in [TOKEN, SECRET, &key] {
                assert_eq!(shown(&text, secret), None, "{file} of node {}", node.id);
            }
        }
    }
}

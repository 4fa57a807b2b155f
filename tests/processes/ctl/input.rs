//! Options and variables as people write them and programs save them.

use std::fs;
use std::net::{IpAddr, Ipv4Addr};
use std::process::Output;

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair, SanType};

use super::support::process::{Cluster, wait};
use super::{Ctl, FAILURE, NOT_FOUND, UNAVAILABLE, USAGE, nobody, text};
use crate::support::programs::{MMAPD, isolated};
use crate::support::timing::no_pauses;

/// The output with this variable set.
fn with(ctl: &Ctl, (name, value): (&str, &str), args: &[&str]) -> Output {
    ctl.command(args).env(name, value).output().expect("mmapctl runs")
}

/// The certificate of an authority, and a certificate for this machine with its key.
fn certificates() -> (String, String, String) {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let key = KeyPair::generate().expect("a key");
    let authority = CertifiedIssuer::self_signed(params, key).expect("an authority");
    let mut params = CertificateParams::default();
    params.subject_alt_names = vec![SanType::IpAddress(IpAddr::V4(Ipv4Addr::LOCALHOST))];
    let key = KeyPair::generate().expect("a key");
    let certificate = params.signed_by(&key, &authority).expect("a certificate");
    (authority.pem(), certificate.pem(), key.serialize_pem())
}

/// The message must name the cause, and show no line of a secret in any form.
fn check_hidden(done: &Output, secret: &str, cause: &str) {
    let why = text(&done.stderr);
    assert_eq!(done.status.code(), USAGE, "{why}");
    assert!(why.contains(cause), "{cause}: {why}");
    for line in secret.lines().filter(|line| !line.starts_with("-----")) {
        assert!(!why.contains(line.get(..20).unwrap_or(line)), "{why}");
    }
    // Some parsers print bytes as a list of numbers.
    let numbers = format!("{:?}", &secret.as_bytes()[30..40]);
    assert!(!why.contains(numbers.trim_matches(['[', ']'])), "{why}");
}

#[test]
fn no_message_shows_a_key_or_a_token() {
    let (authority, _, key) = certificates();
    let (_socket, url) = nobody();
    let ctl = Ctl { endpoints: vec![url] };
    let dir = tempfile::tempdir().expect("a folder");
    let file = |name: &str, text: &str| {
        let path = dir.path().join(name);
        fs::write(&path, text).expect("a file");
        path.to_str().expect("text").to_owned()
    };

    // The wrong file, and what is left of the right one in a variable or in JSON.
    let breaks = "must keep its line breaks";
    for (name, content, cause) in [
        ("key.pem", key.clone(), "contains no PEM certificate"),
        ("key-on-one-line.pem", key.replace('\n', " "), breaks),
        ("key-with-backslash-n.pem", key.replace('\n', "\\n"), breaks),
        ("authority-on-one-line.pem", authority.replace('\n', " "), breaks),
        ("empty.pem", String::new(), "file is empty"),
    ] {
        let path = file(name, &content);
        let done = ctl.run(&["--cacert", &path, "leader"]);
        check_hidden(&done, &key, cause);
        check_hidden(&done, &authority, name);
    }

    // The content where a name belongs.
    let token = format!("mmapd_{}", "0123456789abcdef".repeat(4));
    for secret in [&key, &token] {
        for name in ["MMAPD_CACERT", "MMAPD_ENDPOINTS"] {
            check_hidden(&with(&ctl, (name, secret), &["leader"]), secret, "key or token");
        }
        for args in [
            &[&format!("--cacert={secret}"), "leader"][..],
            &["leader", &format!("--endpoint={secret}")],
            &["put", "k", &format!("--file={secret}")],
            &["verify", "--", secret],
            &["member", "add", "4", "--", secret],
        ] {
            check_hidden(&ctl.run(args), secret, "key or token");
        }
        check_hidden(&ctl.run(&["get", "k", secret]), secret, "is not shown");
    }
    for args in
        [&["--token", &key, "leader"][..], &["--cacert", &key, "leader"], &["put", "k", &key]]
    {
        check_hidden(&ctl.run(args), &key, "is not shown");
    }
    check_hidden(&with(&ctl, ("MMAPD_TOKEN", &key), &["leader"]), &key, "a token must be one line");

    let help = with(&ctl, ("MMAPD_CACERT", &key), &["--help"]);
    assert!(help.status.success() && !text(&help.stdout).contains("BEGIN"));

    // Some proxies want a password.
    let (_socket, url) = nobody();
    let ctl = Ctl { endpoints: vec![url.replace("http://", "http://me:planted-password@")] };
    for args in [&["get", "k"][..], &["status", "-ojson"], &["put", "k", "v"], &["backup", "-"]] {
        let done = ctl.run(&[&["--timeout", "300ms"], args].concat());
        let shown = text(&done.stdout) + &text(&done.stderr);
        assert!(shown.contains(&url) && !shown.contains("planted"), "{shown}");
    }

    // A value may be a key.
    let cluster = Cluster::start(1, "");
    let ctl = Ctl::of(&cluster);
    ctl.says(&["put", "k", "--", &key]);
    assert_eq!(ctl.says(&["get", "k"]), key);
}

#[test]
fn variables_are_read_as_they_are_meant() {
    let cluster = Cluster::start(1, "");
    let ctl = Ctl::of(&cluster);
    let port = cluster.nodes[0].port;
    ctl.says(&["put", "a", "1"]);
    let reads = |name: &str, value: &str| {
        let done = with(&ctl, (name, value), &["get", "a"]);
        assert_eq!(text(&done.stdout), "1", "{name}={value:?}: {}", text(&done.stderr));
    };
    for endpoints in [
        format!("\u{feff}http://127.0.0.1:{port}"),
        format!("http://127.0.0.1:{port},"),
        format!("HTTP://127.0.0.1:{port}/\r"),
        format!(" 127.0.0.1:{port} , :{port}\n"),
    ] {
        reads("MMAPD_ENDPOINTS", &endpoints);
    }
    assert!(ctl.says(&["get", "a", "-o", "JSON", "--consistency", "Stale"]).starts_with('{'));
    for empty in ["", " ", "\u{feff}"] {
        reads("MMAPD_CACERT", empty);
        reads("MMAPD_TOKEN", empty);
    }
    // It would ask the usual port then. The file that is missing is noticed before.
    let done = with(&ctl, ("MMAPD_ENDPOINTS", ""), &["--cacert", "/no/such/file", "get", "a"]);
    assert!(text(&done.stderr).contains("/no/such/file"), "{}", text(&done.stderr));
    // An option is there for a reason: an empty one must not lead to another cluster.
    for args in [["--endpoint", "", "status"], ["--endpoint", ",", "status"]] {
        assert_eq!(ctl.fails(&args).0, USAGE);
    }
}

#[test]
fn a_token_may_have_a_byte_order_mark() {
    let dir = tempfile::tempdir().expect("a folder");
    let tokens = dir.path().join("tokens.toml");
    let made = isolated(MMAPD).args(["token", "--role", "all"]).output().expect("mmapd runs");
    let made = text(&made.stdout);
    let token = made.lines().find(|line| line.starts_with("mmapd_")).expect("a token");
    let entry = &made[made.find("[[tokens]]").expect("an entry")..];
    let role = "[[roles]]\nname = \"all\"\nrights = [{ verbs = [\"read\", \"write\"] }]\n\n";
    fs::write(&tokens, format!("{role}{entry}")).expect("a file");
    let tuning = format!("[auth]\ntokens = {:?}\n", tokens.to_str().expect("text"));
    let cluster = Cluster::start(1, &tuning);
    let ctl = Ctl::of(&cluster);
    let ends = |token: &str| with(&ctl, ("MMAPD_TOKEN", token), &["get", "none"]).status.code();
    assert_eq!(ends(""), FAILURE, "a token is needed");
    assert_eq!(ends(token), NOT_FOUND);
    assert_eq!(ends(&format!("\u{feff}{token}\r\n")), NOT_FOUND);
}

#[test]
fn members_have_urls_as_the_settings_take_them() {
    let cluster = Cluster::start(1, "");
    let ctl = Ctl::of(&cluster);
    let port = cluster.nodes[0].port;
    let url = format!("http://127.0.0.1:{port}");
    for spelling in
        [format!(":{port}"), format!("127.0.0.1:{port}"), format!("HTTP://127.0.0.1:{port}/")]
    {
        for args in
            [&["member", "url", "1", &spelling][..], &["member", "set", &format!("1={spelling}")]]
        {
            assert_eq!(ctl.json(args)["members"][0]["url"], url.as_str(), "{args:?}");
        }
    }
    // A learner that nobody starts.
    let (_socket, url) = nobody();
    let added =
        ctl.json(&["member", "add", "2", url.strip_prefix("http://127.0.0.1").expect("so")]);
    assert_eq!(added["members"][1]["url"], url.as_str());
}

#[test]
fn http_and_https_are_told_apart() {
    no_pauses();
    let (authority, certificate, key) = certificates();
    let mut cluster = Cluster::new(1, "[tls]\ncert = \"cert.pem\"\nkey = \"key.pem\"\n");
    let node = &mut cluster.nodes[0];
    let path = node.dir.join("node.toml");
    let settings = fs::read_to_string(&path).expect("a file").replace("http://", "https://");
    fs::write(&path, settings).expect("a file");
    fs::write(node.dir.join("cert.pem"), certificate).expect("a file");
    fs::write(node.dir.join("key.pem"), key).expect("a file");
    let trusted = node.dir.join("ca.pem");
    fs::write(&trusted, authority).expect("a file");
    let trusted = trusted.to_str().expect("text").to_owned();
    let port = node.port;
    node.spawn();

    // Whoever names an authority means https.
    let ctl = Ctl { endpoints: vec![format!("127.0.0.1:{port}")] };
    let secure = |args: &[&str]| ctl.run(&[&["--cacert", &trusted], args].concat());
    wait("the node leads", || {
        secure(&["--timeout", "1s", "put", "a", "1"]).status.success().then_some(())
    });
    assert_eq!(text(&secure(&["get", "a"]).stdout), "1");
    let saved = format!("\u{feff}{trusted}\r\n");
    assert_eq!(text(&with(&ctl, ("MMAPD_CACERT", &saved), &["get", "a"]).stdout), "1");

    let (code, why) = ctl.fails(&["--timeout", "300ms", "put", "a", "2"]);
    assert_eq!(code, UNAVAILABLE, "nothing was written: {why}");
    assert!(why.contains("write https:// in its URL"), "{why}");
    let strange = Ctl { endpoints: vec![format!("https://127.0.0.1:{port}")] };
    let (code, why) = strange.fails(&["--timeout", "300ms", "get", "a"]);
    assert_eq!(code, UNAVAILABLE, "{why}");
    assert!(why.contains("unknown CA") && why.contains("--cacert"), "{why}");

    // A fallback file covers an outage, but does not hide a wrong CA.
    let (_socket, dead) = nobody();
    let fallback = format!("--fallback={}", node.dir.join("keys.json").display());
    let run = ["run", "--prefix=app", &fallback, "--timeout=300ms", "--", "printenv", "A"];
    assert!(secure(&["put", "app/a", "1"]).status.success());
    wait("the file is saved", || secure(&run).status.success().then_some(()));
    wait("the rejection", || (strange.run(&run).status.code() == UNAVAILABLE).then_some(()));
    let partly_down = Ctl { endpoints: vec![strange.endpoints[0].clone(), dead.clone()] };
    assert_eq!(partly_down.run(&run).stdout, b"1\n");

    // Each endpoint gets its own cause.
    let all = Ctl { endpoints: [ctl.endpoints, strange.endpoints, vec![dead.clone()]].concat() };
    for args in [&["status"][..], &["get", "a", "--timeout", "3s"]] {
        let done = all.run(args);
        let why = text(&done.stderr);
        assert_eq!(done.status.code(), UNAVAILABLE, "{why}");
        for cause in ["write https://", "unknown CA", &format!("{dead}: Connection refused")] {
            assert!(why.contains(cause) && !why.contains("starts one"), "{why}");
        }
    }
    assert_eq!(text(&all.run(&["status"]).stdout).matches("tls-error").count(), 2);

    let plain = Cluster::start(1, "");
    let ctl = Ctl { endpoints: vec![format!("https://127.0.0.1:{}", plain.nodes[0].port)] };
    let (code, why) = ctl.fails(&["--timeout", "300ms", "get", "a"]);
    assert_eq!(code, UNAVAILABLE, "{why}");
    assert!(why.contains("write http:// in its URL"), "{why}");
}

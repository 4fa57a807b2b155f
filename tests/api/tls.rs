//! TLS: between clients and nodes, and between nodes, from outside.

mod renewed;
mod validity;

use crate::support::client::uninterrupted;
use crate::support::process;
use crate::support::programs::mmapd;
use crate::support::timing::{DEADLINE, default_timeouts, no_pauses};
use std::fs;
use std::io::{Read, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant, SystemTime};

use client::{Client, Error, Role, tls_config};
use process::{Cluster, Node, wait};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair, SanType};
use rustix::process::Signal;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::runtime::Runtime;
use tokio_rustls::TlsConnector;

const LOCAL: SanType = SanType::IpAddress(IpAddr::V4(Ipv4Addr::LOCALHOST));

fn dns(host: &str) -> SanType {
    SanType::DnsName(host.try_into().expect("ASCII"))
}

/// An authority.
pub(crate) struct Authority(CertifiedIssuer<'static, KeyPair>);

impl Authority {
    pub(crate) fn new(name: &str) -> Self {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, name);
        let key = KeyPair::generate().expect("a key");
        Self(CertifiedIssuer::self_signed(params, key).expect("an authority"))
    }

    pub(crate) fn pem(&self) -> String {
        self.0.pem()
    }

    /// A certificate for this machine, and its key.
    pub(crate) fn sign(&self, name: &str) -> (String, String) {
        self.sign_until(name, 2999)
    }

    /// The same with a DNS name as well.
    fn sign_host(&self, name: &str, host: &str) -> (String, String) {
        self.sign_names(name, 2999, vec![dns(host), LOCAL])
    }

    /// One that is only for another machine.
    pub(crate) fn sign_elsewhere(&self, name: &str, host: &str) -> (String, String) {
        self.sign_names(name, 2999, vec![dns(host)])
    }

    /// One that is over at the beginning of a year.
    pub(crate) fn sign_until(&self, name: &str, year: i32) -> (String, String) {
        self.sign_names(name, year, vec![LOCAL])
    }

    /// One that expires after this time, to the second.
    #[expect(clippy::disallowed_methods, reason = "certificates expire by the wall clock")]
    pub(crate) fn sign_for(&self, name: &str, lifetime: Duration) -> (String, String) {
        let mut params = CertificateParams::default();
        params.not_after = (SystemTime::now() + lifetime).into();
        self.sign_with(params, name, vec![LOCAL])
    }

    fn sign_names(&self, name: &str, year: i32, hosts: Vec<SanType>) -> (String, String) {
        let mut params = CertificateParams::default();
        params.not_after = rcgen::date_time_ymd(year, 1, 1);
        self.sign_with(params, name, hosts)
    }

    fn sign_with(
        &self,
        mut params: CertificateParams,
        name: &str,
        hosts: Vec<SanType>,
    ) -> (String, String) {
        params.distinguished_name.push(DnType::CommonName, name);
        params.subject_alt_names = hosts;
        let key = KeyPair::generate().expect("a key");
        let certificate = params.signed_by(&key, &self.0).expect("a certificate");
        (certificate.pem(), key.serialize_pem())
    }
}

pub(crate) fn write(dir: &Path, (cert, key): &(String, String), ca: Option<&str>) {
    fs::write(dir.join("cert.pem"), cert).expect("a file");
    fs::write(dir.join("key.pem"), key).expect("a file");
    if let Some(ca) = ca {
        fs::write(dir.join("ca.pem"), ca).expect("a file");
    }
}

/// The names in the nodes' certificates.
const NAMES: &str = "names = \"node, a node, node 1, node 2, node 3, node 4, tomorrow\"\n";

/// Lets a node speak TLS, and know the others by their certificates.
pub(crate) fn secure(node: &Node, authority: &Authority) {
    write(&node.dir, &authority.sign(&format!("node {}", node.id)), Some(&authority.pem()));
    let file = node.dir.join("node.toml");
    let text = fs::read_to_string(&file).expect("a file").replace("http://", "https://");
    let tls = "\n[tls]\ncert = \"cert.pem\"\nkey = \"key.pem\"\nca = \"ca.pem\"\n";
    fs::write(&file, text + tls + NAMES).expect("a file");
}

pub(crate) fn runtime() -> Runtime {
    tokio::runtime::Builder::new_multi_thread().enable_all().build().expect("a runtime")
}

fn client(nodes: &[Node], authority: &Authority) -> Client {
    let urls = nodes.iter().map(|node| format!("https://{}", node.addr));
    let builder = Client::builder(urls).authority(authority.pem().as_bytes());
    builder.expect("an authority").build().expect("URLs")
}

/// What a connection shows, and what it answers to some bytes.
pub(crate) async fn ask(
    addr: SocketAddr,
    config: rustls::ClientConfig,
    request: &str,
) -> std::io::Result<(CertificateDer<'static>, String)> {
    let stream = TcpStream::connect(addr).await?;
    let name = ServerName::from(addr.ip());
    let mut stream = TlsConnector::from(Arc::new(config)).connect(name, stream).await?;
    let shown = stream.get_ref().1.peer_certificates().expect("it shows one")[0].clone();
    stream.write_all(request.as_bytes()).await?;
    let mut answer = [0; 16];
    stream.read_exact(&mut answer).await?;
    Ok((shown, String::from_utf8_lossy(&answer).into_owned()))
}

pub(crate) fn trusting(authority: &Authority) -> rustls::ClientConfig {
    tls_config(&[authority.0.der().clone()]).expect("an authority")
}

/// The same, showing a certificate of its own.
pub(crate) fn showing(trusted: &Authority, (cert, key): &(String, String)) -> rustls::ClientConfig {
    let chain = CertificateDer::pem_slice_iter(cert.as_bytes()).collect::<Result<Vec<_>, _>>();
    let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).expect("a key");
    let mut roots = rustls::RootCertStore::empty();
    roots.add(trusted.0.der().clone()).expect("an authority");
    // Not as a node does it, which would not show a certificate that is good for nothing.
    rustls::ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
        .with_safe_default_protocol_versions()
        .expect("they are sound")
        .with_root_certificates(roots)
        .with_client_auth_cert(chain.expect("a certificate"), key)
        .expect("they fit")
}

#[test]
fn nodes_know_each_other_by_their_certificates() {
    let (authority, other) = (Authority::new("ours"), Authority::new("theirs"));
    let mut cluster = Cluster::new(3, "");
    for node in &mut cluster.nodes {
        secure(node, &authority);
        node.spawn();
    }
    let runtime = runtime();
    let client = client(&cluster.nodes, &authority);
    runtime.block_on(async {
        client.put("k", "v").await.expect("a leader is found");
        assert_eq!(client.get("k").await.expect("it answers").expect("it is there").value, "v");
        for node in &cluster.nodes {
            let one = alone(node, &authority);
            assert!(one.put("k", "w").await.is_ok(), "through each node");
        }
        // Who does not trust them, or speaks in the clear, gets nowhere.
        let stranger = Client::builder([format!("https://{}", cluster.nodes[0].addr)])
            .attempts(1)
            .build()
            .expect("a URL");
        assert!(matches!(stranger.get("k").await, Err(Error::Unreachable(_))));
        let plain = Client::builder([format!("http://{}", cluster.nodes[0].addr)]).attempts(1);
        assert!(plain.build().expect("a URL").get("k").await.is_err());
    });

    let addr = cluster.nodes[0].addr;
    let status = runtime.block_on(async { client.status().await }).expect("it answers");
    let vote =
        "POST /v1/raft/vote HTTP/1.1\r\nHost: localhost\r\nContent-Length: 4\r\n\r\n\0\0\0\0";
    runtime.block_on(async {
        // Without a certificate it is a client, and no node.
        let (_, answer) = ask(addr, trusting(&authority), vote).await.expect("an answer");
        assert_eq!(answer, "HTTP/1.1 401 Una");
        // With one of another authority it is nobody.
        let theirs = showing(&authority, &other.sign("node 2"));
        assert!(ask(addr, theirs, vote).await.is_err());
        // With one of ours that is over it is nobody, too.
        let over = showing(&authority, &authority.sign_until("node 2", 2020));
        assert!(ask(addr, over, vote).await.is_err());
        // With one of ours it is let in, and told that this is no message.
        let ours = showing(&authority, &authority.sign("node 4"));
        let (_, answer) = ask(addr, ours, vote).await.expect("an answer");
        assert_eq!(answer, "HTTP/1.1 400 Bad");
    });
    let after = runtime.block_on(async { client.status().await }).expect("it answers");
    assert_eq!(after.term, status.term);

    // The leader is killed, and the others go on; it comes back.
    let leader = runtime.block_on(async { client.leader().await }).expect("there is one").id;
    let place = usize::try_from(leader - 1).expect("few");
    cluster.nodes[place].kill();
    runtime.block_on(async { client.put("k", "x").await }).expect("a new leader");
    cluster.nodes[place].spawn();
    let back = alone(&cluster.nodes[place], &authority);
    wait("it follows", || {
        let status = runtime.block_on(async { back.status().await }).ok()?;
        (status.role == Role::Follower && status.leader.is_some()).then_some(())
    });
}

pub(crate) fn alone(node: &Node, authority: &Authority) -> Client {
    let url = format!("https://{}", node.addr);
    let builder = Client::builder([url]).authority(authority.pem().as_bytes());
    builder.expect("an authority").build().expect("a URL")
}

/// A node alone that speaks TLS and answers, with a client that trusts it.
fn serving() -> (Authority, Cluster, Runtime, Client) {
    let authority = Authority::new("ours");
    let mut cluster = Cluster::new(1, "");
    secure(&cluster.nodes[0], &authority);
    cluster.nodes[0].spawn();
    let (runtime, client) = (runtime(), alone(&cluster.nodes[0], &authority));
    wait("it serves", || runtime.block_on(async { client.put("k", "v").await }).ok());
    (authority, cluster, runtime, client)
}

/// With `tls.names` a certificate of the authority makes nobody a node by itself.
#[test]
fn only_certificates_with_the_names_of_nodes_are_nodes() {
    let authority = Authority::new("ours");
    let mut cluster = Cluster::new(3, "");
    for node in &mut cluster.nodes {
        secure(node, &authority);
        // The first two have a common name of nodes, the third a DNS name.
        let pair = match node.id {
            3 => authority.sign_host("anything", "Nodes.example"),
            id => authority.sign(&format!("node {id}")),
        };
        write(&node.dir, &pair, None);
        edit(node, NAMES, "");
        node.tune("names = \"node 1, node 2, nodes.example\"\n[auth]\ntokens = \"tokens.toml\"\n");
        let tokens = "[[roles]]\nname = \"app\"\n\
            rights = [{ verbs = [\"read\", \"write\"], prefix = \"app/\" }]\n\
            [[certificates]]\nname = \"ci.example\"\nroles = [\"app\"]\n";
        fs::write(node.dir.join("tokens.toml"), tokens).expect("a file");
        node.spawn();
    }
    let runtime = runtime();
    let request = |method: &str, target: &str| {
        format!(
            "{method} {target} HTTP/1.1\r\nHost: localhost\r\nContent-Length: 4\r\n\r\n\0\0\0\0"
        )
    };
    let status = |node: &Node, pair: &(String, String), method: &str, target: &str| {
        let text = request(method, target);
        let asked = ask(node.addr, showing(&authority, pair), &text);
        let (_, answer) = runtime.block_on(asked).ok()?;
        answer.split(' ').nth(1).map(str::to_owned)
    };
    let client = authority.sign_host("somebody", "ci.example");
    for node in &cluster.nodes {
        wait("a client writes through each node, so all of them are nodes", || {
            let status = status(node, &client, "PUT", "/v1/keys/app/a")?;
            matches!(status.as_str(), "200" | "201").then_some(())
        });
    }
    let node = &cluster.nodes[0];
    for (pair, method, target, want) in [
        (&client, "PUT", "/v1/keys/other", "403"),
        (&client, "GET", "/v1/status", "403"),
        (&client, "POST", "/v1/raft/vote", "403"),
        // Nobody gave this one a role.
        (&authority.sign("node 4"), "PUT", "/v1/keys/app/a", "401"),
        (&authority.sign("node 4"), "POST", "/v1/raft/vote", "401"),
        // It is let in, and told that this is no message.
        (&authority.sign("node 2"), "POST", "/v1/raft/vote", "400"),
    ] {
        assert_eq!(status(node, pair, method, target).as_deref(), Some(want), "{method} {target}");
    }
    // A node that the others would not know does not start, and a reload changes nothing.
    write(&node.dir, &authority.sign("node 4"), None);
    node.signal(Signal::HUP);
    wait("it says why", || {
        node.log_tail().contains("has none of these names, but [\"node 4\"]").then_some(())
    });
}

#[test]
fn stalled_tls_handshake_times_out() {
    default_timeouts();
    let (_, cluster, runtime, client) = serving();
    // Nothing, and the beginning of a handshake that says it is longer.
    for begun in [b"".as_slice(), b"\x16\x03\x01\x02\x00\x01"] {
        let start = Instant::now();
        let mut stream = std::net::TcpStream::connect(cluster.nodes[0].addr).expect("it listens");
        stream.set_read_timeout(Some(DEADLINE)).expect("not zero");
        stream.write_all(begun).expect("it listens");
        let end = uninterrupted(|| stream.read(&mut [0; 64]));
        let closed = matches!(&end, Ok(0))
            || matches!(&end, Err(error) if error.kind() == std::io::ErrorKind::ConnectionReset);
        assert!(closed, "{end:?}");
        assert!(start.elapsed() > Duration::from_secs(4), "closed after {:?}", start.elapsed());
    }
    runtime.block_on(async { client.put("k", "w").await }).expect("others are served");
}

#[test]
fn certificates_are_replaced_while_the_cluster_works() {
    let authority = Authority::new("ours");
    let mut cluster = Cluster::new(3, "");
    for node in &mut cluster.nodes {
        secure(node, &authority);
        node.spawn();
    }
    let runtime = runtime();
    let client = client(&cluster.nodes, &authority);
    runtime.block_on(async { client.put("k", "v").await }).expect("a leader is found");
    let get = "GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n";
    let shown = |node: &Node| {
        let asked = ask(node.addr, trusting(&authority), get);
        runtime.block_on(asked).ok().map(|(shown, _)| shown)
    };
    for node in &cluster.nodes {
        let before = shown(node).expect("it shows one");
        write(&node.dir, &authority.sign("tomorrow"), None);
        node.signal(Signal::HUP);
        wait("the new one is shown", || (shown(node)? != before).then_some(()));
        // A key that does not fit changes nothing.
        let now = shown(node);
        fs::write(node.dir.join("key.pem"), authority.sign("x").1).expect("a file");
        node.signal(Signal::HUP);
        wait("it complains", || node.log_tail().contains("not reloaded").then_some(()));
        assert_eq!(shown(node), now);
        // Nor does one that the others would not take.
        let other = Authority::new("theirs");
        for (count, pair) in
            (2..).zip([other.sign("tomorrow"), authority.sign_until("tomorrow", 2020)])
        {
            write(&node.dir, &pair, None);
            node.signal(Signal::HUP);
            let refused = || node.log_tail().matches("not reloaded").count() == count;
            wait("it complains again", || refused().then_some(()));
            assert!(node.log_tail().contains("is not accepted"), "{}", node.log_tail());
            assert_eq!(shown(node), now);
        }
    }
    // Whether there is TLS is a matter of the start.
    let node = &cluster.nodes[0];
    let file = node.dir.join("node.toml");
    let text = fs::read_to_string(&file).expect("a file").replace("https://", "http://");
    let (without, _) = text.split_once("\n[tls]").expect("it is the last");
    fs::write(&file, without).expect("a file");
    node.signal(Signal::HUP);
    wait("it says why", || node.log_tail().contains("this process speaks TLS").then_some(()));
    runtime.block_on(async {
        for node in &cluster.nodes {
            alone(node, &authority).put("k", "w").await.expect("they still talk");
        }
    });
}

/// Changes the settings file of a node.
pub(crate) fn edit(node: &Node, from: &str, to: &str) {
    let file = node.dir.join("node.toml");
    let text = fs::read_to_string(&file).expect("a file");
    assert!(text.contains(from), "{text}");
    fs::write(&file, text.replace(from, to)).expect("a file");
}

#[test]
fn one_port_speaks_http_and_https_while_a_cluster_moves() {
    default_timeouts();
    let authority = Authority::new("ours");
    let mut cluster = Cluster::new(1, "");
    let node = &mut cluster.nodes[0];
    secure(node, &authority);
    node.tune("also_plain = true\n");
    // It asks over plain HTTP.
    node.start();
    assert!(node.log_tail().contains("tls.also_plain: "), "{}", node.log_tail());
    let (runtime, secure) = (runtime(), alone(node, &authority));
    let begun = Instant::now();
    let mut silent = std::net::TcpStream::connect(node.addr).expect("it listens");

    runtime.block_on(async { secure.put("k", "v").await }).expect("over TLS");
    assert_eq!(node.client().read("k").expect("in the clear").body, b"v");
    // Nodes without a certificate take part until the move is over.
    let vote = node.client().ask("POST", "/v1/raft/vote", &[], &[0; 4]).expect("an answer");
    assert_eq!(vote.status, 400, "it is heard, and is no message");

    silent.set_read_timeout(Some(DEADLINE)).expect("not zero");
    let end = uninterrupted(|| silent.read(&mut [0; 64]));
    assert!(matches!(end, Ok(0)), "{end:?}");
    assert!(begun.elapsed() > Duration::from_secs(4), "closed after {:?}", begun.elapsed());

    // The last step, without a restart: plain HTTP is no longer answered.
    edit(node, "also_plain = true", "also_plain = false");
    node.signal(Signal::HUP);
    wait("it ends", || node.client().get("/livez").is_err().then_some(()));
    runtime.block_on(async { secure.put("k", "w").await }).expect("over TLS");
    let get = "GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n";
    let (_, answer) = runtime.block_on(ask(node.addr, trusting(&authority), get)).expect("TLS");
    assert_eq!(answer, "HTTP/1.1 200 OK\r");
    let vote =
        "POST /v1/raft/vote HTTP/1.1\r\nHost: localhost\r\nContent-Length: 4\r\n\r\n\0\0\0\0";
    let (_, answer) = runtime.block_on(ask(node.addr, trusting(&authority), vote)).expect("TLS");
    assert_eq!(answer, "HTTP/1.1 401 Una", "nodes have certificates now");
}

/// The stored URLs of the members still begin with `http`.
#[test]
fn a_cluster_that_restarts_with_tls_only_elects_a_leader() {
    let authority = Authority::new("ours");
    let mut cluster = Cluster::start(3, "");
    assert_eq!(cluster.nodes[0].client().put("color", "blue").expect("a response").status, 201);
    for node in &mut cluster.nodes {
        node.kill();
        secure(node, &authority);
        node.spawn();
    }
    let runtime = runtime();
    for node in &cluster.nodes {
        let client = alone(node, &authority);
        let read = wait("a read", || runtime.block_on(async { client.get("color").await }).ok());
        assert_eq!(read.expect("the key").value, "blue");
    }
}

/// Writes without a pause while `work` is done: every write succeeds, and the last one is there.
fn under_writes(runtime: &Runtime, client: Client, work: impl FnOnce()) {
    let done = Arc::new(AtomicBool::new(false));
    let is_done = done.clone();
    let writer = runtime.spawn(async move {
        let mut last = 0;
        while !is_done.load(Ordering::Acquire) {
            last += 1;
            client.put("count", last.to_string()).await.expect("a write");
        }
        let read = client.get("count").await.expect("a read").expect("it is there");
        assert_eq!(read.value, last.to_string());
    });
    work();
    done.store(true, Ordering::Release);
    runtime.block_on(writer).expect("all writes succeeded");
}

#[test]
fn a_cluster_moves_to_https_in_two_rounds_under_writes() {
    let authority = Authority::new("ours");
    let mut cluster = Cluster::start(3, "");
    let runtime = runtime();
    let plain = |nodes: &[Node]| {
        Client::new(nodes.iter().map(|node| format!("http://{}", node.addr))).expect("URLs")
    };

    // First certificates, node by node. Some keep their list of members, with https for themselves.
    under_writes(&runtime, plain(&cluster.nodes), || {
        for place in 0..3 {
            let node = &mut cluster.nodes[place];
            node.stop();
            write(&node.dir, &authority.sign("a node"), Some(&authority.pem()));
            let (own, tls) = (format!("//{}", node.addr), "[tls]\ncert = \"cert.pem\"\n");
            edit(node, &format!("http:{own}"), &format!("https:{own}"));
            node.tune(&format!(
                "{tls}key = \"key.pem\"\nca = \"ca.pem\"\nalso_plain = true\n{NAMES}"
            ));
            node.start();
            for node in &cluster.nodes {
                let one = plain(std::slice::from_ref(node));
                runtime.block_on(async { one.put("k", "v").await }).expect("through each node");
            }
        }
    });
    let secure = client(&cluster.nodes, &authority);
    let is_stored = |node: &Node| {
        let members = runtime.block_on(alone(node, &authority).members()).ok()?.members;
        members.iter().all(|it| it.url.starts_with("https://")).then_some(())
    };
    for node in &cluster.nodes {
        wait("the addresses are stored as https", || is_stored(node));
    }

    // Then without plain HTTP, node by node.
    under_writes(&runtime, secure, || {
        for place in 0..3 {
            let node = &mut cluster.nodes[place];
            node.stop();
            edit(node, "http://", "https://");
            edit(node, "also_plain = true\n", "");
            node.spawn();
            for node in &cluster.nodes {
                let one = alone(node, &authority);
                wait("it serves", || runtime.block_on(async { one.put("k", "v").await }).ok());
            }
        }
    });
    assert!(cluster.nodes.iter().all(|node| node.client().get("/livez").is_err()));
}

#[test]
fn a_node_that_is_known_by_http_goes_on_to_answer_there() {
    let authority = Authority::new("ours");
    let mut cluster = Cluster::new(1, "");
    let node = &mut cluster.nodes[0];
    secure(node, &authority);
    edit(node, "https://", "http://");
    node.tune("also_plain = true\n");
    node.start();
    edit(node, "http://", "https://");
    edit(node, "also_plain = true", "also_plain = false");
    node.signal(Signal::HUP);
    wait("it says why", || node.log_tail().contains("advertises http://").then_some(()));
    assert!(node.client().get("/livez").is_ok(), "all is as it was");
}

#[test]
fn files_that_do_not_fit_are_refused_at_the_start() {
    let authority = Authority::new("ours");
    let dir = tempfile::tempdir().expect("a directory");
    let (cert, key) = authority.sign("node 1");
    let check = |tls: &str| {
        fs::write(dir.path().join("node.toml"), tls).expect("a file");
        let output = mmapd(&dir)
            .args(["--config", "node.toml", "--check-config"])
            .output()
            .expect("the binary starts");
        (output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned())
    };
    write(dir.path(), &(cert.clone(), key), Some(&authority.pem()));
    fs::write(dir.path().join("other.pem"), authority.sign("other").1).expect("a file");
    fs::write(dir.path().join("empty.pem"), "").expect("a file");
    let pair_in = |name: &str, (cert, key): (String, String)| {
        fs::write(dir.path().join(format!("{name}.pem")), cert).expect("a file");
        fs::write(dir.path().join(format!("{name}-key.pem")), key).expect("a file");
    };
    pair_in("theirs", Authority::new("theirs").sign("node 1"));
    pair_in("over", authority.sign_until("node 1", 2020));
    pair_in("lone", authority.sign("node 1"));
    let pair = "[tls]\ncert = \"cert.pem\"\nkey = \"key.pem\"\n";
    let with = |name: &str, ca: &str| {
        format!("[tls]\ncert = \"{name}.pem\"\nkey = \"{name}-key.pem\"\n{ca}")
    };
    for (text, why) in [
        ("[tls]\ncert = \"cert.pem\"\n", "set both"),
        ("[tls]\nca = \"ca.pem\"\n", "set tls.cert"),
        ("[tls]\nalso_plain = true\n", "set tls.cert"),
        ("[tls]\nnames = \"a\"\n", "set tls.ca"),
        ("[tls]\ncert = \"cert.pem\"\nkey = \"other.pem\"\n", "does not match"),
        (
            "[tls]\ncert = \"none.pem\"\nkey = \"key.pem\"\n",
            "tls.cert: none.pem: the file cannot be read",
        ),
        ("[tls]\ncert = \"empty.pem\"\nkey = \"key.pem\"\n", "contains no PEM certificate"),
        (&with("theirs", "ca = \"ca.pem\"\n"), "is not accepted by tls.ca"),
        (&with("over", "ca = \"ca.pem\"\n"), "is not accepted by tls.ca"),
        (&with("over", ""), "is not accepted"),
        (&format!("{pair}ca = \"ca.pem\"\n"), "tls.names: without it, every certificate"),
        (&format!("{pair}[node]\nadvertise = \"http://127.0.0.1:3001\"\n"), "https://"),
        (
            &format!(
                "{pair}[[cluster.peers]]\nid = 1\nurl = \"https://127.0.0.1:3001\"\n\
                 [[cluster.peers]]\nid = 2\nurl = \"https://127.0.0.1:3002\"\n"
            ),
            "requires tls.ca",
        ),
    ] {
        let (code, text_of) = check(text);
        assert_eq!(code, Some(78), "{text}: {text_of}");
        assert!(text_of.contains(why), "{text}: {text_of}");
    }
    assert_eq!(check(pair).0, Some(0));
    assert_eq!(check(&with("lone", "")).0, Some(0), "clients know its authority");
    assert_eq!(check(&format!("{pair}ca = \"ca.pem\"\n{NAMES}")).0, Some(0));
}

/// A connection over TLS, and the beginning of a request.
async fn begin(
    addr: SocketAddr,
    authority: &Authority,
    request: &str,
) -> tokio_rustls::client::TlsStream<TcpStream> {
    let stream = TcpStream::connect(addr).await.expect("it listens");
    let connector = TlsConnector::from(Arc::new(trusting(authority)));
    let mut stream = connector.connect(addr.ip().into(), stream).await.expect("a handshake");
    stream.write_all(request.as_bytes()).await.expect("it is read");
    stream
}

#[test]
fn who_takes_nothing_of_an_answer_loses_the_connection() {
    no_pauses();
    let authority = Authority::new("ours");
    let mut cluster = Cluster::new(1, "[limits]\nin_flight = 1\n[http]\nwrite_timeout = \"1s\"\n");
    secure(&cluster.nodes[0], &authority);
    cluster.nodes[0].spawn();
    let (runtime, addr) = (runtime(), cluster.nodes[0].addr);
    let builder = Client::builder([format!("https://{addr}")]).attempts(1);
    let client = builder.authority(authority.pem().as_bytes()).expect("an authority");
    let client = client.build().expect("a URL");
    let value = vec![b'x'; 8 << 20];
    wait("it serves", || runtime.block_on(async { client.put("k", value.clone()).await }).ok());
    let get = "GET /v1/keys/k HTTP/1.1\r\nHost: localhost\r\n\r\n";
    let mut stalled = runtime.block_on(begin(addr, &authority, get));
    let mut begun = [0; 12];
    runtime.block_on(stalled.read_exact(&mut begun)).expect("an answer");
    assert_eq!(&begun, b"HTTP/1.1 200");
    let exists = || runtime.block_on(async { client.get("none").await });
    wait("the one place is taken", || exists().is_err().then_some(()));
    wait("it is free again", || exists().ok());
    let mut taken = Vec::new();
    let end = runtime.block_on(stalled.read_to_end(&mut taken));
    assert!(taken.len() < value.len(), "all {} bytes came: {end:?}", taken.len());
}

#[test]
fn who_waits_for_a_lock_and_leaves_gives_up_the_place() {
    no_pauses();
    let (authority, cluster, runtime, client) = serving();
    let addr = cluster.nodes[0].addr;
    let take = |wait: &str| {
        let body = format!("{{\"ttl\":\"1h\"{wait}}}");
        format!(
            "POST /v1/locks/jobs HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        )
    };
    let queue = || {
        let info = runtime.block_on(async { client.lock_info("jobs").await });
        info.ok().flatten().map(|info| info.queue)
    };
    let _holder = runtime.block_on(begin(addr, &authority, &take("")));
    wait("it is held", || (queue() == Some(0)).then_some(()));
    let mut waiter = runtime.block_on(begin(addr, &authority, &take(",\"wait\":\"1m\"")));
    wait("it is waited for", || (queue() == Some(1)).then_some(()));
    runtime.block_on(waiter.shutdown()).expect("it is open");
    wait("nobody waits", || (queue() == Some(0)).then_some(()));
    // What else was sent meanwhile is not lost.
    let mut other = runtime.block_on(begin(addr, &authority, &take(",\"wait\":\"2s\"")));
    wait("it is waited for", || (queue() == Some(1)).then_some(()));
    let more = format!("GET /livez HTTP/1.1\r\nHost: localhost\r\nX: {}\r\n\r\n", "y".repeat(200));
    let answers = runtime.block_on(async {
        other.write_all(more.as_bytes()).await.expect("it is open");
        let mut text = String::new();
        while text.matches("HTTP/1.1 ").count() < 2 {
            let mut bytes = [0; 4096];
            let count = other.read(&mut bytes).await.expect("it goes on");
            assert!(count > 0, "it ended: {text}");
            text.push_str(&String::from_utf8_lossy(&bytes[..count]));
        }
        text
    });
    assert!(answers.contains("HTTP/1.1 409") && answers.contains("HTTP/1.1 200"), "{answers}");
}

#[test]
fn members_of_a_cluster_with_tls_have_it_too() {
    let (authority, cluster, runtime, _) = serving();
    let body = r#"{"id":2,"url":"http://127.0.0.1:3999"}"#;
    let request = format!(
        "POST /v1/cluster/members HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    let (_, answer) = runtime
        .block_on(ask(cluster.nodes[0].addr, trusting(&authority), &request))
        .expect("an answer");
    assert_eq!(answer, "HTTP/1.1 400 Bad");
}

/// The clients close only their sending side, so that the node's responses can be seen.
#[test]
fn a_node_that_is_behind_skips_the_handshakes_of_clients_that_have_left() {
    no_pauses();
    let mut cluster = Cluster::new(1, "");
    let authority = Authority::new("CA");
    secure(&cluster.nodes[0], &authority);
    cluster.nodes[0].spawn();
    // Another accept loop runs while the node bootstraps.
    runtime().block_on(client(&cluster.nodes, &authority).get("key").into_future()).unwrap();
    let node = &cluster.nodes[0];
    let say_hello = || {
        let config = Arc::new(tls_config(&[]).unwrap());
        let mut tls = rustls::ClientConnection::new(config, node.addr.ip().into()).unwrap();
        let mut stream = std::net::TcpStream::connect(node.addr).unwrap();
        stream.set_read_timeout(Some(DEADLINE)).unwrap();
        tls.write_tls(&mut stream).unwrap();
        stream
    };
    let is_served = |mut stream: &std::net::TcpStream| stream.read_exact(&mut [0]).is_ok();
    node.signal(Signal::STOP);
    let gone = [(); 100].map(|()| say_hello());
    gone.iter().for_each(|stream| stream.shutdown(std::net::Shutdown::Write).unwrap());
    let patient = say_hello();
    node.signal(Signal::CONT);
    assert!(is_served(&patient));
    assert_eq!(gone.into_iter().filter(is_served).count(), 0);
}

#[test]
fn p384_is_used_only_if_the_client_has_nothing_faster() {
    use rustls::crypto::ring::kx_group::{SECP256R1, SECP384R1, X25519};
    use rustls::crypto::{CryptoProvider, ring::default_provider};

    let (authority, runtime) = (Authority::new("ours"), runtime());
    let mut cluster = Cluster::new(1, "");
    secure(&cluster.nodes[0], &authority);
    cluster.nodes[0].spawn();
    runtime.block_on(async { client(&cluster.nodes, &authority).put("k", "v").await }).unwrap();
    let addr = cluster.nodes[0].addr;
    let mut roots = rustls::RootCertStore::empty();
    roots.add(authority.0.der().clone()).unwrap();
    for version in rustls::ALL_VERSIONS {
        for kx_groups in [vec![SECP384R1, X25519], vec![SECP384R1, SECP256R1], vec![SECP384R1]] {
            let expected = kx_groups.last().map(|it| it.name());
            let provider = Arc::new(CryptoProvider { kx_groups, ..default_provider() });
            let config = rustls::ClientConfig::builder_with_provider(provider)
                .with_protocol_versions(&[version])
                .unwrap()
                .with_root_certificates(roots.clone())
                .with_no_client_auth();
            let mut tls =
                rustls::ClientConnection::new(Arc::new(config), addr.ip().into()).unwrap();
            tls.complete_io(&mut std::net::TcpStream::connect(addr).unwrap()).unwrap();
            assert_eq!(tls.negotiated_key_exchange_group().map(|it| it.name()), expected);
        }
    }
}

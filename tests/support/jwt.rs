//! JWTs, and an issuer on loopback that publishes keys.
#![allow(dead_code, reason = "each test binary uses its own part")]

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::sync::{Arc, Mutex, MutexGuard};

use serde_json::{Value, json};
use testing::jwt::{SIGNERS, Signer};

/// The `iss` of [`fixed_issuer`].
pub(crate) const ISS: &str = "https://issuer.example";
pub(crate) const DISCOVERY: &str = "/.well-known/openid-configuration";

/// Seconds since 1970.
pub(crate) fn now() -> u64 {
    replica::node::wall_ms() / 1000
}

/// Valid claims with the given changes. `null` removes a claim.
pub(crate) fn claims(changes: Value) -> Value {
    let mut claims = json!({"iss": ISS, "aud": "mmapd", "sub": "job", "exp": now() + 3600});
    let fields = claims.as_object_mut().expect("an object");
    fields.extend(changes.as_object().cloned().expect("an object"));
    fields.retain(|_, value| !value.is_null());
    claims
}

/// A token of [`fixed_issuer`] with these [`claims`].
pub(crate) fn token(changes: Value) -> String {
    SIGNERS[0].token(&claims(changes))
}

/// The body that creates an issuer with a fixed key.
pub(crate) fn fixed_issuer() -> Value {
    json!({"iss": ISS, "audience": "mmapd", "keys": key_set(&SIGNERS[..1])})
}

/// The body that binds a subject of the issuer `ci` to a role.
pub(crate) fn binding(subject: &str, role: &str) -> Value {
    json!({"issuer": "ci", "claims": {"/sub": subject}, "roles": [role]})
}

pub(crate) fn key_set(signers: &[Signer]) -> String {
    json!({"keys": signers.iter().map(|it| it.jwk()).collect::<Vec<_>>()}).to_string()
}

#[derive(Debug, Default)]
struct Page {
    response: String,
    requests: usize,
}

/// Serves a discovery document and `/keys`. For other paths it closes the connection.
#[derive(Clone, Debug)]
pub(crate) struct Issuer {
    pub(crate) url: String,
    pages: Arc<Mutex<BTreeMap<String, Page>>>,
}

impl Issuer {
    pub(crate) fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let url = format!("http://{}", listener.local_addr().expect("an address"));
        let discovery = json!({"issuer": url, "jwks_uri": format!("{url}/keys")});
        let issuer = Self { url, pages: Arc::default() };
        issuer.respond(DISCOVERY, "200 OK", &discovery.to_string());
        issuer.publish(&SIGNERS[..1]);
        let server = issuer.clone();
        std::thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                let lines = BufReader::new(&stream).lines().map_while(Result::ok);
                let head: String = lines.take_while(|line| !line.is_empty()).collect();
                let mut pages = server.pages();
                let page =
                    pages.entry(head.split(' ').nth(1).unwrap_or_default().into()).or_default();
                page.requests += 1;
                drop(stream.write_all(page.response.as_bytes()));
            }
        });
        issuer
    }

    fn pages(&self) -> MutexGuard<'_, BTreeMap<String, Page>> {
        self.pages.lock().expect("not poisoned")
    }

    /// `head` is the status, followed by any headers.
    pub(crate) fn respond(&self, path: &str, head: &str, body: &str) {
        self.pages().entry(path.into()).or_default().response =
            format!("HTTP/1.1 {head}\r\nConnection: close\r\n\r\n{body}");
    }

    pub(crate) fn publish(&self, signers: &[Signer]) {
        self.respond("/keys", "200 OK", &key_set(signers));
    }

    pub(crate) fn requests(&self, path: &str) -> usize {
        self.pages().get(path).map_or(0, |page| page.requests)
    }

    /// The body that creates this issuer, with discovery.
    pub(crate) fn spec(&self) -> Value {
        json!({"iss": self.url, "audience": "mmapd"})
    }

    pub(crate) fn token(&self, signer: Signer) -> String {
        signer.token(&claims(json!({"iss": self.url})))
    }
}

//! The names by which requests may address a node, and the origins whose pages may call it.
//!
//! In a DNS rebinding attack, a web page points its own host name at an address that only the
//! victim can reach. The browser then treats a node at that address as the page's origin, and lets
//! the page read its responses. The `Host` header still has the attacker's name, so checking it
//! stops the attack. IP addresses and `localhost` cannot be rebound.

use super::AuthStore;

/// No stranger can register a name below these.
const PRIVATE_DOMAINS: [&str; 4] = ["localhost", "internal", "local", "svc"];

/// Which names are accepted besides addresses and `localhost`.
#[derive(Clone, Debug, Default)]
pub(super) struct Hosts {
    /// The names in `http.hosts`.
    names: Vec<String>,
    /// `auth.open` is set.
    is_open: bool,
}

impl AuthStore {
    /// Accepts requests for these hosts. With `is_open` and an empty list, only the public names that
    /// browsers send are rejected.
    #[must_use]
    pub fn with_hosts(mut self, names: Vec<String>, is_open: bool) -> Self {
        self.hosts = Hosts { names, is_open };
        self
    }

    /// Lets the web pages of these origins call the node.
    #[must_use]
    pub fn with_origins(mut self, origins: Vec<String>) -> Self {
        self.origins = origins;
        self
    }

    /// Whether `http.origins` has this value of the `Origin` header.
    #[must_use]
    pub fn lists_origin(&self, origin: &[u8]) -> bool {
        self.origins.iter().any(|listed| listed.as_bytes().eq_ignore_ascii_case(origin))
    }

    /// Whether a request may address the node by this host, which may have a port. `is_browser`
    /// tells whether a page of an unlisted origin may have sent it.
    #[must_use]
    pub fn accepts_host(&self, host: &str, is_browser: impl FnOnce() -> bool) -> bool {
        // A foreign page has no token.
        if self.hosts.names.is_empty() && self.is_enabled() {
            return true;
        }
        let name = name_of(host);
        // Browsers take a name for an address if its last part is a number, and never look it up.
        let last = name.rsplit('.').next().unwrap_or_default();
        let is_number = !last.is_empty() && last.bytes().all(|byte| byte.is_ascii_digit());
        let is_private = || {
            last == name || PRIVATE_DOMAINS.iter().any(|domain| last.eq_ignore_ascii_case(domain))
        };
        // Browsers always send a name.
        name.is_empty()
            || name.starts_with('[')
            || is_number
            || name.eq_ignore_ascii_case("localhost")
            || self.hosts.names.iter().any(|known| is_same_host(known, host))
            || (self.hosts.is_open
                && self.hosts.names.is_empty()
                && (is_private() || !is_browser()))
    }

    /// Warns if the node is more open than its configuration suggests.
    pub fn warn(&self) {
        if self.peers.nodes().is_some_and(|nodes| nodes.include_all()) {
            telemetry::log!(
                WARN,
                "tls.ca: anyone with a certificate from this CA is trusted as a node and has \
                 full access; set tls.names to the names in the nodes' certificates"
            );
        }
    }
}

/// Whether both hosts have the same name. Their ports may differ.
#[must_use]
pub fn is_same_host(one: &str, other: &str) -> bool {
    name_of(one).eq_ignore_ascii_case(name_of(other))
}

/// The name without the port, and without the dot that may end a complete name.
fn name_of(host: &str) -> &str {
    let port = host.bytes().position(|byte| byte == b':').filter(|_| !host.starts_with('['));
    let name = port.map_or(host, |port| &host[..port]);
    name.strip_suffix('.').unwrap_or(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    const ADDRESSES: [&str; 9] = [
        "",
        "127.0.0.1",
        "10.0.0.1:3001",
        "[::1]:3001",
        "[::1]",
        "127.1:3001",
        "localhost",
        "LOCALHOST:3001",
        "localhost.:3001",
    ];
    const NAMES: [&str; 7] = [
        "evil.example:3001",
        "x",
        "evil..",
        "localhost.evil.example",
        "1.evil",
        "127.0.0.1.nip.io",
        "e:1",
    ];

    #[test]
    fn without_tokens_only_known_names_are_accepted() {
        let auth_store = AuthStore::default();
        for host in ADDRESSES {
            assert!(auth_store.accepts_host(host, || false), "{host}");
        }
        for host in NAMES {
            assert!(!auth_store.accepts_host(host, || false), "{host}");
        }
        let named = auth_store.with_hosts(vec!["kv.example".into()], true);
        for host in ["kv.example", "KV.example.:3001", "10.0.0.1"] {
            assert!(named.accepts_host(host, || false), "{host}");
        }
        assert!(!named.accepts_host("a.kv.example", || false));
    }

    #[test]
    fn with_tokens_or_on_an_open_node_names_matter_once_some_are_set() {
        let guarded = AuthStore::parse("").expect("it is right");
        let open = AuthStore::default().with_hosts(Vec::new(), true);
        for auth_store in [guarded, open] {
            assert!(NAMES.into_iter().all(|host| auth_store.accepts_host(host, || false)));
            let named = auth_store.with_hosts(vec!["kv.example".into()], true);
            assert!(!NAMES.into_iter().any(|host| named.accepts_host(host, || false)));
        }
    }

    #[test]
    fn an_open_node_accepts_no_public_name_from_a_browser() {
        let open = AuthStore::default().with_hosts(Vec::new(), true);
        let private =
            ["kv:3001", "kv.localhost", "kv.Internal.", "kv.ns.svc", "a.svc.cluster.local"];
        for host in ADDRESSES.into_iter().chain(private) {
            assert!(open.accepts_host(host, || true), "{host}");
        }
        for host in ["evil.example:3001", "local.evil.example", "evil.notlocal", "evil.."] {
            assert!(!open.accepts_host(host, || true), "{host}");
        }
    }
}

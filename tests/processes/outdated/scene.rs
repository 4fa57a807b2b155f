//! A leader, and a learner whose state a test can make outdated.

use credentials::auth::Hash;
use serde_json::{Value, json};

use crate::access::accounts::{ask, ok, set_file, set_secret};
use crate::disks::lost_databases::damage;
use crate::support::jwt;
use crate::support::process::{Cluster, Node, free_port, wait};
use crate::support::proxy::{Held, Proxy};

/// The log is so short that a node without a database needs a snapshot.
const SETTINGS: &str = "[storage]\nsegment = '64KiB'\ncheckpoint_log = '64KiB'\nlog_retain = '0B'\n\
    checkpoint_interval = '100ms'\n[limits]\nin_flight = 65536\nlist_items = 5000\n";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outdated {
    /// It has joined, and waits for its snapshot.
    Empty,
    /// It receives no entries.
    Lagging,
    /// Its database was corrupt, and it waits for a snapshot.
    Rebuilding,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Auth {
    /// Only the replicated accounts say that authentication is enabled.
    Accounts,
    /// An outdated node knows every token.
    TokensFile,
}

#[derive(Clone, Debug)]
pub(super) struct Caller {
    pub(super) name: &'static str,
    /// Empty for none.
    pub(super) token: String,
    /// [`Scene::restrict_access`] leaves it its permissions.
    pub(super) is_valid: bool,
}

pub(super) struct Scene {
    cluster: Cluster,
    auth: Auth,
    pub(super) gate: Proxy,
    pub(super) admin: String,
    pub(super) revoked: String,
    /// May use the prefix `app/`.
    team: String,
    /// Another owner, which may only use leases.
    pub(super) stranger: String,
}

impl Scene {
    /// Starts the leader.
    pub(super) fn new(auth: Auth) -> Self {
        Self::with_settings(auth, SETTINGS)
    }

    pub(super) fn with_settings(auth: Auth, settings: &str) -> Self {
        let mut cluster = Cluster::new(1, settings);
        let leader = &mut cluster.nodes[0];
        let port = free_port();
        let join = format!("http://{}", leader.addr);
        let arguments = [
            "--config",
            "../tuning.toml",
            "--id",
            "2",
            "--port",
            &port.to_string(),
            "--join",
            &join,
        ];
        let mut follower = Node::new(2, port, &leader.dir.with_file_name("node2"), &arguments);
        let gate = Proxy::start(follower.addr);
        let settings = [
            ("MMAPD_NODE__ADVERTISE", &*gate.url()),
            ("MMAPD_CLUSTER__LEARNER", "true"),
            ("MMAPD_STORAGE__DB", "db.mmapd"),
            ("MMAPD_STORAGE__LOG", "log"),
            // It must not forget its leader while the gate holds the heartbeats.
            ("MMAPD_RAFT__ELECTION_TIMEOUT", "20s"),
        ];
        follower.env.extend(settings.map(|(name, value)| (name.into(), value.into())));
        cluster.nodes.push(follower);
        for node in &mut cluster.nodes {
            set_secret(node);
            if auth == Auth::TokensFile {
                set_file(node, "TOKENS", &tokens_file());
            }
        }
        let leader = &mut cluster.nodes[0];
        leader.start();
        let first = if auth == Auth::TokensFile { "admin" } else { "" };
        let rights =
            json!([{"verbs": ["read", "write", "lock"], "prefix": "app/"}, {"verbs": ["lease"]}]);
        ok(leader, first, "PUT /v1/auth/roles/app", json!({"rights": rights}));
        let token = |name: &str, role: &str| {
            ok(leader, first, "POST /v1/auth/tokens", json!({"name": name, "roles": [role]}))
        };
        let admin = if auth == Auth::TokensFile { first.into() } else { token("admin", "root") };
        let revoked = token("revoked", "root");
        let team = token("team", "app");
        let stranger = token("stranger", "app");
        ok(leader, first, "PUT /v1/auth/issuers/ci", jwt::fixed_issuer());
        ok(leader, first, "PUT /v1/auth/bindings/unbound", jwt::binding("job", "root"));
        Self { cluster, auth, gate, admin, revoked, team, stranger }
    }

    pub(super) fn leader(&self) -> &Node {
        &self.cluster.nodes[0]
    }

    pub(super) fn follower(&self) -> &Node {
        &self.cluster.nodes[1]
    }

    pub(super) fn follower_mut(&mut self) -> &mut Node {
        &mut self.cluster.nodes[1]
    }

    pub(super) fn callers(&self) -> Vec<Caller> {
        let caller = |name, token: &str, is_valid| Caller { name, token: token.into(), is_valid };
        match self.auth {
            Auth::Accounts => vec![
                caller("anonymous", "", false),
                caller("revoked", &self.revoked, false),
                caller("unbound", &jwt::token(json!({})), false),
                caller("team", &self.team, true),
            ],
            Auth::TokensFile => vec![caller("admin", &self.admin, true)],
        }
    }

    /// Revokes a token, removes a binding, and enables authentication.
    pub(super) fn restrict_access(&self) {
        ok(self.leader(), &self.admin, "DELETE /v1/auth/tokens/revoked", Value::Null);
        ok(self.leader(), &self.admin, "DELETE /v1/auth/bindings/unbound", Value::Null);
        // This comes last, because a node that knows of it checks the token of a login locally.
        ok(self.leader(), &self.admin, "PUT /v1/auth", json!({"enabled": true}));
    }

    /// Starts the follower, such that it misses `change` until the gate opens.
    pub(super) fn outdate(&mut self, how: Outdated, change: impl FnOnce(&Self)) {
        if how != Outdated::Lagging {
            self.compact_log();
        }
        if how != Outdated::Empty {
            self.cluster.nodes[1].start();
        }
        self.gate.hold(if how == Outdated::Lagging { Held::Everything } else { Held::SNAPSHOTS });
        if how == Outdated::Rebuilding {
            assert!(damage(&self.follower().dir.join("db.mmapd"), "filler") > 0);
            ask(self.follower(), &self.admin, "POST /v1/admin/scrub");
            self.wait_for_follower(|status| {
                status["alarms"].to_string().contains("database-rebuilding")
            });
        }
        change(self);
        if how == Outdated::Empty {
            self.cluster.nodes[1].spawn();
            self.wait_for_follower(|status| status["leader"] == 1);
        }
    }

    /// Gives the follower time to respond to whatever it wrongly does not wait for, and then opens the
    /// gate.
    pub(super) fn catch_up(&self) {
        // The follower would wait for an unknown token, whatever the timeout says.
        let token = if self.auth == Auth::TokensFile { &*self.admin } else { "" };
        let probe = ask(self.follower(), token, "GET /v1/keys/a?timeout=500ms");
        assert_eq!(probe.status, 503, "the follower is not outdated");
        self.gate.hold(Held::Nothing);
    }

    /// Returns when the leader's snapshot has a value of `filler`. No later write rewrites that value's
    /// pages, so the follower's checkpoints cannot repair them.
    fn compact_log(&self) {
        let fill = || {
            ok(self.leader(), &self.admin, "PUT /v1/keys/filler", json!("filler".repeat(3400)));
            ask(self.leader(), &self.admin, "GET /v1/status").json()
        };
        let written = fill()["last_log_index"].as_u64().unwrap();
        wait("the leader has compacted its log", || {
            (fill()["first_log_index"].as_u64()? > written + 1).then_some(())
        });
    }

    pub(super) fn wait_for_follower(&self, is_there: impl Fn(&Value) -> bool) {
        let bearer = [("Authorization", "Bearer admin")];
        wait("the follower is outdated", || {
            let reply = self.follower().client().ask("GET", "/v1/status", &bearer, b"").ok()?;
            is_there(&reply.json()).then_some(())
        });
    }
}

/// Each token equals its name.
fn tokens_file() -> String {
    format!(
        "[[roles]]\nname = 'admin'\n\
         rights = [{{ verbs = ['read', 'write', 'lease', 'lock', 'observe', 'operate'] }}]\n\
         [[roles]]\nname = 'writer'\nrights = [{{ verbs = ['write'] }}]\n\
         [[tokens]]\nname = 'admin'\nsha256 = '{}'\nroles = ['admin']\n\
         [[tokens]]\nname = 'writer'\nsha256 = '{}'\nroles = ['writer']\nowner = 'writer'\n",
        Hash::of(b"admin"),
        Hash::of(b"writer"),
    )
}

//! Converts the values of etcd's options. [`crate::load`] validates the result.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use super::flags::{MAPPED, Mapping};
use super::input::invalid;
use super::{DataDir, InitialCluster, Options};
use crate::check::TXN_MAX;
use crate::{ConfigError, Flag, FlagKind, ListenUrl, Sources, Storage, listed, parse_duration};
use api::text::bare;

const PEER_URL: &str = "--initial-advertise-peer-urls";

impl Options {
    /// The URLs in `--initial-cluster`, or none if it is absent or invalid.
    #[must_use]
    pub fn peer_urls(&self) -> Vec<String> {
        let list = self.given("--initial-cluster").unwrap_or_default();
        let peers = InitialCluster::parse(list, self.get("--name")).map(|it| it.peers);
        peers.unwrap_or_default().iter().map(|it| it.url.trim_end_matches('/').to_owned()).collect()
    }

    #[must_use]
    pub fn data_dir(&self) -> DataDir {
        let default = format!("{}.etcd", self.get("--name"));
        DataDir::new(self.given("--data-dir").unwrap_or(&default), self.given("--wal-dir"))
    }

    /// Replaces `--initial-cluster` with the names and peer URLs that `etcdutl snapshot restore`
    /// was given. As in etcd, the restored data decides who the members are.
    pub fn use_restored_members(
        &mut self,
        own_name: &str,
        members: &[(String, String)],
    ) -> Result<(), ConfigError> {
        let name = self.get("--name");
        let list = if members.iter().all(|(member, _)| member == own_name) {
            // A single member is often restored with etcdutl's default name and URL.
            let listed = InitialCluster::parse(self.get("--initial-cluster"), name).ok();
            let listed = listed.as_ref().map(|it| it.own.url.as_str());
            format!("{name}={}", self.given(PEER_URL).or(listed).unwrap_or(self.get(PEER_URL)))
        } else {
            let list = joined(members.iter().map(|(name, url)| format!("{name}={url}")));
            let url = InitialCluster::parse(&list, own_name)?.own.url;
            if name != own_name || self.given(PEER_URL).is_some_and(|given| given != url) {
                return Err(ConfigError(format!(
                    "the snapshot was restored for the member {own_name:?} at {url:?}; give these \
                     as --name and {PEER_URL}, or restore it again"
                )));
            }
            list
        };
        self.values.insert("--initial-cluster", list);
        self.values.remove("--initial-cluster-state");
        Ok(())
    }

    /// The equivalent settings, which `MMAPD_*` variables override. `stored_id` is the node id in
    /// the data directory, if that has data.
    pub fn translate(
        &mut self,
        stored_id: Option<u64>,
        env: &[(String, String)],
    ) -> Result<Sources, ConfigError> {
        let mode = ["etcd.metrics", "etcd.access_rules", "auth.open"]
            .map(|key| Flag::key(super::flags::MODE, key, "true"));
        let env: Vec<_> = env
            .iter()
            .filter(|(name, it)| name.starts_with("MMAPD_") && !bare(it).is_empty())
            .cloned()
            .collect();
        let mut out = Translation {
            options: self,
            env: &env,
            flags: mode.into(),
            warnings: Vec::new(),
            implied_ipv6: Vec::new(),
        };
        out.identity(stored_id)?;
        out.listeners()?;
        out.cipher_suites()?;
        out.storage()?;
        out.tuning()?;
        let Translation { mut flags, warnings, implied_ipv6, .. } = out;
        self.implied_ipv6 = implied_ipv6;
        self.warnings.extend(warnings);
        flags
            .retain(|flag| !matches!(flag.kind, FlagKind::Key(key, _) if is_overridden(&env, key)));
        Ok(Sources { files: Vec::new(), env, flags })
    }

    /// Zero selects the default.
    fn number(&self, flag: &str) -> Result<u64, ConfigError> {
        match self.get(flag).parse::<u64>() {
            Ok(0) => Ok(Self::default().get(flag).parse().unwrap_or(0)),
            parsed => parsed.map_err(|_| invalid(flag, "expected a non-negative integer")),
        }
    }

    fn urls(&self, flag: &str) -> Result<Vec<ListenUrl>, ConfigError> {
        let parse = |url: &str| {
            url.replace("://localhost:", "://127.0.0.1:").parse().map_err(|why| invalid(flag, why))
        };
        let urls: Vec<ListenUrl> = listed(self.get(flag)).map(parse).collect::<Result<_, _>>()?;
        if urls.is_empty() && self.given(flag).is_some() {
            return Err(invalid(flag, "expected a URL"));
        }
        Ok(distinct(&urls))
    }
}

/// kubeadm repeats the loopback URL if that is the advertised address.
fn distinct(urls: &[ListenUrl]) -> Vec<ListenUrl> {
    (0..urls.len()).filter(|at| !urls[..*at].contains(&urls[*at])).map(|at| urls[at]).collect()
}

/// `[::]` for each `0.0.0.0`, which in Go means all addresses of both families.
fn ipv6_counterparts(urls: &[ListenUrl]) -> Vec<ListenUrl> {
    let has_ipv6 = |port| urls.iter().any(|it| it.address.is_ipv6() && it.address.port() == port);
    let added = urls.iter().filter_map(|url| {
        let port = url.address.port();
        let is_wanted = url.address.ip() == Ipv4Addr::UNSPECIFIED && port != 0 && !has_ipv6(port);
        // The kernel may lack IPv6, or the service may be denied it.
        let is_possible = is_wanted && UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)).is_ok();
        let address = SocketAddr::from((Ipv6Addr::UNSPECIFIED, port));
        is_possible.then_some(ListenUrl { address, ..*url })
    });
    added.collect()
}

fn is_overridden(env: &[(String, String)], key: &str) -> bool {
    let variable = crate::load::variable_of(key);
    env.iter().any(|(name, _)| *name == variable)
}

fn mapping(flag: &str) -> &'static Mapping {
    MAPPED.iter().find(|it| it.0 == flag).expect("the flag is in the table")
}

struct Translation<'a> {
    options: &'a Options,
    /// The `MMAPD_*` variables.
    env: &'a [(String, String)],
    flags: Vec<Flag>,
    warnings: Vec<String>,
    implied_ipv6: Vec<SocketAddr>,
}

impl Translation<'_> {
    /// Assigns the values to the flag's settings, in the order of [`MAPPED`].
    fn set(&mut self, flag: &str, values: &[&dyn ToString]) {
        let (flag, _, keys) = mapping(flag);
        self.flags.extend(
            keys.iter().zip(values).map(|(key, value)| Flag::key(flag, key, value.to_string())),
        );
    }

    fn copy(&mut self, flags: &[&str]) {
        for flag in flags {
            self.set(flag, &[&self.options.get(flag)]);
        }
    }

    fn identity(&mut self, stored_id: Option<u64>) -> Result<(), ConfigError> {
        let options = self.options;
        let name = options.get("--name");
        let is_new = match options.get("--initial-cluster-state") {
            "new" => true,
            "existing" => false,
            _ => return Err(invalid("--initial-cluster-state", "expected new or existing")),
        };
        if options.get(PEER_URL).contains(',') {
            return Err(invalid(PEER_URL, "a member has one peer URL; keep one"));
        }
        let alone = format!("{name}={}", options.get(PEER_URL));
        let initial =
            InitialCluster::parse(options.given("--initial-cluster").unwrap_or(&alone), name);
        // As in etcd, a member with data does not depend on the list.
        let InitialCluster { own, peers } = match initial {
            Err(_) if stored_id.is_some() => InitialCluster::parse(&alone, name)?,
            initial => initial?,
        };
        let (id, url) = (stored_id.unwrap_or(own.id), options.given(PEER_URL).unwrap_or(&own.url));
        self.set("--name", &[&name, &id]);
        self.set(PEER_URL, &[&url]);
        self.copy(&["--initial-cluster-token"]);
        if stored_id.is_none() && url != own.url {
            return Err(invalid(
                PEER_URL,
                format!("--initial-cluster has {} for this member; make them equal", own.url),
            ));
        }
        if stored_id.is_none() && !is_new {
            if peers.len() == 1 {
                return Err(invalid(
                    "--initial-cluster",
                    "there is no data and no other member to join; use the list that `etcdctl member add` prints",
                ));
            }
            self.set(
                "--initial-cluster-state",
                &[&joined(peers.iter().filter(|it| it.id != id).map(|it| &it.url))],
            );
        } else if peers.len() > 1 && (id, url) == (own.id, &own.url) {
            let peers = peers.iter().map(|it| format!("{}={}", it.id, it.url)).collect();
            self.flags.push(Flag { name: "--initial-cluster", kind: FlagKind::Peers(peers) });
        }
        Ok(())
    }

    fn listeners(&mut self) -> Result<(), ConfigError> {
        let options = self.options;
        // Every client port serves both gRPC and HTTP.
        let clients =
            [options.urls("--listen-client-urls")?, options.urls("--listen-client-http-urls")?];
        let clients = distinct(&clients.concat());
        if options.given("--listen-client-urls").is_some()
            && options.given("--advertise-client-urls").is_none()
        {
            return Err(invalid("--advertise-client-urls", "required with --listen-client-urls"));
        }
        let bound = self.with_ipv6("--listen-client-urls", &clients);
        self.set("--listen-client-urls", &[&joined(bound)]);
        self.copy(&["--advertise-client-urls"]);
        self.tls("--", &clients)?;
        let peers = self.addresses("--listen-peer-urls")?;
        if peers.iter().any(|it| it.is_tls != peers[0].is_tls) {
            return Err(invalid("--listen-peer-urls", "use either http or https for all URLs"));
        }
        self.tls("--peer-", &peers)?;
        if self.addresses("--listen-metrics-urls")?.iter().any(|it| it.is_tls) {
            return Err(invalid(
                "--listen-metrics-urls",
                "https is not supported here; use http, or scrape a client URL",
            ));
        }
        match options.get("--tls-min-version") {
            version @ ("TLS1.2" | "TLS1.3") => {
                self.set("--tls-min-version", &[&(version == "TLS1.3")])
            }
            _ => return Err(invalid("--tls-min-version", "expected TLS1.2 or TLS1.3")),
        }
        Ok(())
    }

    /// The flag's URLs and their IPv6 counterparts.
    fn with_ipv6(&mut self, flag: &str, urls: &[ListenUrl]) -> Vec<ListenUrl> {
        // A variable that replaces an address must not leave its IPv6 counterpart open.
        let (_, _, keys) = mapping(flag);
        if keys.iter().any(|key| is_overridden(self.env, key)) {
            return urls.to_vec();
        }
        let added = ipv6_counterparts(urls);
        self.implied_ipv6.extend(added.iter().map(|url| url.address));
        [urls, &added].concat()
    }

    fn addresses(&mut self, flag: &str) -> Result<Vec<ListenUrl>, ConfigError> {
        let urls = self.options.urls(flag)?;
        let bound = self.with_ipv6(flag, &urls);
        if let Some((first, others)) = bound.split_first() {
            self.set(flag, &[&first.address, &joined(others.iter().map(|it| it.address))]);
        }
        Ok(urls)
    }

    /// Translates the TLS flags with this prefix. As in etcd, they do not apply to http URLs.
    fn tls(&mut self, prefix: &str, urls: &[ListenUrl]) -> Result<(), ConfigError> {
        let [cert, key, ca, auth] =
            ["cert-file", "key-file", "trusted-ca-file", "client-cert-auth"]
                .map(|name| format!("{prefix}{name}"));
        let trusted = self.options.given(&ca);
        let until = if prefix == "--" {
            "has full access until `etcdctl auth enable`"
        } else {
            "is trusted as a member"
        };
        for url in urls.iter().filter(|url| !url.is_tls || trusted.is_none()) {
            self.warnings
                .push(format!("{url} requires no certificate: anyone who can connect {until}"));
        }
        if !urls.iter().any(|url| url.is_tls) {
            return Ok(());
        }
        if self.options.given(&cert).is_none() {
            return Err(invalid(&cert, "required for an https URL"));
        }
        self.copy(&[&cert, &key]);
        match trusted {
            Some(path) => {
                self.set(&ca, &[&path, &true]);
                // In etcd the CA alone makes certificates mandatory, but only this flag makes
                // their CN a user.
                if prefix == "--" {
                    self.set(&auth, &[&self.options.is_on(&auth)]);
                }
            }
            None if self.options.is_on(&auth) => {
                return Err(invalid(&auth, format!("requires {ca}")));
            }
            None => {}
        }
        Ok(())
    }

    /// Keeps the listed suites that mmapd supports.
    fn cipher_suites(&mut self) -> Result<(), ConfigError> {
        const SUITES: &str = "--cipher-suites";
        let Some(list) = self.options.given(SUITES) else { return Ok(()) };
        let supported = credentials::tls::cipher_suites();
        // Go also accepts the ChaCha20 suites without their hash.
        let complete = |name: &str| {
            if name.ends_with("_POLY1305") { format!("{name}_SHA256") } else { name.to_owned() }
        };
        let (kept, dropped): (Vec<_>, Vec<_>) =
            listed(list).map(complete).partition(|name| supported.contains(name));
        if kept.is_empty() {
            let why = format!("no listed suite is supported; add one of {}", supported.join(", "));
            return Err(invalid(SUITES, why));
        }
        if !dropped.is_empty() {
            self.warnings.push(format!("{SUITES}: mmapd does not offer {dropped:?}"));
        }
        self.set(SUITES, &[&joined(kept)]);
        Ok(())
    }

    fn storage(&mut self) -> Result<(), ConfigError> {
        const RETENTION: &str = "--auto-compaction-retention";
        const MODE: &str = "--auto-compaction-mode";
        const QUOTA: &str = "--quota-backend-bytes";
        let (options, defaults) = (self.options, Storage::default());
        let DataDir { db, log, .. } = options.data_dir();
        self.set("--data-dir", &[&db, &log]);
        let is_unlimited = options.get(QUOTA).parse::<i64>().is_ok_and(i64::is_negative);
        let quota = if is_unlimited { defaults.map_max } else { options.number(QUOTA)? };
        if quota > 0 {
            self.set(QUOTA, &[&quota, &defaults.map_max.max(quota.saturating_mul(2))]);
        }
        let retention = options.get(RETENTION);
        let is_on = !parse_duration(retention)
            .ok_or_else(|| invalid(RETENTION, "expected a number, or a duration such as 30m"))?
            .is_zero();
        self.set(RETENTION, &[&is_on]);
        match options.get(MODE) {
            "periodic" | "revision" if !is_on => {}
            "periodic" if retention.parse::<u64>().is_ok() => {
                self.set(MODE, &[&1, &format!("{retention}h")])
            }
            "periodic" => self.set(MODE, &[&1, &retention]),
            "revision" => self.set(MODE, &[&options.number(RETENTION)?, &"0s"]),
            _ => return Err(invalid(MODE, "expected periodic or revision")),
        }
        Ok(())
    }

    fn tuning(&mut self) -> Result<(), ConfigError> {
        const PROGRESS: &str = "--watch-progress-notify-interval";
        let options = self.options;
        let (heartbeat, election) =
            (options.number("--heartbeat-interval")?, options.number("--election-timeout")?);
        let tick = (1..=25)
            .rfind(|tick| heartbeat.is_multiple_of(*tick) && election.is_multiple_of(*tick))
            .unwrap_or(1);
        self.set("--heartbeat-interval", &[&format!("{heartbeat}ms"), &format!("{tick}ms")]);
        self.set("--election-timeout", &[&format!("{election}ms")]);
        let bytes = options.number("--max-request-bytes")?;
        if bytes > TXN_MAX {
            self.warnings
                .push(format!("--max-request-bytes is lowered to mmapd's maximum of {TXN_MAX}"));
        }
        self.set("--max-request-bytes", &[&bytes.min(TXN_MAX), &bytes.min(TXN_MAX)]);
        // etcd limits the comparisons and each branch separately, and mmapd their sum.
        self.set("--max-txn-ops", &[&options.number("--max-txn-ops")?.saturating_mul(3)]);
        self.set("--auth-token-ttl", &[&format!("{}s", options.number("--auth-token-ttl")?)]);
        if parse_duration(options.get(PROGRESS)).is_some_and(|it| it.is_zero()) {
            self.set(PROGRESS, &[&Options::default().get(PROGRESS)]);
        } else {
            self.copy(&[PROGRESS]);
        }
        match options.get("--log-level") {
            "panic" | "fatal" => self.set("--log-level", &[&"error"]),
            _ => self.copy(&["--log-level"]),
        }
        Ok(())
    }
}

fn joined(items: impl IntoIterator<Item: ToString>) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(",")
}

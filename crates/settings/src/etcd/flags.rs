//! What each of etcd's flags means here. The help and the manual's table are generated from it.

/// A flag, etcd's default for it, and the settings that it determines.
pub(super) type Mapping = (&'static str, &'static str, &'static [&'static str]);

/// The origin of the settings that this mode implies.
pub(crate) const MODE: &str = "mmapd etcd";

pub(super) const MAPPED: &[Mapping] = &[
    ("--name", "default", &["node.name", "node.id"]),
    ("--data-dir", "", &["storage.db", "storage.log"]),
    ("--wal-dir", "", &["storage.log"]),
    ("--initial-cluster", "", &["cluster.peers"]),
    ("--initial-cluster-state", "new", &["cluster.join"]),
    ("--initial-cluster-token", "etcd-cluster", &["cluster.name"]),
    ("--listen-client-urls", "http://localhost:2379", &["clients.listen"]),
    ("--listen-client-http-urls", "", &["clients.listen"]),
    ("--advertise-client-urls", "http://localhost:2379", &["clients.advertise"]),
    ("--listen-peer-urls", "http://localhost:2380", &["node.listen", "node.also_listen"]),
    ("--initial-advertise-peer-urls", "http://localhost:2380", &["node.advertise"]),
    ("--listen-metrics-urls", "", &["http.probe_listen", "http.probe_also_listen"]),
    ("--cert-file", "", &["clients.cert"]),
    ("--key-file", "", &["clients.key"]),
    ("--trusted-ca-file", "", &["clients.ca"]),
    ("--client-cert-auth", "false", &["clients.cert_login"]),
    ("--peer-cert-file", "", &["tls.cert"]),
    ("--peer-key-file", "", &["tls.key"]),
    ("--peer-trusted-ca-file", "", &["tls.ca", "tls.require_client_cert"]),
    ("--peer-client-cert-auth", "false", &["tls.require_client_cert"]),
    ("--tls-min-version", "TLS1.2", &["tls.require_tls13"]),
    ("--cipher-suites", "", &["tls.cipher_suites"]),
    ("--auth-token-ttl", "300", &["auth.login_ttl"]),
    ("--quota-backend-bytes", "0", &["storage.quota", "storage.map_max"]),
    ("--auto-compaction-mode", "periodic", &["storage.history", "storage.history_age"]),
    ("--auto-compaction-retention", "0", &["storage.auto_compaction"]),
    ("--election-timeout", "1000", &["raft.election_timeout"]),
    ("--heartbeat-interval", "100", &["raft.heartbeat", "raft.tick"]),
    ("--watch-progress-notify-interval", "10m", &["watch.progress"]),
    ("--max-request-bytes", "1572864", &["limits.value", "limits.txn_bytes"]),
    ("--max-txn-ops", "128", &["limits.txn_operations"]),
    ("--log-level", "info", &["log.level"]),
];

/// Flags that stop the start unless they have this harmless value, and the alternative.
pub(super) const REJECTED: &[(&str, &str, &str)] = &[
    (
        "--auto-tls --peer-auto-tls",
        "false",
        "use `--cert-file` and `--peer-cert-file`, or let `mmapd init` create a CA",
    ),
    ("--client-crl-file --peer-crl-file", "", "delete the certificate's user, or replace the CA"),
    (
        "--peer-cert-allowed-cn --peer-cert-allowed-hostname",
        "",
        "list the names in `MMAPD_TLS__NAMES`",
    ),
    (
        "--client-cert-allowed-hostname",
        "",
        "create a user for each CN, and run `etcdctl auth enable`",
    ),
    (
        "--peer-client-cert-file --peer-client-key-file",
        "",
        "use one `--peer-cert-file` for both directions",
    ),
    ("--tls-max-version", "TLS1.3", "remove it; TLS 1.3 is always offered"),
    ("--host-whitelist", "*", "list the names in `MMAPD_HTTP__HOSTS`"),
    (
        "--discovery --discovery-srv --discovery-endpoints",
        "",
        "list the members in `--initial-cluster`",
    ),
    (
        "--force-new-cluster",
        "false",
        "replace it with `--print-config >FILE`, then run `mmapd recover --config FILE`",
    ),
    ("--proxy", "off", "connect clients to the members"),
];

/// Flags with a value that have no meaning here.
const IGNORED: &str = "--snapshot-count --snapshot-catchup-entries --feature-gates --metrics \
    --auth-token --bcrypt-cost --max-snapshots --max-wals --max-learners --max-concurrent-streams \
    --backend-batch-interval --backend-batch-limit --backend-bbolt-freelist-type --cors --logger \
    --log-outputs --log-format --log-package-levels --log-rotation-config-json --v2-deprecation \
    --grpc-keepalive-min-time --grpc-keepalive-interval --grpc-keepalive-timeout \
    --raft-read-timeout --raft-write-timeout --corrupt-check-time --compact-hash-check-time \
    --compaction-batch-limit --compaction-sleep-interval --warning-apply-duration \
    --warning-unary-request-duration --bootstrap-defrag-threshold-megabytes --discovery-fallback \
    --self-signed-cert-validity --client-cert-file --client-key-file \
    --distributed-tracing-address --distributed-tracing-service-name \
    --distributed-tracing-instance-id --distributed-tracing-sampling-rate --downgrade-check-time";

/// Boolean flags that have no meaning here.
const IGNORED_SWITCHES: &str = "--initial-election-tick-advance --initial-corrupt-check --pre-vote \
    --strict-reconfig-check --enable-pprof --enable-grpc-gateway --enable-log-rotation \
    --enable-lease-checkpoint --enable-lease-checkpoint-persist --compact-hash-check-enabled \
    --enable-distributed-tracing --peer-skip-client-san-verification --socket-reuse-port \
    --socket-reuse-address --memory-mlock --unsafe-no-fsync --debug \
    --txn-mode-write-with-shared-buffer --stop-grpc-service-on-defrag";

/// The node starts with this flag, but `--print-config` fails.
pub(super) const ENABLE_V2: &str = "--enable-v2";
const NO_V2: &str = "there is no v2 API: `--print-config` fails, and a node starts with a warning";

#[derive(Clone, Copy)]
pub(super) struct Known {
    pub(super) flag: &'static str,
    /// It is boolean, so the next argument is not its value.
    pub(super) is_switch: bool,
    pub(super) is_ignored: bool,
}

/// Looks up a flag by its name without dashes.
pub(super) fn find(name: &str) -> Option<Known> {
    let name = name.strip_prefix("experimental-").unwrap_or(name);
    let mapped = MAPPED.iter().map(|(flag, default, _)| (*flag, *default == "false", false));
    let rejected = REJECTED.iter().map(|(flags, off, _)| (*flags, *off == "false", false));
    let others = [
        ("--config-file", false, false),
        ("--help --h --version --print-config", true, false),
        (ENABLE_V2, true, false),
        (IGNORED, false, true),
        (IGNORED_SWITCHES, true, true),
    ];
    mapped.chain(rejected).chain(others).find_map(|(flags, is_switch, is_ignored)| {
        let flag = flags.split(' ').find(|flag| flag.strip_prefix("--") == Some(name))?;
        Some(Known { flag, is_switch, is_ignored })
    })
}

pub(super) fn of_variable(name: &str) -> Option<Known> {
    // Container images set ETCD_VERSION to a version number.
    find(&name.strip_prefix("ETCD_")?.to_lowercase().replace('_', "-"))
        .filter(|it| it.flag != "--version")
}

/// A warning if the environment configures an etcd member.
pub(crate) fn ignored_variables(env: &[(String, String)]) -> Option<String> {
    let names: Vec<&str> =
        env.iter().map(|(name, _)| &**name).filter(|name| of_variable(name).is_some()).collect();
    (!names.is_empty())
        .then(|| format!("ignoring {}: only `mmapd etcd` reads etcd's variables", names.join(", ")))
}

/// All flags for `--help`: titles, each with rows of flags and their description. A row without a
/// description is a paragraph.
#[must_use]
pub fn help_sections() -> [(&'static str, Vec<(String, String)>); 3] {
    let list = |words: &str| words.split_whitespace().collect::<Vec<_>>().join(", ");
    let mapped = MAPPED.iter().map(|(flag, default, settings)| {
        let default =
            if default.is_empty() { String::new() } else { format!(" [default: {default}]") };
        ((*flag).to_owned(), settings.join(", ") + &default)
    });
    let rejected = REJECTED.iter().map(|(flags, _, instead)| (list(flags), (*instead).to_owned()));
    let v2 = (ENABLE_V2.to_owned(), NO_V2.to_owned());
    let ignored = list(&format!("{IGNORED} {IGNORED_SWITCHES}"));
    [
        ("etcd's flags, and the settings that they determine", mapped.collect()),
        ("Unsupported flags", rejected.chain([v2]).collect()),
        ("Ignored with a note", vec![(ignored, String::new())]),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    /// All flags as a Markdown table.
    fn table() -> String {
        let code = |words: &str| {
            words.split_whitespace().map(|word| format!("`{word}`")).collect::<Vec<_>>().join(", ")
        };
        let mut text = String::from("| etcd's flag | default | in mmapd |\n|---|---|---|\n");
        for (flag, default, settings) in MAPPED {
            text += &format!("| `{flag}` | {} | {} |\n", code(default), code(&settings.join(" ")));
        }
        for (flags, off, alternative) in REJECTED {
            text += &format!("| {} | {} | unsupported: {alternative} |\n", code(flags), code(off));
        }
        text += &format!("| `{ENABLE_V2}` | `false` | {NO_V2} |\n");
        text + &format!(
            "| {}, {} | | ignored with a note |\n",
            code(IGNORED),
            code(IGNORED_SWITCHES)
        )
    }

    #[test]
    fn the_manual_has_the_table_of_flags() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/replace-etcd.md");
        let page = std::fs::read_to_string(path).unwrap();
        let new = page[..page.find("| etcd's flag |").unwrap()].to_owned() + &table();
        if std::env::var_os("UPDATE").is_some() {
            return std::fs::write(path, new).unwrap();
        }
        assert!(page == new, "docs/replace-etcd.md: UPDATE=1 cargo test --lib manual");
    }
}

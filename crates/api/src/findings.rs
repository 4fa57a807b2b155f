//! Every alarm and every finding of `mmapctl health`, declared once.
//!
//! A row begins with the name, the runbook's section and the [`Effect`]. If several findings disable
//! a member, `mmapctl cluster` shows the first.

use std::fmt;

use crate::health::{HealthFinding, Severity};

/// What all findings of one name share.
#[derive(Clone, Copy, Debug)]
pub struct Kind<'a> {
    /// The name in responses and metric labels. Released names must not change.
    pub name: &'a str,
    /// An anchor in the runbook.
    pub section: &'a str,
    /// The first thing to do. `None` if the check words the remedy itself.
    pub remedy: Option<&'a str>,
    /// What it means for the member that it names.
    pub effect: Effect,
}

/// How a finding affects a member, in ascending order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Effect {
    /// It is advice, or concerns another member or the cluster.
    None,
    /// The member has a fault, but may still work.
    Faulty,
    /// The member cannot serve its clients, but still counts towards a quorum.
    CannotServe,
    /// The member does not count towards a quorum.
    CannotCommit,
}

impl Kind<'_> {
    /// All kinds, beginning with the alarms.
    pub fn all() -> impl Iterator<Item = Kind<'static>> {
        Alarm::ALL.iter().map(|alarm| alarm.kind()).chain(CHECKS.iter().copied())
    }

    /// A finding of this kind, with the remedy appended to `observed`.
    pub fn finding(
        self,
        severity: Severity,
        member: Option<u64>,
        mut observed: String,
    ) -> HealthFinding {
        observed.extend(self.remedy.map(|remedy| format!(" {remedy}")));
        let runbook = Some(format!("docs/runbook.md#{}", self.section));
        HealthFinding { name: self.name.into(), severity, member, observed, command: None, runbook }
    }
}

macro_rules! alarms {
    ($($alarm:ident: $name:literal, $section:literal, $effect:ident,
        observed: $observed:literal, remedy: $remedy:expr;)*) => {
        /// A condition that a node reports in its status and metrics. Each is also a finding.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Alarm {
            $(#[doc = concat!("The node ", $observed, ".")] $alarm,)*
        }

        impl Alarm {
            /// All alarms of this release.
            pub const ALL: [Self; [$($name,)*].len()] = [$(Self::$alarm,)*];

            /// The alarm's finding.
            pub fn kind(self) -> Kind<'static> {
                let (name, section, effect, remedy) =
                    match self { $(Self::$alarm => ($name, $section, Effect::$effect, $remedy),)* };
                Kind { name, section, remedy, effect }
            }

            /// The rest of a sentence that begins with "Node 1".
            pub fn observed(self) -> &'static str {
                match self { $(Self::$alarm => $observed,)* }
            }
        }
    };
}

impl Alarm {
    /// The name in `/v1/status` and in metric labels.
    pub fn as_str(self) -> &'static str {
        self.kind().name
    }

    /// `None` for an alarm that only a newer release knows.
    pub fn parse(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|alarm| alarm.as_str() == name)
    }
}

impl fmt::Display for Alarm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

macro_rules! checks {
    ($($kind:ident: $name:literal, $section:literal, $effect:ident, remedy: $remedy:expr;)*) => {
        $(#[doc = concat!("The finding `", $name, "`.")]
        pub const $kind: Kind =
            Kind { name: $name, section: $section, remedy: $remedy, effect: Effect::$effect };)*

        const CHECKS: &[Kind] = &[$($kind,)*];
    };
}

const CHECK_MEMBER: &str =
    "Check that it runs, and read its log. If its machine or disk is lost, replace it.";
const CHECK_NETWORK: &str = "Check the network between them in both directions.";
const FINISH_UPGRADE: &str =
    "Finish the upgrade; `mmapctl cluster upgrade` lists the remaining nodes.";
const ADD_VOTERS: &str = "Three voters survive a failure. Unless membership is automatic, so do two \
    with `mmapctl witness enable`.";
const FREE_SPACE: &str =
    "Free space or grow the volume; `mmapctl du` shows whether the keys have grown.";
const DELETE_KEYS: &str = "Delete keys or raise the quota; `mmapctl du` shows the largest folders.";
const SHOW_BACKUPS: &str =
    "`mmapctl backups` shows the last error, and what can still be restored.";
const STOP_UNWANTED: &str =
    "Stop the unwanted cluster, save the writes that you need, and move its archive away.";
const KEEP_PEERS: &str =
    "In a cluster it recovers from its peers, so keep them running. Check its disk.";

alarms! {
    NoSpace: "no-space", "mmapddiskfull", CannotCommit,
        observed: "has a full disk",
        remedy: Some(FREE_SPACE);
    FilesDisplaced: "files-displaced", "mmapdfilesdisplaced", CannotCommit,
        observed: "acknowledges no writes, because its data files were deleted, replaced or hidden \
            by a mount, or another process took a deleted lock file",
        remedy: None;
    LogLost: "log-lost", "mmapddamagestays", CannotCommit,
        observed: "has lost log entries, or its disk was rolled back",
        remedy: Some(KEEP_PEERS);
    LogDamaged: "log-damaged", "mmapddamagestays", CannotCommit,
        observed: "is fetching corrupt log entries from its peers",
        remedy: Some(KEEP_PEERS);
    DatabaseDamaged: "database-damaged", "mmapddamagefound", CannotServe,
        observed: "has a corrupt database, and no peer can replace it",
        remedy: Some("Restore a backup, or salvage the readable keys with `mmapd dump`.");
    DatabaseRebuilding: "database-rebuilding", "mmapddatabaselost", CannotServe,
        observed: "is rebuilding its database, and serves no reads",
        remedy: Some(KEEP_PEERS);
    NotAMember: "not-a-member", "mmapdnodewithoutleader", CannotCommit,
        observed: "was removed, or has a different data directory than the cluster expects",
        remedy: Some("Stop it and back up its files, then add it again or replace it.");
    Quota: "quota", "mmapdwritesfull", Faulty,
        observed: "rejects writes, because of storage.quota or because etcd's NOSPACE alarm was \
            raised",
        remedy: Some("If the quota is reached, delete keys or raise it. Otherwise run `etcdctl \
            alarm disarm`.");
    Audit: "audit", "mmapdauditlog", Faulty,
        observed: "cannot write its audit log",
        remedy: Some("The node's log says why.");
    TokensDiffer: "tokens-differ", "files-that-differ-between-nodes", None,
        observed: "has a different tokens file than another member",
        remedy: Some("Copy one tokens file to all nodes, and send them SIGHUP.");
    SettingsDiffer: "settings-differ", "mmapdsettingsdiffer", None,
        observed: "disagrees with another member about a cluster setting",
        remedy: Some("Store the right value with `mmapctl settings set NAME=VALUE`.");
    DiskDamage: "disk-damage", "mmapddiskdamage", Faulty,
        observed: "found corruption in its last scrub",
        remedy: Some("Scrub it again. If that finds more, replace the disk.");
    DigestMismatch: "digest-mismatch", "mmapdstatesdiffer", Faulty,
        observed: "has a different state than the majority",
        remedy: Some("Back up the leader now, and collect a report with `mmapctl debug`.");
    EntriesReplaced: "entries-replaced", "mmapdentriesreplaced", Faulty,
        observed: "reports two histories of the cluster, each with writes that the other may lack",
        remedy: Some("Keep every node's directory, because either side may have been rolled back.");
    ForeignMember: "foreign-member", "mmapdnodewithoutleader", None,
        observed: "hears from a member that has a different data directory than the cluster \
            expects",
        remedy: Some("This node needs no action; see the one that raises not-a-member.");
    DuplicateMember: "duplicate-member", "mmapdduplicatemember", None,
        observed: "has refused a copy of a member in the last ten minutes",
        remedy: Some("Empty the copy's data directory, and let it join as a new member.");
    PeerSilent: "peer-silent", "mmapdmemberdown", None,
        observed: "has found a member unreachable for five seconds",
        remedy: Some(CHECK_MEMBER);
    SnapshotRefused: "snapshot-refused", "mmapdsnapshotsrepeat", None,
        observed: "has sent three snapshots that a member rejected",
        remedy: Some("Check that member's alarms, log and free disk space.");
    LearnerStalled: "learner-stalled", "mmapdlearnerstalled", None,
        observed: "has a learner whose promotion to voter is overdue",
        remedy: Some("Start the learner and open its port, or add a third member.");
    ApplyLag: "apply-lag", "mmapdapplylags", Faulty,
        observed: "has not applied a committed entry for ten seconds",
        remedy: Some("Wait if it is applying a large change. Otherwise check its disk.");
    ClockDiffers: "clock-differs", "clocks-that-differ", None,
        observed: "has a different time than the leader",
        remedy: Some("Check NTP on that node.");
    HistoryShort: "history-short", "short-history", None,
        observed: "has dropped changes that are younger than storage.history_age",
        remedy: Some("Slow the writers down, raise the limit, or free disk space.");
    Backup: "backup", "mmapdbackupfailing", None,
        observed: "reports that continuous backups are failing",
        remedy: Some(SHOW_BACKUPS);
    WitnessFailing: "witness-failing", "mmapdwitnessfailing", None,
        observed: "cannot use the witness",
        remedy: None;
    OtherCluster: "other-cluster", "mmapdothercluster", Faulty,
        observed: "finds nodes of another cluster at the addresses of members",
        remedy: Some("Run `mmapctl status` with all endpoints, and stop the wrong cluster.");
}

checks! {
    MEMBER_TOO_OLD: "member-too-old", "mmapdmixedversions", CannotCommit,
        remedy: Some(FINISH_UPGRADE);
    MEMBER_NOT_SERVING: "member-not-serving", "mmapdmemberstalled", CannotCommit,
        remedy: Some("The node's log has the details.");
    NO_QUORUM: "no-quorum", "mmapdnomajority", None,
        remedy: Some("Bring the unreachable voters back.");
    NO_LEADER: "no-leader", "mmapdnoleader", None,
        remedy: Some("Check the members' URLs, firewalls and certificates; their logs have the \
            errors.");
    MEMBER_UNREACHABLE: "member-unreachable", "mmapdmemberdown", Faulty, remedy: Some(CHECK_MEMBER);
    MEMBER_CUT_OFF: "member-cut-off", "mmapdnodewithoutleader", Faulty, remedy: Some(CHECK_NETWORK);
    LINK_DOWN: "link-down", "mmapdnodewithoutleader", Faulty, remedy: Some(CHECK_NETWORK);
    MEMBER_LAGS: "member-lags", "mmapdfollowerlags", Faulty,
        remedy: Some("Check its disk and network, and restart no other node until it catches up.");
    MEMBERSHIP_CHANGING: "membership-changing", "too-few-voters", None,
        remedy: Some("If this persists, start all of them.");
    NODE_NOT_JOINED: "node-not-joined", "too-few-voters", None, remedy: None;
    SINGLE_VOTER: "single-voter", "too-few-voters", None, remedy: Some(ADD_VOTERS);
    TWO_VOTERS: "two-voters", "too-few-voters", None, remedy: Some(ADD_VOTERS);
    NOT_CHECKED: "not-checked", "checks-that-cannot-run", None, remedy: None;
    DISK_LOW: "disk-low", "mmapddisklow", None, remedy: Some(FREE_SPACE);
    DISK_FILLING: "disk-filling", "mmapddisklow", None, remedy: Some(FREE_SPACE);
    QUOTA_NEAR: "quota-near", "mmapdquotanear", None, remedy: Some(DELETE_KEYS);
    PREFIX_QUOTA: "prefix-quota", "mmapdtenantquotanear", None, remedy: Some(DELETE_KEYS);
    CONNECTIONS_NEAR: "connections-near", "mmapdconnectionsevicted", None,
        remedy: Some("Raise it on all nodes, together with their limit on open files.");
    SLOW_DISK: "slow-disk", "mmapdslowsync", Faulty,
        remedy: Some("Look for a shared disk, or a volume that is out of I/O credits.");
    SLOW_NETWORK: "slow-network", "mmapdleaderchanges", None,
        remedy: Some("Raise that timeout on all nodes.");
    SLOW_LEADER: "slow-leader", "mmapdslowcommits", None, remedy: None;
    VERSIONS_DIFFER: "versions-differ", "mmapdmixedversions", None, remedy: Some(FINISH_UPGRADE);
    UPGRADE_HELD: "upgrade-held", "mmapdmixedversions", None, remedy: None;
    RAFT_SETTINGS_DIFFER: "raft-settings-differ", "files-that-differ-between-nodes", None,
        remedy: Some("Correct the config files, and restart those nodes one at a time.");
    NO_BACKUPS: "no-backups", "mmapdbackupsstopped", None,
        remedy: Some("Start them with `mmapctl backups enable URL`.");
    BACKUP_URL_REMOVED: "backup-url-removed", "backups-without-a-url", None,
        remedy: Some("Set it again, or end them with `mmapctl backups disable`.");
    BACKUP_UNVERIFIED: "backup-unverified", "mmapdbackupfailing", None, remedy: Some(SHOW_BACKUPS);
    RESTORED: "restored", "mmapdincident", None,
        remedy: Some("Repeat the writes that you need, then acknowledge the event.");
    RESTORE_POINTS_LOST: "restore-points-lost", "mmapdincident", None,
        remedy: Some("Find what deleted or corrupted them, then acknowledge the event.");
    SECOND_CLUSTER: "second-cluster", "two-clusters-after-a-recovery", None,
        remedy: Some("Stop the unwanted cluster, and save the writes that you need. Then \
            acknowledge the event.");
    ACCESS_RESTORED: "access-restored", "access-that-a-recovery-restored", None, remedy: None;
    BACKUP_URL_MOVED: "backup-url-moved", "advice-after-a-recovery", None,
        remedy: Some("Confirm or change the destination with `mmapctl backups enable URL`.");
    RECOVER_IGNORED: "recover-ignored", "advice-after-a-recovery", None, remedy: None;
    RESTORE_BLOCKED: "restore-blocked", "a-restore-would-go-wrong", None,
        remedy: Some("Give every node backup.restore and access to the URL, and move other \
            archives away.");
    RESTORE_CANNOT_DECRYPT: "restore-cannot-decrypt", "a-restore-would-go-wrong", None,
        remedy: Some("Put a private key for backup.encrypt_to in backup.identity.");
    RESTORE_WRONG_ARCHIVE: "restore-wrong-archive", "a-restore-would-go-wrong", None,
        remedy: Some(STOP_UNWANTED);
    ARCHIVE_HAS_SUCCESSOR: "archive-has-successor", "a-restore-would-go-wrong", None,
        remedy: Some(STOP_UNWANTED);
    ARCHIVE_IN_DATA_DIRECTORY: "archive-in-data-directory", "a-restore-would-go-wrong", None,
        remedy: Some("Back up to another disk or a bucket.");
    NO_AUTHENTICATION: "no-authentication", "no-authentication", None, remedy: None;
    CERTIFICATE_EXPIRES: "certificate-expires", "mmapdcertificateends", None,
        remedy: Some("With the built-in CA, the node's log says why renewal fails. Otherwise \
            replace the files.");
    TOKEN_EXPIRES: "token-expires", "expiring-tokens", None, remedy: None;
    TOKEN_EXPIRED: "token-expired", "expiring-tokens", None, remedy: None;
    ISSUER_KEYS: "issuer-keys", "jwt-issuer-keys", None,
        remedy: Some("Check the issuer's URL and CA with `mmapctl auth issuer ls`.");
    BINDING_TOO_BROAD: "binding-too-broad", "broad-jwt-bindings", None,
        remedy: Some("Add such a claim with `mmapctl auth binding set`.");
    ADMINISTRATOR_EXPIRES: "administrator-expires", "expiring-tokens", None,
        remedy: Some("Renew one with `mmapctl token rotate NAME`.");
}

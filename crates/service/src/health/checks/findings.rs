//! The names of findings with their sections of the runbook, and helpers for their texts.

use super::remedies::remedy;
use api::health::{HealthFinding, Severity};

/// Released names must not change.
#[derive(Clone, Copy, Debug)]
pub(super) struct Kind<'a> {
    pub(super) name: &'a str,
    /// An anchor in the runbook.
    pub(super) section: &'a str,
}

macro_rules! kinds {
    ($($kind:ident $name:literal $section:literal,)*) => {
        $(pub(super) const $kind: Kind = Kind { name: $name, section: $section };)*

        #[cfg(test)]
        pub(super) const ALL: &[Kind] = &[$($kind,)*];
    };
}

kinds! {
    NO_QUORUM "no-quorum" "mmapdnomajority",
    NO_LEADER "no-leader" "mmapdnoleader",
    MEMBER_UNREACHABLE "member-unreachable" "mmapdmemberdown",
    MEMBER_CUT_OFF "member-cut-off" "mmapdnodewithoutleader",
    LINK_DOWN "link-down" "mmapdnodewithoutleader",
    MEMBER_NOT_SERVING "member-not-serving" "mmapdslowsync",
    MEMBER_LAGS "member-lags" "mmapdfollowerlags",
    MEMBER_TOO_OLD "member-too-old" "mmapdmixedversions",
    MEMBERSHIP_CHANGING "membership-changing" "too-few-voters",
    NODE_NOT_JOINED "node-not-joined" "too-few-voters",
    SINGLE_VOTER "single-voter" "too-few-voters",
    TWO_VOTERS "two-voters" "too-few-voters",
    NOT_CHECKED "not-checked" "checks-that-cannot-run",
    DISK_LOW "disk-low" "mmapddisklow",
    DISK_FILLING "disk-filling" "mmapddisklow",
    QUOTA_NEAR "quota-near" "mmapdquotanear",
    PREFIX_QUOTA "prefix-quota" "mmapdtenantquotanear",
    SLOW_DISK "slow-disk" "mmapdslowsync",
    SLOW_NETWORK "slow-network" "mmapdleaderchanges",
    VERSIONS_DIFFER "versions-differ" "mmapdmixedversions",
    UPGRADE_HELD "upgrade-held" "mmapdmixedversions",
    RAFT_SETTINGS_DIFFER "raft-settings-differ" "files-that-differ-between-nodes",
    NO_BACKUPS "no-backups" "mmapdbackupsstopped",
    BACKUP_URL_REMOVED "backup-url-removed" "backups-without-a-url",
    BACKUP_UNVERIFIED "backup-unverified" "mmapdbackupfailing",
    RESTORED "restored" "mmapdincident",
    RESTORE_POINTS_LOST "restore-points-lost" "mmapdincident",
    RESTORE_BLOCKED "restore-blocked" "a-restore-would-go-wrong",
    RESTORE_CANNOT_DECRYPT "restore-cannot-decrypt" "a-restore-would-go-wrong",
    RESTORE_WRONG_ARCHIVE "restore-wrong-archive" "a-restore-would-go-wrong",
    ARCHIVE_HAS_SUCCESSOR "archive-has-successor" "a-restore-would-go-wrong",
    ARCHIVE_IN_DATA_DIRECTORY "archive-in-data-directory" "a-restore-would-go-wrong",
    NO_AUTHENTICATION "no-authentication" "no-authentication",
    CERTIFICATE_EXPIRES "certificate-expires" "mmapdcertificateends",
    TOKEN_EXPIRES "token-expires" "expiring-tokens",
    TOKEN_EXPIRED "token-expired" "expiring-tokens",
    ISSUER_KEYS "issuer-keys" "jwt-issuer-keys",
    ADMINISTRATOR_EXPIRES "administrator-expires" "expiring-tokens",
}

#[derive(Debug, Default)]
pub(super) struct Findings(Vec<HealthFinding>);

impl Findings {
    /// Returns the finding, so that the caller can add a command.
    pub(super) fn add(
        &mut self,
        severity: Severity,
        kind: Kind,
        member: Option<u64>,
        observed: impl Into<String>,
    ) -> &mut HealthFinding {
        let (at, mut observed) = (self.0.len(), observed.into());
        observed.extend(remedy(kind.name).filter(|it| !it.is_empty()).map(|it| format!(" {it}")));
        self.0.push(HealthFinding {
            name: kind.name.to_owned(),
            severity,
            member,
            observed,
            command: None,
            runbook: Some(format!("docs/runbook.md#{}", kind.section)),
        });
        &mut self.0[at]
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.0.iter().any(|it| it.name == name)
    }

    pub(super) fn into_sorted(mut self) -> Vec<HealthFinding> {
        self.0.sort_by_key(|it| it.severity);
        self.0
    }
}

/// A duration for people, rounded down to a unit of which it has at least two.
pub(super) fn about(ms: u64) -> String {
    let units =
        [("days", 86_400_000), ("hours", 3_600_000), ("minutes", 60_000), ("seconds", 1000)];
    match units.into_iter().find(|(_, unit)| ms >= 2 * unit) {
        Some((name, unit)) => format!("{} {name}", ms / unit),
        None => format!("{ms} ms"),
    }
}

//! Conditions that a node reports to operators in its status and metrics.

use std::fmt;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Alarm {
    LogDamaged,
    LogLost,
    DatabaseDamaged,
    DatabaseRebuilding,
    DiskDamage,
    DigestMismatch,
    EntriesReplaced,
    NotAMember,
    ForeignMember,
    PeerSilent,
    SnapshotRefused,
    ApplyLag,
    ClockDiffers,
    HistoryShort,
    NoSpace,
    OtherCluster,
}

impl Alarm {
    /// The released name, as in `/v1/status` and in metric labels.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::LogDamaged => "log-damaged",
            Self::LogLost => "log-lost",
            Self::DatabaseDamaged => "database-damaged",
            Self::DatabaseRebuilding => "database-rebuilding",
            Self::DiskDamage => "disk-damage",
            Self::DigestMismatch => "digest-mismatch",
            Self::EntriesReplaced => "entries-replaced",
            Self::NotAMember => "not-a-member",
            Self::ForeignMember => "foreign-member",
            Self::PeerSilent => "peer-silent",
            Self::SnapshotRefused => "snapshot-refused",
            Self::ApplyLag => "apply-lag",
            Self::ClockDiffers => "clock-differs",
            Self::HistoryShort => "history-short",
            Self::NoSpace => "no-space",
            Self::OtherCluster => "other-cluster",
        }
    }
}

impl fmt::Display for Alarm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

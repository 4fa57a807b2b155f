//! Conditions that a node reports to operators in its status and metrics.

use std::fmt;

macro_rules! alarms {
    ($($alarm:ident $name:literal,)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Alarm {
            $($alarm,)*
        }

        #[cfg(test)]
        const NAMES: &[&str] = &[$($name,)*];

        impl Alarm {
            /// The released name, as in `/v1/status` and in metric labels.
            #[must_use]
            pub fn as_str(self) -> &'static str {
                match self {
                    $(Self::$alarm => $name,)*
                }
            }

            /// `None` for an alarm that only a newer release knows.
            #[must_use]
            pub fn parse(name: &str) -> Option<Self> {
                match name {
                    $($name => Some(Self::$alarm),)*
                    _ => None,
                }
            }
        }
    };
}

alarms! {
    Quota "quota",
    Audit "audit",
    TokensDiffer "tokens-differ",
    SettingsDiffer "settings-differ",
    LogDamaged "log-damaged",
    LogLost "log-lost",
    DatabaseDamaged "database-damaged",
    DatabaseRebuilding "database-rebuilding",
    DiskDamage "disk-damage",
    DigestMismatch "digest-mismatch",
    EntriesReplaced "entries-replaced",
    NotAMember "not-a-member",
    ForeignMember "foreign-member",
    DuplicateMember "duplicate-member",
    PeerSilent "peer-silent",
    SnapshotRefused "snapshot-refused",
    LearnerStalled "learner-stalled",
    ApplyLag "apply-lag",
    ClockDiffers "clock-differs",
    HistoryShort "history-short",
    Backup "backup",
    NoSpace "no-space",
    FilesDisplaced "files-displaced",
    OtherCluster "other-cluster",
}

impl fmt::Display for Alarm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    #[test]
    fn each_alarm_of_a_node_is_a_metric() {
        let declared = BTreeSet::from_iter(&telemetry::metrics::ALARMS);
        assert_eq!(BTreeSet::from_iter(super::NAMES), declared);
    }
}

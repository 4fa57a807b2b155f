//! The tables of the catalog, as commands name them. `catalog.rs` stores them.

/// The longest name of a row, in bytes. A name is not empty.
pub const ROW_NAME_MAX: usize = 512;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Table {
    /// Users, roles and tokens.
    Accounts = 0,
    /// Join tokens, and the certificates of the cluster's CA.
    Enrollment = 1,
    /// The rate quotas of owners.
    RateQuotas = 2,
    /// Recent logins with a password.
    Logins = 3,
    /// The names and client URLs of members.
    Members = 4,
    /// The settings that must agree on all members. It needs `rules::CLUSTER_SETTINGS`.
    Settings = 5,
    /// The record of the cluster's archive. It needs `rules::ARCHIVE_RECORD`.
    Archive = 6,
    /// The node IDs that were removed or admitted. It needs `rules::ADMISSIONS`.
    Admissions = 7,
    /// The cluster's recent events. It needs `rules::EVENTS`.
    Events = 8,
}

impl Table {
    pub const ALL: [Self; 9] = [
        Self::Accounts,
        Self::Enrollment,
        Self::RateQuotas,
        Self::Logins,
        Self::Members,
        Self::Settings,
        Self::Archive,
        Self::Admissions,
        Self::Events,
    ];
}

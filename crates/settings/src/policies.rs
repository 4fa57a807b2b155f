//! The behaviours in which etcd differs from mmapd. `etcd.access_rules` selects all of them at
//! once. Other code asks for the policy that it implements, not for that setting.

use super::Config;

/// Fixed for the life of a process, because changing `etcd.access_rules` requires a restart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Policies {
    pub peer_port: PeerPort,
    pub probe_metrics: ProbeMetrics,
    pub join_role: JoinRole,
    pub member_start: MemberStart,
}

/// Who counts as a node on a peer port without a peer secret or certificates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerPort {
    /// Everyone, but only while client authentication is disabled.
    Guarded,
    /// Everyone, always.
    Trusted,
}

/// Who may read `/metrics` on `http.probe_listen`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProbeMetrics {
    /// Callers with the permission `observe`.
    Protected,
    Public,
}

/// The role of a joining node that an operator has already added.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JoinRole {
    /// The role in the node's own settings.
    Requested,
    /// The role that the operator chose.
    Assigned,
}

/// When etcd's MemberList reports a member as started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberStart {
    /// Once the cluster knows the member's data directory.
    Joined,
    /// Once the member has published its name and client URLs.
    Published,
}

impl Policies {
    const NATIVE: Self = Self {
        peer_port: PeerPort::Guarded,
        probe_metrics: ProbeMetrics::Protected,
        join_role: JoinRole::Requested,
        member_start: MemberStart::Joined,
    };
    const ETCD: Self = Self {
        peer_port: PeerPort::Trusted,
        probe_metrics: ProbeMetrics::Public,
        join_role: JoinRole::Assigned,
        member_start: MemberStart::Published,
    };
}

impl Config {
    /// The policies that `etcd.access_rules` selects.
    #[must_use]
    pub fn policies(&self) -> Policies {
        if self.etcd.access_rules { Policies::ETCD } else { Policies::NATIVE }
    }
}

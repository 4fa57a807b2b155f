//! Tracks which cluster a revision, lease or fencing token came from.
//!
//! Another cluster at the same address issues the same numbers with other meanings. A request with such
//! a number therefore names its origin, and an unrelated cluster rejects it. Other requests name none,
//! so the client keeps working with a reinstalled cluster.

use std::collections::{HashMap, VecDeque};
use std::fmt;
use std::str::FromStr;
use std::sync::{Arc, Mutex};

use reqwest::header::HeaderMap;

use super::error::Error;
use super::task::locked;
use api::headers::{CLUSTER, RESTORED_FROM};

const SUPERSEDED_MAX: usize = 16;
/// The client remembers the origins of at least this many recently used leases and locks.
const GRANTS: usize = 1024;

/// A cluster's ID. Its text form is 32 hexadecimal digits.
#[derive(Clone, Debug, Eq)]
pub struct ClusterId {
    id: Arc<str>,
    restored_from: Arc<[Self]>,
}

impl ClusterId {
    /// Whether this is the cluster `earlier`, or was restored from it. Only an ID from a response
    /// knows its predecessors; the text form omits them.
    #[must_use]
    pub fn continues(&self, earlier: &Self) -> bool {
        self == earlier || self.restored_from.contains(earlier)
    }

    pub(super) fn of_response(headers: &HeaderMap) -> Option<Self> {
        let text = |name| headers.get(name)?.to_str().ok();
        let mut cluster: Self = text(CLUSTER)?.parse().ok()?;
        if let Some(list) = text(RESTORED_FROM) {
            cluster.restored_from =
                list.split(',').filter_map(|id| id.trim().parse().ok()).collect();
        }
        Some(cluster)
    }
}

impl PartialEq for ClusterId {
    fn eq(&self, other: &Self) -> bool {
        self.id == other.id
    }
}

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.id)
    }
}

impl FromStr for ClusterId {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        if text.len() != 32 || !text.bytes().all(|it| matches!(it, b'0'..=b'9' | b'a'..=b'f')) {
            return Err(Error::Invalid("a cluster ID has 32 lowercase hexadecimal digits".into()));
        }
        Ok(Self { id: text.into(), restored_from: Arc::default() })
    }
}

/// What a request uses a cluster's number for. If there are several, the last variant decides.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Use {
    /// A revision or cursor to read from.
    Position,
    /// A revision to compare with.
    Condition,
    /// A lease, or a lock to release.
    Grant,
    Fence,
}

impl Use {
    /// The status with which the original cluster rejects a number that is no longer valid.
    pub(super) fn status(self) -> u16 {
        match self {
            Self::Position => 410,
            Self::Condition | Self::Fence => 412,
            Self::Grant => 404,
        }
    }
}

#[derive(Clone, Debug)]
pub(super) struct Origin {
    pub(super) cluster: ClusterId,
    pub(super) used_as: Use,
}

/// Callers pass these as plain numbers, so the client has to remember their origins.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Grant {
    Lease(u64),
    /// The value of the lock's `Mmapd-Fence` header.
    Lock(String),
}

/// The clusters that a client has seen.
#[derive(Debug, Default)]
pub(super) struct SeenClusters(Mutex<Seen>);

#[derive(Debug, Default)]
struct Seen {
    current: Option<ClusterId>,
    /// The predecessors of restored clusters, newest first.
    superseded: VecDeque<ClusterId>,
    recent_grants: HashMap<Grant, ClusterId>,
    older_grants: HashMap<Grant, ClusterId>,
}

impl SeenClusters {
    pub(super) fn current(&self) -> Option<ClusterId> {
        locked(&self.0).current.clone()
    }

    pub(super) fn is_superseded(&self, cluster: &ClusterId) -> bool {
        locked(&self.0).superseded.contains(cluster)
    }

    /// The value of `Mmapd-Unless-Cluster`.
    pub(super) fn superseded(&self) -> Option<String> {
        let seen = locked(&self.0);
        let ids: Vec<&str> = seen.superseded.iter().map(|it| &*it.id).collect();
        (!ids.is_empty()).then(|| ids.join(","))
    }

    /// Makes the cluster of a response the current one, unless it is superseded.
    pub(super) fn record(&self, cluster: &ClusterId) {
        let mut seen = locked(&self.0);
        for predecessor in cluster.restored_from.iter().rev() {
            if !seen.superseded.contains(predecessor) {
                seen.superseded.push_front(predecessor.clone());
            }
        }
        seen.superseded.truncate(SUPERSEDED_MAX);
        if !seen.superseded.contains(cluster)
            && let Some(previous) = seen.current.replace(cluster.clone())
            && previous != *cluster
        {
            log::warn!("the responding cluster has changed from {previous} to {cluster}");
        }
    }

    pub(super) fn remember(&self, grant: Grant, origin: Option<&ClusterId>) {
        let Some(origin) = origin else { return };
        let mut seen = locked(&self.0);
        if seen.recent_grants.len() >= GRANTS {
            seen.older_grants = std::mem::take(&mut seen.recent_grants);
        }
        seen.recent_grants.insert(grant, origin.clone());
    }

    /// The cluster that issued a lease or lock to this client, or else the current cluster.
    pub(super) fn origin_of(&self, grant: Grant) -> Option<ClusterId> {
        let seen = locked(&self.0);
        let known = seen.recent_grants.get(&grant).or(seen.older_grants.get(&grant)).cloned();
        drop(seen);
        self.remember(grant, known.as_ref());
        known.or_else(|| self.current())
    }
}

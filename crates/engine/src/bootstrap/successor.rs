//! What a node remembers after it has met its cluster's successor.
//!
//! Clients trust both clusters, so the node must never serve them again, even if the successor is down
//! or has lost its volume. A node of `mmapd init` exits. A node with automatic membership keeps running.

use std::fmt;

/// A cluster that has replaced this node's.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Successor {
    pub member: SuccessorMember,
    /// The last entry of the replaced cluster that it has recovered. A recovery by 0.5.0 did not record it.
    pub last_entry: Option<u64>,
}

/// The successor's member that responded.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum SuccessorMember {
    /// In a cluster of `mmapd init`.
    Url(String),
    /// With automatic membership.
    Id(u64),
    /// The marker was corrupt.
    #[default]
    Unknown,
}

impl fmt::Display for SuccessorMember {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Url(url) => f.write_str(url),
            Self::Id(id) => write!(f, "node {id}"),
            Self::Unknown => f.write_str("another node"),
        }
    }
}

impl Successor {
    /// The content of a marker file in the replaced `cluster`.
    #[must_use]
    pub fn encode(&self, cluster: &str) -> String {
        let entry = self.last_entry.map(|it| format!(" {it}")).unwrap_or_default();
        match &self.member {
            SuccessorMember::Url(url) => format!("{cluster} {url}{entry}\n"),
            SuccessorMember::Id(id) => format!("{cluster} {id}{entry}\n"),
            SuccessorMember::Unknown => String::new(),
        }
    }

    /// `None` if the marker is left over from another cluster than `cluster`.
    #[must_use]
    pub fn decode(marker: &str, cluster: &str) -> Option<Self> {
        let mut words = marker.split_whitespace();
        let member = words.next().filter(|it| *it == cluster).and(words.next())?;
        let member = member
            .parse()
            .map_or_else(|_| SuccessorMember::Url(member.into()), SuccessorMember::Id);
        Some(Self { member, last_entry: words.next().and_then(|it| it.parse().ok()) })
    }

    /// Describes what a node that has `committed` entries did not pass on.
    #[must_use]
    pub fn describe_unrecovered(&self, committed: u64) -> String {
        let has = match self.last_entry.filter(|last| *last < committed) {
            Some(last) => format!("has the committed entries {} to {committed}", last + 1),
            None => "may have writes".into(),
        };
        format!("This node {has} that the successor lacks")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_markers_of_earlier_releases_apply_only_to_their_cluster() {
        for (marker, last_entry) in [("a https://b\n", None), ("a https://b 7\n", Some(7))] {
            let successor =
                Successor { member: SuccessorMember::Url("https://b".into()), last_entry };
            assert_eq!(successor.encode("a"), marker);
            assert_eq!(Successor::decode(marker, "a"), Some(successor));
            assert_eq!(Successor::decode(marker, "c"), None);
        }
    }
}

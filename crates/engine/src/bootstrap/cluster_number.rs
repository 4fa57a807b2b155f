//! For `#[serde(with)]`: a [`ClusterId`] as a JSON number, as recovery reports and restore notes have it.

use serde::{Deserialize, Deserializer, Serializer};

use raft::types::ClusterId;

pub fn serialize<S: Serializer>(id: &ClusterId, to: S) -> Result<S::Ok, S::Error> {
    to.serialize_u128(id.0)
}

pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<ClusterId, D::Error> {
    u128::deserialize(from).map(ClusterId)
}

/// The same for a list.
pub(crate) mod list {
    use super::{ClusterId, Deserialize, Deserializer, Serializer};

    pub(crate) fn serialize<S: Serializer>(ids: &[ClusterId], to: S) -> Result<S::Ok, S::Error> {
        to.collect_seq(ids.iter().map(|id| id.0))
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(
        from: D,
    ) -> Result<Vec<ClusterId>, D::Error> {
        Ok(Vec::deserialize(from)?.into_iter().map(ClusterId).collect())
    }
}

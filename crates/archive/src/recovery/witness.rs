//! Stops a node of the old cluster from leading alone with its witness's vote.

use super::FoundArchive;
use crate::witness::{WitnessStore, runtime};

impl FoundArchive<'_> {
    /// The witness with the latest record, for a cluster whose membership is not known.
    #[must_use]
    pub fn latest_witness(&self) -> Option<u64> {
        self.archive.listing.latest_witness
    }

    /// Appends a record that names no node to the witness `id`. Returns whether a solo leader may
    /// confirm reads for another [`READ_VALIDITY`](super::READ_VALIDITY).
    ///
    /// # Errors
    /// Why the witness may still vote, or why it is lost.
    pub fn revoke_witness(&self, id: u64) -> Result<bool, String> {
        let bucket = self.archive.source.bucket.clone();
        let store = WitnessStore::new(bucket, "").map_err(|why| why.to_string())?;
        runtime().block_on(engine::witness::revoke(&store, id))
    }
}

//! The witness's access to a cluster's archive.

use std::sync::OnceLock;

use bytes::Bytes;
use tokio::runtime::{Builder, Runtime};

use crate::bucket::Bucket;
use crate::encryption::Recipients;
use archive_engine::{Fault, layout};
use engine::witness::{DIRECTORY, Name, Segment, Store};

/// The witness has its own threads, so that hung backups cannot occupy them.
pub(crate) fn runtime() -> &'static Runtime {
    static RUNTIME: OnceLock<Runtime> = OnceLock::new();
    RUNTIME.get_or_init(|| {
        let mut builder = Builder::new_multi_thread();
        builder.thread_name("witness-io").worker_threads(1).enable_all();
        builder.build().expect("a thread can be started")
    })
}

/// Its futures must run on [`runtime`], as tasks or in `block_on`.
#[derive(Debug)]
pub(crate) struct WitnessStore {
    bucket: Bucket,
    recipients: Recipients,
}

impl WitnessStore {
    /// `bucket` is the cluster's archive. Contacts nothing and creates nothing.
    pub(crate) fn new(bucket: Bucket, recipients: &str) -> Result<Self, Fault> {
        Ok(Self { bucket: bucket.for_witness()?, recipients: Recipients::parse(recipients)? })
    }
}

impl Store for WitnessStore {
    async fn create(&self, name: &str, content: Bytes) -> Result<(), String> {
        self.bucket.put_new(name, &content).await.map_err(|why| why.to_string())
    }

    async fn touch(&self, name: &str) -> Result<(), String> {
        self.bucket.touch(name).await.map_err(|why| why.to_string())
    }

    async fn get(&self, name: &str) -> Result<Option<Bytes>, String> {
        match self.bucket.fetch_durably(name).await {
            Ok(content) => Ok(Some(content.into())),
            Err(Fault::Missing(_)) => Ok(None),
            Err(why) => Err(why.to_string()),
        }
    }

    async fn list(&self, id: Option<u64>, limit: usize) -> Result<Vec<Name>, String> {
        let directory = id.map_or_else(|| DIRECTORY.into(), Name::directory);
        self.bucket.first_names(&directory, limit, Name::parse).await.map_err(|why| why.to_string())
    }

    async fn delete(&self, names: &[String]) -> Result<(), String> {
        self.bucket.delete_in_batches(names).await.map_err(|why| why.to_string())
    }

    fn seal(&self, frames: &[u8]) -> Result<Segment, String> {
        let stem = layout::Segment::stem(frames).ok_or("the log's entries are corrupt")?;
        let (name, content) = self.recipients.seal(&stem, frames).map_err(|why| why.to_string())?;
        Ok(Segment { name, content: content.into() })
    }
}

#[cfg(test)]
mod tests;

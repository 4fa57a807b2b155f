//! The archiver's access to its destination. The methods block the calling thread.

use std::sync::Arc;

use bytes::Bytes;

use crate::bucket::Bucket;
use crate::encryption::{Identities, Recipients};
use crate::parts::{self, Parts};
use archive_engine::Fault;
use archive_engine::inventory::{Full, Listed};
use archive_engine::layout::OBJECT_BYTES;
use replica::node::backup::BackupReader;

#[derive(Clone, Debug)]
pub(super) struct ClusterBucket {
    bucket: Bucket,
    recipients: Arc<Recipients>,
}

pub(super) enum Reading {
    /// Nodes cannot decrypt, so they only check each part's hash.
    Hashes(std::vec::IntoIter<String>),
    File {
        manifest: String,
        reader: Box<BackupReader<Parts<Fetch>>>,
    },
}

type Fetch = Box<dyn FnMut(&str) -> Result<Bytes, Fault>>;

impl ClusterBucket {
    pub(super) fn new(bucket: Bucket, recipients: &str) -> Result<Self, Fault> {
        Ok(Self { bucket, recipients: Arc::new(Recipients::parse(recipients)?) })
    }
}

impl archive_engine::Bucket for ClusterBucket {
    type Reading = Reading;

    fn url(&self) -> &str {
        &self.bucket.url
    }

    fn is_directory(&self) -> bool {
        self.bucket.is_directory()
    }

    async fn has_neighbour(&self) -> Result<bool, Fault> {
        Ok(self.bucket.parent().archives()?.iter().any(|it| it.url != self.bucket.url))
    }

    async fn create(&self) -> Result<(), Fault> {
        self.bucket.create()
    }

    /// Omits the witness's objects. Retention takes the newest object's age as the destination's time,
    /// which must not depend on whether a check has listed the whole archive.
    async fn list(&self) -> Result<Vec<Listed>, Fault> {
        let mut listed = self.bucket.list()?;
        listed.retain(|it| it.name.split('/').next() != Some(engine::witness::DIRECTORY));
        Ok(listed)
    }

    async fn list_in(&self, directory: &str, after: Option<&str>) -> Result<Vec<Listed>, Fault> {
        self.bucket.list_in(directory, after)
    }

    async fn get(&self, name: &str) -> Result<Bytes, Fault> {
        self.bucket.get(name)
    }

    async fn put(&self, name: &str, content: Vec<u8>) -> Result<(), Fault> {
        self.bucket.put(name, content)
    }

    async fn upload(&self, stem: &str, plain: Vec<u8>) -> Result<(String, u64), Fault> {
        let (name, content) = self.recipients.seal(stem, &plain)?;
        let bytes = content.len() as u64;
        self.bucket.put(&name, content)?;
        telemetry::metrics::install().backup.uploaded_bytes.increment(bytes);
        Ok((name, bytes))
    }

    async fn delete(&self, names: &[String]) -> Result<(), Fault> {
        self.bucket.delete(names)
    }

    async fn begin_reading(&self, full: &Full) -> Result<Reading, Fault> {
        if full.manifest.is_encrypted() {
            return Ok(Reading::Hashes(full.manifest.parts.clone().into_iter()));
        }
        let bucket = self.bucket.clone();
        let fetch: Fetch = Box::new(move |name| Identities::NONE.open(name, bucket.get(name)?));
        let reader = parts::open(full, fetch)?;
        Ok(Reading::File { manifest: full.name.clone(), reader: Box::new(reader) })
    }

    async fn read_more(&self, reading: &mut Reading) -> Result<bool, Fault> {
        match reading {
            Reading::Hashes(names) => {
                Ok(names.next().map(|name| self.bucket.get(&name)).transpose()?.is_some())
            }
            Reading::File { manifest, reader } => {
                let until = reader.at() + OBJECT_BYTES as u64;
                let mut chunk = Vec::new();
                while reader.at() < until {
                    if !reader.next(&mut chunk).map_err(|error| parts::explain(manifest, error))? {
                        return Ok(false);
                    }
                }
                Ok(true)
            }
        }
    }
}

//! The archiver's access to its destination. The methods block the calling thread.

use std::io::{self, Read};
use std::sync::Arc;

use bytes::{Buf, Bytes};

use crate::bucket::Bucket;
use crate::encryption::{Identities, Recipients};
use crate::error::Error;
use archiver::Fault;
use archiver::inventory::{Full, Listed};
use archiver::layout::OBJECT_BYTES;
use replica::node::backup::{BackupError, BackupReader};

#[derive(Clone, Debug)]
pub(super) struct ClusterBucket {
    bucket: Bucket,
    recipients: Arc<Recipients>,
    compresses: bool,
}

pub(super) enum Reading {
    /// Nodes cannot decrypt, so they only check each part's hash.
    Hashes(std::vec::IntoIter<String>),
    File {
        manifest: String,
        reader: Box<BackupReader<Parts>>,
    },
}

/// The plaintext of a full backup, with one part in memory at a time.
pub(super) struct Parts {
    bucket: Bucket,
    names: std::vec::IntoIter<String>,
    rest: Bytes,
}

impl ClusterBucket {
    pub(super) fn new(bucket: Bucket, recipients: &str, compresses: bool) -> Result<Self, Error> {
        Ok(Self { bucket, recipients: Arc::new(Recipients::parse(recipients)?), compresses })
    }
}

impl archiver::Bucket for ClusterBucket {
    type Reading = Reading;

    fn url(&self) -> &str {
        &self.bucket.url
    }

    fn is_directory(&self) -> bool {
        self.bucket.is_directory()
    }

    async fn create(&self) -> Result<(), Fault> {
        Ok(self.bucket.create()?)
    }

    async fn list(&self) -> Result<Vec<Listed>, Fault> {
        Ok(self.bucket.list()?)
    }

    async fn list_in(&self, directory: &str, after: Option<&str>) -> Result<Vec<Listed>, Fault> {
        Ok(self.bucket.list_in(directory, after)?)
    }

    async fn get(&self, name: &str) -> Result<Bytes, Fault> {
        Ok(self.bucket.get(name)?)
    }

    async fn put(&self, name: &str, content: Vec<u8>) -> Result<(), Fault> {
        Ok(self.bucket.put(name, content)?)
    }

    async fn upload(&self, stem: &str, plain: Vec<u8>) -> Result<(String, u64), Fault> {
        let (name, content) = self.recipients.seal(stem, plain, self.compresses)?;
        let bytes = content.len() as u64;
        self.bucket.put(&name, content)?;
        telemetry::metrics::install().backup.uploaded_bytes.increment(bytes);
        Ok((name, bytes))
    }

    async fn delete(&self, names: &[String]) -> Result<(), Fault> {
        Ok(self.bucket.delete(names)?)
    }

    async fn begin_reading(&self, full: &Full) -> Result<Reading, Fault> {
        let names = full.manifest.parts.clone().into_iter();
        if full.manifest.is_encrypted() {
            return Ok(Reading::Hashes(names));
        }
        let parts = Parts { bucket: self.bucket.clone(), names, rest: Bytes::new() };
        let reader = BackupReader::open(parts).map_err(|error| fault_of(&full.name, error))?;
        if reader.description().applied.index.0 != full.manifest.index {
            return Err(Fault::corrupt(&full.name, "it describes another backup"));
        }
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
                    if !reader.next(&mut chunk).map_err(|error| fault_of(manifest, error))? {
                        return Ok(false);
                    }
                }
                Ok(true)
            }
        }
    }
}

impl Read for Parts {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        while self.rest.is_empty()
            && let Some(name) = self.names.next()
        {
            let part = self.bucket.get(&name).and_then(|it| Identities::default().open(&name, it));
            self.rest = part.map_err(|error| io::Error::other(Fault::from(error)))?;
        }
        (&mut self.rest).reader().read(into)
    }
}

fn fault_of(manifest: &str, error: BackupError) -> Fault {
    match error {
        BackupError::Read(error) => {
            error.downcast().unwrap_or_else(|error| Fault::Unavailable(error.to_string()))
        }
        damaged @ BackupError::Damaged { .. } => Fault::corrupt(manifest, damaged),
    }
}

impl From<Error> for Fault {
    fn from(error: Error) -> Self {
        match error {
            Error::Config(why) => Self::Config(why),
            Error::Denied(why) => Self::Denied(why),
            Error::Corrupt { object, why } if why == crate::error::MISSING => Self::Missing(object),
            Error::Corrupt { object, why } => Self::Corrupt { object, why },
            Error::Unavailable(_) | Error::NotCovered(_) | Error::Local(_) => {
                Self::Unavailable(error.to_string())
            }
        }
    }
}

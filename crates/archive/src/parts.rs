//! Reads the parts of a full backup as one file, with one part in memory at a time.

use std::io::{self, Read};

use bytes::{Buf, Bytes};

use archive_engine::Fault;
use archive_engine::inventory::Full;
use replica::node::backup::{BackupError, BackupReader};

pub(crate) struct Parts<F> {
    names: std::vec::IntoIter<String>,
    fetch: F,
    rest: Bytes,
}

/// `fetch` returns the plaintext of a part.
pub(crate) fn open<F>(full: &Full, fetch: F) -> Result<BackupReader<Parts<F>>, Fault>
where
    F: FnMut(&str) -> Result<Bytes, Fault>,
{
    let parts = Parts { names: full.manifest.parts.clone().into_iter(), fetch, rest: Bytes::new() };
    let reader = BackupReader::open(parts).map_err(|error| explain(&full.name, error))?;
    if reader.description().applied.index.0 != full.manifest.index {
        return Err(Fault::corrupt(&full.name, "it describes another backup"));
    }
    Ok(reader)
}

/// Converts an error of the reader of the full backup named `manifest`.
pub(crate) fn explain(manifest: &str, error: BackupError) -> Fault {
    match error {
        BackupError::Read(error) => error.downcast().unwrap_or_else(Fault::unavailable),
        damaged @ BackupError::Damaged { .. } => Fault::corrupt(manifest, damaged),
    }
}

impl<F: FnMut(&str) -> Result<Bytes, Fault>> Read for Parts<F> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        while self.rest.is_empty()
            && let Some(name) = self.names.next()
        {
            self.rest = (self.fetch)(&name).map_err(io::Error::other)?;
        }
        (&mut self.rest).reader().read(into)
    }
}

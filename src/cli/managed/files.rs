//! A managed node's keys, certificates and roster on disk.

use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use crate::cli::draft::Draft;
use crate::cli::exit::Fatal;
use crate::config::TlsFiles;
use credentials::pki::{PrivateKey, Roster};

pub(super) fn io_failure(path: &Path) -> impl Fn(io::Error) -> Fatal {
    move |error| Fatal::failure(format!("{}: {error}", path.display()))
}

/// A missing file reads as empty.
pub(super) fn read(path: &Path) -> Result<String, Fatal> {
    match fs::read(path) {
        Ok(bytes) => Ok(String::from_utf8_lossy(&bytes).into_owned()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(String::new()),
        Err(error) => Err(io_failure(path)(error)),
    }
}

/// Replaces a file atomically and durably, unless it is unchanged. Only its owner can read it.
pub(super) fn write(path: &Path, text: &str) -> Result<(), Fatal> {
    if read(path)? == text {
        return Ok(());
    }
    let written = Draft::create(path).and_then(|(draft, mut file)| {
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        draft.replace()
    });
    written.map_err(io_failure(path))
}

pub(super) fn ca_key_path(tls: &TlsFiles) -> PathBuf {
    tls.key.with_file_name("ca.key")
}

pub(super) fn read_keys(path: &Path) -> Result<Vec<PrivateKey>, Fatal> {
    Ok(PrivateKey::parse_all(&read(path)?))
}

pub(super) fn read_roster(tls: &TlsFiles) -> Result<Option<Roster>, Fatal> {
    Ok(Roster::decode(read(&tls.roster())?.as_bytes()))
}

/// A node can start after a crash between any two of these writes, and then repeats them.
pub(super) fn write_identity(
    tls: &TlsFiles,
    roster: &Roster,
    certificate: &str,
) -> Result<(), Fatal> {
    write(&tls.ca, &roster.trusted())?;
    write(&tls.cert, certificate)?;
    write(&tls.roster(), &roster.encode())
}

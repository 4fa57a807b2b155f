//! A managed node's keys, certificates and roster on disk.

use std::path::{Path, PathBuf};
use std::{fs, io};

use crate::exit::Fatal;
use credentials::pki::{PrivateKey, Roster};
use credentials::stored::{Credential, StoredCredentials, StoredRoster};
use settings::TlsFiles;

pub(crate) fn io_failure(path: &Path) -> impl Fn(io::Error) -> Fatal {
    move |error| Fatal::failure(format!("{}: {error}", path.display()))
}

/// A missing file reads as empty.
pub(crate) fn read(path: &Path) -> Result<String, Fatal> {
    match fs::read(path) {
        Ok(bytes) => Ok(String::from_utf8_lossy(&bytes).into_owned()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(String::new()),
        Err(error) => Err(io_failure(path)(error)),
    }
}

/// Replaces a file atomically and durably, unless it is unchanged. Only its owner can read it.
pub(crate) fn write(path: &Path, text: &str) -> Result<(), Fatal> {
    if read(path)? == text {
        return Ok(());
    }
    files::write(path, text.as_bytes()).map_err(io_failure(path))?;
    store::disk::give_to_folder(path);
    Ok(())
}

pub(crate) fn remove(path: &Path) -> Result<(), Fatal> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(io_failure(path)(error)),
        Ok(()) | Err(_) => Ok(()),
    }
}

/// Deletes the private keys that a crash has left in temporary files.
pub(crate) fn remove_drafts(tls: &TlsFiles) {
    let keys = [tls.key.clone(), tls.next_key(), tls.ca_key()];
    for entry in fs::read_dir(store::disk::parent(&tls.key)).into_iter().flatten().flatten() {
        let path = tls.key.with_file_name(entry.file_name());
        if keys.iter().any(|key| files::is_draft_of(&path, key)) {
            // The next start tries again.
            let _ = fs::remove_file(path);
        }
    }
}

pub(crate) fn path_of(tls: &TlsFiles, file: Credential) -> PathBuf {
    match file {
        Credential::Roster => tls.roster(),
        Credential::Ca => tls.ca.clone(),
        Credential::Certificate => tls.cert.clone(),
        Credential::Key => tls.key.clone(),
        Credential::NextKey => tls.next_key(),
        Credential::CaKeys => tls.ca_key(),
    }
}

pub(crate) fn read_all(tls: &TlsFiles) -> Result<StoredCredentials, Fatal> {
    let text = |file| read(&path_of(tls, file));
    Ok(StoredCredentials {
        roster: text(Credential::Roster)?,
        ca: text(Credential::Ca)?,
        certificate: text(Credential::Certificate)?,
        key: text(Credential::Key)?,
        next_key: text(Credential::NextKey)?,
        ca_keys: text(Credential::CaKeys)?,
    })
}

pub(crate) fn read_keys(path: &Path) -> Result<Vec<PrivateKey>, Fatal> {
    Ok(PrivateKey::parse_all(&read(path)?))
}

pub(crate) fn read_roster(tls: &TlsFiles) -> Result<Option<Roster>, Fatal> {
    Ok(StoredRoster::decode(read(&tls.roster())?.as_bytes()).map(|file| file.roster))
}

/// The newer of the roster file and the roster in a stopped node's data. A member also gets rosters
/// from its peers, so its file can be ahead of its log.
pub(crate) fn newest_roster(tls: &TlsFiles, stored: Roster) -> Result<Roster, Fatal> {
    let is_newer = |it: &Roster| it.cluster == stored.cluster && it.version > stored.version;
    Ok(read_roster(tls)?.filter(is_newer).unwrap_or(stored))
}

/// A node can start after a crash between any two of these writes, and then repeats them.
pub(crate) fn write_identity(
    tls: &TlsFiles,
    roster: &Roster,
    certificate: &str,
) -> Result<(), Fatal> {
    write(&tls.ca, &roster.trusted())?;
    write(&tls.cert, certificate)?;
    write(&tls.roster(), &StoredRoster::encode(roster))
}

//! The file that lists the members which this node has rejected because its roster is outdated.
//! `mmapd recover` reads it while the node is stopped.

use std::path::PathBuf;

use super::files;
use crate::exit::Fatal;
use credentials::agent::NewerMembers;
use credentials::pki::Roster;
use settings::TlsFiles;

pub(crate) fn path(tls: &TlsFiles) -> PathBuf {
    tls.roster().with_file_name("newer-members.json")
}

/// A corrupt file counts as empty. The members are recorded again with their next request.
pub(crate) fn read(tls: &TlsFiles) -> Result<NewerMembers, Fatal> {
    Ok(serde_json::from_str(&files::read(&path(tls))?).unwrap_or_default())
}

/// Removes the file if no member is newer than `roster`.
pub(super) fn write(tls: &TlsFiles, members: &NewerMembers, roster: &Roster) -> Result<(), Fatal> {
    match members.newer_than(roster).next() {
        Some(_) => files::write(&path(tls), &serde_json::json!(members).to_string()),
        None => files::remove(&path(tls)),
    }
}

//! Verifies a backup.

use std::fs::File;
use std::io::BufReader;
use std::path::Path;

use super::node_files::{Counted, bar};
use crate::exit::{Exit, Fatal};
use files::Draft;
use raft::types::ClusterId;
use replica::node::backup::{BackupError, BackupReader};
use replica::node::offline::restore::{self, RestoreError};
use settings::Storage;
use store::disk::parent;

/// The description of a complete backup.
#[derive(Debug)]
pub(crate) struct Verified {
    pub(crate) bytes: u64,
    pub(crate) revision: u64,
    pub(crate) cluster: ClusterId,
    /// The digest of the state that was backed up.
    pub(crate) digest: u128,
}

/// Checks everything that a restore checks. That needs a temporary copy of the database, which is
/// made beside the backup, or else in the directory for temporary files.
///
/// # Errors
/// The backup cannot be read, is damaged or is incomplete, or there is no space for the copy.
pub(crate) fn verify(path: &Path) -> Result<Verified, Fatal> {
    let mut problems = Vec::new();
    for place in [path.to_owned(), std::env::temp_dir().join("mmapd-verify")] {
        let problem = match Draft::create(&place) {
            Err(error) => error.to_string(),
            Ok((scratch, _)) => {
                let check = |reader: &mut Reader, bytes: u64| {
                    // Long keys and values are padded to whole pages.
                    let map_max = Storage::default().map_max.max(16 * bytes);
                    restore::verify(reader, scratch.path(), map_max)
                };
                match read(path, check) {
                    Err(RestoreError::Place(error)) => error.to_string(),
                    verified => return verified.map_err(|error| failure(path, error)),
                }
            }
        };
        problems.push(format!("{}: {problem}", parent(&place).display()));
    }
    let message = format!(
        "{} was not verified, because its database cannot be unpacked ({}); set TMPDIR to a \
         directory with enough space",
        path.display(),
        problems.join("; ")
    );
    Err(Fatal { exit: Exit::Io, message })
}

/// Checks that a backup arrived as its node sent it. The node has verified the pages.
///
/// # Errors
/// The backup cannot be read, is damaged or is incomplete.
pub(crate) fn verify_transfer(path: &Path) -> Result<Verified, Fatal> {
    let check = |reader: &mut Reader, _| {
        let mut chunk = Vec::new();
        while reader.next(&mut chunk)? {}
        Ok(())
    };
    read(path, check).map_err(|error| failure(path, error))
}

type Reader = BackupReader<BufReader<Counted>>;

/// Lets `check` read all chunks of a backup. It also gets the size of the file.
fn read(
    path: &Path,
    check: impl FnOnce(&mut Reader, u64) -> Result<(), RestoreError>,
) -> Result<Verified, RestoreError> {
    let file = File::open(path).map_err(BackupError::Read)?;
    let bytes = file.metadata().map_err(BackupError::Read)?.len();
    let progress = bar(bytes, "verifying");
    let input = Counted { input: Box::new(file), progress: progress.clone() };
    let mut reader = BackupReader::open(BufReader::with_capacity(1 << 18, input))?;
    let checked = check(&mut reader, bytes);
    progress.finish_and_clear();
    checked?;
    let it = reader.description();
    let (revision, cluster, digest) = (it.revision, it.cluster, it.digest);
    Ok(Verified { bytes: reader.at(), revision, cluster, digest })
}

fn failure(path: &Path, error: RestoreError) -> Fatal {
    let name = path.display();
    if let RestoreError::Backup(BackupError::Read(error)) = error {
        return Fatal { exit: Exit::Io, message: format!("{name} cannot be read: {error}") };
    }
    Fatal { exit: Exit::Corrupt, message: format!("{name}: {error}") }
}

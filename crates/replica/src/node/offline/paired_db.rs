//! Notices a start that would give a log a second database.
//!
//! `mmapd --db scratch.db` keeps the default log. The new database replays that log, and its own writes
//! later reach the first database through it. So the log directory has a note with both paths. The note is
//! only a hint: it may be missing, outdated or a copy, and then it decides nothing.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use engine::data_dir::DataDir;
use store::StoreError;
use store::disk::marker::{read_marker, write_marker};
use store::disk::{is_same_file, resolve};
use store::inspect::{DbInspector, Findings, inspect_log};

pub(super) const NOTE: &str = "paths";

/// Records the node's paths, unless the note has them already.
pub fn note_paths(dir: &DataDir) -> Result<(), StoreError> {
    let (db, log) = (resolve(dir.db())?, resolve(dir.log())?);
    let content = [db.as_os_str().as_bytes(), log.as_os_str().as_bytes()].join(&0);
    if read_note(dir).as_ref() == Some(&content) {
        return Ok(());
    }
    write_marker(&**dir.disk(), &dir.log().join(NOTE), &content)
}

fn read_note(dir: &DataDir) -> Option<Vec<u8>> {
    read_marker(&**dir.disk(), &dir.log().join(NOTE)).ok()?
}

/// The database that belongs to the log of `dir`. `None` if that is its own database, or in doubt. It
/// changes nothing.
#[must_use]
pub fn paired_db(dir: &DataDir) -> Option<PathBuf> {
    let note = read_note(dir)?;
    let mut paths = note.split(|byte| *byte == 0).map(|it| Path::new(OsStr::from_bytes(it)));
    let (noted_db, noted_log) = paths.next().zip(paths.next())?;
    if !is_same_file(noted_log, dir.log()) || is_same_file(noted_db, dir.db()) {
        return None;
    }
    let db = DbInspector::open(&**dir.disk(), noted_db, &mut Findings::default()).ok()??;
    let log = inspect_log(&**dir.disk(), dir.log(), &mut |_| {}).ok()?;
    (db.identity()? == log.saved()?.identity).then(|| noted_db.to_owned())
}

//! Recognizes the files of other programs, so that a node never takes them for its own corrupt ones.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;

use crate::db::meta::Meta;
use crate::disk::map::PAGE;
use crate::log::is_log_file;
use crate::{DbState, Identity, StoreError};
use raft::types::Rules;

/// Offset, magic bytes and description of each foreign database format.
const SIGNATURES: [(u64, &[u8], &str); 3] = [
    (16, &0xed0c_daed_u32.to_le_bytes(), "a bbolt database, as etcd and Consul write it"),
    (16, &0xbeef_c0de_u32.to_le_bytes(), "an LMDB database"),
    (0, b"SQLite format 3\0", "an SQLite database"),
];
/// The magic bytes and offsets of mmapd's two meta pages.
const OWN: (&[u8], [u64; 2]) = (b"mmapd-db", [0, 16 * PAGE as u64]);

/// What a database says about itself.
#[derive(Clone, Debug)]
pub struct Peeked {
    /// Whose it is.
    pub identity: Identity,
    /// The state of its last checkpoint.
    pub state: DbState,
    /// The newest rules that it or its log may use.
    pub promised: Rules,
}

/// `None` if no meta page can be read. It takes no lock, so a node may be running.
#[must_use]
pub fn peek_database(db: &Path) -> Option<Peeked> {
    let file = db.is_file().then(|| File::open(db).ok())??;
    let metas = OWN.1.iter().filter_map(|offset| {
        let mut page = vec![0; PAGE];
        file.read_exact_at(&mut page, *offset).ok()?;
        Meta::decode(&page).zip(Meta::promised(&page))
    });
    let (Meta { identity, state, .. }, promised) = metas.max_by_key(|(meta, _)| meta.seq)?;
    Some(Peeked { identity, promised: promised.max(state.rules), state })
}

/// Rejects paths that contain another program's files. This only reads, so call it before creating
/// anything there. Unreadable files are skipped; opening them later reports the error.
///
/// # Errors
/// `Invalid`, with what was found.
pub fn refuse_foreign_files(db: &Path, log: &Path) -> Result<(), StoreError> {
    let found = |path: &Path, what: &str| {
        let why =
            format!("is {what}, and nothing was changed. To import data, see docs/replace-etcd.md");
        Err(StoreError::Invalid { file: path.display().to_string(), why })
    };
    let entries = fs::read_dir(log).into_iter().flatten().flatten();
    let names: Vec<String> = entries.map(|it| it.file_name().to_string_lossy().into()).collect();
    let has_own_log = names.iter().any(|name| is_log_file(name));
    if fs::metadata(db).is_ok_and(|meta| meta.is_file() && meta.len() > 0)
        && let Ok(file) = File::open(db)
    {
        let has = |offset: u64, wanted: &[u8]| {
            let mut bytes = vec![0; wanted.len()];
            file.read_exact_at(&mut bytes, offset).is_ok() && bytes == wanted
        };
        if !OWN.1.iter().any(|offset| has(*offset, OWN.0)) {
            match SIGNATURES.iter().find(|(offset, bytes, _)| has(*offset, bytes)) {
                Some((.., what)) => return found(db, what),
                // Next to the node's own log, an unrecognized file is a corrupt database and will
                // be rebuilt.
                None if has_own_log => {}
                None => return found(db, "not an mmapd database"),
            }
        }
    }
    let is_of_etcd =
        |name: &&String| name.ends_with(".wal") || name.ends_with(".snap") || *name == "member";
    match names.iter().find(is_of_etcd).filter(|_| !has_own_log) {
        Some(name) => found(log, &format!("an etcd data directory: it contains {name:?}")),
        None => Ok(()),
    }
}

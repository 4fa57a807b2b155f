//! Decides which keys become which files.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use bytes::Bytes;

use crate::folder::{MANIFEST, is_reserved};
use client::{Entry, Snapshot};
use files::Tree;

pub(super) struct Layout<'a> {
    pub(super) keys: &'a Snapshot,
    /// The content of each file, by its path.
    pub(super) files: BTreeMap<&'a str, &'a [u8]>,
    /// Keys without a file, and why.
    pub(super) skipped: BTreeSet<(Bytes, String)>,
}

impl<'a> Layout<'a> {
    /// If a key is also the folder of other keys, its file wins if it `is_live`, and otherwise the
    /// folder does.
    pub(super) fn new(keys: &'a Snapshot, prefix: &[u8], is_live: impl Fn(&str) -> bool) -> Self {
        let mut files = BTreeMap::new();
        let mut skipped = BTreeSet::new();
        // In key order, a file precedes the keys below its name.
        for Entry { key, value, .. } in keys.entries() {
            // Consul's exports mark folders in this way.
            if key.ends_with(b"/") && value.is_empty() {
                continue;
            }
            let path = match path_of(key, prefix.len()) {
                Ok(path) => path,
                Err(error) => {
                    skipped.insert((key.clone(), error.to_string()));
                    continue;
                }
            };
            let mut folders = path.match_indices('/').map(|(end, _)| &path[..end]);
            if let Some(file) = folders.find(|folder| files.contains_key(folder)) {
                if is_live(file) {
                    skipped.insert((key.clone(), format!("{file:?} is another key's file")));
                    continue;
                }
                files.remove(file);
                let why = "other keys need a directory with that name";
                skipped.insert((key.slice(..prefix.len() + file.len()), why.into()));
            }
            files.insert(path, &value[..]);
        }
        Self { keys, files, skipped }
    }
}

/// The path of a key's file.
fn path_of(key: &[u8], prefix_len: usize) -> io::Result<&str> {
    let path = str::from_utf8(key.get(prefix_len..).unwrap_or_default());
    let path = path.map_err(|_| io::Error::other("the name is not UTF-8"))?;
    Tree::check(path)?;
    if path.split('/').any(|name| is_reserved(name.as_bytes())) {
        return Err(io::Error::other(format!("the names .git and {MANIFEST} are reserved")));
    }
    Ok(path)
}

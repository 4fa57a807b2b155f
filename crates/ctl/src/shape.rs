//! Finds the stored keys that would contradict a typed file, such as `db/host` when `db` becomes a
//! string.

use std::collections::BTreeMap;

use super::{Failure, show};
use api::document::{Value, is_folder_marker};
use client::Entry;
use formats::name_keys;

/// A file's keys, including their prefix, and whether each may have keys below it.
pub(super) struct FileShape(BTreeMap<Vec<u8>, bool>);

fn is_empty_or_null(value: &[u8], content_type: &str) -> bool {
    Value::read(value, content_type).is_ok_and(|value| {
        matches!(value, Value::Null) || matches!(value, Value::Map(map) if map.is_empty())
    })
}

fn parents(key: &[u8]) -> impl Iterator<Item = &[u8]> {
    (0..key.len()).filter(|at| key[*at] == b'/').map(|at| &key[..at])
}

impl FileShape {
    /// `settings` has keys, values and content types.
    pub(super) fn of<'a>(settings: impl Iterator<Item = (Vec<u8>, &'a [u8], &'a str)>) -> Self {
        let settings = settings.filter(|(key, value, _)| !is_folder_marker(key, value));
        Self(settings.map(|(key, value, kind)| (key, is_empty_or_null(value, kind))).collect())
    }

    /// Whether a stored key lies below one of the file's values, or is a value in place of its map.
    pub(super) fn displaces(&self, Entry { key, value, content_type, .. }: &Entry) -> bool {
        if self.0.contains_key(&key[..]) || is_folder_marker(key, value) {
            return false;
        }
        let folder = [key, &b"/"[..]].concat();
        let is_map =
            self.0.range(folder.clone()..).next().is_some_and(|it| it.0.starts_with(&folder));
        parents(key).any(|parent| self.0.get(parent) == Some(&false))
            || (is_map && !is_empty_or_null(value, content_type))
    }

    /// Whether a stored key lies below an empty map or a null of the file.
    pub(super) fn empties(&self, Entry { key, value, .. }: &Entry) -> bool {
        !self.0.contains_key(&key[..])
            && !is_folder_marker(key, value)
            && parents(key).any(|parent| self.0.get(parent) == Some(&true))
    }

    pub(super) fn warn_about_emptied<'a>(&self, kept: impl IntoIterator<Item = &'a Entry>) {
        show::warn_about(
            kept.into_iter().filter(|it| self.empties(it)).map(|it| &it.key),
            "still visible to applications, although the file's section is empty or null; \
             import with --prune to delete all keys that the file lacks",
        );
    }

    /// Fails if the file displaces one of the keys that would stay.
    pub(super) fn check<'a>(
        &self,
        kept: impl IntoIterator<Item = &'a Entry>,
    ) -> Result<(), Failure> {
        let displaced =
            name_keys(kept.into_iter().filter(|it| self.displaces(it)).map(|it| &it.key));
        if displaced.is_empty() {
            return Ok(());
        }
        Err(Failure::other(format!(
            "the file replaces a folder with a single value, or a value with a folder, which conflicts \
             with {displaced}. Delete those keys, or let `mmapctl import --prune` delete all keys \
             that the file lacks; nothing was changed"
        )))
    }
}

//! The directory of `sync`, and the manifest of the files that it wrote there.
//!
//! The manifest is saved before the files change. So after a crash it still covers every file and
//! directory that was created, and knows that the command is due.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::json;
use sha2::{Digest, Sha256};
use tempfile::TempDir;

use super::layout::Layout;
use super::preview;
use crate::folder::{MANIFEST, VALUE_MAX};
use crate::{Failure, Output, show};
use client::Snapshot;
use files::Tree;

const PRIVATE: u32 = 0o600;

#[derive(Clone, Default, PartialEq, Deserialize, Serialize)]
struct Manifest {
    prefix: String,
    /// The cluster that the files came from.
    cluster: Option<String>,
    /// The revision of their newest key.
    #[serde(default)]
    revision: u64,
    /// The SHA-256 of each file. During an update, a file has its old one or its new one.
    files: BTreeMap<String, BTreeSet<String>>,
    directories: BTreeSet<String>,
    is_command_due: bool,
}

/// What one update did.
#[derive(Default)]
struct Report {
    written: Vec<String>,
    deleted: Vec<String>,
    /// Keys without a file, and why.
    skipped: BTreeSet<(Bytes, String)>,
}

pub(super) struct Mirror {
    dir: PathBuf,
    tree: Tree,
    prefix: Bytes,
    mode: Option<u32>,
    has_command: bool,
    manifest: Manifest,
    saved: Manifest,
    /// The skipped keys of the previous update, which need no second warning.
    skipped: Option<BTreeSet<(Bytes, String)>>,
}

impl Mirror {
    pub(super) fn open(
        dir: &Path,
        prefix: &Bytes,
        mode: Option<u32>,
        has_command: bool,
    ) -> Result<Self, Failure> {
        // Whoever may read the files may enter their directories.
        let readers = mode.unwrap_or(PRIVATE) & 0o044;
        let tree = Tree::lock(dir, 0o700 | readers | readers >> 2).map_err(|error| {
            let is_locked = error.kind() == ErrorKind::WouldBlock;
            let why = if is_locked { "another sync uses it".into() } else { error.to_string() };
            Failure::other(format!("{}: {why}", dir.display()))
        })?;
        let name = prefix.escape_ascii().to_string();
        let unusable = |why: String| {
            Failure::other(format!(
                "{}: {why}; use another directory, or remove this file to keep the files there",
                dir.join(MANIFEST).display()
            ))
        };
        let manifest = load(&tree).map_err(|error| unusable(error.to_string()))?;
        let manifest = manifest.unwrap_or(Manifest { prefix: name.clone(), ..Manifest::default() });
        if manifest.prefix != name {
            return Err(unusable(format!("the directory mirrors {:?}", manifest.prefix)));
        }
        Ok(Self {
            dir: dir.to_owned(),
            tree,
            prefix: prefix.clone(),
            mode,
            has_command,
            saved: manifest.clone(),
            manifest,
            skipped: None,
        })
    }

    pub(super) fn is_command_due(&self) -> bool {
        self.manifest.is_command_due
    }

    pub(super) fn command_succeeded(&mut self) -> Result<(), Failure> {
        self.manifest.is_command_due = false;
        self.save().or_else(|failure| if self.is_displaced() { Ok(()) } else { Err(failure) })
    }

    /// Whether the directory was moved, removed or replaced.
    pub(super) fn is_displaced(&self) -> bool {
        !self.tree.is_at(&self.dir)
    }

    /// Follows the directory's path, and notices a removed manifest.
    pub(super) fn reopen(&mut self) -> Result<(), Failure> {
        if self.is_displaced() {
            show::aside(&format!("{} was moved or removed; writing it again", self.dir.display()));
            let new = Self::open(&self.dir, &self.prefix, self.mode, self.has_command)?;
            let old = std::mem::replace(self, new).manifest;
            if self.manifest.files.is_empty() {
                // The same files stay live.
                self.manifest = Manifest { directories: BTreeSet::new(), ..old };
            }
        } else if matches!(self.tree.open(MANIFEST), Ok(None)) {
            self.saved = Manifest { prefix: self.manifest.prefix.clone(), ..Manifest::default() };
        }
        Ok(())
    }

    pub(super) fn layout<'a>(&self, keys: &'a Snapshot) -> Layout<'a> {
        Layout::new(keys, &self.prefix, |path| {
            self.manifest.files.contains_key(path) || matches!(self.tree.open(path), Ok(Some(_)))
        })
    }

    /// Whether the files may have come from a cluster that is unrelated to that of `keys`.
    pub(super) fn is_from_other_cluster(&self, keys: &Snapshot) -> bool {
        let Manifest { files, cluster, revision, .. } = &self.manifest;
        if files.is_empty() {
            return false;
        }
        match keys.cluster().zip(cluster.as_ref().and_then(|id| id.parse().ok())) {
            Some((new, old)) => !new.continues(&old),
            // A manifest of 0.4.0 has neither a cluster nor a revision.
            None => *revision == 0 || keys.revision() < *revision,
        }
    }

    /// The directory as [`Self::update`] would leave it. `None` if no file would change.
    pub(super) fn preview(&self, layout: &Layout<'_>) -> io::Result<Option<TempDir>> {
        let stale = self.stale(&layout.files);
        let differs = |(path, value): (&&str, &&[u8])| match self.inspect(path) {
            Ok(found) => found.is_none_or(|(found, _)| found != digest(value)),
            Err(error) => !is_about_path(&error),
        };
        if stale.is_empty() && !layout.files.iter().any(differs) {
            return Ok(None);
        }
        let mode_of =
            |path: &str| self.mode.or_else(|| Some(self.inspect(path).ok()??.1)).unwrap_or(PRIVATE);
        preview::create(&self.dir, &layout.files, &stale, mode_of).map(Some)
    }

    /// Makes the directory equal to `layout`, and prints the changes. Returns how many keys it skipped.
    pub(super) fn update(&mut self, layout: Layout<'_>, output: Output) -> Result<usize, Failure> {
        let Layout { keys, files: wanted, skipped } = layout;
        let was_due = self.manifest.is_command_due;
        let mut report = Report { skipped, ..Report::default() };
        if let Some(newest) = keys.entries().map(|entry| entry.mod_revision).max() {
            self.manifest.revision = newest;
            if let Some(cluster) = keys.cluster() {
                self.manifest.cluster = Some(cluster.to_string());
            }
        }
        // Deletions come first, because a file may take a directory's name, or the reverse.
        self.delete_others(&wanted, &mut report)?;
        self.write(&wanted, &mut report)?;
        let has_changed = !report.written.is_empty() || !report.deleted.is_empty();
        self.manifest.is_command_due = was_due || (has_changed && self.has_command);
        self.save()?;

        let known = self.skipped.as_ref();
        for (key, why) in report.skipped.difference(known.unwrap_or(&BTreeSet::new())) {
            show::aside(&format!("skipping key \"{}\": {why}", show::text(key)));
        }
        if has_changed || known.is_none() {
            report.print(keys.revision(), output)?;
        }
        Ok(self.skipped.insert(report.skipped).len())
    }

    /// The written files whose keys are gone.
    fn stale(&self, wanted: &BTreeMap<&str, &[u8]>) -> Vec<String> {
        let paths = self.manifest.files.keys().filter(|path| !wanted.contains_key(path.as_str()));
        paths.cloned().collect()
    }

    fn delete_others(
        &mut self,
        wanted: &BTreeMap<&str, &[u8]>,
        report: &mut Report,
    ) -> Result<(), Failure> {
        let stale = self.stale(wanted);
        if stale.is_empty() {
            return Ok(());
        }
        self.begin_change()?;
        for path in stale {
            match self.inspect(&path) {
                Ok(None) => {}
                Ok(Some((found, _))) if self.has_written(&path, &found) => {
                    self.tree.remove(&path).map_err(|error| self.failure(&path, &error))?;
                    report.deleted.push(path.clone());
                }
                Err(error) if !is_about_path(&error) => return Err(self.failure(&path, &error)),
                Ok(Some(_)) | Err(_) => show::aside(&format!(
                    "keeping {}: its key is gone, but another program has changed the file",
                    show::text(path.as_bytes())
                )),
            }
            self.manifest.files.remove(&path);
        }
        // In reverse order, a directory comes before its parent.
        for path in self.manifest.directories.clone().iter().rev() {
            let removed = self.tree.remove_directory(path);
            if !removed.is_err_and(|error| error.kind() == ErrorKind::DirectoryNotEmpty) {
                self.manifest.directories.remove(path);
            }
        }
        Ok(())
    }

    fn write(
        &mut self,
        wanted: &BTreeMap<&str, &[u8]>,
        report: &mut Report,
    ) -> Result<(), Failure> {
        let mut outdated = Vec::new();
        for (&path, &value) in wanted {
            let found = match self.inspect(path) {
                Ok(found) => found,
                Err(error) => {
                    self.skip(path, &error, report)?;
                    continue;
                }
            };
            let mode = self.mode.or(found.as_ref().map(|(_, mode)| *mode)).unwrap_or(PRIVATE);
            let digest = digest(value);
            if found != Some((digest.clone(), mode)) || !self.has_written(path, &digest) {
                self.manifest.files.entry(path.to_owned()).or_default().insert(digest.clone());
                self.manifest
                    .directories
                    .extend(self.tree.missing_directories(path).map(str::to_owned));
                outdated.push((path, value, mode, digest));
            }
        }
        if !outdated.is_empty() {
            self.begin_change()?;
        }
        for (path, value, mode, digest) in outdated {
            match self.tree.write(path, value, mode) {
                Ok(()) => {
                    self.manifest.files.insert(path.to_owned(), [digest].into());
                    report.written.push(path.to_owned());
                }
                Err(error) => self.skip(path, &error, report)?,
            }
        }
        Ok(())
    }

    /// A file's digest and permissions.
    fn inspect(&self, path: &str) -> io::Result<Option<(String, u32)>> {
        let Some(file) = self.tree.open(path)? else { return Ok(None) };
        let mode = file.metadata()?.permissions().mode() & 0o777;
        let mut content = Vec::new();
        file.take(VALUE_MAX + 1).read_to_end(&mut content)?;
        Ok(Some((digest(&content), mode)))
    }

    fn has_written(&self, path: &str, digest: &str) -> bool {
        self.manifest.files.get(path).is_some_and(|digests| digests.contains(digest))
    }

    /// One unusable path does not stop the other files. A full or failing disk does.
    fn skip(&self, path: &str, error: &io::Error, report: &mut Report) -> Result<(), Failure> {
        if !is_about_path(error) {
            return Err(self.failure(path, error));
        }
        report.skipped.insert((self.key_of(path), error.to_string()));
        Ok(())
    }

    fn key_of(&self, path: &str) -> Bytes {
        [&self.prefix[..], path.as_bytes()].concat().into()
    }

    fn begin_change(&mut self) -> Result<(), Failure> {
        self.manifest.is_command_due |= self.has_command;
        self.save()
    }

    fn save(&mut self) -> Result<(), Failure> {
        if self.manifest != self.saved {
            let text = serde_json::to_vec(&self.manifest).expect("plain data");
            let written = self.tree.write(MANIFEST, &text, PRIVATE);
            written.map_err(|error| self.failure(MANIFEST, &error))?;
            self.saved = self.manifest.clone();
        }
        Ok(())
    }

    fn failure(&self, path: &str, error: &io::Error) -> Failure {
        Failure::other(format!("{}/{}: {error}", self.dir.display(), show::text(path.as_bytes())))
    }
}

impl Report {
    fn print(&self, revision: u64, output: Output) -> Result<(), Failure> {
        for (action, paths) in [("delete", &self.deleted), ("write", &self.written)] {
            for path in paths {
                let line = json!({"action": action, "path": path});
                show::either(output, &line, || {
                    format!("{action} {}", show::text(path.as_bytes()))
                })?;
            }
        }
        let written = self.written.len();
        let deleted = self.deleted.len();
        let skipped = self.skipped.len();
        let summary = json!({
            "revision": revision, "written": written, "deleted": deleted, "skipped": skipped,
        });
        show::either(output, &summary, || {
            format!("revision {revision}: {written} written, {deleted} deleted, {skipped} skipped")
        })
    }
}

fn load(tree: &Tree) -> io::Result<Option<Manifest>> {
    let Some(file) = tree.open(MANIFEST)? else { return Ok(None) };
    Ok(Some(serde_json::from_reader(io::BufReader::new(file))?))
}

fn is_about_path(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::InvalidFilename | ErrorKind::PermissionDenied)
}

fn digest(content: &[u8]) -> String {
    hex::encode(Sha256::digest(content))
}

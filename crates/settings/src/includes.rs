//! Lines of the form `# mmapd:include "PATH"`, by which the config file of `mmapd init` or
//! `mmapd join` refers to the operator's files.
//!
//! They are comments, so that a node can be rolled back to a release that rejects unknown keys.

use std::path::PathBuf;

pub(super) const MARKER: &str = "# mmapd:include ";

/// The files that a config file includes.
#[must_use]
pub fn list(text: &str) -> Vec<PathBuf> {
    let path = |given: &str| serde_json::from_str(given).unwrap_or_else(|_| given.trim().into());
    text.lines().filter_map(|line| line.strip_prefix(MARKER)).map(path).collect()
}

/// The text of a config file that includes exactly these files.
#[must_use]
pub fn replace(text: &str, paths: &[PathBuf]) -> String {
    let quoted = paths.iter().map(|path| serde_json::Value::from(path.to_string_lossy()));
    let mut new: String = quoted.map(|path| format!("{MARKER}{path}\n")).collect();
    new.extend(text.split_inclusive('\n').filter(|line| !line.starts_with(MARKER)));
    new
}

//! Converts keys to environment variables.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::process::Command;

use bytes::Bytes;
use clap::Args;

use super::snapshot::Snapshot;
use crate::{Failure, show};
use api::document::{Kind, Value};
use client::Entry;
use formats::name_keys;

/// Linux's limit on `NAME=value` and its final NUL, with 4 KiB pages. It applies on all systems, so
/// that a prefix works everywhere or nowhere.
const VARIABLE_MAX: usize = 128 << 10;

#[derive(Args, Debug)]
#[group(skip)]
pub(super) struct Naming {
    /// Replace each slash with this; pydantic-settings uses __.
    #[arg(long, value_name = "TEXT", default_value = "_", value_parser = parse_separator)]
    separator: String,
    /// Do not convert names to upper case.
    #[arg(long)]
    keep_case: bool,
}

fn parse_separator(text: &str) -> Result<String, &'static str> {
    if text.contains('=') { Err("a variable's name cannot contain =") } else { Ok(text.into()) }
}

/// The key of each variable.
pub(super) struct Variables<'a>(BTreeMap<String, &'a Entry>);

impl Naming {
    pub(super) fn variables<'a>(
        &self,
        prefixes: &[Bytes],
        snapshot: &'a Snapshot,
    ) -> Result<Variables<'a>, Failure> {
        let mut all = BTreeMap::new();
        for prefix in prefixes {
            all.extend(self.of_prefix(prefix, snapshot)?);
        }
        if let Some(entry) = all.remove("") {
            show::warn_about([&entry.key], "skipped, because it has no name below the prefix");
        }
        let protected = all.extract_if(.., |name, _| is_protected(name)).map(|(_, it)| &it.key);
        show::warn_about(
            protected,
            "skipped, because PATH, HOME, LD_*, DYLD_* and MMAPD_* are never set",
        );
        let variables = Variables(all);
        variables.reject("a variable cannot contain a NUL byte", |_, value| value.contains(&0))?;
        variables
            .reject("a variable cannot exceed 128 KiB; use `sync` for files", |name, value| {
                name.len() + value.len() + "=\0".len() > VARIABLE_MAX
            })?;
        Ok(variables)
    }

    fn of_prefix<'a>(
        &self,
        prefix: &[u8],
        snapshot: &'a Snapshot,
    ) -> Result<BTreeMap<String, &'a Entry>, Failure> {
        let mut variables = BTreeMap::new();
        for entry in snapshot.below(prefix) {
            let name = self.name(&entry.key[prefix.len()..], self.keep_case);
            if let Some(other) = variables.insert(name.clone(), entry) {
                let keys = name_keys([&other.key, &entry.key]);
                let [one, other] = [entry, other].map(|it| self.name(&it.key, true));
                let option = if one == other { "" } else { "pass --keep-case, or " };
                return Err(Failure::other(format!(
                    "{keys}: both keys would set {name}; {option}rename one"
                )));
            }
        }
        if variables.is_empty() {
            return Err(Failure::not_found(format!("no key begins with {:?}", show::text(prefix))));
        }
        Ok(variables)
    }

    fn name(&self, path: &[u8], keep_case: bool) -> String {
        let name = String::from_utf8_lossy(path)
            .replace(|it: char| it != '/' && !it.is_ascii_alphanumeric(), "_");
        let name = if keep_case { name } else { name.to_ascii_uppercase() };
        name.replace('/', &self.separator)
    }
}

fn is_protected(name: &str) -> bool {
    matches!(name, "PATH" | "HOME")
        || ["LD_", "DYLD_", "MMAPD_"].iter().any(|it| name.starts_with(it))
}

impl Variables<'_> {
    fn reject(&self, why: &str, applies: fn(&str, &[u8]) -> bool) -> Result<(), Failure> {
        let invalid = self.0.iter().filter(|(name, entry)| applies(name, &entry.value));
        let keys = name_keys(invalid.map(|(_, entry)| &entry.key));
        if keys.is_empty() { Ok(()) } else { Err(Failure::other(format!("{keys}: {why}"))) }
    }

    pub(super) fn apply(&self, command: &mut Command) {
        for (name, Entry { value, content_type, .. }) in &self.0 {
            if Kind::of(content_type) == Kind::Json
                && matches!(Value::read(value, content_type), Ok(Value::Null))
            {
                command.env_remove(name);
            } else {
                command.env(name, OsStr::from_bytes(value));
            }
        }
    }

    /// The failure if the system rejects the size of the whole environment.
    pub(super) fn too_large(&self) -> Failure {
        let mut entries: Vec<_> = self.0.values().collect();
        entries.sort_by_key(|entry| Reverse(entry.value.len()));
        let keys = name_keys(entries.iter().map(|entry| &entry.key));
        Failure::other(format!(
            "the environment exceeds the system's limit; the keys by size are {keys}"
        ))
    }
}

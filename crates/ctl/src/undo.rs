//! `mmapctl undo`: reverses one revision, and keeps later work.
//!
//! A key is restored only if it is still as that revision left it. Contents are compared, not
//! revisions, so that several changes of one key can be undone from the newest to the oldest.

use std::ffi::OsString;
use std::ops::ControlFlow;
use std::os::unix::ffi::OsStrExt;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use clap::Args;

use super::archives::FromArchive;
use super::diff::Differences;
use super::past::When;
use super::plan::{Apply, same_content};
use super::revert::{plan, unread};
use super::{ArchiveReader, ArchivedChange, Common, Failure, advice, program, show};
use client::{CallerRight, Client, Difference, Entry};
use keyrange::KeyRange;

/// The most keys in one request for current values.
const PAGE_MAX: u64 = 1000;

/// Reverse the changes of one revision, and keep later ones.
#[derive(Args, Debug)]
pub struct Undo {
    /// The revision, as printed by `history` or by the command that made the change.
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    revision: u64,
    /// Undo only the changes of keys with this prefix.
    #[arg(long)]
    prefix: Option<OsString>,
    #[command(flatten)]
    archive: FromArchive,
    #[command(flatten)]
    apply: Apply,
}

impl Undo {
    pub(super) async fn run(
        &self,
        common: &Common,
        reader: &dyn ArchiveReader,
    ) -> Result<(), Failure> {
        let before = When { revision: Some(self.revision - 1), at: None };
        advice::or_archive(self.undo(common, reader).await, common, before).await
    }

    async fn undo(&self, common: &Common, reader: &dyn ArchiveReader) -> Result<(), Failure> {
        let (client, revision) = (self.apply.fence.client(common)?, self.revision);
        let prefixes = self.prefixes(&client).await?;
        let changes = self.changes(&client, reader, &prefixes).await?;
        if changes.is_empty() {
            let scope = if prefixes[0].is_empty() { "" } else { " below the prefix" };
            return Err(Failure::not_found(format!(
                "revision {revision} changed no value{scope}; `{} history --prefix PREFIX` lists \
                 the revisions",
                program()
            )));
        }
        let mut current = Vec::new();
        for prefix in &prefixes {
            let keys: Vec<_> =
                changes.iter().map(key_of).filter(|it| it.starts_with(prefix)).collect();
            current.extend(current_entries(&client, &keys).await.map_err(unread)?);
        }
        let (mut to_restore, mut skipped) = (Vec::new(), Vec::new());
        for (change, now) in changes.into_iter().zip(current) {
            if is_same(now.as_ref(), change.to.as_ref()) {
                to_restore.push(Difference { from: change.from, to: now });
            } else if !is_same(now.as_ref(), change.from.as_ref()) {
                let why = now.map_or_else(
                    || "deleted since".to_owned(),
                    |now| format!("changed since, at revision {}", now.mod_revision),
                );
                skipped.push((key_of(&change).clone(), why));
            }
        }
        let mut plan = plan(&client, to_restore, false).await?;
        plan.skipped.extend(skipped);
        plan.run(common, &self.apply, "run the command again").await
    }

    /// The prefixes to undo: in order, without overlaps, and at least one.
    async fn prefixes(&self, client: &Client) -> Result<Vec<Bytes>, Failure> {
        if let Some(prefix) = &self.prefix {
            return Ok(vec![Bytes::copy_from_slice(prefix.as_bytes())]);
        }
        let rights = client.whoami().await.map_err(unread)?.rights;
        let mut prefixes: Vec<_> = rights.into_iter().filter_map(readable_prefix).collect();
        prefixes.sort();
        prefixes.dedup_by(|longer, shorter| longer.starts_with(shorter));
        if prefixes.first().is_none_or(Bytes::is_empty) {
            // If the caller can read no prefix, the server's error names the missing permission.
            return Ok(vec![Bytes::new()]);
        }
        let names: Vec<_> = prefixes.iter().map(|it| format!("\"{}\"", show::text(it))).collect();
        show::aside(&format!("undoing only keys that you can read, below {}", names.join(", ")));
        Ok(prefixes)
    }

    /// What the revision did to the keys with these prefixes, in key order.
    async fn changes(
        &self,
        client: &Client,
        reader: &dyn ArchiveReader,
        prefixes: &[Bytes],
    ) -> Result<Vec<Difference>, Failure> {
        let (before, after) = (self.revision - 1, Some(self.revision));
        let Some(url) = &self.archive.url else {
            let mut changes = Vec::new();
            for prefix in prefixes {
                let mut diff = client.diff(prefix, before, after);
                while let Some(change) = diff.next().await.map_err(unread)? {
                    changes.push(change);
                }
            }
            return Ok(changes);
        };
        let mut differences = Differences::default();
        let mut visit = |change: ArchivedChange| {
            let is_wanted = prefixes.iter().any(|prefix| change.key.starts_with(prefix));
            if is_wanted { differences.add(change) } else { ControlFlow::Continue(()) }
        };
        let query = self.archive.query(Some(before), None, KeyRange::ALL);
        reader.read_changes(url, query, after, &mut visit).await?;
        Ok(differences.finish().map(|found| found.difference).collect())
    }
}

/// The prefix that a permission allows to read; empty for all keys.
fn readable_prefix(right: CallerRight) -> Option<Bytes> {
    let CallerRight { verbs, prefix, prefix_b64, .. } = &right;
    if !verbs.iter().any(|verb| verb == "read") {
        return None;
    }
    if right == (CallerRight { verbs: verbs.clone(), ..CallerRight::default() }) {
        return Some(Bytes::new());
    }
    let binary = || STANDARD.decode(prefix_b64.as_ref()?).ok();
    prefix.clone().map(String::into_bytes).or_else(binary).map(Bytes::from)
}

fn key_of(change: &Difference) -> &Bytes {
    &change.from.as_ref().or(change.to.as_ref()).expect("the key exists on one side").key
}

/// A key that was registered again with another lease is later work, even with the same value.
fn is_same(a: Option<&Entry>, b: Option<&Entry>) -> bool {
    match (a, b) {
        (Some(a), Some(b)) => same_content(a, b) && a.lease == b.lease,
        (a, b) => a.is_none() && b.is_none(),
    }
}

/// The entry of each of the sorted `keys`. Pages grow while they contain wanted keys, so a dense
/// range takes few requests, and the keys between distant ones are not read.
async fn current_entries(
    client: &Client,
    keys: &[&Bytes],
) -> Result<Vec<Option<Entry>>, client::Error> {
    let mut entries = Vec::with_capacity(keys.len());
    let mut limit = 1;
    while let rest @ [first, ..] = &keys[entries.len()..] {
        let end = [rest[rest.len() - 1], &b"\0"[..]].concat();
        let page = client.list().range(first, end).limit(limit).page().await?;
        let last_read = page.items.last().filter(|_| page.more).map(|it| it.key.clone());
        let known = last_read.map_or(rest.len(), |last| rest.partition_point(|key| **key <= last));
        let mut found = page.items.into_iter().peekable();
        for key in &rest[..known] {
            while found.next_if(|entry| entry.key < **key).is_some() {}
            entries.push(found.next_if(|entry| entry.key == **key));
        }
        limit = (2 * known as u64).clamp(1, PAGE_MAX);
    }
    Ok(entries)
}

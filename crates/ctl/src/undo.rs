//! `mmapctl undo`: reverses one revision, and keeps later work.

use std::collections::BTreeMap;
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
    /// Also undo keys that were written since, if they are again as the revision left them.
    #[arg(long)]
    ignore_rewrites: bool,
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
        let done = self.undo(common, reader).await;
        if self.archive.url.is_some() {
            return done;
        }
        advice::or_archive(done, common, When { revision: Some(self.revision - 1), at: None }).await
    }

    async fn undo(&self, common: &Common, reader: &dyn ArchiveReader) -> Result<(), Failure> {
        let (client, revision) = (self.apply.fence.client(common)?, self.revision);
        let prefixes = self.prefixes(&client).await?;
        let needed = format!("cannot compare revision {revision} with revision {}", revision - 1);
        let changes =
            self.changes(&client, reader, &prefixes).await.map_err(|it| it.about(&needed))?;
        if changes.is_empty() {
            let scope = if prefixes[0].is_empty() {
                String::new()
            } else {
                format!(" below {}", quoted(&prefixes))
            };
            return Err(Failure::not_found(format!(
                "revision {revision} changed no value{scope}; `{} history --prefix PREFIX` lists \
                 the revisions",
                program()
            )));
        }
        let (mut to_restore, mut skipped) = (Vec::new(), Vec::new());
        let states =
            present_states(&client, &prefixes, &changes, revision).await.map_err(unread)?;
        for (change, now) in changes.into_iter().zip(states) {
            if is_same(now.entry.as_ref(), change.from.as_ref()) {
                continue;
            }
            match self.why_skipped(&change, &now) {
                Some(why) => skipped.push((key_of(&change).clone(), why)),
                None => to_restore.push(Difference { from: change.from, to: now.entry }),
            }
        }
        let mut plan = plan(&client, to_restore, false).await?;
        plan.skipped.extend(skipped);
        plan.run(common, &self.apply, "run the command again").await
    }

    /// Why undoing the change would overwrite later work, if it would.
    fn why_skipped(&self, change: &Difference, now: &KeyState) -> Option<String> {
        let is_as_left = is_same(now.entry.as_ref(), change.to.as_ref());
        match now.changed_at.filter(|last| *last != self.revision) {
            Some(last) if !is_as_left => Some(format!("changed since, at revision {last}")),
            None if !is_as_left => Some("deleted since".to_owned()),
            Some(last) if !self.ignore_rewrites => {
                Some(format!("the same again since revision {last}; --ignore-rewrites undoes it"))
            }
            Some(_) | None => None,
        }
    }

    /// The prefixes to undo: in order, without overlaps, and at least one.
    async fn prefixes(&self, client: &Client) -> Result<Vec<Bytes>, Failure> {
        // The response also tells the client the cluster's ID.
        let rights = client.whoami().await.map_err(unread)?.rights;
        if let Some(prefix) = &self.prefix {
            show::warn_if_final_wildcard(prefix.as_bytes());
            return Ok(vec![Bytes::copy_from_slice(prefix.as_bytes())]);
        }
        let mut prefixes: Vec<_> = rights.into_iter().filter_map(readable_prefix).collect();
        prefixes.sort();
        prefixes.dedup_by(|longer, shorter| longer.starts_with(shorter));
        if prefixes.first().is_none_or(Bytes::is_empty) {
            // If the caller can read no prefix, the server's error names the missing permission.
            return Ok(vec![Bytes::new()]);
        }
        show::aside(&format!("undoing only keys that you can read, below {}", quoted(&prefixes)));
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
        let range = match prefixes {
            [only] => KeyRange::prefix(only),
            _ => KeyRange::ALL,
        };
        let query = self.archive.query(Some(before), None, range);
        let period = reader.read_changes(url, query, after, &mut visit).await?;
        if let Some(own) = client.cluster_id().filter(|own| !own.continues(&period.cluster)) {
            return Err(Failure::precondition(format!(
                "the archive belongs to cluster {}, but the endpoints to the unrelated cluster \
                 {own}; `revert --from` can copy its values",
                period.cluster
            )));
        }
        show::aside(&format!("read the archive {period}"));
        Ok(differences.finish().map(|found| found.difference).collect())
    }
}

fn quoted(prefixes: &[Bytes]) -> String {
    prefixes.iter().map(|it| format!("\"{}\"", show::text(it))).collect::<Vec<_>>().join(", ")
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

fn is_same(a: Option<&Entry>, b: Option<&Entry>) -> bool {
    match (a, b) {
        (Some(a), Some(b)) => same_content(a, b) && a.lease == b.lease,
        (a, b) => a.is_none() && b.is_none(),
    }
}

/// A key as it is now.
struct KeyState {
    entry: Option<Entry>,
    /// The revision of its last change, if that is known.
    changed_at: Option<u64>,
}

/// The state of each key that `revision` changed, in the order of `changes`.
async fn present_states(
    client: &Client,
    prefixes: &[Bytes],
    changes: &[Difference],
    revision: u64,
) -> Result<Vec<KeyState>, client::Error> {
    let mut states = Vec::with_capacity(changes.len());
    for prefix in prefixes {
        let own = || changes.iter().filter(|it| key_of(it).starts_with(prefix));
        let keys: Vec<_> = own().map(key_of).collect();
        let entries = current_entries(client, &keys).await?;
        let deleted: Vec<_> = own().filter(|it| it.to.is_none()).map(key_of).collect();
        let deleted_again = last_changes(client, &deleted, revision).await?;
        states.extend(keys.into_iter().zip(entries).map(|(key, entry)| {
            let written_at = entry.as_ref().map(|it| it.mod_revision);
            KeyState { entry, changed_at: written_at.or(deleted_again.get(key).copied()) }
        }));
    }
    Ok(states)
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

/// The revision of the last change of those of the sorted `keys` that changed after `revision`, as far
/// as the history has it. Unlike a stored key, a deleted one does not tell.
async fn last_changes(
    client: &Client,
    keys: &[&Bytes],
    revision: u64,
) -> Result<BTreeMap<Bytes, u64>, client::Error> {
    let mut found = BTreeMap::new();
    let Some((first, last)) = keys.first().zip(keys.last()) else { return Ok(found) };
    let prefix = &first[..first.iter().zip(last.iter()).take_while(|(a, b)| a == b).count()];
    let page = client.revisions(prefix).limit(1).await?;
    let newest = page.items.first().map_or(0, |it| it.revision);
    let mut reached = revision.max(page.oldest_revision);
    if newest <= reached {
        return Ok(found);
    }
    let mut watch = client.watch().prefix(prefix).keys_only().after(reached).start().await?;
    while reached < newest {
        let event = watch.next().await?;
        reached = event.revision;
        let changed = event.changes.into_iter().map(|change| change.key);
        found.extend(
            changed.filter(|key| keys.binary_search(&key).is_ok()).map(|key| (key, reached)),
        );
    }
    Ok(found)
}

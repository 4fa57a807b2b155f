//! `mmapctl undo`: reverses revisions, and keeps the work of all others.

mod present;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::ops::{ControlFlow, RangeInclusive};
use std::os::unix::ffi::OsStrExt;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use clap::Args;

use super::archives::FromArchive;
use super::diff::Differences;
use super::past::When;
use super::plan::{Apply, same_content, same_content_and_lifetime};
use super::revert::{plan, unread};
use super::revisions::{Revisions, parse_range};
use super::{ArchiveReader, ArchivedChange, Common, Failure, advice, program, show};
use client::{CallerRight, Client, Difference, Entry};
use files::shell_word;
use keyrange::KeyRange;
use present::{KeyState, present_states};

/// Reverse one or more revisions, and keep later changes.
#[derive(Args, Debug)]
pub struct Undo {
    /// Revisions such as 41, or inclusive ranges such as 44..46; `history` lists them.
    #[arg(required = true, value_name = "REVISION", value_parser = parse_range)]
    revisions: Vec<RangeInclusive<u64>>,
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

/// What the listed revisions did to one key.
struct NetChange {
    key: Bytes,
    /// The key before its first listed change.
    from: Option<Entry>,
    /// The key after its last listed change.
    to: Option<Entry>,
    /// Why the key is skipped, if an unlisted revision wrote it between those.
    conflict: Option<String>,
}

impl Undo {
    pub(super) async fn run(
        &self,
        common: &Common,
        reader: &dyn ArchiveReader,
    ) -> Result<(), Failure> {
        let listed: Revisions = self.revisions.iter().cloned().collect();
        let done = self.undo(common, reader, &listed).await;
        if self.archive.url.is_some() {
            return done;
        }
        advice::or_archive(done, common, When { revision: Some(listed.first() - 1), at: None })
            .await
    }

    async fn undo(
        &self,
        common: &Common,
        reader: &dyn ArchiveReader,
        listed: &Revisions,
    ) -> Result<(), Failure> {
        let client = self.apply.fence.client(common).await?;
        let prefixes = self.prefixes(&client).await?;
        let needed = format!(
            "cannot compare revision {} with revision {}",
            listed.last(),
            listed.first() - 1
        );
        let differences = self.differences(&client, reader, &prefixes, listed).await;
        let changes = self.combine(differences.map_err(|it| it.about(&needed))?, listed);
        if changes.is_empty() {
            let scope = if prefixes[0].is_empty() {
                String::new()
            } else {
                format!(" below {}", quoted(&prefixes))
            };
            return Err(Failure::not_found(format!(
                "revision {listed} changed no value{scope}; `{} history --prefix PREFIX` lists \
                 the revisions",
                program()
            )));
        }
        let (mut to_restore, mut skipped) = (Vec::new(), Vec::new());
        let mut with_expiries = None;
        let states =
            present_states(&client, &prefixes, &changes, listed.first()).await.map_err(unread)?;
        for (change, now) in changes.into_iter().zip(states) {
            if is_same(&now.entry, &change.from, same_content_and_lifetime) {
                continue;
            }
            let Some(why) = change.conflict.or_else(|| self.conflict(&change.to, &now, listed))
            else {
                to_restore.push(Difference::new(change.from, now.entry));
                continue;
            };
            skipped.push((change.key, why));
            if let Some(expiry) =
                now.changed_at.filter(|it| now.has_expired && !listed.contains(*it))
            {
                with_expiries.get_or_insert_with(|| listed.clone()).insert(expiry..=expiry);
            }
        }
        let mut plan = plan(&client, to_restore, false).await?;
        plan.skipped.extend(skipped);
        plan.run(common, &self.apply, "run the command again").await?;
        if let Some(revisions) = with_expiries {
            let prefix = self.prefix.as_ref().map(|it| format!(" --prefix={}", shell_word(it)));
            show::aside(&format!(
                "some keys have expired since. To undo their expiry too, run:\n  {}{}",
                advice::undo_command(&revisions, Some(&self.archive)),
                prefix.unwrap_or_default()
            ));
        }
        Ok(())
    }

    /// Joins each key's differences, which are in the order of their revisions. Sorts by key.
    fn combine(&self, differences: Vec<Difference>, listed: &Revisions) -> Vec<NetChange> {
        let mut changes = BTreeMap::<Bytes, NetChange>::new();
        for Difference { from, to, .. } in differences {
            let key =
                from.as_ref().or(to.as_ref()).expect("the key exists on one side").key.clone();
            if let Some(change) = changes.get_mut(&key) {
                let left = std::mem::replace(&mut change.to, to);
                let conflict = self.conflict(&left, &KeyState::of(from), listed);
                change.conflict = change.conflict.take().or(conflict);
            } else {
                changes.insert(key.clone(), NetChange { key, from, to, conflict: None });
            }
        }
        changes.into_values().collect()
    }

    /// Describes the unlisted write between the state that a listed revision `left` and a `later` one.
    fn conflict(
        &self,
        left: &Option<Entry>,
        later: &KeyState,
        listed: &Revisions,
    ) -> Option<String> {
        // TTLs are not compared, because `touch` changes them without a revision.
        let is_as_left =
            is_same(left, &later.entry, |a, b| same_content(a, b) && a.lease == b.lease);
        match later.changed_at.filter(|last| !listed.contains(*last)) {
            _ if !is_as_left && later.entry.is_none() => Some("deleted since".to_owned()),
            Some(last) if !is_as_left => Some(format!("changed since, at revision {last}")),
            None if !is_as_left => Some("changed between the listed revisions".to_owned()),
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

    /// What each range of revisions did to the keys with these prefixes.
    async fn differences(
        &self,
        client: &Client,
        reader: &dyn ArchiveReader,
        prefixes: &[Bytes],
        listed: &Revisions,
    ) -> Result<Vec<Difference>, Failure> {
        let Some(url) = &self.archive.url else {
            let mut changes = Vec::new();
            for range in listed.ranges() {
                for prefix in prefixes {
                    let mut diff =
                        client.diff(prefix, range.start() - 1, Some(*range.end())).lifetimes();
                    while let Some(change) = diff.next().await.map_err(unread)? {
                        changes.push(change);
                    }
                }
            }
            return Ok(changes);
        };
        let mut by_range = BTreeMap::<usize, Differences>::new();
        let mut visit = |change: ArchivedChange| {
            let is_wanted = prefixes.iter().any(|prefix| change.key.starts_with(prefix));
            match listed.position(change.revision).filter(|_| is_wanted) {
                Some(range) => by_range.entry(range).or_default().add(change),
                None => ControlFlow::Continue(()),
            }
        };
        let range = match prefixes {
            [only] => KeyRange::prefix(only),
            _ => KeyRange::ALL,
        };
        let query = self.archive.query(Some(listed.first() - 1), None, range);
        let period = reader.read_changes(url, query, Some(listed.last()), &mut visit).await?;
        if let Some(own) = client.cluster_id().filter(|own| !own.continues(&period.cluster)) {
            return Err(Failure::precondition(format!(
                "the archive belongs to cluster {}, but the endpoints to the unrelated cluster \
                 {own}; `revert --from` can copy its values",
                period.cluster
            )));
        }
        show::aside(&format!("read the archive {period}"));
        let found = by_range.into_values().flat_map(|it| it.finish(same_content_and_lifetime));
        Ok(found.collect())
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

fn is_same(a: &Option<Entry>, b: &Option<Entry>, compare: fn(&Entry, &Entry) -> bool) -> bool {
    match (a, b) {
        (Some(a), Some(b)) => compare(a, b),
        (a, b) => a.is_none() && b.is_none(),
    }
}

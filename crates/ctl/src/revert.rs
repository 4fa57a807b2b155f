//! `mmapctl revert`: writes earlier values back, from the history or from an archive.

use std::collections::BTreeMap;
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

use clap::Args;

use super::archives::FromArchive;
use super::keys::no_key;
use super::missing_slash::Matches;
use super::past::{When, only};
use super::plan::{Apply, Change, Plan, Totals, same_content_and_lifetime};
use super::prefix::KeyOrPrefix;
use super::{ArchiveQuery, ArchiveReader, ArchivedKeys, Common, Failure, advice, show};
use client::{ChangeKind, Client, Difference, Entry};
use keyrange::KeyRange;

/// A past value whose time to live has run out is reported with at most this much left.
const EXPIRED: Duration = Duration::from_millis(1);
/// Why `--only-missing` skips a key.
const EXISTS: &str = "it exists";

/// Restore a key or a prefix to an earlier time or revision.
#[derive(Args, Debug)]
#[command(mut_group("When", |group| group.required(true)))]
#[command(mut_arg("key", |it| it.help("The key; it keeps its current lease or time to live")))]
#[command(mut_arg("prefix", |it| {
    it.help("Restore all keys with this prefix, and delete those that were created since")
}))]
pub struct Revert {
    #[command(flatten)]
    target: KeyOrPrefix,
    /// Restore only keys that do not exist now; never overwrite or delete a key.
    #[arg(long)]
    only_missing: bool,
    #[command(flatten)]
    when: When,
    #[command(flatten)]
    archive: FromArchive,
    #[command(flatten)]
    apply: Apply,
}

pub(super) fn unread(error: client::Error) -> Failure {
    Failure::of_read(error).more("nothing was changed")
}

impl Revert {
    pub(super) async fn run(
        &self,
        common: &Common,
        reader: &dyn ArchiveReader,
    ) -> Result<(), Failure> {
        advice::or_archive(self.revert(common, reader).await, common, self.when).await
    }

    async fn revert(&self, common: &Common, reader: &dyn ArchiveReader) -> Result<(), Failure> {
        if self.when.revision == Some(0) {
            return Err(Failure::usage("--revision must be at least 1"));
        }
        let (client, key) = (self.apply.fence.client(common).await?, self.target.name.as_bytes());
        show::warn_if_final_wildcard(key);
        if !self.target.is_prefix {
            return self.one_key(common, &client, reader, key).await;
        }
        if key.is_empty() {
            return Err(Failure::usage(
                "the prefix is empty; `restore` rolls back a whole cluster",
            ));
        }
        let (revision, differences) = self.differences(&client, reader, key).await?;
        let changed = differences.iter().flat_map(|it| it.from.iter().chain(&it.to));
        Matches::read(&client, key).await?.with(key, changed.map(|it| &*it.key)).check(key, "")?;
        let retry = format!("run the command again with --revision {revision}");
        plan(&client, differences, self.only_missing).await?.run(common, &self.apply, &retry).await
    }

    fn archive_query(&self, range: KeyRange) -> ArchiveQuery {
        self.archive.query(self.when.revision, self.when.at, range)
    }

    /// Points out `undo` if `--revision` names a deletion, which `revert` would not reverse.
    fn mention_undo(&self, is_deletion: bool) {
        if let Some(revision) = self.when.revision.filter(|_| is_deletion) {
            show::aside(&format!(
                "revision {revision} is a deletion, and `revert` restores the state after it. To \
                 bring the deleted keys back, run:\n  {}",
                advice::undo_command(&revision.into(), Some(&self.archive))
            ));
        }
    }

    /// The selected revision, and the keys that differ between then and now.
    async fn differences(
        &self,
        client: &Client,
        reader: &dyn ArchiveReader,
        prefix: &[u8],
    ) -> Result<(u64, Vec<Difference>), Failure> {
        let (list, mut found) = (client.list().prefix(prefix), Vec::new());
        let Some(url) = &self.archive.url else {
            let revision = self.when.require(list).await?;
            if revision == 0 {
                return Err(Failure::usage(
                    "that time is before the cluster's first write; nothing was changed",
                ));
            }
            let mut diff = client.diff(prefix, revision, None).lifetimes();
            while let Some(difference) = diff.next().await.map_err(unread)? {
                found.push(difference);
            }
            if self.when.revision.is_some() {
                self.mention_undo(has_deletion(client, prefix, revision).await);
            }
            return Ok((revision, found));
        };
        // Read these first, so that writes during the download count as concurrent.
        let current = list.all().await.map_err(unread)?;
        let query = self.archive_query(KeyRange::prefix(prefix));
        let ArchivedKeys { revision, keys: mut old, deletes } =
            reader.read_keys(url, query).await?;
        self.mention_undo(deletes > 0);
        for entry in current {
            let from = old.remove(&entry.key);
            if !from.as_ref().is_some_and(|old| same_content_and_lifetime(old, &entry)) {
                found.push(Difference::new(from, Some(entry)));
            }
        }
        found.extend(old.into_values().map(|old| Difference::new(Some(old), None)));
        Ok((revision, found))
    }

    /// Writes the old value as a new revision, unless another client changes the key meanwhile.
    async fn one_key(
        &self,
        common: &Common,
        client: &Client,
        reader: &dyn ArchiveReader,
        key: &[u8],
    ) -> Result<(), Failure> {
        let current = client.get(key).await.map_err(unread)?;
        let (revision, old) = if let Some(url) = &self.archive.url {
            let query = self.archive_query(KeyRange::key(key));
            let mut old = reader.read_keys(url, query).await?;
            self.mention_undo(old.deletes > 0);
            (old.revision, old.keys.remove(key))
        } else {
            let revision = self.when.require(only(client, key)).await?;
            let old = client.get(key).at_revision(revision).await.map_err(unread)?;
            if old.is_none() {
                let last = client.history(key).before(revision + 1).limit(1).await;
                let is_deletion =
                    |it: &client::Change| (it.revision, it.kind) == (revision, ChangeKind::Delete);
                self.mention_undo(last.is_ok_and(|last| last.changes.iter().any(is_deletion)));
            }
            (revision, old)
        };
        let Some(old) = old else {
            return Err(no_key(key)
                .about(&format!("revision {revision}"))
                .more("nothing was changed"));
        };
        let retry = format!("run the command again with --revision {revision}");
        if self.only_missing {
            let plan = plan(client, vec![Difference::new(Some(old), current)], true).await?;
            return plan.run(common, &self.apply, &retry).await;
        }
        let change = Change::put(Entry { lease: None, ttl: None, ..old.clone() }, current.as_ref());
        if self.apply.dry_run {
            let plan = Plan { steps: vec![vec![change]], ..Plan::default() };
            return plan.run(common, &self.apply, &retry).await;
        }
        let mut put = client.put(key, old.value);
        if !old.content_type.is_empty() {
            put = put.content_type(old.content_type);
        }
        let put = match current.map(|it| (it.mod_revision, it.lease, it.ttl)) {
            None => put.only_if_absent(),
            Some((at, Some(lease), _)) => put.if_revision(at).lease(lease),
            Some((at, None, Some(ttl))) => put.if_revision(at).ttl(ttl),
            Some((at, None, None)) => put.if_revision(at),
        };
        let done = put.await?;
        let text =
            format!("reverted to revision {revision}, written at revision {}", done.revision);
        Totals::of([&change]).print(common.output, false, &done, &text)
    }
}

/// Whether `revision` deleted a key with this prefix. `false` if the history cannot tell.
async fn has_deletion(client: &Client, prefix: &[u8], revision: u64) -> bool {
    let mut changes = client.diff(prefix, revision - 1, Some(revision));
    while let Ok(Some(change)) = changes.next().await {
        if change.to.is_none() {
            return true;
        }
    }
    false
}

/// Undoes each difference, unless the old value would have expired by now. With `only_missing`,
/// undoes only deletions.
pub(super) async fn plan(
    client: &Client,
    differences: Vec<Difference>,
    only_missing: bool,
) -> Result<Plan, Failure> {
    let leases = differences.iter().filter_map(|it| it.from.as_ref()?.lease);
    let mut is_alive: BTreeMap<_, _> = leases.map(|id| (id, false)).collect();
    for (id, is_alive) in &mut is_alive {
        *is_alive = client.lease(*id).await.map_err(unread)?.is_some();
    }
    // The server hides the leases of other owners.
    let may_be_hidden = is_alive.values().any(|it| !it) && !sees_all_leases(client).await?;
    let or_hidden = if may_be_hidden { ", or belongs to another owner" } else { "" };
    let mut plan = Plan { only_missing, ..Plan::default() };
    for Difference { from, to, .. } in differences {
        match from {
            None if only_missing => {}
            Some(old) if only_missing && to.is_some() => {
                plan.skipped.push((old.key, EXISTS.into()))
            }
            Some(Entry { key, lease: Some(id), .. }) if !is_alive[&id] => {
                plan.skipped.push((key, format!("lease {id} has ended{or_hidden}")));
            }
            Some(Entry { key, lease: None, ttl: Some(ttl), .. }) if ttl <= EXPIRED => {
                plan.skipped.push((key, "its time to live has expired".into()));
            }
            Some(old) => plan.steps.push(vec![Change::put(old, to.as_ref())]),
            None => plan.steps.extend(to.map(|current| vec![Change::delete(&current)])),
        }
    }
    Ok(plan)
}

async fn sees_all_leases(client: &Client) -> Result<bool, Failure> {
    let rights = client.whoami().await.map_err(unread)?.rights;
    Ok(rights.iter().any(|right| right.verbs.iter().any(|verb| verb == "operate")))
}

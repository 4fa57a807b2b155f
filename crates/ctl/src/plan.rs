//! The changes that `revert`, `undo`, `cp`, `mv`, `import` and `apply` show and then apply. Each is
//! conditional on the revision at which its key was read, so a concurrent write is never overwritten.

use std::collections::BTreeSet;

use bytes::Bytes;
use clap::Args;
use serde::Serialize;
use serde_json::json;

use super::fence::Fence;
use super::revisions::Revisions;
use super::{Common, Failure, Output, advice, show};
use api::encoding::{encode, encode_key};
use client::{Client, Cmp, Compare, Entry, Op, Txn};

/// The default of `limits.txn_bytes`. Lower limits are learned from the server's rejections.
const TXN_BYTES: usize = 8 << 20;
/// The most changes that the default `limits.txn_operations` allows.
const TXN_CHANGES: usize = 2048;
/// A generous estimate of a change's JSON without its key, value and content type.
const OVERHEAD: usize = 256;
/// How often a transaction is retried whose conflicting key was already deleted again.
const RETRIES: usize = 10;

#[derive(Args, Debug)]
#[group(skip)]
pub(super) struct Apply {
    /// Show the changes without applying them.
    #[arg(long)]
    pub(super) dry_run: bool,
    #[command(flatten)]
    pub(super) fence: Fence,
}

pub(super) struct Change {
    key: Bytes,
    /// The key's revision when it was read; `None` if it did not exist.
    seen: Option<u64>,
    /// `None` deletes the key.
    new: Option<Entry>,
    /// Lines that are printed below the key.
    detail: String,
}

impl Change {
    pub(super) fn put(new: Entry, current: Option<&Entry>) -> Self {
        Self {
            key: new.key.clone(),
            seen: current.map(|it| it.mod_revision),
            new: Some(new),
            detail: String::new(),
        }
    }

    pub(super) fn delete(current: &Entry) -> Self {
        Self {
            key: current.key.clone(),
            seen: Some(current.mod_revision),
            new: None,
            detail: String::new(),
        }
    }

    pub(super) fn with_detail(self, detail: String) -> Self {
        Self { detail, ..self }
    }

    fn action(&self) -> &'static str {
        match (&self.new, self.seen) {
            (None, _) => "delete",
            (Some(_), None) => "create",
            (Some(_), Some(_)) => "update",
        }
    }

    fn json_bytes(&self) -> usize {
        let len = |bytes: &[u8]| json!(encode(bytes).0).to_string().len();
        let content = self.new.as_ref().map(|new| len(&new.value) + new.content_type.len());
        OVERHEAD + 2 * len(&self.key) + content.unwrap_or(0)
    }

    fn guard(&self) -> Compare {
        match self.seen {
            Some(revision) => Compare::mod_revision(&self.key, Cmp::Eq, revision),
            None => Compare::exists(&self.key, false),
        }
    }

    fn add_to(&self, txn: Txn) -> Txn {
        let Some(new) = &self.new else { return txn.then(Op::delete(&self.key)) };
        let mut put = Op::put(&self.key, &new.value);
        if !new.content_type.is_empty() {
            put = put.content_type(&new.content_type);
        }
        txn.then(match (new.lease, new.ttl) {
            (Some(lease), _) => put.on_lease(lease),
            (None, Some(ttl)) => put.ttl(ttl),
            (None, None) => put,
        })
    }
}

pub(super) fn same_content(a: &Entry, b: &Entry) -> bool {
    (&a.value, &a.content_type) == (&b.value, &b.content_type)
}

/// Whether the content and the lease are the same, and both keys or neither have a TTL.
pub(super) fn same_content_and_lifetime(a: &Entry, b: &Entry) -> bool {
    same_content(a, b)
        && a.lease == b.lease
        && (a.lease.is_some() || a.ttl.is_some() == b.ttl.is_some())
}

/// A key that does not expire, for [`Change::put`].
pub(super) fn new_entry(key: Bytes, value: Bytes, content_type: String) -> Entry {
    let size = value.len() as u64;
    Entry {
        key,
        value,
        content_type,
        size,
        create_revision: 0,
        mod_revision: 0,
        version: 0,
        lease: None,
        ttl: None,
    }
}

/// `prefix_guard` covers all changed keys. It replaces the first one's guard, and so takes no extra
/// operation.
pub(super) fn transaction<'a>(
    client: &Client,
    changes: impl IntoIterator<Item = &'a Change>,
    mut prefix_guard: Option<Compare>,
) -> Txn {
    changes.into_iter().fold(client.txn(), |txn, change| {
        change.add_to(txn.when(prefix_guard.take().unwrap_or_else(|| change.guard())))
    })
}

pub(super) fn fits_default_size(changes: &[Change]) -> bool {
    changes.iter().map(Change::json_bytes).sum::<usize>() <= TXN_BYTES
}

/// How many keys a command creates, overwrites and deletes.
#[derive(Clone, Copy, Default, Serialize)]
pub(super) struct Totals {
    creates: usize,
    overwrites: usize,
    deletes: usize,
}

impl Totals {
    pub(super) fn of<'a>(changes: impl IntoIterator<Item = &'a Change>) -> Self {
        let mut totals = Self::default();
        for change in changes {
            match (&change.new, change.seen) {
                (None, _) => totals.deletes += 1,
                (Some(_), None) => totals.creates += 1,
                (Some(_), Some(_)) => totals.overwrites += 1,
            }
        }
        totals
    }

    /// Prints a command's last line: `fields` or `text`, followed by the totals.
    pub(super) fn print(
        self,
        output: Output,
        dry_run: bool,
        fields: &impl Serialize,
        text: &str,
    ) -> Result<(), Failure> {
        #[derive(Serialize)]
        struct Summary<'a, T> {
            #[serde(flatten)]
            fields: &'a T,
            #[serde(flatten)]
            totals: Totals,
        }
        let Self { creates, overwrites, deletes } = self;
        show::either(output, &Summary { fields, totals: self }, || {
            if creates + overwrites + deletes == 0 {
                text.to_owned()
            } else if dry_run {
                format!(
                    "{text}; {creates} to create, {overwrites} to overwrite, {deletes} to delete"
                )
            } else {
                format!("{text}; {creates} created, {overwrites} overwritten, {deletes} deleted")
            }
        })
    }
}

#[derive(Default)]
pub(super) struct Plan {
    /// The changes of one step are never split across transactions.
    pub(super) steps: Vec<Vec<Change>>,
    /// Keys that are left alone, and why.
    pub(super) skipped: Vec<(Bytes, String)>,
    /// Each step creates one key, and is skipped if another client creates that key first.
    /// Otherwise a concurrent write stops the command.
    pub(super) only_missing: bool,
    /// Fail if the steps do not fit in one transaction.
    pub(super) is_atomic: bool,
    /// Stops an atomic plan if any key of its prefix was written since it was read.
    pub(super) prefix_guard: Option<Compare>,
}

impl Plan {
    /// Prints the plan and applies it. `retry` tells the user how to finish a partial run.
    pub(super) async fn run(
        mut self,
        common: &Common,
        apply: &Apply,
        retry: &str,
    ) -> Result<(), Failure> {
        for change in self.steps.iter().flatten() {
            print(common.output, change.action(), &change.key, None)?;
            show::bytes(change.detail.as_bytes())?;
        }
        for (key, why) in &self.skipped {
            print(common.output, "skip", key, Some(why))?;
        }
        advice::name_cluster(common)?;
        let (mut revisions, mut committed) = (Vec::new(), Ok(()));
        if !apply.dry_run {
            committed = self
                .commit(&apply.fence.client(common).await?, common.output, retry, &mut revisions)
                .await;
        } else if self.is_atomic && count(&self.steps) > TXN_CHANGES {
            show::aside(&format!(
                "warning: with the default limits, {}",
                self.exceeds_transaction()
            ));
        }
        let own: Revisions = revisions.iter().map(|it| *it..=*it).collect();
        if committed.is_err() {
            return committed.and(advice::offer_undo(common.output, &own));
        }
        let (changes, skipped) = (count(&self.steps), self.skipped.len());
        let summary = json!({
            "changes": changes, "skipped": skipped, "dry_run": apply.dry_run,
            "transactions": revisions.len(), "revision": revisions.last(), "revisions": revisions,
        });
        let text = match revisions[..] {
            [] if apply.dry_run => format!("dry run: {changes} to change, {skipped} skipped"),
            [] => format!("nothing to change, {skipped} skipped"),
            [only] => format!("{changes} changed at revision {only}, {skipped} skipped"),
            _ if own.ranges().len() > 1 => {
                format!("{changes} changed at revisions {own}, {skipped} skipped")
            }
            [first, .., last] => {
                format!("{changes} changed at revisions {first} to {last}, {skipped} skipped")
            }
        };
        Totals::of(self.steps.iter().flatten()).print(
            common.output,
            apply.dry_run,
            &summary,
            &text,
        )?;
        advice::offer_undo(common.output, &own)
    }

    fn exceeds_transaction(&self) -> String {
        format!(
            "{} changes do not fit in one transaction. Raise limits.txn_operations (two for each \
             change) and limits.txn_bytes, or use `apply --typed`, which writes several revisions",
            count(&self.steps)
        )
    }

    /// Appends the revision of each transaction to `revisions`.
    async fn commit(
        &mut self,
        client: &Client,
        output: Output,
        retry: &str,
        revisions: &mut Vec<u64>,
    ) -> Result<(), Failure> {
        let mut next = 0;
        let mut most = usize::MAX;
        let mut retries = 0;
        let mut is_split = false;
        self.move_largest_to_front();
        while next < self.steps.len() {
            let mut bytes = 0;
            let fitting = self.steps[next..].iter().take(most).take_while(|step| {
                bytes += step.iter().map(Change::json_bytes).sum::<usize>();
                bytes <= TXN_BYTES || self.is_atomic
            });
            let end = next + fitting.count().max(1);
            if end < self.steps.len() && !std::mem::replace(&mut is_split, true) {
                show::aside(&format!(
                    "the changes exceed one transaction, so they are not atomic; if interrupted, {retry}"
                ));
            }
            let steps = &self.steps[next..end];
            let txn = transaction(client, steps.iter().flatten(), self.prefix_guard.clone());
            let failure = match txn.commit().await {
                Ok(done) if done.succeeded => {
                    revisions.push(done.revision);
                    next = end;
                    retries = 0;
                    continue;
                }
                Err(error)
                    if self.is_atomic
                        && is_too_large(&error)
                        && !is_about_value(&error, &steps[0][0]) =>
                {
                    let advice = self.exceeds_transaction();
                    return Err(Failure::from(error).more("nothing was changed").more(&advice));
                }
                Err(error) if !self.is_atomic && steps.len() > 1 && is_too_large(&error) => {
                    most = steps.len() / 2;
                    continue;
                }
                Err(error) if is_too_large(&error) => {
                    Failure::from(error).about(&show::text(&steps[0][0].key))
                }
                Ok(_) if self.only_missing && retries < RETRIES => {
                    match existing(client, steps).await {
                        Ok(keys) => {
                            retries = if keys.is_empty() { retries + 1 } else { 0 };
                            self.skip_written(keys, output)?;
                            continue;
                        }
                        Err(error) => Failure::of_read(error),
                    }
                }
                Ok(_) if self.prefix_guard.is_some() => Failure::precondition(
                    "another client changed a key below the prefix meanwhile (`apply --typed` checks \
                     only the keys that it changes)",
                ),
                Ok(_) => {
                    Failure::precondition("another client changed one of these keys meanwhile")
                }
                Err(error) => error.into(),
            };
            let done = count(&self.steps[..next]);
            let total = count(&self.steps);
            return Err(failure
                .more(&format!("{done} of {total} changes are confirmed; to finish, {retry}")));
        }
        Ok(())
    }

    /// If the server rejects a value for its size, it then does so before anything has changed.
    fn move_largest_to_front(&mut self) {
        let size = |at: &usize| {
            let values = self.steps[*at].iter().filter_map(|change| change.new.as_ref());
            values.map(|new| json!(encode(&new.value).0).to_string().len()).max()
        };
        if let Some(largest) = (0..self.steps.len()).rev().max_by_key(size) {
            self.steps[..=largest].rotate_right(1);
        }
    }

    fn skip_written(&mut self, keys: BTreeSet<Bytes>, output: Output) -> Result<(), Failure> {
        const WHY: &str = "another client wrote it meanwhile";
        self.steps.retain(|step| !step.iter().any(|change| keys.contains(&change.key)));
        for key in keys {
            print(output, "skip", &key, Some(WHY))?;
            self.skipped.push((key, WHY.into()));
        }
        Ok(())
    }
}

pub(super) fn print(
    output: Output,
    action: &str,
    key: &[u8],
    reason: Option<&str>,
) -> Result<(), Failure> {
    let (text, key_b64) = encode_key(key);
    let line = json!({"action": action, "key": text, "key_b64": key_b64, "reason": reason});
    let reason = reason.map(|why| format!(" ({why})")).unwrap_or_default();
    show::either(output, &line, || format!("{action} {}{reason}", show::text(key)))
}

/// The keys of `steps` that exist now.
async fn existing(
    client: &Client,
    steps: &[Vec<Change>],
) -> Result<BTreeSet<Bytes>, client::Error> {
    let keys: BTreeSet<_> = steps.iter().flatten().map(|change| &change.key[..]).collect();
    let mut found = BTreeSet::new();
    let Some((first, last)) = keys.first().zip(keys.last()) else { return Ok(found) };
    let mut entries = client.list().range(first, [*last, b"\0"].concat()).keys_only().items();
    while let Some(entry) = entries.next().await? {
        if keys.contains(&entry.key[..]) {
            found.insert(entry.key);
        }
    }
    Ok(found)
}

fn count(steps: &[Vec<Change>]) -> usize {
    steps.iter().map(Vec::len).sum()
}

/// Whether the limit in `error` is lower than the size of this one value.
fn is_about_value(error: &client::Error, change: &Change) -> bool {
    let limit = error.problem().filter(|it| it.status == 413).and_then(|it| it.limit);
    limit.zip(change.new.as_ref()).is_some_and(|(limit, new)| new.size > limit)
}

pub(super) fn is_too_large(error: &client::Error) -> bool {
    error.problem().is_some_and(|it| it.status == 413 || (it.status == 422 && it.limit.is_some()))
}

//! The changes that `revert`, `cp` and `mv` show and then apply. Each is conditional on the
//! revision at which its key was read, so a concurrent write is never overwritten.

use bytes::Bytes;
use clap::Args;
use serde_json::json;

use super::keys::Fence;
use super::{Common, Failure, Output, show};
use api::encoding::{encode, encode_key};
use client::{Client, Cmp, Compare, Entry, Op, Txn};

/// The default of `limits.txn_bytes`. Lower limits are learned from the server's rejections.
const TXN_BYTES: usize = 8 << 20;
/// A generous estimate of a change's JSON without its key, value and content type.
const OVERHEAD: usize = 256;

#[derive(Args, Debug)]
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
}

impl Change {
    pub(super) fn put(new: Entry, current: Option<&Entry>) -> Self {
        Self { key: new.key.clone(), seen: current.map(|it| it.mod_revision), new: Some(new) }
    }

    pub(super) fn delete(current: &Entry) -> Self {
        Self { key: current.key.clone(), seen: Some(current.mod_revision), new: None }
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

    fn add_to(&self, txn: Txn) -> Txn {
        let txn = txn.when(match self.seen {
            Some(revision) => Compare::mod_revision(&self.key, Cmp::Eq, revision),
            None => Compare::exists(&self.key, false),
        });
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

#[derive(Default)]
pub(super) struct Plan {
    /// The changes of one step are never split across transactions.
    pub(super) steps: Vec<Vec<Change>>,
    /// Keys that are left alone, and why.
    pub(super) skipped: Vec<(Bytes, String)>,
}

impl Plan {
    /// Prints the plan and applies it. `retry` tells the user how to finish a partial run.
    pub(super) async fn run(
        &self,
        common: &Common,
        apply: &Apply,
        retry: &str,
    ) -> Result<(), Failure> {
        self.print(common.output)?;
        let mut revisions = Vec::new();
        if !apply.dry_run {
            revisions = self.commit(&apply.fence.client(common)?, retry).await?;
        }
        let (changes, skipped) = (count(&self.steps), self.skipped.len());
        let summary = json!({
            "changes": changes, "skipped": skipped, "dry_run": apply.dry_run,
            "transactions": revisions.len(), "revision": revisions.last(),
        });
        show::either(common.output, &summary, || match revisions[..] {
            [] if apply.dry_run => format!("dry run: {changes} to change, {skipped} skipped"),
            [] => format!("nothing to change, {skipped} skipped"),
            [only] => format!("{changes} changed at revision {only}, {skipped} skipped"),
            [first, .., last] => {
                format!("{changes} changed at revisions {first} to {last}, {skipped} skipped")
            }
        })
    }

    fn print(&self, output: Output) -> Result<(), Failure> {
        let changes = self.steps.iter().flatten().map(|it| (it.action(), &it.key, None));
        let skipped = self.skipped.iter().map(|(key, why)| ("skip", key, Some(why)));
        for (action, key, reason) in changes.chain(skipped) {
            let (text, key_b64) = encode_key(key);
            let line = json!({"action": action, "key": text, "key_b64": key_b64, "reason": reason});
            let reason = reason.map(|why| format!(" ({why})")).unwrap_or_default();
            show::either(output, &line, || format!("{action} {}{reason}", show::text(key)))?;
        }
        Ok(())
    }

    /// Returns the revision of each transaction.
    async fn commit(&self, client: &Client, retry: &str) -> Result<Vec<u64>, Failure> {
        let (mut rest, mut most, mut revisions) = (&self.steps[..], usize::MAX, Vec::new());
        let (total, mut is_split) = (count(rest), false);
        while !rest.is_empty() {
            let mut bytes = 0;
            let fitting = rest.iter().take(most).take_while(|step| {
                bytes += step.iter().map(Change::json_bytes).sum::<usize>();
                bytes <= TXN_BYTES
            });
            let (steps, later) = rest.split_at(fitting.count().max(1));
            if !later.is_empty() && !std::mem::replace(&mut is_split, true) {
                show::aside(&format!(
                    "the changes exceed one transaction, so they are not atomic; if interrupted, {retry}"
                ));
            }
            let txn = steps.iter().flatten().fold(client.txn(), |txn, change| change.add_to(txn));
            let failure = match txn.commit().await {
                Ok(done) if done.succeeded => {
                    revisions.push(done.revision);
                    rest = later;
                    continue;
                }
                Err(error) if steps.len() > 1 && is_too_large(&error) => {
                    most = steps.len() / 2;
                    continue;
                }
                Ok(_) => {
                    Failure::precondition("another client changed one of these keys meanwhile")
                }
                Err(error) => error.into(),
            };
            let done = total - count(rest);
            return Err(failure
                .more(&format!("{done} of {total} changes are confirmed; to finish, {retry}")));
        }
        Ok(revisions)
    }
}

fn count(steps: &[Vec<Change>]) -> usize {
    steps.iter().map(Vec::len).sum()
}

fn is_too_large(error: &client::Error) -> bool {
    error.problem().is_some_and(|it| it.status == 413 || (it.status == 422 && it.limit.is_some()))
}

//! `mmapctl del`.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;

use clap::Args;
use serde_json::json;

use super::fence::Fence;
use super::keys::{explain_revision_zero, no_key_or_folder};
use super::missing_slash::Matches;
use super::past::only;
use super::prefix::key_or_prefix;
use super::{Common, Failure, Output, advice, plan, show};
use client::Client;

/// Delete a key, a prefix or a range.
#[derive(Args, Debug)]
#[group(id = "what", required = true, multiple = true, args = ["key", "prefix", "range", "all"])]
pub struct Del {
    /// The key.
    #[arg(conflicts_with_all = ["range", "all"])]
    key: Option<OsString>,
    /// Delete all keys with this prefix, given before or after the option.
    #[arg(long, num_args = 0..=1, conflicts_with_all = ["range", "all"])]
    #[expect(clippy::option_option, reason = "the option, and its value")]
    prefix: Option<Option<OsString>>,
    /// Delete all keys from START up to, but not including, END.
    #[arg(long, num_args = 2, value_names = ["START", "END"], conflicts_with = "all")]
    range: Option<Vec<OsString>>,
    /// Delete all keys.
    #[arg(long)]
    all: bool,
    /// Delete the key only if it was last modified at this revision.
    #[arg(long, value_name = "N", requires = "key", conflicts_with = "prefix")]
    if_revision: Option<u64>,
    /// List the keys without deleting them.
    #[arg(long, conflicts_with = "if_revision")]
    dry_run: bool,
    #[command(flatten)]
    fence: Fence,
}

/// The keys that the arguments select.
#[derive(Clone, Copy)]
enum Selection<'a> {
    Key(&'a [u8]),
    Prefix(&'a [u8]),
    Range(&'a [u8], &'a [u8]),
    All,
}

impl Del {
    fn selection(&self) -> Result<Selection<'_>, Failure> {
        let prefix = self.prefix.as_ref().map(Option::as_ref);
        match key_or_prefix(self.key.as_ref(), prefix).map_err(Failure::usage)? {
            Some((prefix, true)) if prefix.is_empty() => {
                Err(Failure::usage("the empty prefix matches every key: pass --all to confirm"))
            }
            Some((prefix, true)) => Ok(Selection::Prefix(prefix.as_bytes())),
            Some((key, false)) => Ok(Selection::Key(key.as_bytes())),
            None => Ok(match self.range.as_deref() {
                Some([start, end]) => Selection::Range(start.as_bytes(), end.as_bytes()),
                _ => Selection::All,
            }),
        }
    }

    /// Prints how many keys were deleted.
    pub(super) async fn run(&self, common: &Common) -> Result<(), Failure> {
        let (client, selection) = (self.fence.client(common).await?, self.selection()?);
        if !matches!(selection, Selection::Key(_)) {
            advice::name_cluster(common)?;
        }
        if let Selection::Prefix(prefix) = selection {
            Matches::read(&client, prefix)
                .await?
                .check(prefix, ", or use --range for all of them")?;
        }
        if self.dry_run {
            return preview(&client, selection, common.output).await;
        }
        let done = match selection {
            Selection::Key(key) => {
                let mut delete = client.delete(key);
                if let Some(revision) = self.if_revision {
                    delete = delete.if_revision(revision);
                }
                let hint = "`get -o json` shows a key's mod_revision";
                Some(delete.await.map_err(|it| explain_revision_zero(it, self.if_revision, hint))?)
                    .filter(|done| done.deleted > 0)
                    .ok_or_else(|| no_key_or_folder(key))?
            }
            Selection::Prefix(prefix) => client.delete_prefix(prefix).await?,
            Selection::Range(start, end) => client.delete_range(start, end).await?,
            Selection::All => client.delete_all().await?,
        };
        show::either(common.output, &done, || {
            format!("{} removed, revision {}", done.deleted, done.revision)
        })?;
        // If nothing was deleted, the revision is that of somebody else's write.
        if done.deleted > 0 {
            advice::offer_undo(common.output, &done.revision.into())?;
        } else if let Selection::Prefix(prefix) = selection {
            show::warn_if_wildcard(prefix);
        }
        Ok(())
    }
}

async fn preview(client: &Client, selection: Selection<'_>, output: Output) -> Result<(), Failure> {
    let list = match selection {
        Selection::Key(key) => only(client, key),
        Selection::Prefix(prefix) => client.list().prefix(prefix),
        Selection::Range(start, end) => client.list().range(start, end),
        Selection::All => client.list(),
    };
    let mut entries = list.keys_only().items();
    let mut deletes = 0_u64;
    while !show::gone()
        && let Some(entry) = entries.next().await.map_err(Failure::of_read)?
    {
        plan::print(output, "delete", &entry.key, None)?;
        deletes += 1;
    }
    if let (Selection::Key(key), 0) = (selection, deletes) {
        return Err(no_key_or_folder(key));
    }
    if let (Selection::Prefix(prefix), 0) = (selection, deletes) {
        show::warn_if_wildcard(prefix);
    }
    let summary = json!({"deletes": deletes, "dry_run": true});
    show::either(output, &summary, || format!("dry run: {deletes} to delete"))
}

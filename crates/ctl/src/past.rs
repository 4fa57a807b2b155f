//! The option `--at`, and `mmapctl diff`.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;

use clap::Args;

use super::{Common, Failure, Output, changes, show};
use api::moment;
use client::{Client, Difference, Entry, List};

/// Parses the option `--at` of any command, and prints a warning if the time is in the future.
///
/// # Errors
/// The text is not a time, or is ambiguous.
pub fn parse_at(text: &str) -> Result<u64, String> {
    let (ms, warning) = moment::parse_past(text)?;
    if let Some(warning) = warning {
        show::aside(&format!("warning: {warning}"));
    }
    Ok(ms)
}

/// How many rows are collected before the widths of the columns are set.
const ROWS: usize = 1000;

/// An earlier state of the store.
#[derive(Args, Clone, Copy, Debug)]
#[group(multiple = false)]
pub(super) struct When {
    /// Use the state at this revision; `history` lists the revisions.
    #[arg(long, value_name = "N")]
    pub(super) revision: Option<u64>,
    /// Use the state at this time, such as 14:05, "2026-12-26 14:05" (local), "5 minutes ago" or
    /// Unix seconds.
    #[arg(long, value_name = "TIME", value_parser = parse_at)]
    pub(super) at: Option<u64>,
}

impl When {
    /// The selected revision, if any. The caller must be allowed to read `scope`.
    pub(super) async fn resolve(self, scope: List) -> Result<Option<u64>, Failure> {
        let Some(at) = self.at else { return Ok(self.revision) };
        let page = scope.at_time(moment::utc(at)).keys_only().limit(1).page().await;
        let time = moment::local(at);
        let revision = page.map_err(|error| Failure::of_read(error).about(&time))?.revision;
        show::aside(&format!("{time} is revision {revision}"));
        Ok(Some(revision))
    }

    pub(super) async fn require(self, scope: List) -> Result<u64, Failure> {
        self.resolve(scope).await?.ok_or_else(|| Failure::usage("pass --at TIME or --revision N"))
    }
}

/// A listing of one key.
pub(super) fn only(client: &Client, key: &[u8]) -> List {
    client.list().range(key, [key, b"\0"].concat())
}

/// Show the keys that changed since an earlier time or revision.
#[derive(Args, Debug)]
pub struct Diff {
    /// Compare only keys with this prefix; without it, all keys.
    prefix: Option<OsString>,
    /// Accepted as in `revert`; the argument is always a prefix.
    #[arg(long = "prefix", requires = "prefix")]
    _is_prefix: bool,
    #[command(flatten)]
    when: When,
    /// Compare with this revision instead of the newest.
    #[arg(long, value_name = "N")]
    to: Option<u64>,
}

impl Diff {
    pub(super) async fn run(&self, common: &Common) -> Result<(), Failure> {
        let (client, prefix) =
            (common.client()?, self.prefix.as_deref().unwrap_or_default().as_bytes());
        let from = self.when.require(client.list().prefix(prefix)).await?;
        let mut diff = client.diff(prefix, from, self.to);
        let (mut table, mut rows) =
            (show::Table::new(&["CHANGE", "KEY", "BEFORE", "AFTER", "BY"]), Vec::new());
        while !show::gone()
            && let Some(found) = diff.next_attributed().await.map_err(Failure::of_read)?
        {
            let Difference { from, to } = &found.difference;
            let (change, key) = match (from, to) {
                (Some(_), Some(entry)) => ("changed", &entry.key),
                (None, Some(entry)) => ("created", &entry.key),
                (Some(entry), None) => ("deleted", &entry.key),
                (None, None) => continue,
            };
            let value =
                |side: &Option<Entry>| show::maybe(side.as_ref().map(|it| show::short(&it.value)));
            match common.output {
                Output::Json => show::json(&found)?,
                Output::Raw => show::bytes(&[key, &b"\n"[..]].concat())?,
                Output::Table => {
                    let by = changes::author(found.by.as_deref(), found.reason);
                    rows.push(vec![change.into(), show::text(key), value(from), value(to), by]);
                }
            }
            if rows.len() == ROWS {
                table.rows(&std::mem::take(&mut rows))?;
            }
        }
        if common.output == Output::Table { table.rows(&rows) } else { Ok(()) }
    }
}

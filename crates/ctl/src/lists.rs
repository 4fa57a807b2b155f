//! The commands `ls` and `watch` of `mmapctl`.

use std::ffi::{OsStr, OsString};
use std::io::{self, IsTerminal};
use std::os::unix::ffi::OsStrExt;

use clap::Args;
use serde::Serialize;
use serde_json::{Value, json};

use super::export::{Export, parse_format};
use super::keys::Fresh;
use super::past::When;
use super::prefix::Prefix;
use super::show;
use super::{Common, Failure, Output};
use client::{Change, ChangeKind, Entry, Event, Line};
use formats::Writable;

/// How many rows are collected before the widths of the columns are set.
const ROWS: usize = 1000;

/// List keys.
#[derive(Args, Debug)]
pub struct Ls {
    #[command(flatten)]
    prefix: Prefix,
    /// List keys from START up to, but not including, END.
    #[arg(long, num_args = 2, value_names = ["START", "END"], conflicts_with_all = ["prefix", "prefix_option"])]
    range: Option<Vec<OsString>>,
    /// Group keys by their prefix up to this delimiter, like directories.
    #[arg(short, long, value_name = "TEXT")]
    delimiter: Option<OsString>,
    /// Print the values too.
    #[arg(long)]
    values: bool,
    /// Print at most this many keys.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    limit: Option<u64>,
    /// List the keys in reverse order.
    #[arg(long)]
    reverse: bool,
    /// Print only the number of keys.
    #[arg(long, conflicts_with_all = ["delimiter", "values", "limit", "reverse"])]
    count: bool,
    /// Print the folder PREFIX as a json, yaml or env file that `load` reads back.
    #[arg(
        long,
        value_parser = parse_format,
        conflicts_with_all = ["range", "delimiter", "limit", "reverse", "count"]
    )]
    format: Option<Writable>,
    /// With --format, parse all JSON values, as `mmapctl export` does.
    #[arg(long, requires = "format")]
    typed: bool,
    #[command(flatten)]
    when: When,
    /// The consistency level.
    #[arg(long, value_enum, ignore_case = true, default_value_t)]
    consistency: Fresh,
}

impl Ls {
    /// All keys with a prefix and their values.
    pub(super) fn with_values(prefix: &OsStr, consistency: Fresh, when: When) -> Self {
        Self {
            prefix: Prefix::of(prefix),
            range: None,
            delimiter: None,
            values: true,
            limit: None,
            reverse: false,
            count: false,
            format: None,
            typed: false,
            when,
            consistency,
        }
    }

    async fn list(&self, common: &Common, prefix: Option<&[u8]>) -> Result<client::List, Failure> {
        let mut list = common.client()?.list().consistency(self.consistency.into());
        if let Some(prefix) = prefix {
            list = list.prefix(prefix);
        }
        if let Some([start, end]) = self.range.as_deref() {
            list = list.range(start.as_bytes(), end.as_bytes());
        }
        if let Some(revision) = self.when.resolve(list.clone()).await? {
            list = list.at_revision(revision);
        }
        if let Some(delimiter) = &self.delimiter {
            list = list.delimiter(delimiter.as_bytes());
        }
        if let Some(limit) = self.limit {
            list = list.limit(limit);
        }
        if self.reverse {
            list = list.descending();
        }
        Ok(if self.values { list } else { list.keys_only() })
    }

    /// Prints the keys. Without `--format`, the memory that this needs does not
    /// depend on their number.
    pub(super) async fn run(&self, common: &Common) -> Result<(), Failure> {
        let prefix = self.prefix.get()?.map(OsStr::as_bytes);
        if let Some(format) = self.format {
            let Self { when, consistency, typed, .. } = *self;
            let export = Export { prefix: self.prefix.clone(), format, when, consistency, typed };
            return export.run(common).await;
        }
        let list = self.list(common, prefix).await?;
        if self.count {
            let count = list.count().await.map_err(Failure::of_read)?;
            if count == 0 {
                show::warn_if_wildcard(prefix.unwrap_or_default());
            }
            return show::either(common.output, &json!({"count": count}), || count.to_string());
        }
        let mut lines = list.lines().await.map_err(Failure::of_read)?;
        let mut head = vec!["KEY", "REVISION", "VERSION", "SIZE", "TTL"];
        head.extend(self.values.then_some("VALUE"));
        let (mut table, mut rows) = (show::Table::new(&head), Vec::new());
        let mut is_empty = true;
        while let Some(line) = lines.next().await.map_err(Failure::of_read)? {
            is_empty &= matches!(line, Line::End { .. });
            match (common.output, line) {
                (_, Line::End { .. }) => {}
                (Output::Json, Line::Entry(entry)) => show::json(&entry)?,
                (Output::Json, Line::Prefix(prefix)) => {
                    show::json(&json!({"prefix": show::text(&prefix)}))?;
                }
                (Output::Raw, Line::Entry(entry)) => {
                    show::bytes(&[&entry.key, &b"\n"[..]].concat())?
                }
                (Output::Raw, Line::Prefix(prefix)) => {
                    show::bytes(&[&prefix, &b"\n"[..]].concat())?;
                }
                (Output::Table, Line::Entry(entry)) => rows.push(self.row(&entry)),
                (Output::Table, Line::Prefix(prefix)) => rows.push(vec![show::text(&prefix)]),
            }
            if rows.len() == ROWS {
                table.rows(&rows)?;
                rows.clear();
            }
            if show::gone() {
                return Ok(());
            }
        }
        if is_empty {
            show::warn_if_wildcard(prefix.unwrap_or_default());
        }
        if common.output == Output::Table {
            table.rows(&rows)?;
        }
        Ok(())
    }

    fn row(&self, entry: &Entry) -> Vec<String> {
        let mut row = vec![
            show::text(&entry.key),
            entry.mod_revision.to_string(),
            entry.version.to_string(),
            show::size(entry.size),
            show::duration(entry.ttl),
        ];
        row.extend(self.values.then(|| show::short(&entry.value)));
        row
    }
}

/// Print changes as they happen.
#[derive(Args, Debug)]
pub struct Watch {
    /// Watch keys with these prefixes; by default all keys.
    prefix: Vec<OsString>,
    /// The same as an argument; repeat it for more prefixes.
    #[arg(long = "prefix", value_name = "PREFIX", num_args = 0..=1)]
    prefix_option: Option<Vec<OsString>>,
    /// Watch this key; repeat it for more keys.
    #[arg(long)]
    key: Vec<OsString>,
    /// Start with the change after this revision; by default with the next change.
    #[arg(long, value_name = "REVISION")]
    after: Option<u64>,
    /// Include the previous values; only -o json prints them.
    #[arg(long)]
    prev: bool,
    /// Append "(by NAME)" to each change, as on a terminal; -o json always has the author, and -o raw
    /// never.
    #[arg(long)]
    show_author: bool,
    /// Exit after this many revisions.
    #[arg(short = 'n', long, value_name = "N")]
    count: Option<u64>,
}

impl Watch {
    /// Prints changes as they arrive. If a node fails, the watch continues on another one.
    pub(super) async fn run(&self, common: &Common) -> Result<(), Failure> {
        if self.prefix.is_empty() && self.prefix_option.as_ref().is_some_and(Vec::is_empty) {
            return Err(Failure::usage("--prefix requires a value"));
        }
        let mut watch = common.client()?.watch();
        for prefix in self.prefix.iter().chain(self.prefix_option.iter().flatten()) {
            show::warn_if_final_wildcard(prefix.as_bytes());
            watch = watch.prefix(prefix.as_bytes());
        }
        for key in &self.key {
            watch = watch.key(key.as_bytes());
        }
        if self.prev {
            watch = watch.with_prev();
        }
        if let Some(revision) = self.after {
            watch = watch.after(revision);
        }
        let mut watch = watch.start().await.map_err(Failure::of_read)?;
        // A script would take the author for a part of the value.
        let show_author = self.show_author || io::stdout().is_terminal();
        let mut seen = 0;
        while self.count.is_none_or(|count| seen < count) && !show::gone() {
            let event = watch.next().await.map_err(Failure::of_read)?;
            if event.changes.is_empty() {
                continue;
            }
            seen += 1;
            match common.output {
                Output::Json => show::json(&with_authors(&event, watch.by()))?,
                Output::Raw => {
                    for change in &event.changes {
                        show::bytes(&[&change.value, &b"\n"[..]].concat())?;
                    }
                }
                Output::Table => {
                    for (change, by) in event.changes.iter().zip(watch.by()) {
                        let by = by.as_ref().filter(|_| show_author);
                        let by = by.map(|by| format!(" (by {})", show::text(by.as_bytes())));
                        show::line(&(said(change) + &by.unwrap_or_default()))?;
                    }
                }
            }
        }
        Ok(())
    }
}

fn with_authors(event: &Event, by: &[Option<String>]) -> impl Serialize {
    #[derive(Serialize)]
    struct Json {
        revision: u64,
        changes: Vec<Value>,
    }
    let with_author = |(change, by): (&Change, &Option<String>)| {
        let mut object = json!(change);
        if let Some(by) = by {
            object["by"] = by.as_str().into();
        }
        object
    };
    Json {
        revision: event.revision,
        changes: event.changes.iter().zip(by).map(with_author).collect(),
    }
}

fn said(change: &Change) -> String {
    let (revision, key) = (change.revision, show::text(&change.key));
    let (on, off) = if show::colour() { ("\x1b[1m", "\x1b[0m") } else { ("", "") };
    match change.kind {
        ChangeKind::Put => format!("{revision} put {on}{key}{off} {}", show::short(&change.value)),
        ChangeKind::Delete => format!("{revision} delete {on}{key}{off}"),
    }
}

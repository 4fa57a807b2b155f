//! `mmapctl du` and `mmapctl top`: what takes up space, and who sends requests.

use std::ffi::OsString;
use std::io::{IsTerminal as _, stdout};
use std::os::unix::ffi::OsStrExt as _;
use std::time::Duration;

use clap::Args;

use super::prefix::Prefix;
use super::{Common, Failure, Output, show};
use client::{TopOrder, TopRow};

const REFRESH: Duration = Duration::from_secs(2);
const CLEAR_SCREEN: &[u8] = b"\x1b[H\x1b[J";

#[derive(Args, Debug)]
pub struct Du {
    #[command(flatten)]
    prefix: Prefix,
    /// The separator between folders.
    #[arg(short, long, default_value = "/")]
    delimiter: OsString,
    /// Show this many folders, up to 1000.
    #[arg(long, value_name = "N", default_value_t = 100)]
    limit: u64,
}

impl Du {
    pub(super) async fn run(self, common: &Common) -> Result<(), Failure> {
        let (client, prefix) = (common.client()?, self.prefix.get()?.unwrap_or_default());
        let report = client.usage(prefix.as_bytes(), self.delimiter.as_bytes(), self.limit).await;
        let report = report.map_err(Failure::of_read)?;
        if report.keys == 0 {
            show::warn_if_wildcard(prefix.as_bytes());
        }
        if common.output == Output::Json {
            return show::json(&report);
        }
        let row = |bytes, keys: u64, name| vec![show::size(bytes), keys.to_string(), name];
        let folders = report.folders.iter().map(|it| {
            row(it.bytes, it.keys, show_prefix(it.prefix.as_deref(), it.prefix_b64.as_deref()))
        });
        let total = if report.more { "total, including smaller folders" } else { "total" };
        let rows: Vec<_> = folders.chain([row(report.bytes, report.keys, total.into())]).collect();
        show::table(&["SIZE", "KEYS", "PREFIX"], &rows)
    }
}

#[derive(Args, Debug)]
pub struct Top {
    /// Sort by requests, bytes, watches or rejections.
    #[arg(long, value_name = "COLUMN", default_value = "requests")]
    sort: TopOrder,
    /// Show this many callers and prefixes, up to 1000.
    #[arg(long, value_name = "N", default_value_t = 10)]
    limit: u64,
    /// Print one report and exit, as when the output is not a terminal.
    #[arg(long)]
    once: bool,
}

impl Top {
    pub(super) async fn run(self, common: &Common) -> Result<(), Failure> {
        let (client, is_live) = (common.client()?, !self.once && stdout().is_terminal());
        loop {
            let report = client.top(self.sort, self.limit).await.map_err(Failure::of_read)?;
            if common.output == Output::Json {
                return show::json(&report);
            }
            if is_live {
                show::bytes(CLEAR_SCREEN)?;
            }
            table("CALLER", &report.callers)?;
            show::line("")?;
            table("PREFIX", &report.prefixes)?;
            for id in report.missing {
                show::aside(&format!("node {id} returned no statistics; its requests are missing"));
            }
            if !is_live || show::gone() {
                return Ok(());
            }
            tokio::time::sleep(REFRESH).await;
        }
    }
}

#[expect(clippy::cast_possible_truncation, reason = "fractions of a byte are not shown")]
fn table(title: &str, rows: &[TopRow]) -> Result<(), Failure> {
    let cells = |row: &TopRow| {
        vec![
            if row.name.is_empty() {
                "(no folder)".into()
            } else {
                show::text(row.name.as_bytes())
            },
            format!("{:.1}", row.requests),
            show::size(row.bytes as u64),
            row.watches.to_string(),
            format!("{:.1}", row.rejections),
        ]
    };
    let rows: Vec<_> = rows.iter().map(cells).collect();
    show::table(&[title, "REQUESTS/S", "BYTES/S", "WATCHES", "REJECTIONS/S"], &rows)
}

/// Formats the field pair `prefix` and `prefix_b64` for a table.
pub(super) fn show_prefix(text: Option<&str>, base64: Option<&str>) -> String {
    match text {
        Some("") => "\"\"".into(),
        Some(text) => show::text(text.as_bytes()),
        None => format!("{} (base64)", show::text(base64.unwrap_or_default().as_bytes())),
    }
}

//! The options `--at` and `--revision`.

use clap::Args;

use super::{Failure, show};
use api::moment;
use client::{Client, List};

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
        self.resolve(scope).await?.ok_or_else(Self::missing)
    }

    /// The error of a command that needs one of the options.
    pub(super) fn missing() -> Failure {
        Failure::usage("pass --at TIME or --revision N")
    }
}

/// A listing of one key.
pub(super) fn only(client: &Client, key: &[u8]) -> List {
    client.list().range(key, [key, b"\0"].concat())
}

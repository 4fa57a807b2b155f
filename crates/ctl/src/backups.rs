//! `mmapctl backups`: the status of continuous backups.

mod manage;
mod verify;

use std::time::Duration;

use clap::{Args, Subcommand};
use serde::Serialize;

use super::{ArchiveReader, Common, Failure, Output, show};
use client::{ArchiveRelation, BackupsBody, Client, ClusterArchive};

/// Show the status of continuous backups, and what they can restore.
#[derive(Args, Debug)]
pub struct Backups {
    /// List this archive directly, without a running cluster or a private key.
    #[arg(long, value_name = "URL")]
    from: Option<String>,
    #[command(subcommand)]
    action: Option<Action>,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Test a destination from every voter, then back up to it continuously. Waits for the first full backup.
    Enable(manage::Enable),
    /// End continuous backups. The archive stays as it is.
    Disable,
    /// Upload a full backup to the archive, and wait for it.
    Now,
    /// Restore a point into a temporary directory on this machine, and check the result.
    Verify(verify::Verify),
}

impl Backups {
    pub(super) fn asks_a_cluster(&self) -> bool {
        let is_direct = matches!(&self.action, Some(Action::Verify(it)) if !it.asks_a_cluster());
        self.from.is_none() && !is_direct
    }

    pub(super) async fn run(
        &self,
        common: &Common,
        reader: &dyn ArchiveReader,
    ) -> Result<(), Failure> {
        match &self.action {
            Some(Action::Verify(verify)) => {
                return verify.run(common, reader, self.from.as_deref()).await;
            }
            Some(_) if self.from.is_some() => {
                return Err(Failure::usage("--from only lists or verifies an archive"));
            }
            Some(Action::Enable(enable)) => return enable.run(common).await,
            Some(Action::Disable) => return manage::disable(common).await,
            Some(Action::Now) => return manage::now(common).await,
            None => {}
        }
        if let Some(url) = &self.from {
            let archives = reader.describe(url).await?;
            return archives.iter().try_for_each(|it| print(common.output, it));
        }
        let client = common.client()?;
        let status = client.backups().await.map_err(Failure::of_read)?;
        let other_archives =
            if status.url.is_some() { other_archives(&client).await } else { Vec::new() };
        if common.output == Output::Json {
            show::json(&StatusWithArchives { status: &status, other_archives })?;
        } else {
            print(common.output, &status)?;
            other_archives.iter().try_for_each(print_other)?;
        }
        match (status.url, status.error) {
            (None, None) => Err(Failure::other(
                "continuous backups are disabled: run `mmapctl backups enable URL`",
            )),
            (_, Some(why)) => {
                Err(Failure::other(format!("backups are failing: {}", show::text(why.as_bytes()))))
            }
            (Some(_), None) => Ok(()),
        }
    }
}

#[derive(Serialize)]
struct StatusWithArchives<'a> {
    #[serde(flatten)]
    status: &'a BackupsBody,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    other_archives: Vec<ClusterArchive>,
}

/// The status is useful without them, so a failure is ignored.
async fn other_archives(client: &Client) -> Vec<ClusterArchive> {
    let all = client.archives().await.unwrap_or_default().archives;
    all.into_iter().filter(|it| it.relation != ArchiveRelation::Own).collect()
}

fn print_other(archive: &ClusterArchive) -> Result<(), Failure> {
    let label = match archive.relation {
        ArchiveRelation::Predecessor => "predecessor",
        ArchiveRelation::Successor => "successor",
        ArchiveRelation::Other if archive.sibling => "sibling",
        ArchiveRelation::Own | ArchiveRelation::Other | _ => "other",
    };
    let name = archive.name.as_ref().filter(|it| !it.is_empty());
    let name = name.map(|it| format!(", named {it}")).unwrap_or_default();
    let note = if archive.has_backup { "" } else { ", no full backup" };
    row(label, &format!("{}{name}, up to revision {}{note}", archive.url, archive.last_revision))
}

fn row(name: &str, text: &str) -> Result<(), Failure> {
    show::line(&format!("{name:<12}{}", show::text(text.as_bytes())))
}

fn print(output: Output, status: &BackupsBody) -> Result<(), Failure> {
    if output == Output::Json {
        return show::json(status);
    }
    let Some(url) = &status.url else { return Ok(()) };
    row("archive", url)?;
    status.endpoint.iter().try_for_each(|endpoint| row("endpoint", endpoint))?;
    status.encrypt_to.iter().try_for_each(|key| row("encrypt to", key))?;
    let mut previous = None;
    for range in &status.ranges {
        if let Some(end) = previous.replace(&range.to) {
            row("gap", &format!("{end} to {}", range.from))?;
        }
        let revisions = format!("revisions {} to {}", range.from_revision, range.to_revision);
        row("restorable", &format!("{} to {}, {revisions}", range.from, range.to))?;
    }
    if previous.is_none() {
        row("restorable", if status.error.is_some() { "nothing" } else { "nothing yet" })?;
    }
    if let Some(shared) = status.fork_revision {
        row("fork", &format!("after revision {shared}: two clusters wrote different histories"))?;
    }
    for full in &status.full {
        let (size, note) =
            (show::size(full.bytes), if full.encrypted { ", encrypted" } else { "" });
        row("full", &format!("{}, revision {}, {size}{note}", full.at, full.revision))?;
    }
    row("log", &show::size(status.log_bytes))?;
    status.corrupt.iter().try_for_each(|name| row("corrupt", name))?;
    let Some(lag_ms) = status.lag_ms else { return Ok(()) };
    row("lag", &api::show_duration(Duration::from_millis(lag_ms)))?;
    row("checked", status.checked_at.as_deref().unwrap_or("not yet"))?;
    status.warning.iter().try_for_each(|warning| row("warning", warning))?;
    match &status.verified {
        Some(it) if it.hash_only => {
            row("verified", &format!("{} (hashes only: nodes cannot decrypt)", it.at))
        }
        Some(it) => row("verified", &it.at),
        None => row("verified", "not yet"),
    }
}

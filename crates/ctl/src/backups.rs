//! `mmapctl backups`, and reading keys from an archive on this machine.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use clap::Args;

use super::past::When;
use super::{Common, Failure, Output, show};
use api::moment;
use archive::{Archive, Destination, Target};
use client::{BackupsBody, Entry};
use state::{Item, KeyRange, Range};

/// Show the status of continuous backups, and what they can restore.
#[derive(Args, Debug)]
pub struct Backups {
    /// List this archive directly, without a running cluster or a private key.
    #[arg(long, value_name = "URL")]
    from: Option<String>,
}

impl Backups {
    pub(super) fn asks_a_cluster(&self) -> bool {
        self.from.is_none()
    }

    pub(super) async fn run(&self, common: &Common) -> Result<(), Failure> {
        if let Some(url) = &self.from {
            let archives = access(url, Archive::all).await?;
            return archives.iter().try_for_each(|it| print(common.output, &it.describe()));
        }
        let status = common.client()?.backups().await.map_err(Failure::of_read)?;
        print(common.output, &status)?;
        match (status.url, status.error) {
            (None, _) => Err(Failure::other("continuous backups are disabled: set backup.url")),
            (_, Some(why)) => {
                Err(Failure::other(format!("backups are failing: {}", show::text(why.as_bytes()))))
            }
            (Some(_), None) => Ok(()),
        }
    }
}

fn print(output: Output, status: &BackupsBody) -> Result<(), Failure> {
    if output == Output::Json {
        return show::json(status);
    }
    let Some(url) = &status.url else { return Ok(()) };
    let row =
        |name: &str, text: &str| show::line(&format!("{name:<12}{}", show::text(text.as_bytes())));
    row("archive", url)?;
    let mut previous = None;
    for range in &status.ranges {
        if let Some(end) = previous.replace(&range.to) {
            row("gap", &format!("{end} to {}", range.from))?;
        }
        let revisions = format!("revisions {} to {}", range.from_revision, range.to_revision);
        row("restorable", &format!("{} to {}, {revisions}", range.from, range.to))?;
    }
    if previous.is_none() {
        row("restorable", "nothing yet")?;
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
    match &status.verified {
        Some(it) if it.hash_only => {
            row("verified", &format!("{} (hashes only: nodes cannot decrypt)", it.at))
        }
        Some(it) => row("verified", &it.at),
        None => row("verified", "not yet"),
    }
}

async fn access<T: Send + 'static>(
    url: &str,
    read: impl FnOnce(Destination) -> Result<T, archive::Error> + Send + 'static,
) -> Result<T, Failure> {
    use archive::Error::{Config, Corrupt, Local, NotCovered, Unavailable};
    let destination = Destination::new(url, &Default::default());
    let done = tokio::task::spawn_blocking(|| read(destination?)).await;
    done.map_err(|error| Failure::other(error.to_string()))?.map_err(|error| match error {
        Config(why) => Failure::usage(why),
        Unavailable(why) => Failure::unavailable(why),
        Corrupt { .. } | Local(_) | NotCovered(_) => Failure::other(error.to_string()),
    })
}

/// The revision that `when` selects in an archive, and the keys of `range` at that revision.
pub(super) async fn read_keys(
    url: &str,
    identity: Option<PathBuf>,
    when: When,
    range: KeyRange,
) -> Result<(u64, BTreeMap<Bytes, Entry>), Failure> {
    if let Some(identity) = &identity {
        show::warn_if_exposed(identity);
    }
    let (point, mut keys) = access(url, move |destination| {
        let bar =
            show::progress(Some(0), "{msg} {wide_bar} {percent}%", "reading the archive".into());
        let report = |progress| show::archive_progress(&bar, progress);
        let archive = Archive::open(destination, identity.as_deref())?;
        let found = archive.inspect(Target::new(when.revision, when.at), &report, |view| {
            let mut keys = BTreeMap::new();
            view.scan(&Range::of(&range), |item| {
                let entry = entry(&item, view.time_ms());
                keys.insert(entry.key.clone(), entry);
                true
            })?;
            Ok(keys)
        });
        bar.finish_and_clear();
        found
    })
    .await?;
    let time = when.at.map(|at| format!(" for {}", moment::local(at))).unwrap_or_default();
    show::aside(&format!("read {point} from the archive{time}"));
    for entry in keys.values_mut() {
        entry.ttl = entry.ttl.map(|ttl| ttl.saturating_sub(point.age()));
    }
    Ok((point.index, keys))
}

fn entry(Item { key, record }: &Item<'_>, time_ms: u64) -> Entry {
    let content_type = Some(record.content_type).filter(|it| !it.is_empty());
    let left = Duration::from_millis(record.expiry_ms.saturating_sub(time_ms));
    Entry {
        key: Bytes::copy_from_slice(key),
        value: Bytes::copy_from_slice(record.value),
        content_type: content_type.unwrap_or("application/octet-stream").to_owned(),
        size: record.value.len() as u64,
        create_revision: record.create_revision,
        mod_revision: record.mod_revision,
        version: record.version,
        lease: Some(record.lease).filter(|id| *id != 0),
        ttl: (record.expiry_ms != 0).then_some(left),
    }
}

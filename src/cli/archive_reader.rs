//! Reads archives of continuous backups on this machine, for `backups --from` and `revert --from`.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use indicatif::ProgressBar;

use api::moment;
use archive::{Archive, Destination, Progress, Target};
use client::{BackupsBody, Entry};
use ctl::{ArchiveQuery, ArchiveReader, ArchivedKeys, Failure, Running, show};
use state::{Item, Range};

/// Reads an archive in this process, without a cluster.
pub(super) struct DirectReader;

impl ArchiveReader for DirectReader {
    fn describe<'a>(&self, url: &'a str) -> Running<'a, Vec<BackupsBody>> {
        Box::pin(async move {
            let archives = access(url, Archive::all).await?;
            Ok(archives.iter().map(Archive::describe).collect())
        })
    }

    fn read_keys<'a>(&self, url: &'a str, query: ArchiveQuery) -> Running<'a, ArchivedKeys> {
        Box::pin(read_keys(url, query))
    }
}

async fn access<T: Send + 'static>(
    url: &str,
    read: impl FnOnce(Destination) -> Result<T, archive::Error> + Send + 'static,
) -> Result<T, Failure> {
    use archive::Error::{Config, Corrupt, Denied, Local, NotCovered, Unavailable};
    let destination = Destination::from_environment(url).inspect(|_| warn_if_mistyped(url));
    let done = tokio::task::spawn_blocking(|| read(destination?)).await;
    done.map_err(|error| Failure::other(error.to_string()))?.map_err(|error| match error {
        Config(why) => Failure::usage(why),
        Unavailable(why) | Denied(why) => Failure::unavailable(why),
        Corrupt { .. } | Local(_) | NotCovered(_) => Failure::other(error.to_string()),
    })
}

pub(super) fn warn_if_mistyped(url: &str) {
    if let Some(warning) = Destination::warning(url) {
        show::aside(&format!("warning: {warning}"));
    }
}

async fn read_keys(url: &str, query: ArchiveQuery) -> Result<ArchivedKeys, Failure> {
    let ArchiveQuery { identity, revision, at, range } = query;
    if let Some(identity) = &identity {
        show::warn_if_exposed(identity);
    }
    let (point, mut keys) = access(url, move |destination| {
        let bar =
            show::progress(Some(0), "{msg} {wide_bar} {percent}%", "reading the archive".into());
        let report = |progress| show_progress(&bar, progress);
        let archive = Archive::open(destination, identity.as_deref())?;
        let found = archive.inspect(Target::new(revision, at), &report, |view| {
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
    let time = at.map(|at| format!(" for {}", moment::local(at))).unwrap_or_default();
    show::aside(&format!("read {point} from the archive{time}"));
    for entry in keys.values_mut() {
        entry.ttl = entry.ttl.map(|ttl| ttl.saturating_sub(point.age()));
    }
    Ok(ArchivedKeys { revision: point.index, keys })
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

/// Shows the progress of reading an archive.
pub(super) fn show_progress(bar: &ProgressBar, progress: Progress) {
    match progress {
        Progress::Started(bytes) => {
            bar.reset();
            bar.set_length(bytes);
        }
        Progress::Read(bytes) => bar.inc(bytes),
        Progress::Warning(text) => bar.suspend(|| show::aside(&format!("warning: {text}"))),
    }
}

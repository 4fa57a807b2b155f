//! Reads archives of continuous backups on this machine, for `backups verify` and the commands that
//! take `--from`.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs::Permissions;
use std::ops::ControlFlow;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use indicatif::ProgressBar;
use tokio::sync::mpsc;

use api::moment;
use archive::{Archive, Destination, Error, Fault, Progress, Reached, Replayed, Selector, Target};
use client::{BackupsBody, Entry};
use ctl::signals::{Signals, apart};
use ctl::{
    ArchiveQuery, ArchiveReader, ArchivedChange, ArchivedKeys, ArchivedPeriod, ArchivedVersion,
    ChangeVisitor, Failure, Running, VerifiedPoint, VerifyQuery, show,
};
use replica::node::offline::check_database;
use state::{Change, Item, OwnedRecord, Range};

/// Reads an archive in this process, without a cluster.
pub(crate) struct DirectReader;

impl ArchiveReader for DirectReader {
    fn describe<'a>(&self, url: &'a str) -> Running<'a, Vec<BackupsBody>> {
        Box::pin(async move {
            let destination = destination(url)?;
            let describe = || {
                let report = |progress| show_progress(&ProgressBar::hidden(), progress);
                Archive::all(destination, &report)?.iter().map(Archive::describe).collect()
            };
            apart::<Result<_, Error>>(describe).await?.map_err(failure)
        })
    }

    fn read_keys<'a>(&self, url: &'a str, query: ArchiveQuery) -> Running<'a, ArchivedKeys> {
        Box::pin(read_keys(url, query))
    }

    fn read_changes<'a>(
        &self,
        url: &'a str,
        query: ArchiveQuery,
        to: Option<u64>,
        visit: ChangeVisitor<'a>,
    ) -> Running<'a, ArchivedPeriod> {
        Box::pin(read_changes(url, query, to, visit))
    }

    fn verify<'a>(&self, url: &'a str, query: VerifyQuery) -> Running<'a, VerifiedPoint> {
        Box::pin(verify(url, query))
    }
}

fn destination(url: &str) -> Result<Destination, Failure> {
    Destination::from_environment(url).inspect(|_| warn_if_mistyped(url)).map_err(failure)
}

fn failure(error: impl Into<Error>) -> Failure {
    let error: Error = error.into();
    let why = error.to_string();
    match error {
        Error::Fault(fault) | Error::Gap { fault, .. } => match fault {
            Fault::Config(_) => Failure::usage(why),
            Fault::Unavailable(_) | Fault::Denied(_) | Fault::Interrupted => {
                Failure::unavailable(why)
            }
            Fault::Missing(_) | Fault::Corrupt { .. } => Failure::other(why),
        },
        Error::Local(_) | Error::NotCovered { .. } => Failure::other(error.explain(Selector::Flag)),
    }
}

/// Calls `read` with the archive and a path for a temporary database, which is then removed, also
/// after a signal. Also returns the warnings that were printed.
async fn with_archive<T: Send + 'static>(
    destination: Destination,
    identity: Option<PathBuf>,
    target: Target,
    read: impl FnOnce(&Archive<'_>, &Path) -> Result<T, Error> + Send + 'static,
) -> Result<(T, Vec<String>), Failure> {
    if let Some(identity) = &identity {
        show::warn_if_exposed(identity);
    }
    let mut signals = Signals::new()?;
    let private = Permissions::from_mode(0o700);
    let scratch = tempfile::Builder::new().prefix("mmapd-").permissions(private).tempdir();
    let scratch = scratch.map_err(|why| {
        Failure::other(format!("cannot create a temporary directory: {why}; set TMPDIR"))
    })?;
    let file = scratch.path().join("db");
    let work = move || {
        let bar =
            show::progress(Some(0), "{msg} {wide_bar} {percent}%", "reading the archive".into());
        let warnings = RefCell::new(Vec::new());
        let report = |progress| {
            if let Progress::Warning(text) = &progress {
                warnings.borrow_mut().push(text.clone());
            }
            show_progress(&bar, progress);
        };
        let archive = Archive::open(destination, identity.as_deref(), target, &report)
            .map(|archive| archive.with_memory(crate::server::memory::automatic_limit()));
        let found = archive.and_then(|archive| read(&archive, &file));
        bar.finish_and_clear();
        found.map(|found| (found, warnings.take()))
    };
    let found = tokio::select! {
        found = apart(work) => found?,
        _ = signals.next() => return Err(Failure::other("interrupted while reading the archive")),
    };
    signals.exit_on_next();
    found.map_err(failure)
}

pub(crate) fn warn_if_mistyped(url: &str) {
    if let Some(warning) = Destination::warning(url) {
        show::aside(&format!("warning: {warning}"));
    }
}

/// Says how `--at` was understood, before anything can fail.
fn show_time(at: Option<u64>) {
    if let Some(at) = at {
        show::aside(&format!("reading the state at {}", moment::local(at)));
    }
}

async fn read_keys(url: &str, query: ArchiveQuery) -> Result<ArchivedKeys, Failure> {
    let ArchiveQuery { identity, revision, at, range } = query;
    show_time(at);
    let destination = destination(url)?;
    let target = Target::new(revision, at);
    let read = with_archive(destination, identity, target, move |archive, file| {
        archive.at(target)?.inspect(file, target, |view| {
            let mut keys = BTreeMap::new();
            view.scan(&Range::of(&range), |item| {
                let entry = entry(&item, view.time_ms());
                keys.insert(entry.key.clone(), entry);
                true
            })?;
            let last =
                view.revisions(&range, (view.revision().saturating_sub(1), u64::MAX), true, 1)?;
            let deletions = last.iter().filter(|it| Some(it.revision) == revision);
            Ok((keys, deletions.map(|it| it.deletes).sum()))
        })
    });
    let ((Reached { point, .. }, (mut keys, deletes)), _) = read.await?;
    show::aside(&format!("read {point} from the archive"));
    for entry in keys.values_mut() {
        entry.ttl = entry.ttl.map(|ttl| ttl.saturating_sub(point.age()));
    }
    Ok(ArchivedKeys { revision: point.index, keys, deletes })
}

async fn read_changes(
    url: &str,
    query: ArchiveQuery,
    to: Option<u64>,
    visit: ChangeVisitor<'_>,
) -> Result<ArchivedPeriod, Failure> {
    let ArchiveQuery { identity, revision, at, range } = query;
    show_time(at);
    let (sender, mut receiver) = mpsc::channel(1);
    let target = Target::new(revision, at);
    let replay = with_archive(destination(url)?, identity, target, move |archive, file| {
        let mut send = |changes, now_ms| match sender.blocking_send((changes, now_ms)) {
            Ok(()) => ControlFlow::Continue(()),
            Err(_) => ControlFlow::Break(()),
        };
        match target {
            Target::Latest => archive.all_changes(file, &range, to, &mut send),
            from @ (Target::Revision(_) | Target::Time(_)) => {
                archive.changes(file, &range, from, to, &mut send).map(|only| vec![only])
            }
        }
    });
    // Dropping the receiver ends the replay.
    let receive = async move {
        while let Some((changes, now_ms)) = receiver.recv().await {
            for change in changes {
                if visit(archived_change(change, now_ms)).is_break() {
                    return Ok(());
                }
            }
        }
        Ok(())
    };
    let ((parts, _), ()) = tokio::try_join!(replay, receive)?;
    let mut earlier = parts.into_iter().map(period).collect::<Result<Vec<_>, _>>()?;
    let last = earlier.pop().expect("a replay has at least one part");
    Ok(ArchivedPeriod { earlier, ..last })
}

fn period(Replayed { cluster, from, to }: Replayed) -> Result<ArchivedPeriod, Failure> {
    Ok(ArchivedPeriod {
        cluster: cluster.to_string().parse()?,
        from: from.index,
        from_ms: from.time_ms,
        to: to.index,
        to_ms: to.time_ms,
        earlier: Vec::new(),
    })
}

fn archived_change(change: Change, now_ms: u64) -> ArchivedChange {
    let Change { revision, reason, by, wall_ms, key, record, prev, .. } = change;
    let version = |record: OwnedRecord| ArchivedVersion {
        entry: entry(&Item { key: &key, record: record.as_record() }, now_ms),
        time_ms: record.wall_ms,
    };
    let reason = rest::reason_json(reason);
    let (before, after) = (prev.map(version), record.map(version));
    ArchivedChange { revision, time_ms: wall_ms, reason, by, key, before, after }
}

async fn verify(url: &str, query: VerifyQuery) -> Result<VerifiedPoint, Failure> {
    let VerifyQuery { identity, revision, at, endpoint, region } = query;
    show_time(at);
    let mut settings = Destination::settings_in_environment().map_err(failure)?;
    let service = match (url.trim().split_once("://"), endpoint) {
        (Some(("s3", _)), endpoint) => {
            Some(complete_settings(&mut settings, endpoint, region, &|it| std::env::var(it).ok()))
        }
        // Unlike a signature for S3, a token can be reused by whoever receives it.
        (Some(("az" | "gs", _)), Some(reported)) if settings.endpoint.trim().is_empty() => {
            return Err(Failure::usage(format!(
                "the cluster reports the endpoint {}; to send your credentials there, set \
                 MMAPD_BACKUP__ENDPOINT to it",
                show::text(reported.as_bytes())
            )));
        }
        _ => None,
    };
    let destination = Destination::new(url, &settings).map_err(failure)?;
    warn_if_mistyped(url);
    if let Some(service) = service {
        // The operator's keys will sign requests to it.
        show::aside(&format!("using {}", show::text(service.as_bytes())));
    }
    let target = Target::new(revision, at);
    let check = with_archive(destination, identity, target, move |archive, file| {
        let archive = archive.at(target)?;
        let (reached, keys) = archive.inspect(file, target, |it| Ok(it.keys()))?;
        Ok((archive.url().to_owned(), reached, keys, check_database(file)?))
    });
    let ((url, Reached { point, full, is_latest }, keys, findings), warnings) = check.await?;
    if let Some(finding) = findings.list.first() {
        let why = finding.why_without_keys();
        return Err(Failure::other(format!("{point} is corrupt: {}: {why}", finding.what)));
    }
    Ok(VerifiedPoint {
        url,
        revision: point.index,
        time_ms: point.time_ms,
        age: point.age(),
        is_latest,
        keys,
        full_revision: full,
        warnings,
    })
}

/// Uses the `endpoint` and `region` that a cluster reports where neither `settings` nor `env` has
/// one. Returns a description of the resulting endpoint.
fn complete_settings(
    settings: &mut settings::Backup,
    endpoint: Option<String>,
    region: Option<String>,
    env: &dyn Fn(&str) -> Option<String>,
) -> String {
    let own = |setting: &str, names: &[&str]| {
        let values = names.iter().filter_map(|name| env(name));
        [setting.to_owned()].into_iter().chain(values).find(|it| !it.trim().is_empty())
    };
    let own_endpoint = own(&settings.endpoint, &["AWS_ENDPOINT_URL"]);
    let own_region = own(&settings.region, &["AWS_REGION", "AWS_DEFAULT_REGION"]);
    let service = match (&own_endpoint, &endpoint) {
        (Some(own), _) => format!("the S3 endpoint {own} from the environment"),
        (None, Some(reported)) => format!("the S3 endpoint {reported} that the cluster reports"),
        (None, None) => "Amazon S3".to_owned(),
    };
    settings.endpoint = own_endpoint.or(endpoint).unwrap_or_default();
    settings.region = own_region.or(region).unwrap_or_default();
    service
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
pub(crate) fn show_progress(bar: &ProgressBar, progress: Progress) {
    match progress {
        Progress::Started(bytes) => {
            bar.reset();
            bar.set_length(bytes);
        }
        Progress::Read(bytes) => bar.inc(bytes),
        Progress::Retrying(text) | Progress::Warning(text) => {
            bar.suspend(|| show::aside(&format!("warning: {text}")));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cluster_supplies_only_what_the_environment_lacks() {
        let with = |variable: &'static str| {
            let env = |name: &str| (name == variable).then(|| "own".to_owned());
            let mut settings = settings::Backup::default();
            let its = || Some("its".to_owned());
            let service = complete_settings(&mut settings, its(), its(), &env);
            assert!(service.contains(&format!("endpoint {} ", settings.endpoint)), "{service}");
            [settings.endpoint, settings.region]
        };
        assert_eq!(with("HOME"), ["its", "its"]);
        assert_eq!(with("AWS_ENDPOINT_URL"), ["own", "its"]);
        assert_eq!(with("AWS_DEFAULT_REGION"), ["its", "own"]);
    }
}

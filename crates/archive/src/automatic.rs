//! The data with which a cluster with automatic membership begins after a total loss or a recovery.

use crate::archives::Archives;
use crate::destination::Destination;
use crate::encryption::Identities;
use crate::error::{Error, Remedy, Selector};
use crate::recovery::{ArchiveUrl, FoundArchive, Growth, Inputs, Plan, PlanError, plan};
use crate::replay::{Point, Target};
use crate::restore::Archive;
use crate::source::{Progress, Report};
use archive_engine::lineage;
use replica::node::DataDir;
use replica::node::offline::Survey;
use replica::node::offline::restore::{DEFAULT_BUMP, Draft, draft_recovery, restore};
use settings::{Config, Recover, RecoverPoint};
use state::RULES;
use state::backup::Ancestor;

/// Gives an empty node the data that the cluster begins with: the latest point at `backup.url` or
/// `backup.restore_from`, or nothing if there is no archive. It can be repeated.
/// `say` receives the progress.
///
/// # Errors
/// Why the node must not bootstrap yet.
pub fn prepare_bootstrap(
    dir: &DataDir,
    config: &Config,
    say: &dyn Fn(String),
) -> Result<(), String> {
    prepare(dir, config, say).map_err(|error| error.explain(Selector::Setting))
}

/// Writes the draft of the successor that `cluster.recover` asks for, from the newest survivor or from
/// the archive. `say` receives the progress.
///
/// # Errors
/// Why there is no draft.
pub fn draft_successor(
    dir: &DataDir,
    config: &Config,
    survivor: Option<&Survey>,
    say: &dyn Fn(String),
) -> Result<(), String> {
    let recover = config.cluster.recovery();
    let inputs = inputs(config, survivor);
    let report = |progress| report(progress, say);
    say("recovering the cluster".into());
    let plan = plan(inputs, &report).map_err(|error| {
        let is_optional = matches!(error, PlanError::Archive(_))
            && survivor.is_some()
            && inputs.target == Target::Latest;
        let remedy = if is_optional {
            "; to recover without it, remove backup.url and backup.restore"
        } else {
            ""
        };
        format!("{error}{remedy}")
    })?;
    let drafted = draft_recovery(dir, config, |draft| {
        let point = fill_successor(&plan, draft)?;
        // Without its log, a node may not know that the value has expired.
        if let Some(recover) = recover.filter(|_| survivor.is_none_or(|it| !it.has_log)) {
            check_term(recover, draft)?;
        }
        Ok::<_, Error>(point)
    });
    let (done, point) = drafted.map_err(|error| error.explain(Selector::Setting))?;
    telemetry::log!(WARN, source = ?plan.source, %point, keys = done.keys, "prepared the recovery; later writes are lost");
    Ok(())
}

fn inputs<'a>(config: &'a Config, survivor: Option<&'a Survey>) -> Inputs<'a> {
    let recover = config.cluster.recovery();
    Inputs {
        config,
        survivor,
        cluster: recover.map(|it| it.cluster),
        url: if config.backup.url.is_empty() { ArchiveUrl::Ignored } else { ArchiveUrl::Stored },
        identity: (&config.backup.identity, Identities::SETTING),
        target: target(recover),
        is_rehearsal: false,
    }
}

/// The node retries after an error, and then includes what has arrived in the archive meanwhile.
fn fill_successor(plan: &Plan<'_>, draft: &mut Draft) -> Result<Point, Error> {
    let filled = plan.fill(draft, |_| ())?;
    if let Some(found) = plan.archive.as_ref().filter(|_| plan.inputs.target == Target::Latest)
        && found.watch(filled.interval)? != Growth::None
    {
        return Err(Error::NotCovered {
            why: format!("{} is still growing, so the old cluster may be running", found.url()),
            remedy: Some(Remedy::StopWaiting(filled.point.index)),
        });
    }
    for change in draft.access_lines() {
        telemetry::log!(WARN, change, "the recovery affects an account");
    }
    Ok(filled.point)
}

/// `cluster.recover` on a node without data. Only an explicit point gives up archived entries.
fn fill_from_archive(
    archive: Archive<'_>,
    config: &Config,
    draft: &mut Draft,
) -> Result<Point, Error> {
    let last_entry = archive.last_entry();
    let plan = Plan::new(inputs(config, None), Some(FoundArchive::new(archive)?));
    let plan = plan.map_err(|error| Error::not_covered(error.to_string()))?;
    if plan.inputs.target == Target::Latest && plan.latest.index < last_entry {
        return Err(Error::NotCovered {
            why: format!("objects are missing after {}", plan.latest),
            remedy: Some(Remedy::StopAt(plan.latest.index)),
        });
    }
    fill_successor(&plan, draft)
}

fn fill_copy(archive: &Archive<'_>, target: Target, draft: &mut Draft) -> Result<Point, Error> {
    let point = archive.restore_copy(draft, target)?;
    let index = draft.details.archived.unwrap_or(point.index);
    let source = Ancestor { cluster: draft.source, index, replaced_ms: None };
    draft.ancestors = Some(source.with_older(draft.view()?.ancestors()?));
    Ok(point)
}

fn report(progress: Progress, say: &dyn Fn(String)) {
    match progress {
        Progress::Retrying(why) => say(format!("reading the archive: {why}")),
        Progress::Warning(why) => telemetry::log!(WARN, "{why}"),
        Progress::Started(_) | Progress::Read(_) => {}
    }
}

fn target(recover: Option<Recover>) -> Target {
    match recover.map(|it| it.point) {
        Some(RecoverPoint::Revision(index)) => Target::Revision(index),
        Some(RecoverPoint::Time(at)) => Target::Time(at),
        Some(RecoverPoint::Latest { .. }) | None => Target::Latest,
    }
}

fn prepare(dir: &DataDir, config: &Config, say: &dyn Fn(String)) -> Result<(), Error> {
    let backup = &config.backup;
    let report = |progress| report(progress, say);
    let Some(Origin { mut archive, recover, is_rehearsal }) = find(config, &report)? else {
        if let Some(directory) = dir.quarantined_data()? {
            return Err(Error::config(format!(
                "{0} may have the last copy of the cluster's data; save its keys with `mmapd export \
                 --dir {0}`, then move it away to start empty",
                files::shell_word(&directory)
            )));
        }
        return Ok(dir.delete_restored()?);
    };
    let url = archive.url().to_owned();
    let last_entry = archive.last_entry();
    let point = match recover {
        // Another release may recover other accounts, so an upgraded node restores again.
        Some(_) => format!("{url}@{last_entry} for {} under {RULES}", config.cluster.recover),
        None => format!("{url}@{last_entry}"),
    };
    if dir.inspect()?.restored_archive() == Some(&point) {
        return Ok(());
    }
    archive = archive
        .with_identity(&backup.identity, Identities::SETTING)?
        .with_memory(config.limits.memory)
        .with_records(None)?;
    dir.delete_restored()?;
    say(format!("restoring {url}"));
    let restored = restore(dir, config, DEFAULT_BUMP, |draft| {
        draft.archive = Some(point);
        let reached = if recover.is_some() && !is_rehearsal {
            fill_from_archive(archive, config, draft)?
        } else {
            fill_copy(&archive, target(recover), draft)?
        };
        if let Some(recover) = recover.filter(|_| !backup.restore) {
            check_term(recover, draft)?;
        }
        Ok(reached)
    });
    let (done, reached) = restored.map_err(|why: Error| {
        Error::config(format!("cannot restore {url}: {}", why.explain(Selector::Setting)))
    })?;
    telemetry::log!(WARN, %url, point = %reached, keys = done.keys, "restored the archive");
    Ok(())
}

/// Fails for a value that is left over from an earlier outage.
fn check_term(Recover { cluster, point }: Recover, draft: &Draft) -> Result<(), Error> {
    let archived_term = draft.open()?.state().applied.term.0;
    if matches!(point, RecoverPoint::Latest { term } if term < archived_term) {
        return Err(Error::config(format!(
            "the archive has a later term; set cluster.recover = {cluster}:{archived_term}"
        )));
    }
    Ok(())
}

/// What empty nodes restore.
struct Origin<'a> {
    archive: Archive<'a>,
    /// `cluster.recover`, if it applies to that archive.
    recover: Option<Recover>,
    /// The archive is at `backup.restore_from`.
    is_rehearsal: bool,
}

/// The cluster's own backups come before `backup.restore_from`, so that a forgotten setting does not
/// discard what the cluster has written since its first restore.
fn find<'a>(config: &Config, report: Report<'a>) -> Result<Option<Origin<'a>>, Error> {
    let Config { backup, cluster, .. } = config;
    let open = |url| Archives::open(Destination::new(url, backup)?, report);
    let own = (!backup.url.is_empty()).then(|| open(&backup.url)).transpose()?;
    let has_backup = own.iter().flat_map(|it| &it.summaries).any(|it| it.has_backup);
    let is_rehearsal = !has_backup && !backup.restore_from.is_empty();
    let archives = if is_rehearsal { Some(open(&backup.restore_from)?) } else { own };
    if let Some(recover) = cluster.recovery() {
        let id = recover.cluster.to_string();
        let is_done = |it: &Archives<'_>| !lineage::successors(&it.summaries, &id).is_empty();
        if is_rehearsal || !archives.as_ref().is_some_and(is_done) {
            let archive = archives.and_then(|it| it.into_cluster(&id)).ok_or_else(|| {
                Error::config(format!(
                    "there are no backups of cluster {id}; correct or remove cluster.recover"
                ))
            })?;
            return Ok(Some(Origin { archive, recover: Some(recover), is_rehearsal }));
        }
    }
    match archives.map(|it| it.into_latest(&cluster.name)).transpose()?.flatten() {
        None if is_rehearsal => Err(Error::config(format!(
            "there are no backups at {}; correct backup.restore_from",
            backup.restore_from
        ))),
        Some(archive) if !is_rehearsal && !backup.restore => Err(Error::config(format!(
            "{} has an archive; set backup.restore = true to restore it, or change backup.url to \
             start {}",
            archive.url(),
            if backup.restore_from.is_empty() { "empty" } else { "from backup.restore_from" }
        ))),
        found => Ok(found.map(|archive| Origin { archive, recover: None, is_rehearsal })),
    }
}

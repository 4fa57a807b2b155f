//! The data with which a cluster with automatic membership begins after a total loss or a recovery.

use crate::archives::Archives;
use crate::destination::Destination;
use crate::encryption::Identities;
use crate::error::Error;
use crate::recovery::{ArchiveUrl, Inputs, Plan, PlanError, plan};
use crate::replay::{Point, Target};
use crate::restore::Archive;
use crate::source::{Progress, Report};
use archiver::lineage;
use replica::node::offline::Survey;
use replica::node::offline::restore::{DEFAULT_BUMP, Draft, draft_recovery, restore};
use replica::node::{DataDir, wall_ms};
use settings::{Config, Recover, RecoverPoint};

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
    prepare(dir, config, say).map_err(explain)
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
    let url = if config.backup.url.is_empty() { ArchiveUrl::Ignored } else { ArchiveUrl::Stored };
    let target = target(recover);
    let cluster = recover.map(|it| it.cluster);
    let identity = (config.backup.identity.as_path(), Identities::SETTING);
    let inputs = Inputs { config, survivor, cluster, url, identity, target };
    let report = |progress| report(progress, say);
    say("recovering the cluster".into());
    let plan = plan(inputs, &report).map_err(|error| {
        let is_optional = matches!(error, PlanError::Archive(_))
            && survivor.is_some()
            && target == Target::Latest;
        let remedy = if is_optional {
            "; to recover without it, remove backup.url and backup.restore"
        } else {
            ""
        };
        explain(error) + remedy
    })?;
    let drafted = draft_recovery(dir, config, |draft| {
        let point = plan.fill(draft)?;
        check_time(&plan, target, point)?;
        // Without its log, a node may not know that the value has expired.
        if let Some(recover) = recover.filter(|_| survivor.is_none_or(|it| !it.has_log)) {
            check_term(recover, draft)?;
        }
        Ok::<_, Error>(point)
    });
    let (done, point) = drafted.map_err(explain)?;
    telemetry::log!(WARN, source = ?plan.source, %point, keys = done.keys, "prepared the recovery; later writes are lost");
    Ok(())
}

/// The errors name options of the command line, which these nodes do not have.
fn explain(error: impl ToString) -> String {
    error.to_string().replace("--revision ", "cluster.recover = CLUSTER_ID@")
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
    let Some((mut archive, recover)) = find(config, &report)? else {
        return Ok(dir.delete_restored()?);
    };
    let url = archive.url().to_owned();
    let last_entry = archive.last_entry();
    let point = match recover {
        Some(_) => format!("{url}@{last_entry} for {}", config.cluster.recover),
        None => format!("{url}@{last_entry}"),
    };
    if dir.inspect()?.restored_archive() == Some(&point) {
        return Ok(());
    }
    archive = archive.with_identity(&backup.identity, Identities::SETTING)?;
    dir.delete_restored()?;
    say(format!("restoring {url}"));
    let restored = restore(dir, config, DEFAULT_BUMP, |draft| {
        draft.archive = Some(point);
        draft.supersedes = Some(last_entry);
        let reached = archive.with_memory(config.limits.memory).restore(draft, target(recover))?;
        if let Some(recover) = recover.filter(|_| !backup.restore) {
            check_term(recover, draft)?;
        }
        Ok(reached)
    });
    let (done, reached) =
        restored.map_err(|why: Error| Error::config(format!("cannot restore {url}: {why}")))?;
    telemetry::log!(WARN, %url, point = %reached.point, keys = done.keys, "restored the archive");
    Ok(())
}

/// Fails if the archive may lack writes from before the requested time that a survivor has.
fn check_time(plan: &Plan<'_>, target: Target, reached: Point) -> Result<(), Error> {
    let (Target::Time(at), Some(survivor)) = (target, plan.survivor) else { return Ok(()) };
    let is_behind =
        reached.index >= plan.latest().index && survivor.view.revision() > reached.index;
    if is_behind || at > wall_ms() {
        return Err(Error::NotCovered(format!(
            "the archive ends at {reached}, before that time; let the old cluster upload its later \
             writes, or name a revision"
        )));
    }
    Ok(())
}

/// Fails for a value that is left over from an earlier outage.
fn check_term(Recover { cluster, point }: Recover, draft: &Draft) -> Result<(), Error> {
    let archived_term = draft.open()?.state().applied.term.0;
    if matches!(point, RecoverPoint::Latest { term } if term < archived_term) {
        return Err(Error::config(format!(
            "the archive has a later term; set cluster.recover = {cluster:032x}:{archived_term}"
        )));
    }
    Ok(())
}

/// The archive to restore, and `cluster.recover` if that applies to it. The cluster's own backups come
/// before `backup.restore_from`, so that a forgotten setting does not discard what the cluster has
/// written since its first restore.
fn find<'a>(
    config: &Config,
    report: Report<'a>,
) -> Result<Option<(Archive<'a>, Option<Recover>)>, Error> {
    let Config { backup, cluster, .. } = config;
    let open = |url| Archives::open(Destination::new(url, backup)?, report);
    let own = (!backup.url.is_empty()).then(|| open(&backup.url)).transpose()?;
    let has_backup = own.iter().flat_map(|it| &it.summaries).any(|it| it.has_backup);
    let is_rehearsal = !has_backup && !backup.restore_from.is_empty();
    let archives = if is_rehearsal { Some(open(&backup.restore_from)?) } else { own };
    if let Some(recover) = cluster.recovery() {
        let id = format!("{:032x}", recover.cluster);
        let is_done = |it: &Archives<'_>| !lineage::successors(&it.summaries, &id).is_empty();
        if is_rehearsal || !archives.as_ref().is_some_and(is_done) {
            let archive = archives.and_then(|it| it.into_cluster(&id)).ok_or_else(|| {
                Error::config(format!(
                    "there are no backups of cluster {id}; correct or remove cluster.recover"
                ))
            })?;
            return Ok(Some((archive, Some(recover))));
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
        found => Ok(found.map(|archive| (archive, None))),
    }
}

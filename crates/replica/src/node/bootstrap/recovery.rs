//! Carries out `cluster.recover`, as [`RecoveryOrder::next_step`] decides.
//!
//! A running node only watches for the moment to stop. It then restarts, and does the rest with its
//! files closed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::sleep;

use super::automatic::{RESTORE_PAUSE_MAX, run};
use super::{Startup, StartupError, client};
use crate::node::clock::wall_ms;
use crate::node::handle::Handle;
use crate::node::offline::restore::remove_draft;
use crate::node::offline::{Files, Survey};
use crate::peers::BootstrapClient;
use crate::tasks;
use credentials::Credentials;
use engine::bootstrap::{RecoveryOrder, RecoveryPhase, RecoveryReport, RecoveryStep, ReportedData};
use engine::data_dir::{DataDir, Marker};
use engine::node_ids;
use raft::types::{ClusterId, LogId, Term};
use settings::{Config, Recover, RecoverPoint};
use store::{StoreError, unless_full};

const POLL_PAUSE: Duration = Duration::from_millis(250);
/// The content of [`Marker::Frozen`] if the node has failed to start with its files.
const UNUSABLE: &[u8] = b"unusable";

/// Writes the draft of the successor from this survivor or from the archive, and reports its
/// progress. It blocks.
pub type DraftRecovery =
    fn(&DataDir, &Config, Option<&Survey>, &dyn Fn(String)) -> Result<(), String>;

fn order(config: &Config) -> Option<RecoveryOrder> {
    let Recover { cluster, point } = config.cluster.recovery()?;
    let last_term = if let RecoverPoint::Latest { term } = point { Some(term) } else { None };
    Some(RecoveryOrder { value: config.cluster.recover.clone(), cluster, last_term })
}

/// Tells the operator of a node without a quorum how to recover, if it has automatic membership.
#[must_use]
pub fn recovery_hint(handle: &Handle, config: &Config) -> Option<String> {
    // A restart would discard files that only this process still has.
    let may_restart = !handle.status().alarms.contains(&engine::Alarm::FilesDisplaced);
    (config.cluster.automatic && may_restart)
        .then(|| hint(handle.shared.us.cluster, handle.term(), config))
}

pub(super) fn hint(cluster: ClusterId, term: u64, config: &Config) -> String {
    let value = format!("{cluster}:{term}");
    let state = match &config.cluster.recover {
        set if set.is_empty() => "",
        set if *set == value => "The log says what the recovery waits for. ",
        _ => "cluster.recover has another value. ",
    };
    format!(
        "{state}If most volumes are lost for good, restart all nodes with cluster.recover = {value}"
    )
}

/// The report of a running node.
pub fn recovery_report(handle: &Handle, config: &Config) -> Result<RecoveryReport, StoreError> {
    let value = config.cluster.recover.clone();
    Ok(RecoveryReport { id: config.node.id, value, data: Some(running_data(handle)?) })
}

pub(super) fn running_data(handle: &Handle) -> Result<ReportedData, StoreError> {
    let us = handle.shared.us;
    let view = handle.stale_view();
    let applied = LogId { term: Term(view.applied_term()), index: view.applied() };
    let (ancestors, ancestor_entries) =
        view.ancestors()?.iter().map(|it| (it.cluster, it.index)).unzip();
    Ok(ReportedData {
        ancestors,
        ancestor_entries,
        incarnation: Some(us.incarnation),
        ..ReportedData::new(us.cluster, applied, applied, &view.membership().unwrap_or_default())
    })
}

/// The report for corrupt or incomplete files. `None` if they name no cluster.
pub(super) fn unusable_data(dir: &DataDir) -> Result<Option<ReportedData>, StoreError> {
    let (cluster, committed) = Files::within(dir).last_commit()?;
    let committed_term = committed.term.0;
    let cluster = cluster.or(dir.place()?.map(|place| place.cluster));
    Ok(cluster.map(|cluster| ReportedData { cluster, committed_term, ..ReportedData::default() }))
}

pub(super) async fn poll(
    client: &BootstrapClient,
    config: &Config,
) -> BTreeMap<u64, Option<RecoveryReport>> {
    let mut polls = JoinSet::new();
    for (id, url) in config.members().into_iter().filter(|(id, _)| *id != config.node.id) {
        let client = client.clone();
        polls.spawn(
            async move { (id, client.recovery_report(&url).await.filter(|it| it.id == id)) },
        );
    }
    polls.join_all().await.into_iter().collect()
}

async fn next_step(
    client: &BootstrapClient,
    config: &Config,
    order: &RecoveryOrder,
    own: &ReportedData,
) -> RecoveryStep {
    order.next_step(config.node.id, own, &poll(client, config).await)
}

/// Returns once a running node has to restart for a recovery.
pub async fn until_recovery(
    dir: &DataDir,
    handle: &Handle,
    config: &Config,
    credentials: &Credentials,
) -> Result<(), StartupError> {
    let Some(order) = order(config) else { return std::future::pending().await };
    let client = client(credentials)?;
    let mut logged = String::new();
    loop {
        sleep(POLL_PAUSE).await;
        // A corrupt database is being repaired.
        let Ok(own) = running_data(handle) else { continue };
        if !order.applies_to(&own) {
            let why = if own.cluster == order.cluster {
                "the cluster has committed entries in a later term"
            } else {
                "this node belongs to another cluster"
            };
            telemetry::log!(INFO, "cluster.recover has no effect and can be removed: {why}");
            return std::future::pending().await;
        }
        let why = if let RecoveryStep::Wait(why) = next_step(&client, config, &order, &own).await {
            why
        } else if unless_full(dir.write(Marker::Frozen, &[]))?.is_some() {
            return Ok(());
        } else {
            "the disk is full".to_owned()
        };
        if why != logged {
            telemetry::log!(WARN, "cluster.recover is waiting: {why}");
            logged = why;
        }
    }
}

/// One round of [`until_recovery`] for a node that cannot start. Returns whether the recovery begins.
pub(super) async fn freeze_unusable(
    startup: Startup<'_>,
    client: &BootstrapClient,
    own: Option<&ReportedData>,
) -> Result<bool, StoreError> {
    let Startup { dir, config, waiting, .. } = startup;
    waiting.report(config, own.cloned());
    let Some((order, own)) = order(config).zip(own) else { return Ok(false) };
    if !order.applies_to(own)
        || matches!(next_step(client, config, &order, own).await, RecoveryStep::Wait(_))
    {
        return Ok(false);
    }
    dir.write(Marker::Frozen, UNUSABLE).map(|()| true)
}

/// Whether the directory has data of the cluster that `cluster.recover` names.
pub fn is_survivor(dir: &DataDir, config: &Config) -> Result<bool, StoreError> {
    let Some(order) = order(config) else { return Ok(false) };
    match store::peek_database(dir.db()) {
        Some(found) => Ok(found.identity.cluster == order.cluster),
        None => Ok(dir.has(Marker::Frozen)? && dir.has_data()?),
    }
}

/// Returns once a survivor may go on with its startup: as the first node of the successor, as an
/// empty node, or in the old cluster.
pub async fn recover(startup: Startup<'_>, draft: DraftRecovery) -> Result<(), StartupError> {
    let Startup { dir, config, credentials, waiting } = startup;
    let Some(order) = order(config) else { return Ok(()) };
    let client = client(credentials)?;
    let frozen = dir.read(Marker::Frozen)?;
    let survey = survey(dir, config).await?;
    let mut own = match &survey {
        Some(it) => ReportedData {
            incarnation: (it.has_log && frozen.as_deref() != Some(UNUSABLE))
                .then_some(it.identity.incarnation),
            ..ReportedData::new(it.identity.cluster, it.last, it.committed, &it.membership)
        },
        // The start may repair the files.
        None if frozen.is_none() => return Ok(()),
        None => unusable_data(dir)?.unwrap_or_default(),
    };
    if frozen.is_some() {
        own.phase = RecoveryPhase::Frozen;
    }
    let mut draft_pause = POLL_PAUSE;
    loop {
        waiting.report(config, Some(own.clone()));
        let is_running = own.phase == RecoveryPhase::Running;
        match next_step(&client, config, &order, &own).await {
            RecoveryStep::Wait(_) if is_running => break,
            RecoveryStep::Wait(why) => {
                waiting.say(format!("stopped for cluster.recover: {why}"));
                sleep(POLL_PAUSE).await;
            }
            RecoveryStep::Enter(RecoveryPhase::Running) => break,
            RecoveryStep::Enter(RecoveryPhase::Creating) => {
                let survey = survey.clone();
                let written = run(startup, move |dir, config, say| {
                    draft(dir, config, survey.as_deref(), say)
                });
                if let Err(why) = written.await {
                    waiting.say(format!(
                        "cannot recover: {why}. Without cluster.recover, the old cluster resumes"
                    ));
                    sleep(draft_pause).await;
                    draft_pause = (draft_pause * 2).min(RESTORE_PAUSE_MAX);
                } else {
                    own.phase = RecoveryPhase::Creating;
                }
            }
            RecoveryStep::Enter(phase @ (RecoveryPhase::Frozen | RecoveryPhase::Resuming)) => {
                if is_running {
                    dir.write(Marker::Frozen, &[])?;
                }
                own.phase = phase;
            }
            RecoveryStep::Create => {
                dir.replace_with_draft(wall_ms())?;
                break;
            }
            RecoveryStep::Join => {
                dir.vacate(wall_ms())?;
                dir.finish()?;
                break;
            }
        }
    }
    remove_draft(dir);
    Ok(())
}

/// `None` if the data is corrupt.
async fn survey(dir: &DataDir, config: &Config) -> Result<Option<Arc<Survey>>, StoreError> {
    let files = Files::within(dir);
    let members = node_ids(&config.members());
    let map_max = config.storage.map_max;
    let surveyed = tasks::spawn_blocking(move || files.survey(&members, map_max));
    match surveyed.await.map_err(|_| StoreError::Ended)? {
        Err(error @ StoreError::Corrupt { .. }) => {
            telemetry::log!(ERROR, %error, "a recovery cannot use this node's data");
            Ok(None)
        }
        Err(error) => Err(error),
        Ok(survey) => {
            if survey.unusable_entries > 0 || !survey.has_log {
                telemetry::log!(ERROR, last = %survey.last, "the log is corrupt or missing; a recovery cannot use this node's later entries");
            }
            Ok(Some(Arc::new(survey)))
        }
    }
}

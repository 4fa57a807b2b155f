//! Automatic membership: carries out the decisions of [`engine::bootstrap`] for an empty node, and
//! asks for a running node's place whenever it seems to have none.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::{
    CLAIM_TIMEOUT, LONG_PAUSE, PAUSE, Startup, StartupError, client, poll, recovery, split,
};
use crate::node::clock::wall_ms;
use crate::node::handle::Handle;
use crate::node::options::cluster_settings;
use crate::node::random::random_u64;
use crate::peers::{BootstrapClient, JoinOutcome};
use crate::tasks;
use credentials::Credentials;
use engine::Alarm;
use engine::bootstrap::{Applicant, Denial, InitialMember, Observations, Step};
use engine::data_dir::{DataDir, Joined};
use settings::Config;
use store::{StoreError, unless_full};

/// The pause between two requests for admission.
const ADMISSION_PAUSE: Duration = Duration::from_millis(250);
/// The pause between two looks at the archive while the nodes have restored different data.
const RECHECK_PAUSE: Duration = Duration::from_secs(5);
/// A follower hears only from its leader, so it also looks for a successor without an alarm.
const SPLIT_PAUSE: Duration = Duration::from_secs(10);
/// A restore that keeps failing may download the whole archive each time.
pub(super) const RESTORE_PAUSE_MAX: Duration = Duration::from_secs(60);

/// Carries out [`Step::Prepare`], and reports its progress. It blocks. An error says why the node
/// must not bootstrap yet.
pub type Prepare = fn(&DataDir, &Config, &dyn Fn(String)) -> Result<(), String>;

/// Returns once the node has a place in a cluster, or data was copied into its directory.
pub(super) async fn settle(
    startup: Startup<'_>,
    mut member: InitialMember,
    prepare: Prepare,
) -> Result<(), StartupError> {
    let Startup { dir, config, credentials, waiting } = startup;
    let client = client(credentials)?;
    let applicant = applicant(config, random_u64());
    let began = Instant::now();
    let mut seen = Observations::default();
    let mut restore_pause = ADMISSION_PAUSE;
    let mut restore_at = began;
    let mut recheck_at = began;
    loop {
        let replies = poll(&client, &member).await;
        if has_other_data(dir)? {
            return Ok(());
        }
        seen.claimants.clone_from(&waiting.state().claimants);
        seen.has_listened = began.elapsed() >= CLAIM_TIMEOUT;
        seen.survivor_polled = waiting.suspend_report();
        let step = member.next_step(&replies, &seen);
        if step != Step::Start {
            waiting.report(config, None);
        }
        waiting.publish(&mut member, dir)?;
        match step {
            Step::Start => return Ok(()),
            Step::Wait(reasons) => {
                // The destination may have been mounted since this node looked.
                if Instant::now() >= recheck_at && member.restored_differs(&replies) {
                    seen.prepared_for = None;
                    recheck_at = Instant::now() + RECHECK_PAUSE;
                }
                waiting.say(format!("waiting for the other nodes: {}", reasons.join("; ")));
                sleep(PAUSE).await;
            }
            Step::Join(ids) => {
                let urls = ids.iter().map(|id| member.members[id].clone()).collect();
                let why = match apply(&client, urls, &applicant).await {
                    Ok(JoinOutcome::Member(cluster, membership)) => {
                        let incarnation = applicant.incarnation;
                        return Ok(enter(dir, &Joined { cluster, incarnation, membership })?);
                    }
                    Ok(JoinOutcome::Denied(denial)) => denial.to_string(),
                    Err(why) => why,
                };
                waiting
                    .say(format!("waiting to join the cluster of {}: {why}", member.named(ids[0])));
                sleep(ADMISSION_PAUSE).await;
            }
            Step::Prepare(_) if Instant::now() < restore_at => sleep(ADMISSION_PAUSE).await,
            Step::Prepare(others) => {
                match run(startup, prepare).await {
                    Ok(()) => seen.prepared_for = Some(others),
                    Err(why) => {
                        waiting.say(format!("all nodes are empty, but cannot bootstrap: {why}"));
                        seen.prepared_for = None;
                        restore_at = Instant::now() + restore_pause;
                        restore_pause = (restore_pause * 2).min(RESTORE_PAUSE_MAX);
                    }
                }
                if has_other_data(dir)? {
                    return Ok(());
                }
                let current =
                    dir.inspect()?.automatic_member(&cluster_settings(config), random_u64());
                if current.incarnation != member.incarnation {
                    member = InitialMember { without: member.without, ..current };
                    waiting.publish(&mut member, dir)?;
                }
            }
        }
    }
}

/// Whether data has appeared that this node has not restored itself.
fn has_other_data(dir: &DataDir) -> Result<bool, StoreError> {
    Ok(dir.has_all_data()? && dir.inspect()?.restored_archive().is_none())
}

/// Runs a restore on a thread that may block.
pub(super) async fn run(
    startup: Startup<'_>,
    restore: impl FnOnce(&DataDir, &Config, &dyn Fn(String)) -> Result<(), String> + Send + 'static,
) -> Result<(), String> {
    let dir = startup.dir.clone();
    let config = startup.config.clone();
    let waiting = Arc::clone(startup.waiting);
    let done = tasks::spawn_blocking(move || restore(&dir, &config, &|why| waiting.say(why)));
    done.await.map_err(|error| error.to_string())?
}

/// Stores the place that the cluster has given to this node.
fn enter(dir: &DataDir, place: &Joined) -> Result<(), StoreError> {
    if has_other_data(dir)? {
        return Ok(());
    }
    dir.delete_restored()?;
    dir.join(place)
}

/// Asks for a new place for a node that cannot start with its files because of `error`. They go to
/// quarantine only once it is admitted, which proves that the other members are a quorum. Also returns
/// if a missing volume appears or a recovery begins. The startup then begins again.
pub async fn rejoin(startup: Startup<'_>, error: &StoreError) -> Result<(), StartupError> {
    let Startup { dir, config, credentials, waiting } = startup;
    let client = client(credentials)?;
    let applicant = applicant(config, random_u64());
    let had_all_data = dir.has_all_data()?;
    let own = recovery::unusable_data(dir)?;
    let hint = own.as_ref().map(|it| recovery::hint(it.cluster, it.committed_term, config));
    let hint = hint.unwrap_or_default();
    waiting.retract();
    telemetry::log!(ERROR, %error, "cannot start with these files; requesting to rejoin without them");
    while dir.has_all_data()? == had_all_data
        && !recovery::freeze_unusable(startup, &client, own.as_ref()).await?
    {
        let why = match apply(&client, other_urls(config), &applicant).await {
            Ok(JoinOutcome::Member(cluster, membership)) => {
                dir.vacate(wall_ms())?;
                dir.finish()?;
                let incarnation = applicant.incarnation;
                return Ok(dir.join(&Joined { cluster, incarnation, membership })?);
            }
            Ok(JoinOutcome::Denied(denial)) => denial.to_string(),
            Err(why) => why,
        };
        waiting.say(format!(
            "{error}; keeping the files until the cluster admits this node: {why}. {hint}"
        ));
        sleep(ADMISSION_PAUSE).await;
    }
    Ok(())
}

fn other_urls(config: &Config) -> Vec<String> {
    let others = config.cluster.peers.iter().filter(|peer| peer.id != config.node.id);
    others.map(|peer| peer.url.clone()).collect()
}

fn applicant(config: &Config, incarnation: u64) -> Applicant {
    Applicant {
        id: config.node.id,
        url: config.node.advertise.clone(),
        incarnation,
        promote: !config.cluster.learner,
        data: None,
    }
}

/// Asks one node after the other, until one has the leader's answer. Fails with the first reason.
async fn apply(
    client: &BootstrapClient,
    urls: Vec<String>,
    applicant: &Applicant,
) -> Result<JoinOutcome, String> {
    let mut first = None;
    for url in urls {
        match client.apply(&url, applicant).await {
            Ok(admission) => return Ok(admission),
            Err(why) => drop(first.get_or_insert(why)),
        }
    }
    Err(first.unwrap_or_default())
}

/// Returns once the leader says that this node's data is that of a replaced member, and the node has
/// marked that data for quarantine. Until then it makes a removed node a member again when its ID is
/// admitted. Without `cluster.automatic`, it never returns. `report` receives the reason while the
/// cluster denies this node or has a successor.
pub async fn until_replaced(
    dir: &DataDir,
    handle: &Handle,
    config: &Config,
    credentials: &Credentials,
    report: impl Fn(Option<String>),
) -> Result<(), StoreError> {
    let mut others = engine::OtherClusters::load(dir, handle.shared.us.cluster)?;
    report(split::obstacle(&others, dir, handle));
    let Some(Ok(client)) = config.cluster.automatic.then(|| client(credentials)) else {
        return std::future::pending().await;
    };
    let mut denial = None;
    let mut reported = None;
    let mut check_at = Instant::now();
    loop {
        let is_suspect =
            handle.status().alarms.contains(&Alarm::OtherCluster) || !others.is_empty();
        if is_suspect || Instant::now() >= check_at {
            split::check(&mut others, dir, &client, handle, config).await;
            check_at = Instant::now() + SPLIT_PAUSE;
        }
        let obstacle =
            split::obstacle(&others, dir, handle).or(denial.as_ref().map(Denial::to_string));
        if let Some(why) = obstacle.as_ref().filter(|_| obstacle != reported) {
            telemetry::log!(WARN, %why, "this node cannot rejoin the cluster");
        }
        reported.clone_from(&obstacle);
        report(obstacle);

        sleep(LONG_PAUSE).await;
        let status = handle.status();
        if status.leader.is_some() && !status.alarms.contains(&Alarm::NotAMember) {
            denial = None;
        } else {
            let (incarnation, data) = handle.stored_data();
            let applicant = Applicant { data: Some(data), ..applicant(config, incarnation) };
            match apply(&client, other_urls(config), &applicant).await {
                Ok(JoinOutcome::Denied(Denial::Replaced)) => {
                    if unless_full(dir.vacate(wall_ms()))?.is_some() {
                        return Ok(());
                    }
                    telemetry::log!(
                        ERROR,
                        "the disk is full: the restart without the replaced data waits for space"
                    );
                }
                Ok(JoinOutcome::Denied(why)) => denial = Some(why),
                Ok(JoinOutcome::Member(..)) => denial = None,
                Err(_) => {}
            }
        }
    }
}

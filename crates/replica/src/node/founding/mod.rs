//! What a node without a cluster does until it has one: it founds a cluster, joins one, or finds
//! out that its folder is in the wrong place.
//!
//! | found | then |
//! |---|---|
//! | data | the node starts |
//! | data that was restored from a backup | the restored nodes found a cluster (`restored.rs`) |
//! | `cluster.join` | the node asks that cluster to accept it |
//! | a list of members | the members found a cluster together, once (`agree.rs`) |
//! | nothing of this | the node founds a cluster alone, unless other nodes take it for one of their members |
//!
//! An empty folder looks the same on a new machine and on one whose volume is not mounted. So a
//! node that could belong to a cluster asks, or listens, before it founds another one. Meanwhile it
//! answers that it is alive and what it waits for, and serves no clients.

mod agree;
mod restored;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

pub use super::founder::{Founder, Source};
pub use agree::FounderReply;
pub(super) use restored::settle_files;

use super::join::{JoinError, JoinRequest, Joined, ask};
use super::random::chance;
use crate::node::founder::note;
use crate::peers::{Asked, FounderAsker};
use settings::Config;
use store::db::discard;
use store::disk::LinuxDisk;
use store::disk::note::{read_note, write_note};
use store::log::is_log_file;
use store::{Db, Disk, StoreError};

use agree::Decision;

/// Pause between two rounds of questions to the other founders.
const PAUSE: Duration = Duration::from_millis(50);
/// The same pause when only an operator can help.
const LONG_PAUSE: Duration = Duration::from_secs(1);
/// Nodes that take this one for a member connect to it within this time.
const LISTENS: Duration = Duration::from_secs(2);

/// Why a node cannot get a cluster, however long it waits.
#[derive(Debug, thiserror::Error)]
pub enum NoPlace {
    /// Its settings are wrong, or contradict its data.
    #[error("{0}")]
    Settings(String),
    /// The cluster refuses it.
    #[error(
        "cannot join the cluster: {0}; if this node has joined before, mount the volume with its data"
    )]
    Refused(#[from] JoinError),
    /// Its files cannot be read or written.
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// What a node needs before it can start.
#[derive(Debug)]
pub enum Need {
    /// Nothing: it has a cluster.
    Nothing,
    /// It has to join a cluster.
    Join,
    /// It has to found a cluster with other nodes.
    Found(Box<Founder>),
    /// It has to found a cluster alone.
    Alone {
        /// Other nodes can reach it, and may take it for one of their members.
        listens: bool,
    },
    /// An operator has to put its data where the settings say.
    Data(String),
}

/// A node that has no cluster yet. Requests are answered from this while it waits.
#[derive(Debug)]
pub struct Waiting {
    state: Mutex<WaitingState>,
}

#[derive(Debug, Default)]
struct WaitingState {
    /// The id of this node.
    id: u64,
    founder: Option<Founder>,
    /// Founders that an operator has left out, from the next round on.
    left_out: BTreeSet<u64>,
    why: String,
    /// The founding is decided, so no more founders can be left out.
    decided: bool,
    /// The cluster whose nodes take this one for a member.
    claimed: Option<u128>,
}

impl Waiting {
    /// Begins to wait for what the node needs. The first request already gets a reason, and an
    /// operator can already leave founders out.
    ///
    /// # Errors
    /// See [`NoPlace`].
    pub fn begin(need: &mut Need, config: &Config) -> Result<Self, NoPlace> {
        let state = WaitingState { id: config.node.id, ..WaitingState::default() };
        let waiting = Self { state: Mutex::new(state) };
        match need {
            Need::Nothing | Need::Alone { listens: false } => {}
            Need::Join => waiting.say(asks_to_join(&config.cluster.join_urls())),
            Need::Found(founder) => {
                waiting.publish(founder, config)?;
                let others: Vec<_> = founder.others().map(|(id, _)| founder.named(id)).collect();
                waiting.say(if others.is_empty() {
                    "it founds a cluster of one node".into()
                } else {
                    format!("it asks the other founders: {}", others.join("; "))
                });
            }
            Need::Alone { listens: true } => waiting.say(
                "it waits to see whether other nodes take it for a member of their cluster".into(),
            ),
            Need::Data(why) => waiting.say(why.clone()),
        }
        Ok(waiting)
    }

    fn state(&self) -> std::sync::MutexGuard<'_, WaitingState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// What the node waits for.
    #[must_use]
    pub fn why(&self) -> String {
        self.state().why.clone()
    }

    fn say(&self, why: String) {
        let mut state = self.state();
        if state.why != why {
            telemetry::log!(INFO, "this node serves no clients yet: {why}");
            state.why = why;
        }
    }

    /// What this node tells other founders; `None` if it founds no cluster with others.
    #[must_use]
    pub fn founder(&self) -> Option<Founder> {
        self.state().founder.clone()
    }

    /// Publishes what this founder tells the others. It is made durable first, because the others
    /// rely on it.
    fn publish(&self, founder: &mut Founder, config: &Config) -> Result<(), StoreError> {
        let left_out = {
            let mut state = self.state();
            state.decided = founder.founded;
            state.left_out.clone()
        };
        if !founder.founded {
            // The request was checked when it arrived, and the list has not changed since.
            let _ = founder.leave_out(&left_out);
        }
        if self.founder().as_ref() != Some(founder) {
            founder.save(config)?;
            self.state().founder = Some(founder.clone());
        }
        Ok(())
    }

    /// Reads the beginning of a stream from a node that takes this one for a member of its cluster.
    /// Returns `false` if more bytes are needed.
    pub fn hear(&self, head: &[u8]) -> bool {
        let mut state = self.state();
        if let Some((cluster, to)) = wire::addressee(head)
            && to.0 == state.id
        {
            state.claimed = Some(cluster);
        }
        head.len() >= wire::HEADER
    }

    /// Leaves these founders out from now on; they can join later. Returns all founders that are
    /// left out.
    ///
    /// # Errors
    /// Why that is not possible.
    pub fn leave_out(&self, ids: &BTreeSet<u64>) -> Result<Vec<u64>, String> {
        let mut state = self.state();
        let Some(mut founder) = state.founder.clone() else {
            return Err("this node does not found a cluster with others".into());
        };
        if state.decided {
            return Err("the cluster is founded".into());
        }
        founder.leave_out(&state.left_out.union(ids).copied().collect())?;
        state.left_out.clone_from(&founder.without);
        Ok(founder.without.into_iter().collect())
    }
}

/// Decides from the files and the settings what the node needs.
///
/// # Errors
/// See [`NoPlace`].
pub fn need(config: &Config) -> Result<Need, NoPlace> {
    let cluster = &config.cluster;
    let (noted, joined) = (Founder::load(config)?, Joined::load(config)?.is_some());
    let founded = noted.as_ref().is_some_and(|founder| founder.founded);
    if has_data(config)? {
        return match noted {
            // A node that was left out of the founding may have joined since.
            Some(founder) if !founded && !joined => restored::need(config, founder),
            Some(_) | None => Ok(Need::Nothing),
        };
    }
    // A node that ran before has voted and acknowledged entries, and lost that with its files.
    let was_started = read_note(&LinuxDisk::new(None), &note(config, "started"))?.is_some();
    if (joined || founded) && !was_started {
        return Ok(Need::Nothing);
    }
    if !cluster.join.is_empty() {
        return Ok(Need::Join);
    }
    if !cluster.id.is_empty() || was_started {
        return Ok(Need::Data(lost(config)));
    }
    if !cluster.peers.is_empty() {
        let mut founder = Founder::new(config);
        if let Some(noted) = noted {
            founder.incarnation = noted.incarnation;
            // The others may have founded the cluster with what this node told them before.
            founder.without = noted.without;
            founder.without.retain(|id| founder.members.contains_key(id));
        }
        founder.incarnations = BTreeMap::from([(founder.id, founder.incarnation)]);
        return Ok(Need::Found(Box::new(founder)));
    }
    Ok(Need::Alone { listens: config.is_networked() })
}

/// Tells the operator what to do about an empty folder of a node that has a cluster. What helps
/// depends on how much of the cluster is left, which this node does not know.
fn lost(config: &Config) -> String {
    let Config { cluster, storage, node, .. } = config;
    let (join, restore) = match (cluster.peers.is_empty(), cluster.id.is_empty()) {
        (false, _) => ("replace cluster.peers with cluster.join", "restore a backup"),
        (true, false) => {
            ("replace cluster.id with cluster.join", "remove cluster.id and restore a backup")
        }
        (true, true) => ("set cluster.join", "restore a backup"),
    };
    let alone = if config.names_others() {
        String::new()
    } else {
        format!(". If this was the only node, {restore}")
    };
    format!(
        "{} and {} hold no data, and this node belongs to a cluster: mount their volume. If the \
         data is lost and a majority of the nodes still runs, run `mmapctl member remove {}` \
         there, {join} in the settings of this node, and start it again. If the majority is lost \
         too, see \"Quorum lost for good\" in docs/operations.md{alone}",
        storage.db.display(),
        storage.log.display(),
        node.id
    )
}

fn has_data(config: &Config) -> Result<bool, StoreError> {
    let disk = LinuxDisk::new(None);
    Ok(has_log(&disk, config)? || Db::exists(&disk, &config.storage.db)?)
}

/// Log and database may be on different volumes, which are mounted one after the other.
fn has_all_data(config: &Config) -> Result<bool, StoreError> {
    let disk = LinuxDisk::new(None);
    Ok(has_log(&disk, config)? && Db::exists(&disk, &config.storage.db)?)
}

fn has_log(disk: &LinuxDisk, config: &Config) -> Result<bool, StoreError> {
    if config.storage.log.is_file() {
        disk.make_dir(&config.storage.log)?; // refuses, and says what to do
    }
    Ok(disk.list(&config.storage.log)?.iter().any(|name| is_log_file(name)))
}

/// Notes that the node has files. If they are missing at a later start, they were lost.
pub(super) fn note_start(config: &Config) -> Result<(), StoreError> {
    let (disk, path) = (LinuxDisk::new(None), note(config, "started"));
    if read_note(&disk, &path)?.is_none() { write_note(&disk, &path, &[]) } else { Ok(()) }
}

/// Gets the node what it needs. The node may start when this returns.
///
/// # Errors
/// See [`NoPlace`].
pub async fn settle(need: Need, config: &Config, waiting: &Waiting) -> Result<(), NoPlace> {
    match need {
        Need::Nothing => Ok(()),
        Need::Join => join(config, config.cluster.join_urls(), waiting).await,
        Need::Found(founder) => found(*founder, config, waiting).await,
        Need::Alone { listens } => {
            if listens {
                listen(config, waiting).await?;
            }
            // A note from an earlier attempt to found a cluster with others is obsolete.
            discard(&LinuxDisk::new(None), &note(config, "founder"))?;
            Ok(())
        }
        Need::Data(_) => until_data(config).await,
    }
}

/// Waits until the volumes are mounted.
async fn until_data(config: &Config) -> Result<(), NoPlace> {
    while !has_all_data(config)? {
        sleep(LONG_PAUSE).await;
    }
    Ok(())
}

fn asks_to_join(urls: &[String]) -> String {
    format!("it asks {} to let it join", urls.join(", "))
}

/// Asks the members at `urls` to accept this node, and notes the answer.
async fn join(config: &Config, urls: Vec<String>, waiting: &Waiting) -> Result<(), NoPlace> {
    let incarnation = chance();
    let role = if config.cluster.learner { "learner" } else { "voter" };
    let request = JoinRequest {
        id: config.node.id,
        url: config.node.advertise.clone(),
        role,
        incarnation: format!("{incarnation:016x}"),
    };
    waiting.say(asks_to_join(&urls));
    let (cluster, membership) = ask(&urls, &request, config).await?;
    Joined { cluster, incarnation, membership }.save(&config.storage.db)?;
    // Removes the notes of the previous incarnation.
    for name in ["started", "founder"] {
        discard(&LinuxDisk::new(None), &note(config, name))?;
    }
    Ok(())
}

/// Waits for nodes that take this one for a member. If there are any, a cluster founded beside them
/// would accept writes that no other node sees.
async fn listen(config: &Config, waiting: &Waiting) -> Result<(), NoPlace> {
    let until = Instant::now() + LISTENS;
    while Instant::now() < until {
        let claimed = waiting.state().claimed;
        if let Some(cluster) = claimed {
            let why = lost(config);
            waiting
                .say(format!("other nodes take it for a member of cluster {cluster:032x}. {why}"));
            return until_data(config).await;
        }
        sleep(PAUSE).await;
    }
    Ok(())
}

fn reply_of(asked: Asked<Founder>) -> FounderReply {
    match asked {
        Asked::Nothing(why) => FounderReply::Nothing(why),
        Asked::Told(founder) => FounderReply::Founder(Box::new(founder)),
        Asked::Serves => FounderReply::Data,
    }
}

/// Founds a cluster with the other members of the list.
async fn found(mut founder: Founder, config: &Config, waiting: &Waiting) -> Result<(), NoPlace> {
    let had_data = has_data(config)?;
    let asker = FounderAsker::new(config).map_err(|error| NoPlace::Settings(error.to_string()))?;
    loop {
        waiting.publish(&mut founder, config)?;
        let mut asked = JoinSet::new();
        for (id, url) in founder.others() {
            let (asker, url) = (asker.clone(), url.clone());
            asked.spawn(async move { (id, reply_of(asker.ask(&url).await)) });
        }
        let decision = founder.decide(&asked.join_all().await.into_iter().collect());
        let pause = match decision {
            Decision::Founded => {
                waiting.publish(&mut founder, config)?;
                return Ok(());
            }
            Decision::Join if had_data => {
                let why = "a cluster was founded from the backup without this node: to join it, \
                           empty the folder, replace cluster.peers with cluster.join in the \
                           settings, and start this node again";
                waiting.say(why.to_owned());
                LONG_PAUSE
            }
            Decision::Join => {
                let urls = founder.others().map(|(_, url)| url.clone()).collect();
                match join(config, urls, waiting).await {
                    // This node has joined before, with another data folder.
                    Err(NoPlace::Refused(why)) => waiting.say(format!("{why}. {}", lost(config))),
                    done => return done,
                }
                LONG_PAUSE
            }
            Decision::Wait(reasons) => {
                waiting.say(format!("it waits to found a cluster: {}", reasons.join("; ")));
                PAUSE
            }
            Decision::Elsewhere(who) => {
                let remedy = if had_data {
                    "this folder was restored for another one: restore all nodes from one backup, \
                     or empty this folder, replace cluster.peers with cluster.join in the settings, \
                     and start this node again"
                        .to_owned()
                } else {
                    lost(config)
                };
                waiting.say(format!("{who} has a cluster already. {remedy}"));
                LONG_PAUSE
            }
        };
        if !had_data && has_all_data(config)? {
            return Ok(());
        }
        sleep(pause).await;
    }
}

//! Decides at startup whether a node bootstraps a cluster, joins one, or waits for its data.
//!
//! | found | action |
//! |---|---|
//! | data | start |
//! | data restored from a backup | bootstrap with the other restored nodes |
//! | `cluster.automatic` | bootstrap, restore or join, depending on the other nodes |
//! | `cluster.join` | request to join that cluster |
//! | a list of members | bootstrap with them, once |
//! | none of these | bootstrap alone, unless other nodes address this one as a member |
//!
//! A directory that has voted never starts empty as the same member.

use std::collections::BTreeMap;

use crate::bootstrap::{InitialMember, listed};

/// The result of [`super::DataDir::inspect`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DirState {
    /// There is a database or a log.
    pub has_data: bool,
    /// The database was restored, but the log is from before: its volume was mounted since.
    pub has_foreign_log: bool,
    pub has_joined: bool,
    pub was_started: bool,
    pub initial_member: Option<InitialMember>,
}

/// The settings that decide how a node gets its cluster.
#[derive(Clone, Debug, Default)]
pub struct ClusterSettings {
    pub id: u64,
    pub name: String,
    /// `cluster.peers`, or this node if that is empty.
    pub members: BTreeMap<u64, String>,
    pub lists_peers: bool,
    pub is_automatic: bool,
    /// `cluster.join` is set.
    pub joins: bool,
    /// `cluster.id` is set.
    pub names_cluster: bool,
    /// Other machines can reach this node.
    pub is_networked: bool,
}

/// What a node must do before it can start.
#[derive(Debug, PartialEq, Eq)]
pub enum StartupAction {
    /// The node already belongs to a cluster.
    Nothing,
    Join,
    /// Bootstrap a cluster with other nodes.
    Bootstrap(Box<InitialMember>),
    /// Bootstrap, restore or join, depending on the other nodes.
    Automatic(Box<InitialMember>),
    /// Bootstrap a single-node cluster.
    Alone {
        /// First wait to see whether other nodes address this one as a member.
        listens: bool,
    },
    /// Wait until an operator provides the data.
    Data(MissingData),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MissingData {
    All,
    /// Only one of the volumes for the log and the database is mounted.
    OneVolume,
}

impl ClusterSettings {
    #[must_use]
    pub fn new_member(&self, incarnation: u64) -> InitialMember {
        InitialMember::new(self.id, incarnation, self.name.clone(), self.members.clone())
    }

    /// Continues the bootstrap that an earlier process began, with the configured members.
    fn resume(&self, noted: Option<&InitialMember>, drawn: u64) -> InitialMember {
        let mut member = self.new_member(noted.map_or(drawn, |it| it.incarnation));
        // The others may have bootstrapped with the state that this node published earlier.
        let without = noted.into_iter().flat_map(|it| &it.without);
        member.without = without.filter(|id| self.members.contains_key(id)).copied().collect();
        member
    }
}

impl DirState {
    /// The state of a bootstrap that is not complete. An excluded node may have joined since.
    fn pending(&self) -> Option<&InitialMember> {
        self.initial_member.as_ref().filter(|it| !it.bootstrapped && !self.has_joined)
    }

    /// The archive and point that this node has restored automatically, unless its cluster exists by
    /// now.
    #[must_use]
    pub fn restored_archive(&self) -> Option<&str> {
        let is_copy = self.has_data && !self.has_foreign_log && !self.was_started;
        if !is_copy {
            return None;
        }
        self.pending()?.restored.as_ref()?.archive.as_deref()
    }

    /// The bootstrap state of a node with automatic membership. A node whose data has come or gone
    /// gets the incarnation `drawn`, because the others may have bootstrapped with its old one.
    #[must_use]
    pub fn automatic_member(&self, settings: &ClusterSettings, drawn: u64) -> InitialMember {
        let is_restored = self.restored_archive().is_some();
        let noted = self.initial_member.as_ref();
        let noted = noted.filter(|it| !self.was_started && it.restored.is_some() == is_restored);
        let restored = noted.and_then(|it| it.restored.clone());
        InitialMember { restored, ..settings.resume(noted, drawn) }
    }
}

/// `drawn` is a random number for a new incarnation.
///
/// # Errors
/// Why the settings contradict restored data.
pub fn startup_action(
    dir: &DirState,
    settings: &ClusterSettings,
    drawn: u64,
) -> Result<StartupAction, String> {
    let automatic = || StartupAction::Automatic(Box::new(dir.automatic_member(settings, drawn)));
    if dir.has_foreign_log {
        return Ok(StartupAction::Data(MissingData::OneVolume));
    }
    if dir.has_data {
        return match dir.pending() {
            Some(_) if settings.is_automatic && dir.restored_archive().is_some() => Ok(automatic()),
            Some(member) => after_restore(member.clone(), settings),
            None => Ok(StartupAction::Nothing),
        };
    }
    let noted = dir.initial_member.as_ref();
    let has_place = dir.has_joined || noted.is_some_and(|member| member.bootstrapped);
    // A node that ran before has voted and acknowledged entries, and lost that with its files.
    Ok(if has_place && !dir.was_started {
        StartupAction::Nothing
    } else if settings.is_automatic {
        automatic()
    } else if settings.joins {
        StartupAction::Join
    } else if settings.names_cluster || dir.was_started {
        StartupAction::Data(MissingData::All)
    } else if settings.lists_peers {
        StartupAction::Bootstrap(Box::new(settings.resume(noted, drawn)))
    } else {
        StartupAction::Alone { listens: settings.is_networked }
    })
}

fn after_restore(
    mut member: InitialMember,
    settings: &ClusterSettings,
) -> Result<StartupAction, String> {
    if settings.joins {
        return Err("the data was restored from a backup, for a new cluster, and cluster.join \
                    names a running one: remove cluster.join, or the data"
            .into());
    }
    if settings.names_cluster {
        return Err("the data was restored from a backup, and cluster.id names the cluster that \
                    it was taken from: remove cluster.id; the new one is logged after bootstrap"
            .into());
    }
    if member.members.is_empty() {
        member.members.clone_from(&settings.members);
    } else if settings.lists_peers && member.members != settings.members {
        return Err(format!(
            "the backup was restored for the members {}, but the configuration lists {}: make \
             them equal, or restore it again",
            listed(&member.members),
            listed(&settings.members)
        ));
    }
    if member.members.len() > 1 {
        member.name.clone_from(&settings.name);
        return Ok(StartupAction::Bootstrap(Box::new(member)));
    }
    Ok(StartupAction::Alone { listens: settings.is_networked && !settings.lists_peers })
}

//! The file from which `mmapd recover` continues after a crash.
//!
//! Replacing the data is atomic, but the credentials and the config file follow it. The journal is
//! written before all of them, and holds what they are made from.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::{conflict, files};
use crate::exit::Fatal;
use credentials::pki::Roster;
use replica::node::offline::stored_identity;
use settings::Config;
use store::disk::beside;

#[derive(Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Journal {
    /// Data of any other cluster than `from` is the result of this recovery.
    Begun {
        from: String,
        inherited: Option<Box<Inherited>>,
        #[serde(default)]
        is_rehearsal: bool,
    },
    Finished {
        cluster: String,
        #[serde(default)]
        is_rehearsal: bool,
    },
}

/// What a cluster with its own CA passes on to its successor.
#[derive(Clone, Deserialize, Serialize)]
pub(crate) struct Inherited {
    pub(crate) roster: Roster,
    /// The key of the roster's CA in PEM. Empty if the successor gets a new CA.
    pub(crate) ca_key: String,
    /// The last recovered entry of the roster's cluster.
    pub(crate) last_entry: Option<u64>,
}

fn path(config: &Config) -> PathBuf {
    beside(&config.storage.db, "recovery.json")
}

impl Journal {
    /// `None` unless the node's data is the result of the recorded recovery.
    pub(crate) fn read(config: &Config) -> Result<Option<Self>, Fatal> {
        let Ok(journal) = serde_json::from_str(&files::read(&path(config))?) else {
            return Ok(None);
        };
        let stored = stored_identity(&config.storage.db, &config.storage.log)?;
        let Some(stored) = stored.map(|it| it.cluster.to_string()) else { return Ok(None) };
        Ok(Some(journal).filter(|journal| match journal {
            Self::Begun { from, .. } => *from != stored,
            Self::Finished { cluster, .. } => *cluster == stored,
        }))
    }

    pub(crate) fn is_rehearsal(&self) -> bool {
        let (Self::Begun { is_rehearsal, .. } | Self::Finished { is_rehearsal, .. }) = self;
        *is_rehearsal
    }

    pub(crate) fn write(&self, config: &Config) -> Result<(), Fatal> {
        files::write(&path(config), &serde_json::json!(self).to_string())
    }
}

/// Fails if the node has a recovery's data, but may still have the old cluster's credentials.
pub(crate) fn refuse_unfinished(config: &Config) -> Result<(), Fatal> {
    match Journal::read(config) {
        Ok(Some(Journal::Begun { .. })) => {
            Err(conflict("`mmapd recover` was interrupted; repeat that command"))
        }
        // The start reports unreadable files.
        Ok(_) | Err(_) => Ok(()),
    }
}

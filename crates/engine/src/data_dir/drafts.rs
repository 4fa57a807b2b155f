//! A new database and log are written under temporary names, and renamed when both are durable: the
//! database first and `hard.state` last.

use std::path::PathBuf;

use store::StoreError;
use store::db::discard;
use store::disk::{beside, parent};

use super::{DataDir, Marker};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DraftKind {
    Import,
    Restore,
}

impl DraftKind {
    pub const ALL: [Self; 2] = [Self::Import, Self::Restore];

    /// The extension of the database, and the name of the directory inside that of the log.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Import => "importing",
            Self::Restore => "restoring",
        }
    }
}

#[derive(Clone, Debug)]
pub struct DraftFiles {
    pub db: PathBuf,
    pub log: PathBuf,
}

impl DataDir {
    #[must_use]
    pub fn draft(&self, kind: DraftKind) -> DraftFiles {
        DraftFiles { db: beside(&self.db, kind.name()), log: self.log.join(kind.name()) }
    }

    /// Makes room for a new draft.
    pub fn begin_draft(&self, kind: DraftKind) -> Result<DraftFiles, StoreError> {
        self.discard_draft(kind)?;
        let files = self.draft(kind);
        self.disk.make_dir(&files.log)?;
        Ok(files)
    }

    /// Deletes a draft's files. Fails if they have begun to replace the data.
    pub fn discard_draft(&self, kind: DraftKind) -> Result<(), StoreError> {
        if self.has(Marker::Recovered)? {
            let why = "a recovery was interrupted; start the node to complete it".to_owned();
            return Err(StoreError::Invalid { file: self.db.display().to_string(), why });
        }
        let files = self.draft(kind);
        for name in self.disk.list(&files.log)? {
            self.disk.remove(&files.log.join(name))?;
        }
        self.disk.remove_empty_dir(&files.log);
        discard(&*self.disk, &files.db)
    }

    /// Gives a complete and closed draft its final names. Fails if there is a database already.
    pub fn publish_draft(&self, kind: DraftKind) -> Result<(), StoreError> {
        self.check_in_place()?;
        self.disk.rename_new(&self.draft(kind).db, &self.db)?;
        self.disk.sync_dir(&parent(&self.db))?;
        self.publish_log(kind)
    }

    /// The second half of [`Self::publish_draft`].
    pub fn publish_log(&self, kind: DraftKind) -> Result<(), StoreError> {
        let draft = self.draft(kind).log;
        let (state, segments): (Vec<_>, Vec<_>) =
            self.disk.list(&draft)?.into_iter().partition(|name| name == "hard.state");
        for names in [segments, state] {
            for name in names {
                self.disk.rename(&draft.join(&name), &self.log.join(&name))?;
            }
            self.disk.sync_dir(&self.log)?;
        }
        Ok(())
    }
}

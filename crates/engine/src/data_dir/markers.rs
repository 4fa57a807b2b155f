//! The small files beside the database that record what the node is.

use std::path::{Path, PathBuf};

use store::StoreError;
use store::disk::marker::{read_marker, write_marker};
use store::disk::{beside, parent};

use super::{DataDir, DraftKind, Joined};
use crate::bootstrap::InitialMember;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Marker {
    /// Another cluster expects this single node as its member, so it serves no clients.
    Claimed,
    /// The cluster has refused this data as the copy of a running member.
    Duplicate,
    /// A member has reported committed entries that the cluster lost.
    Replaced,
    /// The node has stopped acknowledging entries, for `cluster.recover`.
    Frozen,
    /// Contains the [`crate::bootstrap::Successor`] that a node with automatic membership has met.
    Successor,
    /// Contains [`Joined`].
    Joined,
    /// Contains [`InitialMember`].
    InitialMember,
    /// The node has had files. If they are missing now, they were lost.
    Started,
    /// The data is being deleted or moved to quarantine.
    Vacate,
    /// The draft of a recovery is replacing the data.
    Recovered,
}

/// What a marker describes, which decides when it is removed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Subject {
    /// Something that happened to the data.
    Incident,
    /// The node's place in its cluster.
    Place,
    /// A change of the directory that is in progress.
    Change,
}

impl Marker {
    /// In the order of removal. Without `Started`, the two markers before it would describe a place
    /// that was never used.
    pub const ALL: [Self; 10] = [
        Self::Claimed,
        Self::Duplicate,
        Self::Replaced,
        Self::Frozen,
        Self::Successor,
        Self::Joined,
        Self::InitialMember,
        Self::Started,
        Self::Vacate,
        Self::Recovered,
    ];

    #[must_use]
    pub const fn extension(self) -> &'static str {
        match self {
            Self::Claimed => "claimed",
            Self::Duplicate => "duplicate",
            Self::Replaced => "replaced",
            Self::Frozen => "frozen",
            Self::Successor => "successor",
            Self::Joined => "joined",
            Self::InitialMember => "founder",
            Self::Started => "started",
            Self::Vacate => "vacate",
            Self::Recovered => "recovered",
        }
    }

    /// Its path beside the database `db`.
    #[must_use]
    pub fn path(self, db: &Path) -> PathBuf {
        beside(db, self.extension())
    }

    fn subject(self) -> Subject {
        match self {
            Self::Claimed | Self::Duplicate | Self::Replaced | Self::Frozen | Self::Successor => {
                Subject::Incident
            }
            Self::Joined | Self::InitialMember | Self::Started => Subject::Place,
            Self::Vacate | Self::Recovered => Subject::Change,
        }
    }

    /// The markers that belong to one incarnation, in the order of removal.
    pub(super) fn of_incarnation() -> impl Iterator<Item = Self> {
        Self::ALL.into_iter().filter(|it| it.subject() != Subject::Change)
    }
}

impl DataDir {
    pub fn read(&self, marker: Marker) -> Result<Option<Vec<u8>>, StoreError> {
        read_marker(&*self.disk, &marker.path(&self.db))
    }

    pub fn has(&self, marker: Marker) -> Result<bool, StoreError> {
        Ok(self.read(marker)?.is_some())
    }

    /// Creates or replaces a marker durably.
    pub fn write(&self, marker: Marker, content: &[u8]) -> Result<(), StoreError> {
        write_marker(&*self.disk, &marker.path(&self.db), content)
    }

    /// Removes a marker durably, if it exists.
    pub fn remove(&self, marker: Marker) -> Result<(), StoreError> {
        let path = marker.path(&self.db);
        if !self.disk.exists(&path)? {
            return Ok(());
        }
        self.disk.remove(&path)?;
        self.disk.sync_dir(&parent(&path))
    }

    fn decode<T>(
        &self,
        marker: Marker,
        decode: impl FnOnce(&[u8]) -> Option<T>,
    ) -> Result<Option<T>, StoreError> {
        let Some(bytes) = self.read(marker)? else { return Ok(None) };
        decode(&bytes).map(Some).ok_or_else(|| StoreError::Corrupt {
            file: marker.path(&self.db).display().to_string(),
            what: "note",
            offset: 0,
            why: "invalid content".to_owned(),
        })
    }

    /// `None` if this node has not joined a running cluster.
    pub fn joined(&self) -> Result<Option<Joined>, StoreError> {
        self.decode(Marker::Joined, Joined::decode)
    }

    /// `None` if this node has not begun a bootstrap.
    pub fn initial_member(&self) -> Result<Option<InitialMember>, StoreError> {
        self.decode(Marker::InitialMember, |bytes| serde_json::from_slice(bytes).ok())
    }

    /// The cluster that this node has joined, or bootstrapped with others.
    pub fn place(&self) -> Result<Option<Joined>, StoreError> {
        let bootstrapped = self.initial_member()?.filter(|member| member.bootstrapped);
        Ok(self.joined()?.or_else(|| bootstrapped.as_ref().map(Joined::of)))
    }

    pub fn save_initial_member(&self, member: &InitialMember) -> Result<(), StoreError> {
        if !self.has_data()? {
            self.remove_incidents()?;
        }
        self.write(Marker::InitialMember, &serde_json::to_vec(member).expect("it is plain data"))
    }

    /// Stores the place that a cluster has given to this empty node, instead of all markers of the
    /// previous incarnation.
    pub fn join(&self, place: &Joined) -> Result<(), StoreError> {
        self.remove_incidents()?;
        self.remove(Marker::InitialMember)?;
        self.write(Marker::Joined, &place.encode())?;
        self.remove(Marker::Started)
    }

    fn remove_incidents(&self) -> Result<(), StoreError> {
        let mut incidents = Marker::ALL.into_iter().filter(|it| it.subject() == Subject::Incident);
        incidents.try_for_each(|marker| self.remove(marker))
    }

    /// Call this after the files are created, and before the node votes.
    pub fn note_start(&self) -> Result<(), StoreError> {
        let is_due = self.place()?.is_some() && !self.has(Marker::Started)?;
        if is_due { self.write(Marker::Started, &[]) } else { Ok(()) }
    }

    /// The markers that do not match their checksum.
    pub fn corrupt_markers(&self) -> Result<Vec<Marker>, StoreError> {
        let mut found = Vec::new();
        for marker in Marker::ALL {
            match self.read(marker) {
                Err(StoreError::Corrupt { .. }) => found.push(marker),
                read => drop(read?),
            }
        }
        Ok(found)
    }

    /// `has_place`: the log and the database name the node's cluster and its members.
    #[must_use]
    pub fn can_rebuild(&self, marker: Marker, has_place: bool) -> bool {
        match marker {
            Marker::Joined => has_place,
            // Before the first start it may describe a bootstrap or a restore that is not finished.
            Marker::InitialMember => {
                has_place && self.disk.exists(&Marker::Started.path(&self.db)).unwrap_or(false)
            }
            Marker::Claimed
            | Marker::Duplicate
            | Marker::Replaced
            | Marker::Frozen
            | Marker::Successor
            | Marker::Started
            | Marker::Vacate
            | Marker::Recovered => true,
        }
    }

    /// Rebuilds the corrupt markers that can be rebuilt, and returns the paths of all corrupt ones.
    pub fn repair_markers(&self, place: Option<&Joined>) -> Result<Vec<PathBuf>, StoreError> {
        let found = self.corrupt_markers()?;
        for &marker in found.iter().filter(|it| self.can_rebuild(**it, place.is_some())) {
            self.rebuild(marker, place)?;
            let file = marker.path(&self.db);
            let file = file.display();
            telemetry::log!(ERROR, %file, "a corrupt marker file was replaced");
        }
        Ok(found.into_iter().map(|marker| marker.path(&self.db)).collect())
    }

    fn rebuild(&self, marker: Marker, place: Option<&Joined>) -> Result<(), StoreError> {
        let save_place = || place.map_or(Ok(()), |it| self.write(Marker::Joined, &it.encode()));
        match marker {
            Marker::Joined => save_place(),
            Marker::InitialMember => save_place().and_then(|()| self.remove(marker)),
            // Its alarm ends.
            Marker::Replaced => self.remove(marker),
            Marker::Claimed
            | Marker::Duplicate
            | Marker::Frozen
            | Marker::Successor
            | Marker::Started => self.write(marker, &[]),
            // The draft's database is published first, after the old data has left.
            Marker::Recovered if !self.disk.exists(&self.draft(DraftKind::Restore).db)? => {
                self.write(marker, &[])
            }
            Marker::Vacate | Marker::Recovered => {
                self.write(marker, self.unused_quarantine("unknown")?.as_bytes())
            }
        }
    }
}

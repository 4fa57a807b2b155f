//! The file `hard.state`: term, vote, and what else must be known before the log is read.
//!
//! The file has four slots of one page each. A save writes all of them and syncs once, so any one
//! slot is enough to recover the state. The state fits in a sector, so a crash leaves each slot with
//! the old state or the new one. The newest valid slot wins. The members may span sectors, and have
//! their own checksum. If a crash tears them in every slot, the next start takes them from the
//! database.
//!
//! Keeping the previous state in a slot would be unsafe: if the other slots became corrupt, the node
//! would forget its last vote and could vote twice in a term. Writing and syncing the slots in two
//! halves would be safe, but would double the duration of an election on a slow disk.
//!
//! Little-endian, in each slot:
//!
//! | bytes    | field | meaning |
//! |----------|-------|---------|
//! | 0..8     | magic | `MMAPDHST` |
//! | 8..12    | version | 1 |
//! | 12..16   | crc | CRC-32C of bytes 16..160 |
//! | 16..24   | sequence | grows with every save |
//! | 24..40   | cluster | identity |
//! | 40..56   | node, incarnation | identity |
//! | 56..72   | term, vote | 0: no vote |
//! | 72..80   | durable | position up to which the log is durable |
//! | 80..104  | last | term, index and chain of the entry there |
//! | 104..112 | flags | 1: clean stop, 2: an install is pending, 4: amnesia |
//! | 112..136 | install | term, index and chain of the snapshot being installed |
//! | 136..152 | amnesia | term and index of an entry: no lost entry is later; index 0: no lost entry has a later term |
//! | 152..160 | zero | |
//! | 160..164 | crc | CRC-32C of what follows, up to the end of the members |
//! | 164..168 | length | of the members; 0: not saved |
//! | 168..184 | term, index | the entry as of which they are the members |
//! | 184..    | members | as in an entry of the log |
//!
//! A node needs the members here if it has lost its database and its log no longer contains the
//! entry with the configuration. Version 0.1.0 writes zeros in their place.
//!
//! Versions before 0.6.0 save to slots 0 and 1 or to slots 2 and 3, alternately.
//!
//! Version 0.1.0 knows only the term of lost entries and writes 0 for the index. It ignores an
//! index, and then votes for fewer candidates than it could.

use std::path::Path;
use std::sync::Arc;

use super::recovery::REACHABLE;
use super::segment::{half, word};
use crate::checksum::crc32c;
use crate::disk::{Disk, FileKind, Region, grow_with_zeros, parent};
use crate::error::StoreError;
use crate::identity::Identity;
use raft::types::{ClusterId, HardState, Index, LogId, NodeId, Term};

/// Bytes of a slot.
pub(crate) const SLOT: u64 = 4096;
const SLOTS: u64 = 4;
const SLOT_BYTES: usize = 4096;
const COVERED: usize = 160;
const MEMBERS_AT: usize = 184;
const MAGIC: [u8; 8] = *b"MMAPDHST";
const VERSION: u32 = 1;
const CLEAN: u64 = 1;
const INSTALL: u64 = 2;
const AMNESIA: u64 = 4;

/// A snapshot whose installation has begun. Until it ends, log and database may disagree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PendingInstall {
    /// The last entry that the snapshot contains.
    pub last: LogId,
    /// The chain hash of `last`.
    pub chain: u64,
}

/// The content of a slot, except for the members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SavedState {
    pub(crate) identity: Identity,
    pub(crate) hard: HardState,
    /// Position up to which the log is durable.
    pub(crate) durable: u64,
    /// The last entry before that position.
    pub(crate) last: LogId,
    /// The chain hash of `last`.
    pub(crate) chain: u64,
    /// The node shut down cleanly, so no batch can be torn.
    pub(crate) clean: bool,
    pub(crate) install: Option<PendingInstall>,
    /// Set if acknowledged entries may be missing. None of them is later than this one.
    pub(crate) amnesia: Option<LogId>,
}

/// The members of the cluster as of an applied entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NotedMembers {
    /// The entry.
    pub at: LogId,
    /// The encoded members. The store does not interpret them.
    pub membership: Vec<u8>,
}

/// The open file.
#[derive(Debug)]
pub(crate) struct HardStateFile {
    region: Arc<dyn Region>,
    sequence: u64,
    /// The state for the next write.
    pub(crate) saved: SavedState,
    /// Term and vote of the last write that reached all slots.
    written: HardState,
    pub(crate) members: Option<NotedMembers>,
    /// The number of slots that were corrupt when the file was opened.
    pub(crate) repaired_slots: u64,
}

impl HardStateFile {
    /// Opens the file. Creates it with the identity from `fresh` if it does not exist.
    pub(crate) fn open(
        disk: &dyn Disk,
        path: &Path,
        fresh: impl FnOnce() -> Identity,
    ) -> Result<Self, StoreError> {
        let found = disk.open(path, FileKind::Log, SLOTS * SLOT)?;
        let Some(region) = found else {
            return Self::create(disk, path, fresh());
        };
        let (mut newest, mut members): (Option<(u64, SavedState)>, Option<NotedMembers>) =
            (None, None);
        let mut repaired_slots = SLOTS;
        for offset in slot_offsets() {
            let mut bytes = [0; SLOT_BYTES];
            if region.len() >= offset + SLOT {
                region.read_at(offset, &mut bytes)?;
            }
            let Some(found) = bytes.first_chunk().and_then(decode) else { continue };
            repaired_slots -= 1;
            if newest.is_none_or(|(sequence, _)| found.0 > sequence) {
                newest = Some(found);
            }
            // The members as of an entry never change, so a slot with an older state can still have
            // the newest members.
            let noted = decode_members(&bytes).filter(|noted| {
                members.as_ref().is_none_or(|known| noted.at.index > known.at.index)
            });
            members = noted.or(members);
        }
        let (sequence, saved) = newest.ok_or_else(|| StoreError::Corrupt {
            file: path.display().to_string(),
            what: "hard state",
            offset: 0,
            why: "none of its four slots is valid; this node's term and vote are lost".into(),
        })?;
        let (region, written) = (region.into(), saved.hard);
        let mut file = Self { region, sequence, saved, written, members, repaired_slots };
        // What was read may be in the page cache only, or in a single slot.
        file.save()?;
        Ok(file)
    }

    /// Creates the file atomically, by writing a temporary file and renaming it.
    fn create(disk: &dyn Disk, path: &Path, identity: Identity) -> Result<Self, StoreError> {
        let draft = path.with_extension("tmp");
        if disk.open(&draft, FileKind::Log, SLOTS * SLOT)?.is_some() {
            disk.remove(&draft)?;
        }
        let region = disk.create(&draft, FileKind::Log, SLOTS * SLOT)?;
        grow_with_zeros(&*region, SLOTS * SLOT)?;
        let saved = SavedState {
            identity,
            hard: HardState::default(),
            durable: 0,
            last: LogId::default(),
            chain: 0,
            clean: false,
            install: None,
            amnesia: None,
        };
        let (region, written) = (region.into(), saved.hard);
        let mut file =
            Self { region, sequence: 0, saved, written, members: None, repaired_slots: 0 };
        file.save()?;
        disk.rename(&draft, path)?;
        disk.sync_dir(&parent(path))?;
        Ok(file)
    }

    /// Overwrites all slots with the current state. [`sync`] makes them durable.
    pub(crate) fn write(&mut self) -> Result<(), StoreError> {
        self.sequence += 1;
        let mut bytes = vec![0; SLOT_BYTES];
        encode(self.sequence, &self.saved, &mut bytes);
        if let Some(members) = &self.members {
            encode_members(members, &mut bytes);
        }
        for offset in slot_offsets() {
            self.region.write_at(offset, &bytes)?;
        }
        self.written = self.saved.hard;
        Ok(())
    }

    pub(crate) fn written(&self) -> HardState {
        self.written
    }

    /// The file, for a [`super::SyncJob`] or a scrub.
    pub(crate) fn region(&self) -> Arc<dyn Region> {
        self.region.clone()
    }

    /// Writes and syncs, even while a [`super::SyncJob`] syncs the previous state.
    pub(crate) fn save_at_once(&mut self) -> Result<(), StoreError> {
        sync(&*self.region)?;
        self.save()
    }

    /// Records durably that entries up to `last` may be lost, or all up to the term `newest` if the
    /// last one is not known, and that the log is durable up to `durable` at most. Moves on to a new
    /// term, in which this node has not voted.
    pub(crate) fn begin_amnesia(
        &mut self,
        newest: Term,
        last: Option<LogId>,
        durable: u64,
    ) -> Result<(), StoreError> {
        let saved = &mut self.saved;
        let newest = newest.max(saved.hard.term).max(saved.amnesia.unwrap_or_default().term);
        saved.amnesia = saved.amnesia.max(Some(last.unwrap_or(LogId::end_of(newest))));
        saved.hard = HardState { term: Term(newest.0.saturating_add(1)), vote: None };
        saved.durable = saved.durable.min(durable);
        saved.clean = false;
        self.save_at_once()
    }

    /// Writes and syncs.
    pub(crate) fn save(&mut self) -> Result<(), StoreError> {
        self.write()?;
        sync(&*self.region)
    }
}

/// Makes all slots durable.
pub(crate) fn sync(region: &dyn Region) -> Result<(), StoreError> {
    region.sync(0, SLOTS * SLOT)
}

fn encode(sequence: u64, saved: &SavedState, bytes: &mut [u8]) {
    let install = saved.install.unwrap_or(PendingInstall { last: LogId::default(), chain: 0 });
    let mut flags = 0;
    if saved.clean {
        flags |= CLEAN;
    }
    if saved.install.is_some() {
        flags |= INSTALL;
    }
    if saved.amnesia.is_some() {
        flags |= AMNESIA;
    }
    let lost = saved.amnesia.unwrap_or_default();
    let lost_index = if lost == LogId::end_of(lost.term) { 0 } else { lost.index.0 };
    let Identity { cluster, node, incarnation } = saved.identity;
    bytes[0..8].copy_from_slice(&MAGIC);
    bytes[8..12].copy_from_slice(&VERSION.to_le_bytes());
    bytes[16..24].copy_from_slice(&sequence.to_le_bytes());
    bytes[24..40].copy_from_slice(&cluster.0.to_le_bytes());
    let numbers = [
        node.0,
        incarnation,
        saved.hard.term.0,
        saved.hard.vote.unwrap_or_default().0,
        saved.durable,
        saved.last.term.0,
        saved.last.index.0,
        saved.chain,
        flags,
        install.last.term.0,
        install.last.index.0,
        install.chain,
        lost.term.0,
        lost_index,
    ];
    for (number, at) in numbers.iter().zip((40..).step_by(8)) {
        bytes[at..at + 8].copy_from_slice(&number.to_le_bytes());
    }
    let crc = crc32c(&bytes[16..COVERED]);
    bytes[12..16].copy_from_slice(&crc.to_le_bytes());
}

fn encode_members(members: &NotedMembers, bytes: &mut [u8]) {
    let (len, end) = (members.membership.len(), MEMBERS_AT + members.membership.len());
    assert!(end <= SLOT_BYTES, "a configuration fits a meta page, which has less room");
    let short = u32::try_from(len).expect("checked above");
    bytes[164..168].copy_from_slice(&short.to_le_bytes());
    bytes[168..176].copy_from_slice(&members.at.term.0.to_le_bytes());
    bytes[176..184].copy_from_slice(&members.at.index.0.to_le_bytes());
    bytes[MEMBERS_AT..end].copy_from_slice(&members.membership);
    let crc = crc32c(&bytes[164..end]);
    bytes[160..164].copy_from_slice(&crc.to_le_bytes());
}

/// Decodes the members; `None`: damaged or not saved. Never panics.
fn decode_members(bytes: &[u8; SLOT_BYTES]) -> Option<NotedMembers> {
    let len = usize::try_from(half(bytes, 164)?).ok().filter(|len| *len > 0)?;
    let end = MEMBERS_AT.checked_add(len)?;
    if half(bytes, 160)? != crc32c(bytes.get(164..end)?) {
        return None;
    }
    let at = LogId { term: Term(word(bytes, 168)?), index: Index(word(bytes, 176)?) };
    let membership = bytes.get(MEMBERS_AT..end)?.to_vec();
    (at.index.0 <= REACHABLE).then_some(NotedMembers { at, membership })
}

/// The offsets of the slots.
pub(crate) fn slot_offsets() -> impl Iterator<Item = u64> {
    (0..SLOTS).map(|slot| slot * SLOT)
}

/// Verifies a slot of an open file on the disk, bypassing the page cache.
pub(crate) fn is_slot_intact(region: &dyn Region, offset: u64) -> Result<bool, StoreError> {
    let mut bytes = [0; SLOT_BYTES];
    region.read_disk(offset, &mut bytes)?;
    let has_members = half(&bytes, 164) != Some(0);
    let state = bytes.first_chunk().and_then(decode);
    Ok(state.is_some() && (!has_members || decode_members(&bytes).is_some()))
}

/// All slots of the file at `path`, for inspection; `None` stands for a damaged slot. Empty if the
/// file does not exist. The members are not verified, because a crash may have torn them.
pub(crate) fn read_slots(
    disk: &dyn Disk,
    path: &Path,
) -> Result<Vec<Option<(u64, SavedState)>>, StoreError> {
    let Some(region) = disk.open(path, FileKind::Log, SLOTS * SLOT)? else {
        return Ok(Vec::new());
    };
    let mut slots = Vec::new();
    for offset in slot_offsets() {
        let mut bytes = [0; COVERED];
        if region.len() >= offset + SLOT {
            region.read_at(offset, &mut bytes)?;
        }
        slots.push(decode(&bytes));
    }
    Ok(slots)
}

/// Decodes a slot, or returns `None` if it is corrupt. Impossibly large numbers count as corruption
/// even if the checksum matches. Never panics.
fn decode(bytes: &[u8; COVERED]) -> Option<(u64, SavedState)> {
    let word = |at: usize| word(bytes, at);
    let half = |at: usize| half(bytes, at);
    if bytes.first_chunk() != Some(&MAGIC)
        || half(8)? != VERSION
        || half(12)? != crc32c(bytes.get(16..)?)
    {
        return None;
    }
    let log_id = |at: usize| Some(LogId { term: Term(word(at)?), index: Index(word(at + 8)?) });
    let cluster = bytes.get(24..).and_then(|tail| tail.first_chunk())?;
    let vote = Some(NodeId(word(64)?)).filter(|vote| vote.0 != 0);
    let flags = word(104)?;
    let install = PendingInstall { last: log_id(112)?, chain: word(128)? };
    let lost = Some(log_id(136)?).filter(|lost| lost.index != Index(0));
    let lost = lost.unwrap_or(LogId::end_of(Term(word(136)?)));
    let saved = SavedState {
        identity: Identity {
            cluster: ClusterId(u128::from_le_bytes(*cluster)),
            node: NodeId(word(40)?),
            incarnation: word(48)?,
        },
        hard: HardState { term: Term(word(56)?), vote },
        durable: word(72)?,
        last: log_id(80)?,
        chain: word(96)?,
        clean: flags & CLEAN != 0,
        install: (flags & INSTALL != 0).then_some(install),
        amnesia: (flags & AMNESIA != 0).then_some(lost),
    };
    let sequence = word(16)?;
    // This file, the log and the protocol increment these numbers, so they must be far from
    // overflow.
    let counted = [sequence, saved.hard.term.0, saved.durable, saved.last.index.0];
    counted.iter().all(|number| *number <= REACHABLE).then_some((sequence, saved))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::SimDisk;

    fn identity() -> Identity {
        Identity { cluster: ClusterId(7), node: NodeId(1), incarnation: 3 }
    }

    #[test]
    fn any_three_damaged_slots_are_survived_and_four_are_not() {
        let path = Path::new("/log/hard.state");
        for damaged in 0..16_u64 {
            let disk = SimDisk::new(1);
            let mut file = HardStateFile::open(&disk, path, identity).unwrap();
            file.saved.hard = HardState { term: Term(9), vote: Some(NodeId(2)) };
            file.save().unwrap();
            let want = file.saved;
            drop(file);
            for slot in (0..SLOTS).filter(|slot| damaged & (1 << slot) != 0) {
                disk.damage(path, slot * SLOT + 60, &[0xee]);
            }
            match HardStateFile::open(&disk, path, identity) {
                Ok(file) => {
                    assert_eq!((file.saved, damaged < 15), (want, true));
                    assert_eq!(file.repaired_slots, u64::from(damaged.count_ones()));
                }
                Err(StoreError::Corrupt { .. }) => assert_eq!(damaged, 15),
                Err(error) => panic!("{error}"),
            }
        }
    }

    #[test]
    fn a_crash_during_a_save_leaves_the_old_state_or_the_new_one() {
        let (disk, path) = (SimDisk::new(1), Path::new("/log/hard.state"));
        let mut file = HardStateFile::open(&disk, path, identity).unwrap();
        file.saved.hard = HardState { term: Term(8), vote: Some(NodeId(3)) };
        file.save().unwrap();
        let old = file.saved;
        file.saved.hard = HardState { term: Term(9), vote: Some(NodeId(2)) };
        file.write().unwrap();
        let open = |image| HardStateFile::open(&image, path, identity).unwrap().saved;
        let found: Vec<SavedState> = disk.images(200, 1).map(open).collect();
        assert!(found.iter().all(|state| [old, file.saved].contains(state)), "{found:?}");
        assert!(found.contains(&old) && found.contains(&file.saved));
    }

    #[test]
    fn a_file_with_alternating_pairs_opens_with_its_newest_state() {
        let path = Path::new("/log/hard.state");
        for newest in [0, 2] {
            let disk = SimDisk::new(1);
            let file = HardStateFile::open(&disk, path, identity).unwrap();
            let hard = HardState { term: Term(9), vote: Some(NodeId(2)) };
            let mut bytes = [0; COVERED];
            encode(file.sequence + 1, &SavedState { hard, ..file.saved }, &mut bytes);
            drop(file);
            for slot in [newest, newest + 1] {
                disk.damage(path, slot * SLOT, &bytes);
            }
            HardStateFile::open(&disk, path, identity).unwrap();
            let slots = read_slots(&disk, path).unwrap();
            assert!(slots.iter().all(|slot| slot.is_some_and(|(_, saved)| saved.hard == hard)));
        }
    }

    #[test]
    fn the_members_are_kept_as_long_as_nobody_else_writes() {
        let (disk, path) = (SimDisk::new(1), Path::new("/log/hard.state"));
        let mut file = HardStateFile::open(&disk, path, identity).unwrap();
        assert_eq!(file.members, None);
        let at = |index| LogId { term: Term(2), index: Index(index) };
        for index in [7, 9] {
            file.members = Some(NotedMembers { at: at(index), membership: vec![5; 2040] });
            file.save_at_once().unwrap();
        }
        let want = file.members.take();
        drop(file);
        assert_eq!(HardStateFile::open(&disk, path, identity).unwrap().members, want);
        for slot in [0, 1, 3] {
            disk.damage(path, slot * SLOT + 200, &[0xee]);
        }
        let mut file = HardStateFile::open(&disk, path, identity).unwrap();
        assert_eq!(file.members, want, "one slot has them");
        // As version 0.1.0 does.
        file.members = None;
        file.save().unwrap();
        drop(file);
        assert_eq!(HardStateFile::open(&disk, path, identity).unwrap().members, None);
    }

    /// Version 0.1.0 writes the term alone, and zeros behind it.
    #[test]
    fn what_was_lost_is_bounded_by_an_entry_or_by_its_term() {
        let disk = SimDisk::new(1);
        let file = HardStateFile::open(&disk, Path::new("/log/hard.state"), identity).unwrap();
        let entry = LogId { term: Term(4), index: Index(9) };
        for (lost, index) in [(Some(entry), 9), (Some(LogId::end_of(Term(4))), 0), (None, 0)] {
            let saved = SavedState { amnesia: lost, ..file.saved };
            let mut bytes = [0; COVERED];
            encode(7, &saved, &mut bytes);
            assert_eq!(word(&bytes, 144), Some(index));
            assert_eq!(decode(&bytes), Some((7, saved)));
        }
    }

    #[test]
    fn numbers_that_cannot_be_counted_on_from_are_not_believed() {
        let disk = SimDisk::new(1);
        let file = HardStateFile::open(&disk, Path::new("/log/hard.state"), identity).unwrap();
        let decoded = |sequence, change: &dyn Fn(&mut SavedState)| {
            let mut saved = file.saved;
            change(&mut saved);
            let mut bytes = [0; COVERED];
            encode(sequence, &saved, &mut bytes);
            decode(&bytes)
        };
        assert_eq!(decoded(REACHABLE, &|_| {}), Some((REACHABLE, file.saved)));
        assert_eq!(decoded(u64::MAX, &|_| {}), None);
        assert_eq!(decoded(3, &|saved| saved.hard.term = Term(u64::MAX)), None);
        assert_eq!(decoded(3, &|saved| saved.durable = u64::MAX), None);
        assert_eq!(decoded(3, &|saved| saved.last.index = Index(u64::MAX)), None);
    }
}

//! The meta page: everything that must change together at a checkpoint.
//!
//! There are two slots, pages 0 and 16. They are so far apart that an interrupted write of one
//! device block cannot damage both. Checkpoint `seq` writes slot `seq % 2`. One CRC-32C covers the
//! page, so an incomplete slot is recognised and ignored. The other slot and all its pages are
//! still intact.
//!
//! Out of scope: repair of a slot. The next checkpoint but one overwrites it anyway.

#![deny(clippy::indexing_slicing)]

use super::Tree;
use super::layout::Layout;
use super::page::{put, u16_at, u32_at, u64_at};
use super::patch::Patches;
use crate::checksum::{crc32c, crc32c_append};
use crate::disk::map::PAGE;
use crate::error::StoreError;
use crate::identity::Identity;
use raft::types::{ClusterId, Index, LogId, NodeId, Rules, Term};

const MAGIC: u64 = u64::from_le_bytes(*b"mmapd-db");
/// Supported format versions. The version covers the meta page, all pages reachable from it, and
/// the state machine's data in them. Version 2 is used with the first rules. Version 3 is used with
/// all later rules (`promise.rs`) and adds key counts to branches (`count.rs`). Version 4 is
/// version 3 with patches (`patch.rs`), and is used only while there are any. Version 6 adds the
/// compact layout (`layout.rs`), and is used from the rules on that allow it.
const FORMATS: [u32; 4] = [FIRST_FORMAT, 3, 4, COMPACT_FORMAT];
const FIRST_FORMAT: u32 = 2;
const COMPACT_FORMAT: u32 = 6;
/// The version in the first chunk of a stream of pairs (`pair_stream.rs`). No file may use it.
const PAIRS_FORMAT: u32 = 5;
/// The version whose layout that chunk has.
const PAIRS_LAYOUT: u32 = 3;
/// Page numbers of the two slots.
pub(crate) const SLOTS: [u64; 2] = [0, 16];
/// Number of tree roots in a meta page. The last two are those of the patches.
pub(crate) const ROOTS: usize = Tree::ALL.len() + 2;
/// Longest encoded membership.
pub(crate) const MEMBERSHIP_MAX: usize = 2048;
const MEMBERSHIP_AT: usize = PAGE - MEMBERSHIP_MAX;
const ROOTS_AT: usize = 256;
const _: () = assert!(ROOTS_AT + ROOTS * 32 <= MEMBERSHIP_AT);

/// The state of the state machine, except for its trees. Each batch publishes it together with
/// them.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct DbState {
    /// The last applied entry.
    pub applied: LogId,
    /// The chain hash of the log at that entry.
    pub chain: u64,
    /// The newest revision.
    pub revision: u64,
    /// The history up to this revision was removed.
    pub compact_revision: u64,
    /// The time of the last applied entry.
    pub time_ms: u64,
    /// A checksum over all trees, to compare nodes.
    pub digest: u128,
    /// Bytes of the events in the history.
    pub history_bytes: u64,
    /// Bytes of the stored outcomes of recent requests.
    pub session_bytes: u64,
    /// The rules for the next entry.
    pub rules: Rules,
    /// Entries whose deletions are not finished.
    pub deletions: u32,
    /// Keys in [`Tree::Kv`] that these entries deleted.
    pub deleted_keys: u64,
    /// The encoded members, at most 2 KiB. The store does not interpret them.
    pub membership: Vec<u8>,
}

/// The root of a tree. An empty tree has page 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Root {
    pub(crate) page: u64,
    pub(crate) crc: u32,
    /// Number of levels. 1: the root is a leaf.
    pub(crate) height: u16,
    pub(crate) entries: u64,
    /// Number of tree and overflow pages. Releases before 0.3.0 store 0.
    pub(crate) pages: u64,
}

impl Root {
    /// Whether `pages` is known.
    pub(crate) fn has_page_count(&self) -> bool {
        self.page == 0 || self.pages != 0
    }
}

/// The pages with the bitmap of a checkpoint.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct BitmapRun {
    pub(crate) page: u64,
    pub(crate) pages: u64,
    pub(crate) crc: u32,
}

/// The content of a meta page.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Meta {
    pub(crate) seq: u64,
    pub(crate) identity: Identity,
    /// Length of the file in pages, according to the bitmap.
    pub(crate) pages: u64,
    pub(crate) bitmap: BitmapRun,
    pub(crate) roots: [Root; ROOTS],
    pub(crate) state: DbState,
}

impl Meta {
    /// The page number of its slot.
    pub(crate) fn slot(&self) -> u64 {
        if self.seq.is_multiple_of(2) { SLOTS[0] } else { SLOTS[1] }
    }

    /// Encodes the page. `promised` are the newest rules that the log may use; those of the state
    /// are always included.
    pub(crate) fn encode(&self, promised: Rules) -> Vec<u8> {
        let mut bytes = vec![0; PAGE];
        let promised = promised.max(self.state.rules);
        self.encode_into(&mut bytes, promised).expect("the layout fits a page");
        bytes
    }

    fn encode_into(&self, bytes: &mut [u8], promised: Rules) -> Option<()> {
        let state = &self.state;
        put(bytes, 0, &MAGIC.to_le_bytes())?;
        if promised > Rules::FIRST {
            let format = match Layout::of(state.rules) {
                Layout::Classic if Patches::of(&self.roots, Tree::Kv).log.page == 0 => 3,
                Layout::Classic => 4,
                Layout::Compact => COMPACT_FORMAT,
            };
            put(bytes, 8, &format.to_le_bytes())?;
            put(bytes, 184, &[state.rules.0, promised.0])?;
        } else {
            put(bytes, 8, &FIRST_FORMAT.to_le_bytes())?;
        }
        put(bytes, 16, &u32::try_from(PAGE).ok()?.to_le_bytes())?;
        put(bytes, 24, &self.seq.to_le_bytes())?;
        put(bytes, 32, &self.identity.cluster.0.to_le_bytes())?;
        put(bytes, 48, &self.identity.node.0.to_le_bytes())?;
        put(bytes, 56, &self.identity.incarnation.to_le_bytes())?;
        put(bytes, 64, &self.pages.to_le_bytes())?;
        put(bytes, 72, &self.bitmap.page.to_le_bytes())?;
        put(bytes, 80, &self.bitmap.pages.to_le_bytes())?;
        put(bytes, 88, &self.bitmap.crc.to_le_bytes())?;
        put(bytes, 96, &state.applied.term.0.to_le_bytes())?;
        put(bytes, 104, &state.applied.index.0.to_le_bytes())?;
        put(bytes, 112, &state.chain.to_le_bytes())?;
        put(bytes, 120, &state.revision.to_le_bytes())?;
        put(bytes, 128, &state.compact_revision.to_le_bytes())?;
        put(bytes, 136, &state.time_ms.to_le_bytes())?;
        put(bytes, 144, &state.digest.to_le_bytes())?;
        put(bytes, 168, &state.history_bytes.to_le_bytes())?;
        put(bytes, 176, &state.session_bytes.to_le_bytes())?;
        put(bytes, 188, &state.deletions.to_le_bytes())?;
        put(bytes, 192, &state.deleted_keys.to_le_bytes())?;
        put(bytes, 160, &u16::try_from(state.membership.len()).ok()?.to_le_bytes())?;
        for (index, root) in self.roots.iter().enumerate() {
            let at = ROOTS_AT + index * 32;
            put(bytes, at, &root.page.to_le_bytes())?;
            put(bytes, at + 8, &root.crc.to_le_bytes())?;
            put(bytes, at + 12, &root.height.to_le_bytes())?;
            put(bytes, at + 16, &root.entries.to_le_bytes())?;
            put(bytes, at + 24, &root.pages.to_le_bytes())?;
        }
        put(bytes, MEMBERSHIP_AT, &state.membership)?;
        let crc = Self::crc(bytes)?;
        put(bytes, 12, &crc.to_le_bytes())
    }

    /// Encodes the page that begins a stream of pairs.
    pub(crate) fn encode_for_pairs(&self) -> Vec<u8> {
        Self::with_version(&self.encode(Rules::FIRST), PAIRS_FORMAT).expect("a whole page")
    }

    /// The reverse of [`Meta::encode_for_pairs`].
    pub(crate) fn decode_for_pairs(bytes: &[u8]) -> Option<Self> {
        if Self::version(bytes)? != PAIRS_FORMAT {
            return None;
        }
        Self::decode(&Self::with_version(bytes, PAIRS_LAYOUT)?)
    }

    fn with_version(page: &[u8], version: u32) -> Option<Vec<u8>> {
        let mut bytes = page.to_vec();
        put(&mut bytes, 8, &version.to_le_bytes())?;
        let crc = Self::crc(&bytes)?;
        put(&mut bytes, 12, &crc.to_le_bytes())?;
        Some(bytes)
    }

    fn crc(bytes: &[u8]) -> Option<u32> {
        Some(crc32c_append(crc32c(bytes.get(..12)?), bytes.get(16..PAGE)?))
    }

    /// The format version of an intact meta page.
    fn version(bytes: &[u8]) -> Option<u32> {
        let intact = u64_at(bytes, 0)? == MAGIC && u32_at(bytes, 12)? == Self::crc(bytes)?;
        if intact { u32_at(bytes, 8) } else { None }
    }

    /// A description of the format, if the meta page is intact and its version unknown.
    pub(crate) fn unknown(bytes: &[u8]) -> Option<String> {
        let version = Self::version(bytes).filter(|version| !FORMATS.contains(version))?;
        Some(format!("a version of mmapd whose databases have format {version}"))
    }

    /// The error for a file whose meta page is intact but has an unknown version.
    pub(crate) fn refusal(bytes: &[u8], file: &str) -> Option<StoreError> {
        let found = Self::unknown(bytes)?;
        let file = file.to_owned();
        let version = Self::version(bytes)?;
        let known = format!("formats {FIRST_FORMAT} to {COMPACT_FORMAT}");
        Some(if version > COMPACT_FORMAT {
            let why = format!("it has format {version}, but this binary supports {known}");
            StoreError::Outdated { what: file, why }
        } else {
            StoreError::Foreign {
                file,
                found,
                wanted: format!("this one, which knows {known}"),
                from_cluster_id: false,
            }
        })
    }

    /// The newest rules that an intact meta page promises.
    pub(crate) fn promised(bytes: &[u8]) -> Option<Rules> {
        Some(if Self::version(bytes)? == FIRST_FORMAT {
            Rules::FIRST
        } else {
            Rules(*bytes.get(185)?)
        })
    }

    /// `None`: corrupt, or of an unknown version.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let version = Self::version(bytes).filter(|version| FORMATS.contains(version))?;
        if usize::try_from(u32_at(bytes, 16)?).ok()? != PAGE {
            return None;
        }
        // Format 2 has zeros in this place.
        let rules = if version == FIRST_FORMAT { 0 } else { *bytes.get(184)? };
        let mut roots = [Root::default(); ROOTS];
        for (index, root) in roots.iter_mut().enumerate() {
            let at = ROOTS_AT + index * 32;
            *root = Root {
                page: u64_at(bytes, at)?,
                crc: u32_at(bytes, at + 8)?,
                height: u16_at(bytes, at + 12)?,
                entries: u64_at(bytes, at + 16)?,
                pages: u64_at(bytes, at + 24)?,
            };
        }
        let membership = usize::from(u16_at(bytes, 160)?);
        let membership = bytes.get(MEMBERSHIP_AT..MEMBERSHIP_AT + membership)?.to_vec();
        let u128_at = |at| Some(u128::from_le_bytes(*bytes.get(at..)?.first_chunk()?));
        Some(Self {
            seq: u64_at(bytes, 24)?,
            identity: Identity {
                cluster: ClusterId(u128_at(32)?),
                node: NodeId(u64_at(bytes, 48)?),
                incarnation: u64_at(bytes, 56)?,
            },
            pages: u64_at(bytes, 64)?,
            bitmap: BitmapRun {
                page: u64_at(bytes, 72)?,
                pages: u64_at(bytes, 80)?,
                crc: u32_at(bytes, 88)?,
            },
            roots,
            state: DbState {
                applied: LogId {
                    term: Term(u64_at(bytes, 96)?),
                    index: Index(u64_at(bytes, 104)?),
                },
                chain: u64_at(bytes, 112)?,
                revision: u64_at(bytes, 120)?,
                compact_revision: u64_at(bytes, 128)?,
                time_ms: u64_at(bytes, 136)?,
                digest: u128_at(144)?,
                history_bytes: u64_at(bytes, 168)?,
                session_bytes: u64_at(bytes, 176)?,
                rules: Rules(rules).max(Rules::FIRST),
                deletions: u32_at(bytes, 188)?,
                deleted_keys: u64_at(bytes, 192)?,
                membership,
            },
        })
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::Arc;

    use super::*;
    use crate::disk::LinuxDisk;
    use crate::{Db, DbOptions, Shrink, StoreError};

    fn open(path: &Path) -> Result<Db, StoreError> {
        let options = DbOptions {
            path: path.to_owned(),
            map_max: 64 << 20,
            patch_from: 0,
            grow_step: 1 << 20,
            shrink: Shrink::default(),
        };
        let identity = Identity { cluster: ClusterId(7), node: NodeId(1), incarnation: 1 };
        Db::open(Arc::new(LinuxDisk::new(None)), options, identity)
    }

    #[test]
    fn a_database_of_another_format_is_named_and_left_alone() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("db");
        drop(open(&path).unwrap());
        let mut bytes = std::fs::read(&path).unwrap();
        let page = bytes.get_mut(..PAGE).unwrap();
        put(page, 8, &1_u32.to_le_bytes()).unwrap();
        let crc = Meta::crc(page).unwrap();
        put(page, 12, &crc.to_le_bytes()).unwrap();
        assert_eq!(Meta::decode(page), None);
        std::fs::write(&path, &bytes).unwrap();
        let Err(StoreError::Foreign { found, wanted, .. }) = open(&path) else {
            panic!("it is refused")
        };
        assert_eq!(found, "a version of mmapd whose databases have format 1");
        assert_eq!(wanted, "this one, which knows formats 2 to 6");
        assert_eq!(std::fs::read(&path).unwrap(), bytes);
    }
}

//! Some trees of a checkpoint as a stream of their pairs, and a database made from such a stream.
//!
//! Unlike a stream of pages (`snapshot.rs`), it depends only on the keys and values.
//!
//! The first chunk has the form of a snapshot's chunk 0. Its meta page has the state, no roots, and
//! a format version that no file has, so that older releases name the format when they reject it.
//! The other chunks, concatenated, are the pairs in the order of their trees and keys, and an end.
//! Little-endian:
//!
//! | bytes | pair | end |
//! |---|---|---|
//! | 0 | the tree | 255 |
//! | 1.. | key length (u16), value length (u32), key, value | the sum of all pairs' digests (u128) |

use std::ops::Bound;
use std::path::PathBuf;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};

use super::defrag::{NewFile, NewTree};
use super::meta::{BitmapRun, Meta, ROOTS, Root};
use super::snapshot::{self, PinnedCheckpoint};
use super::tree::corrupt;
use super::{DbOptions, DbState, KEY_MAX, Tree, VALUE_MAX};
use crate::disk::Disk;
use crate::disk::map::PAGE;
use crate::disk::throttle::Unthrottled;
use crate::error::StoreError;
use crate::identity::Identity;
use raft::types::{ClusterId, NodeId};

const CHUNK_BYTES: usize = 256 << 10;
const _: () = assert!(CHUNK_BYTES <= snapshot::CHUNK_MAX);
/// Takes the place of a tree's number after the last pair.
const END: u8 = 255;

/// What a stream contains. The writer and the receiver must agree on it.
#[derive(Clone, Copy, Debug)]
pub struct Selection {
    /// The trees, in the order of their numbers.
    pub trees: &'static [Tree],
    /// Computes a pair's contribution to the database digest.
    pub digest: fn(Tree, &[u8], &[u8]) -> u128,
}

/// A position in the stream of one pinned checkpoint.
#[derive(Clone, Debug)]
pub struct PairStream {
    /// The trees that are not complete yet.
    rest: Selection,
    first_chunk: Option<Bytes>,
    /// The last key and the number of pairs read from the current tree.
    last: Vec<u8>,
    pairs: u64,
    digest: u128,
    unsent: BytesMut,
    has_ended: bool,
}

impl PinnedCheckpoint {
    /// Starts a stream. The receiver's database gets `state`, with the digest of the pairs.
    #[must_use]
    pub fn stream_pairs(&self, selection: Selection, state: DbState) -> PairStream {
        let meta = Meta {
            seq: 0,
            identity: Identity { node: NodeId(0), incarnation: 0, ..self.meta.identity },
            pages: 0,
            bitmap: BitmapRun::default(),
            roots: [Root::default(); ROOTS],
            state,
        };
        PairStream {
            rest: selection,
            first_chunk: Some(snapshot::lone_chunk(&meta.encode_for_pairs())),
            last: Vec::new(),
            pairs: 0,
            digest: 0,
            unsent: BytesMut::new(),
            has_ended: false,
        }
    }

    /// Bytes of a tree's pages, as [`Snapshot::tree_bytes`](super::Snapshot::tree_bytes).
    #[must_use]
    pub fn tree_bytes(&self, tree: Tree) -> u64 {
        self.meta.roots[tree as usize].pages.saturating_mul(PAGE as u64)
    }
}

impl PairStream {
    /// The next chunk; `None` after the last. `pinned` is the checkpoint that began the stream.
    ///
    /// # Errors
    /// `Corrupt` if a page of the selected trees is corrupt. `Io`.
    pub fn next(&mut self, pinned: &PinnedCheckpoint) -> Result<Option<Bytes>, StoreError> {
        if let Some(chunk) = self.first_chunk.take() {
            return Ok(Some(chunk));
        }
        while self.unsent.len() < CHUNK_BYTES && !self.has_ended {
            self.read_more(pinned)?;
        }
        let chunk = self.unsent.split_to(self.unsent.len().min(CHUNK_BYTES));
        Ok((!chunk.is_empty()).then(|| chunk.freeze()))
    }

    /// Reads until a chunk is full or the current tree ends.
    fn read_more(&mut self, pinned: &PinnedCheckpoint) -> Result<(), StoreError> {
        let Some((&tree, later)) = self.rest.trees.split_first() else {
            self.unsent.put_u8(END);
            self.unsent.put_u128_le(self.digest);
            self.has_ended = true;
            return Ok(());
        };
        let last = std::mem::take(&mut self.last);
        let start = if self.pairs == 0 { Bound::Unbounded } else { Bound::Excluded(&last[..]) };
        pinned.visit(tree, start, |key, value| {
            self.unsent.put_u8(tree as u8);
            self.unsent.put_u16_le(u16::try_from(key.len()).expect("at most KEY_MAX"));
            self.unsent.put_u32_le(u32::try_from(value.len()).expect("at most VALUE_MAX"));
            self.unsent.extend_from_slice(key);
            self.unsent.extend_from_slice(value);
            self.digest = self.digest.wrapping_add((self.rest.digest)(tree, key, value));
            self.pairs += 1;
            key.clone_into(&mut self.last);
            self.unsent.len() < CHUNK_BYTES
        })?;
        // If the tree's keys are out of order, the scans could loop forever.
        let root = pinned.meta.roots[tree as usize];
        if self.unsent.len() < CHUNK_BYTES || self.pairs > root.entries {
            if self.pairs != root.entries {
                return Err(corrupt(pinned.map.name(), root.page, "has lost entries"));
            }
            self.rest.trees = later;
            self.pairs = 0;
        }
        Ok(())
    }
}

/// The first chunk of a stream of pairs.
#[derive(Debug)]
pub struct PairHeader(Meta);

impl PairHeader {
    /// Returns `None` if the chunk is corrupt or begins another kind of stream.
    #[must_use]
    pub fn decode(chunk: &[u8]) -> Option<Self> {
        snapshot::payload(chunk).and_then(Meta::decode_for_pairs).map(Self)
    }

    /// The state that was given to [`PinnedCheckpoint::stream_pairs`].
    #[must_use]
    pub fn state(&self) -> &DbState {
        &self.0.state
    }

    /// The cluster that the checkpoint belongs to.
    #[must_use]
    pub fn cluster(&self) -> ClusterId {
        self.0.identity.cluster
    }
}

/// Makes a database file from a stream of pairs. It accepts any bytes. The file has no meta page
/// until [`PairReceiver::finish`] succeeds.
#[derive(Debug)]
pub struct PairReceiver {
    path: PathBuf,
    file: NewFile<'static>,
    selection: Selection,
    /// Its digest is that of the pairs so far.
    state: DbState,
    roots: [Root; ROOTS],
    /// The tree that is being written.
    current: Option<(Tree, NewTree)>,
    /// The start of an incomplete pair, or the stream's end.
    unread: Vec<u8>,
    chunks: u64,
}

impl PairReceiver {
    /// Creates the file `options.path`, replacing any leftover from an earlier attempt.
    pub fn create(
        disk: &dyn Disk,
        options: &DbOptions,
        selection: Selection,
        header: PairHeader,
    ) -> Result<Self, StoreError> {
        // Nothing is preallocated, because the database may only be verified.
        let options = DbOptions { grow_step: 0, ..options.clone() };
        Ok(Self {
            file: NewFile::create(disk, &options, &Unthrottled, 0)?,
            path: options.path,
            selection,
            state: DbState { digest: 0, ..header.0.state },
            roots: [Root::default(); ROOTS],
            current: None,
            unread: Vec::new(),
            chunks: 0,
        })
    }

    /// Writes the pairs that the next chunk completes.
    ///
    /// # Errors
    /// `Corrupt` if they are invalid or out of order. `Full`, `Io`.
    pub fn push(&mut self, chunk: &[u8]) -> Result<(), StoreError> {
        self.chunks += 1;
        let mut unread = std::mem::take(&mut self.unread);
        unread.extend_from_slice(chunk);
        let mut rest = &unread[..];
        while let Some(after) = self.take_pair(rest)? {
            rest = after;
        }
        unread.drain(..unread.len() - rest.len());
        self.unread = unread;
        Ok(())
    }

    /// Writes the pair at the start of `bytes`, if there is a complete one. Returns what follows it.
    fn take_pair<'b>(&mut self, bytes: &'b [u8]) -> Result<Option<&'b [u8]>, StoreError> {
        if bytes.first() == Some(&END) && bytes.len() <= 1 + size_of::<u128>() {
            return Ok(None);
        }
        let Some((mut head, rest)) = bytes.split_at_checked(7) else { return Ok(None) };
        let number = head.get_u8();
        let key_len = usize::from(head.get_u16_le());
        let value_len = head.get_u32_le() as usize;
        let tree = self.selection.trees.iter().copied().find(|tree| *tree as u8 == number);
        let tree = match tree {
            Some(tree) if (1..=KEY_MAX).contains(&key_len) && value_len <= VALUE_MAX => tree,
            Some(_) | None => return Err(self.invalid("it has an invalid pair")),
        };
        let Some((pair, rest)) = rest.split_at_checked(key_len + value_len) else {
            return Ok(None);
        };
        let (key, value) = pair.split_at(key_len);
        if let Some((open, new)) = &self.current {
            if (*open as u8, new.last_key()) >= (number, key) {
                return Err(self.invalid("its keys are out of order"));
            }
            if *open != tree {
                self.finish_tree()?;
            }
        }
        let begin = || (tree, NewTree::new(tree, self.state.rules));
        let (_, new) = self.current.get_or_insert_with(begin);
        new.add(&mut self.file, key, value)?;
        let digest = (self.selection.digest)(tree, key, value);
        self.state.digest = self.state.digest.wrapping_add(digest);
        Ok(Some(rest))
    }

    fn finish_tree(&mut self) -> Result<(), StoreError> {
        if let Some((tree, new)) = self.current.take() {
            self.roots[tree as usize] = new.finish(&mut self.file)?;
        }
        Ok(())
    }

    /// Compares the pairs with the stream's digest, and makes the file's content durable.
    ///
    /// # Errors
    /// `Corrupt` if pairs are missing or were changed. `Full`, `Io`.
    pub fn finish(mut self, identity: Identity) -> Result<DbState, StoreError> {
        if self.unread.strip_prefix(&[END]) != Some(&self.state.digest.to_le_bytes()[..]) {
            return Err(self.invalid("the pairs do not match their digest"));
        }
        self.finish_tree()?;
        self.file.finish(identity, self.roots, &self.state)?;
        Ok(self.state)
    }

    fn invalid(&self, why: &str) -> StoreError {
        StoreError::Corrupt {
            file: self.path.display().to_string(),
            what: "chunk",
            offset: self.chunks,
            why: why.to_owned(),
        }
    }
}

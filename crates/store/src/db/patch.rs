//! Patches: new values that are appended to a log instead of rewriting their leaf.
//!
//! In a large store nearly every random overwrite hits a leaf of its own, so a checkpoint would
//! write a page for each. With patches, several overwrites share one write of their leaf
//! (`patch_writer.rs`). This file has the format and the lookup.
//!
//! A patch replaces one inline value of [`Tree::Kv`] by another. It never changes the set of keys,
//! so searches, counts and overflow pages are not affected. Published leaves are immutable, so a
//! page number and a cell index identify the key.
//!
//! Patches live in two internal trees, which get snapshots, checksums and crash safety like all
//! others. Digests do not cover them: nodes with the same pairs may have different patches.
//!
//! | tree | key, big-endian | value, little-endian |
//! |---|---|---|
//! | log | patch number, from 1 | a [`Patch`]: leaf (6 bytes), cell (2), the leaf's previous patch or 0 (6), value |
//! | index | leaf page / 32 | 32 [`Chain`]s: newest patch or 0 (6), cell mask (2), growth (2), length (1) |
//!
//! A corrupt page of either tree fails the reads that need it. It never exposes an old value.

#![deny(clippy::indexing_slicing)]

use super::Tree;
use super::meta::{ROOTS, Root};
use super::page::{Value, View, u16_at};
use super::tree::{self, Located, PageSource, corrupt};
use crate::error::StoreError;

/// Chains in one value of the index.
pub(super) const GROUP: usize = 32;
/// Bytes of an encoded [`Chain`].
pub(super) const CHAIN_BYTES: usize = 11;
/// Bytes of an encoded [`Patch`] without its value.
pub(super) const PATCH_HEADER: usize = 14;

/// The roots of the two trees.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Patches {
    pub(super) index: Root,
    pub(super) log: Root,
}

/// The patches of one leaf, linked from the newest to the oldest.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Chain {
    pub(super) newest: u64,
    /// Has [`Chain::bit`] of each patched cell, so that most lookups skip the chain.
    pub(super) mask: u16,
    /// An upper bound on the bytes that the patches add to the leaf.
    pub(super) growth: u16,
    pub(super) len: u8,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Patch<'a> {
    pub(super) leaf: u64,
    pub(super) cell: u16,
    pub(super) previous: u64,
    pub(super) value: &'a [u8],
}

fn u48_at(bytes: &[u8], at: usize) -> Option<u64> {
    let [a, b, c, d, e, f] = *bytes.get(at..)?.first_chunk()?;
    Some(u64::from_le_bytes([a, b, c, d, e, f, 0, 0]))
}

fn u48(number: u64) -> [u8; 6] {
    let [low @ .., _, _] = number.to_le_bytes();
    low
}

/// A key of either tree.
#[expect(clippy::big_endian_bytes, reason = "such keys sort by value")]
pub(super) fn key_of(number: u64) -> [u8; 8] {
    number.to_be_bytes()
}

/// The reverse of [`key_of`].
pub(super) fn number_of(key: &[u8]) -> Option<u64> {
    key.try_into().ok().map(u64::from_be_bytes)
}

/// The key of a leaf's chain in the index, and its offset in the value.
pub(super) fn chain_position(leaf: u64) -> ([u8; 8], usize) {
    let [low, ..] = leaf.to_le_bytes();
    (key_of(leaf / GROUP as u64), usize::from(low) % GROUP * CHAIN_BYTES)
}

#[cold]
pub(super) fn invalid(source: &impl PageSource, leaf: u64) -> StoreError {
    corrupt(source.name(), leaf, "has an invalid patch")
}

impl Chain {
    pub(super) fn bit(cell: usize) -> u16 {
        1 << (cell % 16)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.newest == 0
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        Some(Self {
            newest: u48_at(bytes, 0)?,
            mask: u16_at(bytes, 6)?,
            growth: u16_at(bytes, 8)?,
            len: *bytes.get(10)?,
        })
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        [&u48(self.newest)[..], &self.mask.to_le_bytes(), &self.growth.to_le_bytes(), &[self.len]]
            .concat()
    }
}

impl<'a> Patch<'a> {
    pub(super) fn decode(bytes: &'a [u8]) -> Option<Self> {
        Some(Self {
            leaf: u48_at(bytes, 0)?,
            cell: u16_at(bytes, 6)?,
            previous: u48_at(bytes, 8)?,
            value: bytes.get(PATCH_HEADER..)?,
        })
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        [&u48(self.leaf)[..], &self.cell.to_le_bytes(), &u48(self.previous), self.value].concat()
    }
}

impl Patches {
    /// The patches of `tree`. Their roots follow those of [`Tree::ALL`].
    #[inline]
    pub(crate) fn of(roots: &[Root; ROOTS], tree: Tree) -> Self {
        let [.., index, log] = *roots;
        if tree == Tree::Kv { Self { index, log } } else { Self::default() }
    }

    pub(super) fn store(self, [.., index, log]: &mut [Root; ROOTS]) {
        *index = self.index;
        *log = self.log;
    }

    /// Looks up the current value of a key in the tree that these patches belong to.
    pub(super) fn find<'a>(
        &self,
        source: &'a impl PageSource,
        root: &Root,
        key: &[u8],
    ) -> Result<Option<Value<'a>>, StoreError> {
        let Some(located) = tree::locate(source, root, key)? else { return Ok(None) };
        let chain = self.chain_of(source, &located.leaf)?;
        self.value(source, located, chain).map(Some)
    }

    #[inline]
    pub(super) fn chain_of(
        &self,
        source: &impl PageSource,
        leaf: &View<'_>,
    ) -> Result<Chain, StoreError> {
        self.chain(source, leaf.page().unwrap_or_default())
    }

    #[inline]
    pub(super) fn chain(&self, source: &impl PageSource, leaf: u64) -> Result<Chain, StoreError> {
        if self.index.page == 0 {
            return Ok(Chain::default());
        }
        let (key, offset) = chain_position(leaf);
        let Some(group) = tree::find_unpatched(source, &self.index, &key)? else {
            return Ok(Chain::default());
        };
        tree::whole_value(source, &group)?
            .get(offset..)
            .and_then(Chain::decode)
            .ok_or_else(|| invalid(source, leaf))
    }

    /// The current value of a cell. `chain` has the patches of its leaf.
    #[inline]
    pub(super) fn value<'a>(
        &self,
        source: &'a impl PageSource,
        Located { leaf, cell, stored }: Located<'a>,
        chain: Chain,
    ) -> Result<Value<'a>, StoreError> {
        if chain.mask & Chain::bit(cell) != 0 {
            for item in self.iter(source, leaf.page().unwrap_or_default(), chain) {
                let (_, patch) = item?;
                if usize::from(patch.cell) == cell {
                    return Ok(Value::Short(patch.value));
                }
            }
        }
        Ok(stored)
    }

    /// The patches of a leaf with their numbers, newest first.
    pub(super) fn iter<'a, S: PageSource>(
        &self,
        source: &'a S,
        leaf: u64,
        chain: Chain,
    ) -> impl Iterator<Item = Result<(u64, Patch<'a>), StoreError>> + use<'a, S> {
        let log = self.log;
        let mut next = chain.newest;
        (1..=chain.len).map(move |nth| {
            let Some(Value::Short(bytes)) = tree::find_unpatched(source, &log, &key_of(next))?
            else {
                return Err(invalid(source, leaf));
            };
            let is_valid =
                |it: &Patch<'_>| it.leaf == leaf && (it.previous == 0) == (nth == chain.len);
            let patch =
                Patch::decode(bytes).filter(is_valid).ok_or_else(|| invalid(source, leaf))?;
            let number = next;
            next = patch.previous;
            Ok((number, patch))
        })
    }
}

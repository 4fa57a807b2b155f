//! The format of a tree page. The decoders accept any bytes and never panic; `None` means that the
//! page contradicts this format.
//!
//! Little-endian. Every page begins with a header:
//!
//! | bytes  | field | meaning                                                      |
//! |--------|-------|--------------------------------------------------------------|
//! | 0..4   | crc   | CRC-32C of bytes 4..4096, written by the checkpoint          |
//! | 4      | kind  | 1 leaf, 2 branch                                             |
//! | 5      | -     | zero                                                         |
//! | 6..8   | count | number of cells                                              |
//! | 8..16  | page  | its own number, which reveals a write to the wrong place     |
//! | 16..24 | seq   | the checkpoint that wrote it                                 |
//! | 24..26 | upper | offset of the first cell byte                                |
//! | 26..32 | -     | zero                                                         |
//!
//! After the header come `count` offsets of cells (u16, in the order of the keys), free space, and
//! from `upper` on the cells without gaps:
//!
//! | leaf      | branch    | field                                                 |
//! |-----------|-----------|-------------------------------------------------------|
//! | 0..2      | 0..2      | length of the key                                     |
//! | 2         | 2         | flags: 1 long key, 2 long value, 4 with a tail        |
//! | 3         | 3         | zero                                                  |
//! | 4..8      |           | length of the value                                   |
//! |           | 4..9      | page of the child                                     |
//! |           | 9..12     | keys below the child, see [`KeyCount`]                |
//! |           | 12..16    | crc of the child; 0: not known yet (`checkpoint.rs`)  |
//! | 8..       | 16..      | the key, or its first 256 bytes and an overflow run   |
//! | after it  |           | the value, or an overflow run and the value's tail    |
//!
//! Long keys and values are stored in *overflow pages*: a run of consecutive pages with nothing but
//! the raw bytes. The cell has the first page (u64) and the CRC-32C (u32) of the run. A value with a
//! *tail* fills its pages completely, and the remaining bytes follow in the cell (`layout.rs`). The
//! first key of a branch is empty and stands for everything below the second.
//!
//! Format 2 of the database has no counts. There a branch has the page of a child in bytes 4..12.
//! No page number needs more than 40 bits, so these branches are also valid in format 3: they have
//! the count 0, which means that the number of keys is unknown.
//!
//! Out of scope: compression of common prefixes. `kind` allows for another page format.

#![deny(clippy::indexing_slicing)]

use crate::checksum::{crc32c, crc32c_append};
use crate::disk::map::PAGE;

pub(crate) const HEADER: usize = 32;
/// Bytes for offsets and cells.
pub(crate) const CELL_SPACE: usize = PAGE - HEADER;
/// Longer keys go to overflow pages.
pub(crate) const KEY_INLINE: usize = 512;
/// Bytes of a long key that stay in the cell. They decide most comparisons.
pub(crate) const KEY_PREFIX: usize = 256;
/// In the classic layout, longer values have pages of their own.
pub(crate) const VALUE_INLINE: usize = 1024;
/// Longest key: 4096 bytes of the client's key and a prefix of the state machine.
pub const KEY_MAX: usize = 4096 + 64;
/// Longest value.
pub const VALUE_MAX: usize = 16 << 20;
const CACHE_LINE: usize = 64;
pub(crate) const RUN: usize = 12;
pub(crate) const LEAF_HEAD: usize = 8;
const BRANCH_HEAD: usize = 16;
/// The largest cell of the classic layout.
pub(crate) const CELL_MAX: usize = 1300;
const _: () = assert!(3 * (CELL_MAX + 2) <= CELL_SPACE, "any page splits into two");
const _: () = assert!(BRANCH_HEAD + KEY_INLINE <= CELL_MAX);
const _: () = assert!(LEAF_HEAD + KEY_INLINE + RUN <= CELL_MAX);
const _: () = assert!(KEY_PREFIX + RUN <= KEY_INLINE);

/// Bits of a page number in a branch. Pages up to there make a file of 4 PiB.
const PAGE_BITS: u32 = 40;

const LONG_KEY: u8 = 1;
const LONG_VALUE: u8 = 2;
const TAIL: u8 = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Leaf,
    Branch,
}

/// Consecutive overflow pages that hold one key or value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct OverflowRun {
    pub(crate) page: u64,
    pub(crate) len: usize,
    pub(crate) crc: u32,
}

impl OverflowRun {
    pub(crate) fn pages(&self) -> u64 {
        self.len.div_ceil(PAGE) as u64
    }
}

/// How many keys are below a child, as its parent stores it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct KeyCount(u32);

impl KeyCount {
    /// The keys have not been counted yet.
    pub(crate) const UNKNOWN: Self = Self(0);
    /// The count does not, or once did not, fit in three bytes. Sum the child's own cells instead.
    const MANY: Self = Self(u32::MAX >> 8);

    pub(crate) fn of(keys: u64) -> Self {
        u32::try_from(keys).map_or(Self::MANY, |keys| Self(keys.min(Self::MANY.0)))
    }

    /// The count, unless it is unknown or has overflowed.
    pub(crate) fn exact(self) -> Option<u64> {
        let has_it = self != Self::UNKNOWN && self != Self::MANY;
        has_it.then_some(u64::from(self.0))
    }

    /// The count for both children together.
    pub(crate) fn and(self, other: Self) -> Self {
        if self == Self::UNKNOWN || other == Self::UNKNOWN {
            Self::UNKNOWN
        } else {
            Self::of(u64::from(self.0) + u64::from(other.0))
        }
    }

    /// The count after one key was added or removed.
    fn after(self, change: Change) -> Self {
        match (self.exact(), change) {
            (None, _) => self,
            (Some(keys), Change::Added) => Self::of(keys + 1),
            (Some(keys), Change::Removed) => Self::of(keys - 1),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    Added,
    Removed,
}

/// What a branch stores about a child.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Child {
    pub(crate) page: u64,
    /// 0: not known yet (`checkpoint.rs`).
    pub(crate) crc: u32,
    pub(crate) keys: KeyCount,
}

impl Child {
    fn decode(cell: &[u8]) -> Option<Self> {
        let packed = u64_at(cell, 4)?;
        let crc = u32_at(cell, 12)?;
        let keys = KeyCount(u32::try_from(packed >> PAGE_BITS).ok()?);
        Some(Self { page: packed & ((1 << PAGE_BITS) - 1), crc, keys })
    }

    fn encode(&self) -> [u8; 12] {
        assert!(self.page >> PAGE_BITS == 0, "the address space ends before");
        let packed = self.page | u64::from(self.keys.0) << PAGE_BITS;
        let mut bytes = [0; 12];
        let done = put(&mut bytes, 0, &packed.to_le_bytes())
            .and_then(|()| put(&mut bytes, 8, &self.crc.to_le_bytes()));
        debug_assert!(done.is_some(), "12 bytes");
        bytes
    }
}

/// A key as stored in a cell.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Key<'a> {
    Short(&'a [u8]),
    Long { prefix: &'a [u8], run: OverflowRun },
}

/// A value as stored in a cell.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Value<'a> {
    Short(&'a [u8]),
    /// Overflow pages, and the tail that follows their bytes. It may be empty.
    Long(OverflowRun, &'a [u8]),
}

impl Value<'_> {
    pub(crate) fn len(&self) -> usize {
        match self {
            Self::Short(value) => value.len(),
            Self::Long(run, tail) => run.len + tail.len(),
        }
    }
}

/// A decoded cell. `raw_key` is the stored form of the key, which can be copied to another cell.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Cell<'a> {
    pub(crate) raw: &'a [u8],
    pub(crate) raw_key: &'a [u8],
    pub(crate) key: Key<'a>,
    /// Only in a leaf.
    pub(crate) value: Value<'a>,
    /// Only in a branch.
    pub(crate) child: Child,
}

#[inline]
pub(crate) fn u16_at(bytes: &[u8], at: usize) -> Option<u16> {
    Some(u16::from_le_bytes(*bytes.get(at..)?.first_chunk()?))
}

#[inline]
pub(crate) fn u32_at(bytes: &[u8], at: usize) -> Option<u32> {
    Some(u32::from_le_bytes(*bytes.get(at..)?.first_chunk()?))
}

#[inline]
pub(crate) fn u64_at(bytes: &[u8], at: usize) -> Option<u64> {
    Some(u64::from_le_bytes(*bytes.get(at..)?.first_chunk()?))
}

pub(crate) fn put(bytes: &mut [u8], at: usize, field: &[u8]) -> Option<()> {
    bytes.get_mut(at..at.checked_add(field.len())?)?.copy_from_slice(field);
    Some(())
}

fn run_at(bytes: &[u8], at: usize, len: usize) -> Option<OverflowRun> {
    Some(OverflowRun { page: u64_at(bytes, at)?, len, crc: u32_at(bytes, at + 8)? })
}

/// A read-only view of a page.
#[derive(Clone, Copy, Debug)]
pub(crate) struct View<'a> {
    bytes: &'a [u8],
}

impl<'a> View<'a> {
    pub(crate) fn new(bytes: &'a [u8]) -> Self {
        Self { bytes }
    }

    pub(crate) fn bytes(&self) -> &'a [u8] {
        self.bytes
    }

    #[inline]
    pub(crate) fn kind(&self) -> Option<Kind> {
        match self.bytes.get(4)? {
            1 => Some(Kind::Leaf),
            2 => Some(Kind::Branch),
            _ => None,
        }
    }

    pub(crate) fn page(&self) -> Option<u64> {
        u64_at(self.bytes, 8)
    }

    pub(crate) fn stored_crc(&self) -> Option<u32> {
        u32_at(self.bytes, 0)
    }

    /// Does the checksum match, and is this the page number `page`? Unless `wanted` is 0, the
    /// checksum must also equal `wanted`, the one that the parent has.
    pub(crate) fn is_intact(&self, page: u64, wanted: u32) -> bool {
        let Some(rest) = self.bytes.get(4..PAGE) else { return false };
        let crc = crc32c(rest);
        self.stored_crc() == Some(crc)
            && (wanted == 0 || wanted == crc)
            && self.page() == Some(page)
    }

    #[inline]
    pub(crate) fn count(&self) -> usize {
        u16_at(self.bytes, 6).map_or(0, usize::from)
    }

    #[inline]
    fn offset(&self, index: usize) -> Option<usize> {
        if index >= self.count() {
            return None;
        }
        u16_at(self.bytes, HEADER + 2 * index).map(usize::from)
    }

    /// Bytes used by offsets and cells.
    pub(crate) fn used(&self) -> usize {
        let upper = u16_at(self.bytes, 24).map_or(0, usize::from);
        PAGE.saturating_sub(upper) + 2 * self.count()
    }

    /// Whether the last two cells that were inserted, and a new one at `index`, are in ascending
    /// order. Newer cells have lower offsets. This is only a hint, because [`rebuild`] inserts all
    /// cells again.
    pub(crate) fn ascends_to(&self, index: usize) -> bool {
        let offsets = self.offsets().unwrap_or_default().iter().map(|it| u16::from_le_bytes(*it));
        let cells = offsets.zip(0_usize..);
        let Some((_, newest)) = cells.clone().min() else { return false };
        let previous = cells.filter(|(_, cell)| *cell != newest).min();
        previous.is_none_or(|(_, previous)| previous < newest) && newest < index
    }

    /// Prefetches the cells by reading one byte per cache line. The return value is meaningless.
    pub(crate) fn touch(&self) -> u8 {
        let upper = u16_at(self.bytes, 24).map_or(0, usize::from);
        let (lines, _) = self.bytes.as_chunks::<CACHE_LINE>();
        lines.iter().skip(upper / CACHE_LINE).fold(0, |sum, [first, ..]| sum ^ first)
    }

    /// Like [`View::touch`], but reads only the first byte of each key in a leaf.
    pub(crate) fn touch_keys(&self) -> u8 {
        let key =
            |offset: &[u8; 2]| self.bytes.get(usize::from(u16::from_le_bytes(*offset)) + LEAF_HEAD);
        self.offsets().unwrap_or_default().iter().filter_map(key).fold(0, |sum, byte| sum ^ byte)
    }

    /// The offsets of all cells.
    #[inline]
    pub(crate) fn offsets(&self) -> Option<&'a [[u8; 2]]> {
        self.bytes.get(HEADER..)?.as_chunks().0.get(..self.count())
    }

    /// Decodes only the key of a cell, which is all that a search needs.
    #[inline]
    pub(crate) fn key_at(&self, offset: [u8; 2], kind: Kind) -> Option<Key<'a>> {
        let cell = self.bytes.get(usize::from(u16::from_le_bytes(offset))..)?;
        let head = match kind {
            Kind::Leaf => LEAF_HEAD,
            Kind::Branch => BRANCH_HEAD,
        };
        key_of(cell, head).map(|(key, _)| key)
    }

    #[inline]
    pub(crate) fn leaf(&self, index: usize) -> Option<Cell<'a>> {
        leaf_cell(self.bytes.get(self.offset(index)?..)?)
    }

    #[inline]
    pub(crate) fn branch(&self, index: usize) -> Option<Cell<'a>> {
        branch_cell(self.bytes.get(self.offset(index)?..)?)
    }

    /// Decodes only the child reference of a branch cell.
    #[inline]
    pub(crate) fn child(&self, index: usize) -> Option<Child> {
        Child::decode(self.bytes.get(self.offset(index)?..)?)
    }

    /// The number of keys below a page.
    pub(crate) fn keys(&self, kind: Kind) -> Option<KeyCount> {
        match kind {
            Kind::Leaf => Some(KeyCount::of(self.count() as u64)),
            Kind::Branch => {
                let first = self.child(0)?.keys;
                (1..self.count()).try_fold(first, |sum, at| Some(sum.and(self.child(at)?.keys)))
            }
        }
    }

    #[inline]
    pub(crate) fn cell(&self, index: usize, kind: Kind) -> Option<Cell<'a>> {
        match kind {
            Kind::Leaf => self.leaf(index),
            Kind::Branch => self.branch(index),
        }
    }
}

#[inline]
fn key_of(cell: &[u8], head: usize) -> Option<(Key<'_>, &[u8])> {
    let len = usize::from(u16_at(cell, 0)?);
    if cell.get(2)? & LONG_KEY == 0 {
        let key = cell.get(head..head + len)?;
        return Some((Key::Short(key), key));
    }
    if len <= KEY_INLINE || len > KEY_MAX {
        return None;
    }
    let raw = cell.get(head..head + KEY_PREFIX + RUN)?;
    let prefix = raw.get(..KEY_PREFIX)?;
    Some((Key::Long { prefix, run: run_at(raw, KEY_PREFIX, len)? }, raw))
}

#[inline]
fn leaf_cell(cell: &[u8]) -> Option<Cell<'_>> {
    let (key, raw_key) = key_of(cell, LEAF_HEAD)?;
    let len = usize::try_from(u32_at(cell, 4)?).ok()?;
    let at = LEAF_HEAD + raw_key.len();
    let flags = cell.get(2)?;
    let (value, end) = if flags & LONG_VALUE == 0 {
        let value = cell.get(at..at.checked_add(len)?)?;
        (Value::Short(value), at + len)
    } else if len > VALUE_MAX {
        return None;
    } else {
        let tail_len = if flags & TAIL == 0 { 0 } else { len.checked_sub(PAGE)? % PAGE };
        let end = at + RUN + tail_len;
        (Value::Long(run_at(cell, at, len - tail_len)?, cell.get(at + RUN..end)?), end)
    };
    Some(Cell { raw: cell.get(..end)?, raw_key, key, value, child: Child::default() })
}

#[inline]
fn branch_cell(cell: &[u8]) -> Option<Cell<'_>> {
    let (key, raw_key) = key_of(cell, BRANCH_HEAD)?;
    Some(Cell {
        raw: cell.get(..BRANCH_HEAD + raw_key.len())?,
        raw_key,
        key,
        value: Value::Short(&[]),
        child: Child::decode(cell)?,
    })
}

/// Decodes a cell that is not in a page.
pub(crate) fn decode_cell(cell: &[u8], kind: Kind) -> Option<Cell<'_>> {
    match kind {
        Kind::Leaf => leaf_cell(cell),
        Kind::Branch => branch_cell(cell),
    }
}

/// The stored form of a key, to be put into a new cell.
#[derive(Clone, Debug, Default)]
pub(crate) struct OwnedKey {
    len: u16,
    long: bool,
    raw: Vec<u8>,
}

impl OwnedKey {
    pub(crate) fn short(key: &[u8]) -> Self {
        Self { len: len16(key.len()), long: false, raw: key.to_vec() }
    }

    pub(crate) fn long(key: &[u8], run: OverflowRun) -> Self {
        let mut raw = key.get(..KEY_PREFIX).unwrap_or(key).to_vec();
        raw.extend(run.page.to_le_bytes());
        raw.extend(run.crc.to_le_bytes());
        Self { len: len16(key.len()), long: true, raw }
    }

    pub(crate) fn of(cell: &Cell<'_>) -> Self {
        let (len, long) = match cell.key {
            Key::Short(key) => (key.len(), false),
            Key::Long { run, .. } => (run.len, true),
        };
        Self { len: len16(len), long, raw: cell.raw_key.to_vec() }
    }

    pub(crate) fn raw_len(&self) -> usize {
        self.raw.len()
    }

    pub(crate) fn leaf(&self, value: Value<'_>) -> Vec<u8> {
        let len = u32::try_from(value.len()).expect("checked against VALUE_MAX");
        let (size, long) = match value {
            Value::Short(value) => (value.len(), 0),
            Value::Long(_, []) => (RUN, LONG_VALUE),
            Value::Long(run, tail) => {
                assert!(run.len.is_multiple_of(PAGE) && tail.len() < PAGE, "the length implies it");
                (RUN + tail.len(), LONG_VALUE | TAIL)
            }
        };
        let mut cell = Vec::with_capacity(LEAF_HEAD + self.raw.len() + size);
        cell.extend(self.len.to_le_bytes());
        cell.extend([u8::from(self.long) | long, 0]);
        cell.extend(len.to_le_bytes());
        cell.extend_from_slice(&self.raw);
        match value {
            Value::Short(value) => cell.extend_from_slice(value),
            Value::Long(run, tail) => {
                cell.extend(run.page.to_le_bytes());
                cell.extend(run.crc.to_le_bytes());
                cell.extend_from_slice(tail);
            }
        }
        cell
    }

    pub(crate) fn branch(&self, child: Child) -> Vec<u8> {
        let mut cell = Vec::with_capacity(BRANCH_HEAD + self.raw.len());
        cell.extend(self.len.to_le_bytes());
        cell.extend([u8::from(self.long), 0]);
        cell.extend(child.encode());
        cell.extend_from_slice(&self.raw);
        cell
    }
}

/// The bytes that a key of this length takes in its cell.
pub(crate) fn stored_key_len(len: usize) -> usize {
    if len <= KEY_INLINE { len } else { KEY_PREFIX + RUN }
}

fn len16(len: usize) -> u16 {
    u16::try_from(len).expect("checked against KEY_MAX")
}

/// Copies a page without the free space between offsets and cells. That space is about a third of a
/// page if keys arrive in random order, and copying pages is most of the work of a batch.
pub(crate) fn copy(to: &mut [u8], from: &[u8]) {
    let view = View::new(from);
    let low = HEADER + 2 * view.count();
    let high = u16_at(from, 24).map_or(0, usize::from);
    match (from.get(..low), from.get(high..), to.len()) {
        (Some(head), Some(cells), len) if low <= high && len == from.len() => {
            let done = put(to, 0, head).and_then(|()| put(to, high, cells));
            debug_assert!(done.is_some(), "both are as long");
        }
        _ => to.copy_from_slice(from),
    }
}

/// Initialises an empty page.
pub(crate) fn blank(bytes: &mut [u8], kind: Kind, page: u64) {
    clear(bytes, kind);
    set_page(bytes, page);
}

fn clear(bytes: &mut [u8], kind: Kind) {
    let kind = match kind {
        Kind::Leaf => 1,
        Kind::Branch => 2,
    };
    bytes.fill(0);
    let done = put(bytes, 4, &[kind]).and_then(|()| set_upper(bytes, PAGE));
    debug_assert!(done.is_some(), "a page");
}

pub(crate) fn set_page(bytes: &mut [u8], page: u64) {
    let done = put(bytes, 8, &page.to_le_bytes());
    debug_assert!(done.is_some(), "a page");
}

fn set_upper(bytes: &mut [u8], upper: usize) -> Option<()> {
    put(bytes, 24, &u16::try_from(upper).ok()?.to_le_bytes())
}

fn set_count(bytes: &mut [u8], count: usize) -> Option<()> {
    put(bytes, 6, &u16::try_from(count).ok()?.to_le_bytes())
}

/// Inserts a cell at `index`. `None`: it does not fit.
pub(crate) fn insert(bytes: &mut [u8], index: usize, cell: &[u8]) -> Option<()> {
    let count = View::new(bytes).count();
    let upper = usize::from(u16_at(bytes, 24)?);
    let slots_end = HEADER + 2 * count;
    let at = upper.checked_sub(cell.len())?;
    if index > count || at < slots_end + 2 {
        return None;
    }
    put(bytes, at, cell)?;
    let slot = HEADER + 2 * index;
    bytes.get_mut(slot..slots_end + 2)?.copy_within(..slots_end - slot, 2);
    put(bytes, slot, &u16::try_from(at).ok()?.to_le_bytes())?;
    set_upper(bytes, at)?;
    set_count(bytes, count + 1)
}

/// Overwrites a short value with one of the same length. `None`: there is no such cell.
pub(crate) fn set_value(bytes: &mut [u8], index: usize, value: &[u8]) -> Option<()> {
    let view = View::new(bytes);
    let at = view.offset(index)? + LEAF_HEAD + view.leaf(index)?.raw_key.len();
    put(bytes, at, value)
}

/// Removes a cell and closes the gap. `None`: there is no such cell.
pub(crate) fn remove(bytes: &mut [u8], index: usize, kind: Kind) -> Option<()> {
    let view = View::new(bytes);
    let count = view.count();
    let at = view.offset(index)?;
    let size = view.cell(index, kind)?.raw.len();
    let upper = usize::from(u16_at(bytes, 24)?);
    bytes.get_mut(upper..at + size)?.copy_within(..at.checked_sub(upper)?, size);
    let slot = HEADER + 2 * index;
    bytes.get_mut(slot..HEADER + 2 * count)?.copy_within(2.., 0);
    for slot in bytes.get_mut(HEADER..HEADER + 2 * (count - 1))?.chunks_exact_mut(2) {
        let offset = usize::from(u16_at(slot, 0)?);
        if offset < at {
            put(slot, 0, &u16::try_from(offset + size).ok()?.to_le_bytes())?;
        }
    }
    set_upper(bytes, upper + size)?;
    set_count(bytes, count - 1)
}

/// Replaces all cells of the page. `None`: the new ones do not fit.
pub(crate) fn rebuild(
    bytes: &mut [u8],
    kind: Kind,
    cells: impl IntoIterator<Item: AsRef<[u8]>>,
) -> Option<()> {
    let page = u64_at(bytes, 8)?;
    clear(bytes.get_mut(..HEADER)?, kind);
    set_page(bytes, page);
    cells.into_iter().enumerate().try_for_each(|(index, cell)| insert(bytes, index, cell.as_ref()))
}

/// Replaces the child reference in branch cell `index`.
pub(crate) fn set_child(bytes: &mut [u8], index: usize, child: Child) -> Option<()> {
    let at = View::new(bytes).offset(index)?;
    put(bytes, at + 4, &child.encode())
}

/// Replaces the number of keys below the child `index`.
pub(crate) fn set_keys(bytes: &mut [u8], index: usize, keys: KeyCount) -> Option<()> {
    let child = View::new(bytes).child(index)?;
    set_child(bytes, index, Child { keys, ..child })
}

/// Corrects the number of keys below the child `index` after a change.
pub(crate) fn count_change(bytes: &mut [u8], index: usize, change: Change) -> Option<()> {
    let child = View::new(bytes).child(index)?;
    set_child(bytes, index, Child { keys: child.keys.after(change), ..child })
}

/// The checksum that the page will have when the checkpoint `seq` writes it.
pub(crate) fn sum(bytes: &[u8], seq: u64) -> Option<u32> {
    let crc = crc32c(bytes.get(4..16)?);
    let crc = crc32c_append(crc, &seq.to_le_bytes());
    Some(crc32c_append(crc, bytes.get(24..)?))
}

/// Writes the number of the checkpoint and the result of [`sum`] into the page.
pub(crate) fn stamp(bytes: &mut [u8], seq: u64, crc: u32) -> Option<()> {
    put(bytes, 16, &seq.to_le_bytes())?;
    put(bytes, 0, &crc.to_le_bytes())
}

/// Calculates the checksum and writes it into the page, see [`stamp`]. Returns it.
pub(crate) fn seal(bytes: &mut [u8], seq: u64) -> Option<u32> {
    let crc = sum(bytes, seq)?;
    stamp(bytes, seq, crc)?;
    Some(crc)
}

/// The shortest key above `left` and not above `right`.
pub(crate) fn separator<'a>(left: &[u8], right: &'a [u8]) -> &'a [u8] {
    let common = left.iter().zip(right).take_while(|(a, b)| a == b).count();
    right.get(..=common).unwrap_or(right)
}

//! Iterating over a tree in key order, in both directions, between two bounds.
//!
//! A cursor is a stack of pages, with a position in each. Keys and values are borrowed from the
//! snapshot, except that a value with a tail is copied to the cursor's buffer.
//!
//! Out of scope: resuming at a position. The next page of a listing starts from the last key.

use std::ops::Bound;

use super::arena::Arena;
use super::meta::Root;
use super::page::{Cell, Key, Kind, Value, View};
use super::patch::{Chain, Patches};
use super::read_ahead::request_values;
use super::tree::{self, Located, PageSource};
use super::{Snapshot, Tree};
use crate::error::StoreError;
pub use keyrange::prefix_end;

/// A key and its value.
pub type Pair<'k, 'v> = (&'k [u8], &'v [u8]);

/// An iteration over a [`Snapshot`], from [`Snapshot::scan`].
#[derive(Debug)]
pub struct Scan<'a>(Cursor<'a, Snapshot>);

impl<'a> Scan<'a> {
    pub(crate) fn new(
        snapshot: &'a Snapshot,
        tree: Tree,
        bounds: (Bound<&[u8]>, Bound<&[u8]>),
        reverse: bool,
    ) -> Self {
        Self(Cursor::new(snapshot, *snapshot.root(tree), snapshot.patches(tree), bounds, reverse))
    }

    /// The next key and its value; `None` at the end.
    #[expect(clippy::should_implement_trait, reason = "an error ends the scan, the type says so")]
    #[inline]
    pub fn next(&mut self) -> Result<Option<Pair<'a, '_>>, StoreError> {
        self.0.next()
    }

    /// Like [`Scan::next`], but the value outlives the next call. A copy is kept in `arena`.
    pub fn next_in<'v>(&mut self, arena: &'v Arena) -> Result<Option<Pair<'a, 'v>>, StoreError>
    where
        'a: 'v,
    {
        let Some((key, value)) = self.0.next_unread()? else { return Ok(None) };
        self.0.read_ahead(&value);
        Ok(Some((key, arena.keep(tree::whole_value(self.0.source, &value)?))))
    }

    /// The next key and the length of its value. Does not read a long value.
    pub fn next_size(&mut self) -> Result<Option<(&'a [u8], usize)>, StoreError> {
        Ok(self.0.next_unread()?.map(|(key, value)| (key, value.len())))
    }
}

/// An iteration over a snapshot or a batch.
#[derive(Debug)]
pub(crate) struct Cursor<'a, S> {
    source: &'a S,
    root: Root,
    patches: Patches,
    /// The patches of the leaf on the stack.
    chain: Chain,
    stack: Vec<CursorPage<'a>>,
    from: Option<Bound<Vec<u8>>>,
    to: Bound<Vec<u8>>,
    reverse: bool,
    /// The last value that had a tail.
    joined: Vec<u8>,
}

/// A page on the stack.
#[derive(Debug)]
struct CursorPage<'a> {
    view: View<'a>,
    kind: Kind,
    level: u16,
    /// Forwards: the index of the next cell. In reverse: the number of cells left.
    position: usize,
}

impl<'a, S: PageSource> Cursor<'a, S> {
    pub(crate) fn new(
        source: &'a S,
        root: Root,
        patches: Patches,
        (low, high): (Bound<&[u8]>, Bound<&[u8]>),
        reverse: bool,
    ) -> Self {
        let (from, to) = if reverse { (high, low) } else { (low, high) };
        let (from, to) = (Some(from.map(<[u8]>::to_vec)), to.map(<[u8]>::to_vec));
        Self {
            source,
            root,
            patches,
            chain: Chain::default(),
            stack: Vec::new(),
            from,
            to,
            reverse,
            joined: Vec::new(),
        }
    }

    /// The next key and its value; `None` at the end.
    #[inline]
    pub(crate) fn next(&mut self) -> Result<Option<Pair<'a, '_>>, StoreError> {
        let Some((key, value)) = self.next_unread()? else { return Ok(None) };
        self.read_ahead(&value);
        let value = match value {
            Value::Short(value) => value,
            Value::Long(run, []) => self.source.run(&run)?,
            Value::Long(run, tail) => {
                self.source.run(&run)?.clone_into(&mut self.joined);
                self.joined.extend_from_slice(tail);
                &self.joined
            }
        };
        Ok(Some((key, value)))
    }

    #[inline]
    fn read_ahead(&self, value: &Value<'_>) {
        if let Value::Long(run, _) = value {
            request_values(self.source, run, self.following(Kind::Leaf));
        }
    }

    /// The remaining cells of the current page if it is of this kind, up to about the bound.
    pub(super) fn following(&self, kind: Kind) -> impl Iterator<Item = Cell<'a>> {
        let top = self.stack.last().filter(|top| top.kind == kind);
        (0..).map_while(move |ahead| {
            let CursorPage { view, position, .. } = top?;
            let index =
                if self.reverse { position.checked_sub(ahead + 1)? } else { position + ahead };
            if index >= view.count() {
                return None;
            }
            let cell = view.cell(index, kind)?;
            let (Key::Short(start) | Key::Long { prefix: start, .. }) = cell.key;
            if self.is_beyond(start) { None } else { Some(cell) }
        })
    }

    /// The next key, and where its value is. The pages of a long value are not read.
    pub(crate) fn next_unread(&mut self) -> Result<Option<(&'a [u8], Value<'a>)>, StoreError> {
        if let Some(from) = self.from.take() {
            self.seek(&from)?;
        }
        let source = self.source;
        while let Some(top) = self.stack.last_mut() {
            let index = match (self.reverse, top.position) {
                (false, position) if position < top.view.count() => {
                    top.position += 1;
                    position
                }
                (true, position) if position > 0 => {
                    top.position -= 1;
                    position - 1
                }
                (true | false, _) => {
                    self.stack.pop();
                    continue;
                }
            };
            let CursorPage { view, kind, level, .. } = *top;
            let damaged = || tree::damaged(source, &view);
            let cell = view.cell(index, kind).ok_or_else(damaged)?;
            if kind == Kind::Branch {
                let (view, kind) = tree::load(source, cell.child.page, cell.child.crc, level - 1)?;
                let position = if self.reverse { view.count() } else { 0 };
                self.push(CursorPage { view, kind, level: level - 1, position })?;
                continue;
            }
            let key = tree::whole_key(source, &cell.key)?;
            if self.is_beyond(key) {
                self.stack.clear();
                return Ok(None);
            }
            let located = Located { leaf: view, cell: index, stored: cell.value };
            let value = self.patches.value(source, located, self.chain)?;
            return Ok(Some((key, value)));
        }
        Ok(None)
    }

    fn push(&mut self, page: CursorPage<'a>) -> Result<(), StoreError> {
        if page.kind == Kind::Leaf {
            self.chain = self.patches.chain_of(self.source, &page.view)?;
        }
        self.stack.push(page);
        Ok(())
    }

    fn is_beyond(&self, key: &[u8]) -> bool {
        match (&self.to, self.reverse) {
            (Bound::Unbounded, _) => false,
            (Bound::Included(to), false) => key > to.as_slice(),
            (Bound::Excluded(to), false) => key >= to.as_slice(),
            (Bound::Included(to), true) => key < to.as_slice(),
            (Bound::Excluded(to), true) => key <= to.as_slice(),
        }
    }

    /// Descends to the first key inside the bound.
    fn seek(&mut self, from: &Bound<Vec<u8>>) -> Result<(), StoreError> {
        let source = self.source;
        let (mut page, mut crc) = (self.root.page, self.root.crc);
        if page == 0 {
            return Ok(());
        }
        for level in (1..=self.root.height).rev() {
            let (view, kind) = tree::load(source, page, crc, level)?;
            let position = self.position(&view, kind, from)?;
            if kind == Kind::Leaf {
                self.push(CursorPage { view, kind, level, position })?;
                break;
            }
            let child = view.child(position).ok_or_else(|| tree::damaged(source, &view))?;
            (page, crc) = (child.page, child.crc);
            let position = if self.reverse { position } else { position + 1 };
            self.push(CursorPage { view, kind, level, position })?;
        }
        Ok(())
    }

    /// The index of the child to enter in a branch, or the position in a leaf.
    fn position(
        &self,
        view: &View<'a>,
        kind: Kind,
        from: &Bound<Vec<u8>>,
    ) -> Result<usize, StoreError> {
        let (key, included) = match from {
            Bound::Included(key) => (key, true),
            Bound::Excluded(key) => (key, false),
            Bound::Unbounded => {
                let last = view.count().saturating_sub(usize::from(kind == Kind::Branch));
                return Ok(if self.reverse { last } else { 0 });
            }
        };
        if kind == Kind::Branch {
            return tree::child_index(self.source, view, key);
        }
        Ok(match tree::search(self.source, view, kind, key)? {
            Err(index) => index,
            // Forwards, an included key is returned and an excluded one skipped. In reverse the
            // position is the number of cells left, so it is the other way round.
            Ok(index) => index + usize::from(included == self.reverse),
        })
    }
}

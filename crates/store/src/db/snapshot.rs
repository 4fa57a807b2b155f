//! A checkpoint as a stream of chunks, and a database made from such a stream.
//!
//! The pages of a checkpoint do not change while it is pinned. So chunk `n` always has the same
//! content, and a sender that lost its connection can continue where it stopped.
//!
//! A chunk, little-endian:
//!
//! | bytes  | field  | meaning                                         |
//! |--------|--------|-------------------------------------------------|
//! | 0..4   | crc    | CRC-32C of everything after it                  |
//! | 4..8   | magic  | `mmcs`                                          |
//! | 8..16  | seq    | the checkpoint                                  |
//! | 16..24 | n      | its number, from 0                              |
//! | 24..32 | chunks | number of chunks                                |
//! | 32..36 | ranges | number of page ranges that follow               |
//! | 36..   |        | per range: first page u64, pages u32; the pages |
//!
//! Chunk 0 has only the meta page. The others have the used pages in ascending order. The receiver
//! writes each page to the same place, verifies all trees from their roots, and writes the meta
//! page last, with its own identity.
//!
//! Out of scope: compression, and skipping pages that the receiver has already.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;

use super::allocator::Bitmap;
use super::check;
use super::meta::{Meta, SLOTS};
use super::page::{u32_at, u64_at};
use super::{Db, DbState, Snapshot, discard};
use crate::checksum::crc32c;
use crate::disk::draft::abandon;
use crate::disk::map::{PAGE, PageMap};
use crate::disk::throttle::{Throttle, ThrottledWriter, Unthrottled};
use crate::disk::{Disk, FileKind};
use crate::error::StoreError;
use crate::identity::Identity;
use raft::types::{ClusterId, Rules};

const MAGIC: u32 = u32::from_le_bytes(*b"mmcs");
const HEAD: usize = 36;
const RANGE: usize = 12;
/// Pages in a chunk: 256 KiB.
const CHUNK_PAGES: usize = 64;
/// Largest chunk in bytes. Receivers reject longer ones.
pub const CHUNK_MAX: usize = HEAD + CHUNK_PAGES * (RANGE + PAGE);

/// The last durable checkpoint. As long as it exists, its pages are not reused.
#[derive(Debug)]
pub struct PinnedCheckpoint {
    pub(crate) map: Arc<PageMap>,
    pub(crate) meta: Meta,
    /// The pages in use. The allocator checks whether this `Arc` is still shared.
    bitmap: Arc<Bitmap>,
    /// The first page of each chunk from chunk 1 on.
    starts: Vec<u64>,
}

impl Db {
    /// Pins the last durable checkpoint. `None`: no entry was applied yet.
    pub fn pin(&mut self) -> Option<PinnedCheckpoint> {
        let meta = self.durable.meta.clone();
        if meta.state == DbState::default() {
            return None;
        }
        let bitmap = Arc::clone(&self.durable.bitmap);
        let starts = streamed(&bitmap, 0).step_by(CHUNK_PAGES).collect();
        Some(PinnedCheckpoint { map: Arc::clone(&self.map), meta, bitmap, starts })
    }
}

/// The used pages from `from` on, without the meta pages.
fn streamed(bitmap: &Bitmap, from: u64) -> impl Iterator<Item = u64> {
    bitmap.iter_from(from).filter(|page| !SLOTS.contains(page))
}

impl PinnedCheckpoint {
    /// The state of the state machine at the checkpoint, except for its trees.
    #[must_use]
    pub fn state(&self) -> &DbState {
        &self.meta.state
    }

    /// Number of chunks.
    #[must_use]
    pub fn chunks(&self) -> u64 {
        self.starts.len() as u64 + 1
    }

    /// Chunk `n`; `None` after the last.
    pub fn chunk(&self, n: u64) -> Result<Option<Bytes>, StoreError> {
        if n == 0 {
            // The receiver needs only the state's own rules, not those promised for the sender's
            // log.
            let meta = self.meta.encode(Rules::FIRST);
            let mut chunk = self.head(0, &[(self.meta.slot(), 1)]);
            chunk.extend_from_slice(&meta);
            return Ok(Some(sealed(chunk)));
        }
        let start = usize::try_from(n - 1).ok().and_then(|n| self.starts.get(n));
        let Some(&start) = start else { return Ok(None) };
        let mut ranges: Vec<(u64, u32)> = Vec::new();
        for page in streamed(&self.bitmap, start).take(CHUNK_PAGES) {
            match ranges.last_mut() {
                Some((first, pages)) if *first + u64::from(*pages) == page => *pages += 1,
                Some(_) | None => ranges.push((page, 1)),
            }
        }
        let mut chunk = self.head(n, &ranges);
        for &(first, pages) in &ranges {
            let at = chunk.len();
            chunk.resize(at + pages as usize * PAGE, 0);
            self.map.read_at(first * PAGE as u64, &mut chunk[at..])?;
        }
        Ok(Some(sealed(chunk)))
    }

    fn head(&self, n: u64, ranges: &[(u64, u32)]) -> Vec<u8> {
        head(self.meta.seq, n, self.chunks(), ranges)
    }
}

/// Encodes a chunk header, with capacity reserved for the pages. The checksum is added later.
fn head(seq: u64, n: u64, chunks: u64, ranges: &[(u64, u32)]) -> Vec<u8> {
    let count = u32::try_from(ranges.len()).expect("at most one range a page");
    let mut chunk = Vec::with_capacity(CHUNK_MAX);
    chunk.extend([0; 4]);
    chunk.extend(MAGIC.to_le_bytes());
    chunk.extend(seq.to_le_bytes());
    chunk.extend(n.to_le_bytes());
    chunk.extend(chunks.to_le_bytes());
    chunk.extend(count.to_le_bytes());
    for (first, pages) in ranges {
        chunk.extend(first.to_le_bytes());
        chunk.extend(pages.to_le_bytes());
    }
    chunk
}

/// A chunk 0 with this meta page, which no chunks of pages follow.
pub(super) fn lone_chunk(meta: &[u8]) -> Bytes {
    let mut chunk = head(0, 0, 1, &[(SLOTS[0], 1)]);
    chunk.extend_from_slice(meta);
    sealed(chunk)
}

/// The pages of a chunk; `None` if it is corrupt.
pub(super) fn payload(chunk: &[u8]) -> Option<&[u8]> {
    decode(chunk).map(|chunk| chunk.payload)
}

/// Writes the checksum of a complete chunk.
fn sealed(mut chunk: Vec<u8>) -> Bytes {
    let crc = crc32c(&chunk[4..]);
    chunk[..4].copy_from_slice(&crc.to_le_bytes());
    Bytes::from(chunk)
}

struct Chunk<'a> {
    seq: u64,
    n: u64,
    chunks: u64,
    ranges: Vec<(u64, u64)>,
    payload: &'a [u8],
}

/// `None`: corrupt. Never panics.
fn decode(bytes: &[u8]) -> Option<Chunk<'_>> {
    if bytes.len() > CHUNK_MAX || u32_at(bytes, 0)? != crc32c(bytes.get(4..)?) {
        return None;
    }
    let count = usize::try_from(u32_at(bytes, 32)?).ok()?;
    if u32_at(bytes, 4)? != MAGIC || count > CHUNK_PAGES {
        return None;
    }
    let payload = bytes.get(HEAD + count * RANGE..)?;
    let mut ranges = Vec::with_capacity(count);
    let mut total = 0_u64;
    for index in 0..count {
        let at = HEAD + index * RANGE;
        let (first, pages) = (u64_at(bytes, at)?, u64::from(u32_at(bytes, at + 8)?));
        first.checked_add(pages)?;
        total += pages;
        ranges.push((first, pages));
    }
    if payload.len() as u64 != total.checked_mul(PAGE as u64)? {
        return None;
    }
    let seq = u64_at(bytes, 8)?;
    let n = u64_at(bytes, 16)?;
    let chunks = u64_at(bytes, 24)?;
    Some(Chunk { seq, n, chunks, ranges, payload })
}

/// Makes a database file from chunks. If it is dropped before [`Receiver::finish`], the file has no
/// meta page. It cannot be opened then, and the next receiver replaces it.
#[derive(Debug)]
pub struct Receiver {
    path: PathBuf,
    disk: Arc<dyn Disk>,
    out: ThrottledWriter<Arc<dyn Throttle>>,
    identity: Identity,
    /// The cluster whose chunks are accepted.
    cluster: ClusterId,
    meta: Option<Meta>,
    next: u64,
    chunks: u64,
}

impl Receiver {
    /// Creates the file `path`, replacing any leftover from an earlier attempt.
    pub fn create(
        disk: Arc<dyn Disk>,
        path: &Path,
        identity: Identity,
        map_max: u64,
    ) -> Result<Self, StoreError> {
        discard(&*disk, path)?;
        let region = disk.create(path, FileKind::Db, map_max)?;
        let throttle: Arc<dyn Throttle> = Arc::new(Unthrottled);
        let out = ThrottledWriter::new(PageMap::open(region, std::iter::empty()), throttle);
        let path = path.to_owned();
        let cluster = identity.cluster;
        Ok(Self { path, disk, out, identity, cluster, meta: None, next: 0, chunks: 0 })
    }

    /// Throttles the writes, because clients wait for the same disk.
    #[must_use]
    pub fn throttled(self, throttle: Arc<dyn Throttle>) -> Self {
        Self { out: self.out.with(throttle), ..self }
    }

    /// Accepts chunks of another cluster. The file still gets the identity that was given to
    /// [`Receiver::create`].
    #[must_use]
    pub fn from_cluster(self, cluster: ClusterId) -> Self {
        Self { cluster, ..self }
    }

    /// The number of the next expected chunk.
    #[must_use]
    pub fn next(&self) -> u64 {
        self.next
    }

    fn wrong(&self, why: &str) -> StoreError {
        StoreError::Corrupt {
            file: self.path.display().to_string(),
            what: "chunk",
            offset: self.next,
            why: why.to_owned(),
        }
    }

    /// Writes the next chunk to the file.
    ///
    /// # Errors
    /// `Corrupt` if the chunk is corrupt or not the next one; then none of it was written. `Full`
    /// if the database does not fit the address space. `Io`; on a full disk the file is removed.
    pub fn push(&mut self, chunk: &[u8]) -> Result<(), StoreError> {
        let chunk = decode(chunk).ok_or_else(|| self.wrong("it is corrupt"))?;
        if chunk.n != self.next {
            return Err(self.wrong("it is out of order"));
        }
        let Some(meta) = &self.meta else { return self.start(&chunk) };
        if chunk.seq != meta.seq || chunk.chunks != self.chunks {
            return Err(self.wrong("it belongs to another checkpoint"));
        }
        let reserved = |page: u64| page == SLOTS[0] || page == SLOTS[1];
        for &(first, pages) in &chunk.ranges {
            if first + pages > meta.pages || (first..first + pages).any(reserved) {
                return Err(self.wrong("it has an invalid page number"));
            }
        }
        let mut rest = chunk.payload;
        for &(first, pages) in &chunk.ranges {
            let len = usize::try_from(pages).expect("checked in decode") * PAGE;
            let (bytes, left) = rest.split_at(len);
            rest = left;
            self.out
                .extend(first, bytes)
                .map_err(|error| abandon(&*self.disk, &self.path, error))?;
        }
        self.next += 1;
        Ok(())
    }

    fn start(&mut self, chunk: &Chunk<'_>) -> Result<(), StoreError> {
        let meta = Meta::decode(chunk.payload).filter(|meta| meta.seq == chunk.seq);
        let meta = meta.ok_or_else(|| match Meta::unknown(chunk.payload) {
            Some(found) => self.wrong(&format!("it belongs to {found}")),
            None => self.wrong("it holds no meta page"),
        })?;
        if meta.identity.cluster != self.cluster {
            let of = |cluster: ClusterId| format!("cluster {cluster}");
            return Err(StoreError::Foreign {
                file: self.path.display().to_string(),
                found: of(meta.identity.cluster),
                wanted: of(self.cluster),
                from_cluster_id: false,
            });
        }
        let capacity = self.out.writer.map().capacity();
        if meta.pages > capacity {
            return Err(StoreError::Full { limit: capacity * PAGE as u64 });
        }
        if meta.pages <= SLOTS[1] || chunk.chunks == 0 || chunk.chunks > meta.pages {
            return Err(self.wrong("it holds an invalid meta page"));
        }
        self.chunks = chunk.chunks;
        self.next = 1;
        self.meta = Some(Meta { identity: self.identity, ..meta });
        Ok(())
    }

    /// Verifies all pages from the roots, syncs the file and closes it. Its name becomes durable
    /// only with the next sync of the directory.
    ///
    /// # Errors
    /// `Corrupt` if chunks are missing or the database is corrupt. `Io`; on a full disk the file is
    /// removed.
    pub fn finish(self) -> Result<DbState, StoreError> {
        let disk = Arc::clone(&self.disk);
        let path = self.path.clone();
        self.complete().map_err(|error| abandon(&*disk, &path, error))
    }

    fn complete(mut self) -> Result<DbState, StoreError> {
        let meta = match self.meta.take() {
            Some(meta) if self.next == self.chunks => meta,
            Some(_) | None => return Err(self.wrong("chunks are missing")),
        };
        self.out.extend(meta.pages, &[])?;
        self.out.sync_all()?;
        let Self { path, disk, out, .. } = self;
        drop(out);
        // The file is opened again: a map knows only the pages that were in it when it was opened.
        verify(&*disk, &path, &meta)?;
        let region = disk.open_proven(&path, FileKind::Db, meta.pages * PAGE as u64)?;
        let vanished = || super::tree::corrupt(&path.display().to_string(), 0, "vanished");
        let mut writer = PageMap::open(region.ok_or_else(vanished)?, std::iter::empty());
        writer.write(meta.slot(), &meta.encode(Rules::FIRST))?;
        writer.sync(meta.slot() * PAGE as u64, PAGE as u64)?;
        Ok(meta.state)
    }
}

/// Verifies the database at `path`, with `meta` in place of its meta page.
fn verify(disk: &dyn Disk, path: &Path, meta: &Meta) -> Result<(), StoreError> {
    let name = path.display().to_string();
    let wrong = |page, why| super::tree::corrupt(&name, page, why);
    // The file was just synced, so the page cache has what the disk has. Reading all of it from the
    // disk again would slow down clients. The scrubber reads the disk later.
    let region = disk.open_proven(path, FileKind::Db, meta.pages * PAGE as u64)?;
    let region = region.ok_or_else(|| wrong(0, "vanished"))?;
    let run = meta.bitmap;
    let end = run.page.checked_add(run.pages).filter(|end| *end <= meta.pages);
    let end = end.ok_or_else(|| wrong(run.page, "the bitmap is out of bounds"))?;
    let mut bytes = vec![0; usize::try_from(run.pages).expect("fits memory") * PAGE];
    region.read_at(run.page * PAGE as u64, &mut bytes)?;
    let bitmap = Bitmap::from_bytes(&bytes);
    let outside = bitmap.iter().any(|page| page >= meta.pages);
    if crc32c(&bytes) != run.crc || outside {
        return Err(wrong(run.page, "the bitmap is corrupt"));
    }
    let pages = bitmap.iter();
    let pages = pages.filter(|page| !SLOTS.contains(page) && !(run.page..end).contains(page));
    let writer = PageMap::open(region, pages);
    let snapshot = Snapshot::at(writer.map(), meta);
    check::verify(&snapshot, &bitmap, run).map(drop)
}

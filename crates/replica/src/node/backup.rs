//! A backup: the state of the cluster as a single self-contained file.
//!
//! All numbers are little-endian:
//!
//! | bytes | field | meaning |
//! |---|---|---|
//! | 4 | magic | `MMBK` |
//! | 2 | version | 1 |
//! | 4 | length | of the description |
//! | | description | cluster u128, term u64, index u64, revision u64, digest u128, chain u64; the rest is the membership |
//! | 4 | crc | CRC-32C of everything before it |
//! | 4, n | chunk | its length, then the chunk; repeated |
//! | 4 | end | 0, in place of a length |
//! | 8 | chunks | the number of chunks |
//! | 4 | crc | CRC-32C of everything before it |
//!
//! From feature version 7 on, the chunks are a [`PairStream`] without the history. Before that they
//! are the pages of `store::db::snapshot`. The first chunk tells them apart. The file's version is
//! the same for both, so that an older `mmapctl backup` can still verify its download.
//!
//! A backup from etcd's `Snapshot` is preceded by an etcd database, and followed by [`padding`] and
//! the SHA-256 of everything before that.

use std::io::{self, Read};

use bytes::{BufMut, Bytes, BytesMut};
use sha2::{Digest as _, Sha256};

use etcd_proto::bolt;
use raft::types::{ClusterId, Index, LogId, Term};
use state::View;
use state::backup::WITHOUT_HISTORY;
use store::db::snapshot::CHUNK_MAX;
use store::{DbState, PageCheck, PairStream, PinnedCheckpoint, StoreError};

const MAGIC: [u8; 4] = *b"MMBK";
const VERSION: u16 = 1;
/// Bytes before the description.
const HEAD: usize = 10;
/// Bytes of a description before the membership.
const FIXED: usize = 64;
/// Pages to verify per chunk, which equals the number of pages in a chunk.
const CHECKED_PAGES: u64 = 64;
/// The longest description that is accepted.
const DESCRIPTION_MAX: usize = 64 << 10;

/// The description at the start of a backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Description {
    /// The cluster that was backed up.
    pub cluster: ClusterId,
    /// The last entry in the backup.
    pub applied: LogId,
    pub revision: u64,
    /// The digest of the state that was backed up, including any history that the backup omits.
    pub digest: u128,
    /// The checksum chain of the log up to the last entry.
    pub chain: u64,
    /// The members at that time, encoded as on the wire.
    pub membership: Vec<u8>,
}

impl Description {
    pub(super) fn of(cluster: ClusterId, state: &DbState) -> Self {
        Self {
            cluster,
            applied: state.applied,
            revision: state.revision,
            digest: state.digest,
            chain: state.chain,
            membership: state.membership.clone(),
        }
    }

    #[must_use]
    pub fn fits(&self, state: &DbState) -> bool {
        *self == Self::of(self.cluster, state)
    }

    fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(FIXED + self.membership.len());
        out.put_u128_le(self.cluster.0);
        out.put_u64_le(self.applied.term.0);
        out.put_u64_le(self.applied.index.0);
        out.put_u64_le(self.revision);
        out.put_u128_le(self.digest);
        out.put_u64_le(self.chain);
        out.extend_from_slice(&self.membership);
        out
    }

    /// Returns `None` if the bytes are too short.
    fn decode(bytes: &[u8]) -> Option<Self> {
        let (fixed, membership) = bytes.split_at_checked(FIXED)?;
        let mut fixed = Fields(fixed);
        Some(Self {
            cluster: ClusterId(u128::from_le_bytes(fixed.take()?)),
            applied: LogId {
                term: Term(u64::from_le_bytes(fixed.take()?)),
                index: Index(u64::from_le_bytes(fixed.take()?)),
            },
            revision: u64::from_le_bytes(fixed.take()?),
            digest: u128::from_le_bytes(fixed.take()?),
            chain: u64::from_le_bytes(fixed.take()?),
            membership: membership.to_vec(),
        })
    }
}

struct Fields<'a>(&'a [u8]);

impl Fields<'_> {
    fn take<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (field, rest) = self.0.split_first_chunk::<N>()?;
        self.0 = rest;
        Some(*field)
    }
}

/// A backup that is being sent. It pins a checkpoint until it is dropped.
#[derive(Debug)]
pub struct Backup {
    description: Description,
    pinned: PinnedCheckpoint,
    content: Content,
    newest_stamp_ms: u64,
    crc: u32,
    next: Section,
}

#[derive(Debug)]
enum Content {
    Pages(PageCheck),
    Pairs(PairStream),
}

#[derive(Clone, Copy, Debug)]
enum Section {
    Head,
    Chunk(u64),
    Nothing,
}

impl Backup {
    /// `view` is at least as new as the checkpoint.
    pub(super) fn new(cluster: ClusterId, pinned: PinnedCheckpoint, view: &View) -> Self {
        let description = Description::of(cluster, pinned.state());
        let content = state::backup::stream(&pinned)
            .map_or_else(|| Content::Pages(pinned.begin_check()), Content::Pairs);
        // A corrupt history must not prevent a backup that omits it.
        let newest_stamp_ms = view.newest_stamp_ms(description.revision).unwrap_or(0);
        Self { description, pinned, content, newest_stamp_ms, crc: 0, next: Section::Head }
    }

    /// Verifies the backup's pages now if the database is known to have a corrupt one, which may or
    /// may not be among them. Blocks on the disk.
    ///
    /// # Errors
    /// As [`Backup::piece`].
    pub fn verify_if_suspect(&mut self) -> Result<(), StoreError> {
        if !self.pinned.is_suspect() {
            return Ok(());
        }
        match &mut self.content {
            Content::Pages(check) => self.pinned.check_some(check, u64::MAX),
            Content::Pairs(stream) => {
                let mut dry_run = stream.clone();
                while dry_run.next(&self.pinned)?.is_some() {}
                Ok(())
            }
        }
    }

    #[must_use]
    pub fn description(&self) -> &Description {
        &self.description
    }

    /// The latest wall-clock stamp of the backup's last changes, as far as the node's history has
    /// them; 0 if there is none. See [`View::newest_stamp_ms`].
    #[must_use]
    pub fn newest_stamp_ms(&self) -> u64 {
        self.newest_stamp_ms
    }

    /// The size of the pages that the backup is made from, for progress reports.
    #[must_use]
    pub fn estimated_bytes(&self) -> u64 {
        match self.content {
            Content::Pages(_) => self.pinned.chunks() * CHUNK_MAX as u64,
            Content::Pairs(_) => {
                WITHOUT_HISTORY.trees.iter().map(|tree| self.pinned.tree_bytes(*tree)).sum()
            }
        }
    }

    /// Reads chunk `n`, which must be the next one.
    fn chunk(&mut self, n: u64) -> Result<Option<Bytes>, StoreError> {
        match &mut self.content {
            Content::Pages(check) => {
                let chunk = self.pinned.chunk(n)?;
                let pages = if chunk.is_some() { CHECKED_PAGES } else { u64::MAX };
                self.pinned.check_some(check, pages).map(|()| chunk)
            }
            Content::Pairs(stream) => stream.next(&self.pinned),
        }
    }

    /// The next bytes of the file; `None` after the last ones. Blocks on the disk.
    ///
    /// # Errors
    /// `Corrupt` if the database is corrupt: a backup with its corruption could not be restored.
    /// `Io`.
    pub fn piece(&mut self) -> Result<Option<Bytes>, StoreError> {
        let mut out = BytesMut::new();
        self.next = match self.next {
            Section::Head => {
                let description = self.description.encode();
                out.extend_from_slice(&MAGIC);
                out.put_u16_le(VERSION);
                out.put_u32_le(length(description.len()));
                out.extend_from_slice(&description);
                out.put_u32_le(crc32c::crc32c(&out));
                Section::Chunk(0)
            }
            Section::Chunk(n) => match self.chunk(n)? {
                Some(chunk) => {
                    out.reserve(4 + chunk.len());
                    out.put_u32_le(length(chunk.len()));
                    out.extend_from_slice(&chunk);
                    Section::Chunk(n + 1)
                }
                None => {
                    out.put_u32_le(0);
                    out.put_u64_le(n);
                    out.put_u32_le(crc32c::crc32c_append(self.crc, &out));
                    Section::Nothing
                }
            },
            Section::Nothing => return Ok(None),
        };
        self.crc = crc32c::crc32c_append(self.crc, &out);
        Ok(Some(out.freeze()))
    }
}

/// The zeros that make a file of this length a multiple of 512 bytes.
#[must_use]
pub fn padding(len: u64) -> Vec<u8> {
    (len..len.next_multiple_of(512)).map(|_| 0).collect()
}

fn length(len: usize) -> u32 {
    u32::try_from(len).expect("descriptions and chunks are small")
}

/// Why a backup cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// It is not a backup, or it is corrupt or incomplete.
    #[error("at byte {at}: {why}")]
    Damaged { at: u64, why: String },
    #[error("it cannot be read: {0}")]
    Read(io::Error),
}

/// Reads and verifies a backup. It accepts any bytes, and ends with an error unless the whole file
/// is intact.
#[derive(Debug)]
pub struct BackupReader<R> {
    input: R,
    description: Description,
    crc: u32,
    at: u64,
    chunks: u64,
    /// Running hash of the input. Only set if the file starts with an etcd database.
    hash: Option<Sha256>,
}

impl<R: Read> BackupReader<R> {
    /// Reads everything before the first chunk.
    pub fn open(mut input: R) -> Result<Self, BackupError> {
        let mut at = 0;
        let mut head = vec![0; HEAD];
        fill(&mut input, &mut at, &mut head)?;
        let mut hash = None;
        if head == bolt::START {
            hash = Some(skip_database(&mut input, &mut at)?);
            fill(&mut input, &mut at, &mut head)?;
        }
        let start = at - HEAD as u64;
        let (magic, version, len) = {
            let mut fields = Fields(&head);
            let fields = (fields.take::<4>(), fields.take::<2>(), fields.take::<4>());
            let (Some(magic), Some(version), Some(len)) = fields else {
                unreachable!("that many bytes were read")
            };
            (magic, u16::from_le_bytes(version), u32::from_le_bytes(len) as usize)
        };
        if magic != MAGIC {
            return Err(damaged(start, "this is not an mmapd backup"));
        }
        if version != VERSION {
            let why = format!("it has version {version}, and this mmapd reads version {VERSION}");
            return Err(damaged(start + 4, &why));
        }
        if !(FIXED..=DESCRIPTION_MAX).contains(&len) {
            return Err(damaged(start + 6, "the header has an invalid length"));
        }
        head.resize(HEAD + len, 0);
        fill(&mut input, &mut at, &mut head[HEAD..])?;
        let mut crc = [0; 4];
        fill(&mut input, &mut at, &mut crc)?;
        let description = Description::decode(&head[HEAD..])
            .filter(|_| u32::from_le_bytes(crc) == crc32c::crc32c(&head))
            .ok_or_else(|| damaged(start, "the header does not match its checksum"))?;
        head.extend_from_slice(&crc);
        let hash = hash.map(|hash| hash.chain_update(&head));
        Ok(Self { input, description, crc: crc32c::crc32c(&head), at, chunks: 0, hash })
    }

    pub fn description(&self) -> &Description {
        &self.description
    }

    /// The current position in the file.
    pub fn at(&self) -> u64 {
        self.at
    }

    /// Reads the next chunk into `chunk`. Returns `false` if there is none and the file is
    /// complete. The content of a chunk is not checked here.
    pub fn next(&mut self, chunk: &mut Vec<u8>) -> Result<bool, BackupError> {
        let start = self.at;
        let mut len = [0; 4];
        self.take(&mut len)?;
        let len = u32::from_le_bytes(len) as usize;
        if len > CHUNK_MAX {
            return Err(damaged(start, "a chunk has an invalid length"));
        }
        if len == 0 {
            return self.end(start).map(|()| false);
        }
        chunk.resize(len, 0);
        self.take(chunk)?;
        self.chunks += 1;
        Ok(true)
    }

    fn end(&mut self, start: u64) -> Result<(), BackupError> {
        let (mut chunks, mut crc) = ([0; 8], [0; 4]);
        self.take(&mut chunks)?;
        let of_all = self.crc;
        self.take(&mut crc)?;
        if u64::from_le_bytes(chunks) != self.chunks || u32::from_le_bytes(crc) != of_all {
            return Err(damaged(start, "the trailer does not match the contents"));
        }
        let past = self.at;
        let mut rest = Vec::new();
        self.input.by_ref().take(1024).read_to_end(&mut rest).map_err(BackupError::Read)?;
        let zeros = padding(past);
        let given = rest.strip_prefix(&zeros[..]).filter(|hash| hash.len() == 32);
        match self.hash.take().map(|hash| hash.chain_update(&zeros).finalize()) {
            Some(hash) if given != Some(&hash) => {
                Err(damaged(past, "the file does not match its SHA-256"))
            }
            None if given.is_none() && !rest.is_empty() => {
                Err(damaged(past, "unexpected data after the trailer"))
            }
            Some(_) | None => Ok(()),
        }
    }

    fn take(&mut self, into: &mut [u8]) -> Result<(), BackupError> {
        fill(&mut self.input, &mut self.at, into)?;
        self.crc = crc32c::crc32c_append(self.crc, into);
        if let Some(hash) = &mut self.hash {
            hash.update(into);
        }
        Ok(())
    }
}

/// Skips the rest of the leading etcd database and returns the hash of the entire database.
fn skip_database(input: &mut impl Read, at: &mut u64) -> Result<Sha256, BackupError> {
    let mut start = [0; bolt::META_END];
    start[..HEAD].copy_from_slice(&bolt::START);
    fill(input, at, &mut start[HEAD..])?;
    let why = "this is a snapshot that etcd wrote: only `mmapd restore FILE` reads it, and not from a pipe";
    let len = bolt::len(&start).ok_or_else(|| damaged(0, why))?;
    let (mut hash, mut page, mut read) =
        (Sha256::new_with_prefix(start), [0; bolt::PAGE], start.len());
    while *at < len {
        let rest = &mut page[std::mem::take(&mut read)..];
        fill(input, at, rest)?;
        hash.update(rest);
    }
    Ok(hash)
}

fn damaged(at: u64, why: &str) -> BackupError {
    BackupError::Damaged { at, why: why.to_owned() }
}

fn fill(input: &mut impl Read, at: &mut u64, into: &mut [u8]) -> Result<(), BackupError> {
    match input.read_exact(into) {
        Ok(()) => {
            *at += into.len() as u64;
            Ok(())
        }
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
            Err(damaged(*at, "the file is truncated"))
        }
        Err(error) => Err(BackupError::Read(error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn description() -> Description {
        Description {
            cluster: ClusterId(7 << 70),
            applied: LogId { term: Term(3), index: Index(90) },
            revision: 88,
            digest: 5 << 80,
            chain: 11,
            membership: vec![1, 2, 3],
        }
    }

    /// A file with these chunks.
    fn file(chunks: &[&[u8]]) -> Vec<u8> {
        let description = description().encode();
        let mut out = MAGIC.to_vec();
        out.put_u16_le(VERSION);
        out.put_u32_le(length(description.len()));
        out.extend(description);
        let crc = crc32c::crc32c(&out);
        out.put_u32_le(crc);
        for chunk in chunks {
            out.put_u32_le(length(chunk.len()));
            out.extend_from_slice(chunk);
        }
        out.put_u32_le(0);
        out.put_u64_le(chunks.len() as u64);
        let crc = crc32c::crc32c(&out);
        out.put_u32_le(crc);
        out
    }

    fn read(bytes: &[u8]) -> Result<(Description, Vec<Vec<u8>>), BackupError> {
        let mut reader = BackupReader::open(bytes)?;
        let (mut chunks, mut chunk) = (Vec::new(), Vec::new());
        while reader.next(&mut chunk)? {
            chunks.push(chunk.clone());
        }
        Ok((reader.description, chunks))
    }

    #[test]
    fn what_is_written_is_read() {
        let (read, chunks) = read(&file(&[b"one", b"three"])).expect("it is whole");
        assert_eq!(read, description());
        assert_eq!(chunks, [&b"one"[..], b"three"]);
    }

    #[test]
    fn every_cut_and_every_flipped_bit_is_noticed() {
        let whole = file(&[b"one", b"three"]);
        let damaged = |bytes: &[u8]| matches!(read(bytes), Err(BackupError::Damaged { .. }));
        for len in 0..whole.len() {
            assert!(damaged(&whole[..len]), "cut at {len}");
        }
        for bit in 0..whole.len() * 8 {
            let mut bytes = whole.clone();
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert!(damaged(&bytes), "bit {bit}");
        }
        assert!(damaged(&[&whole[..], b"x"].concat()), "unexpected data");
    }
}

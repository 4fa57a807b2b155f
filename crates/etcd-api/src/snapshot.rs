//! The call `Snapshot`: one file from which both etcd and mmapd can be restored.
//!
//! The file has an etcd database, an mmapd backup, and the checksum that etcd's client expects.
//! etcd treats the backup as unused space in its database, and `mmapd restore` skips the database.

#![expect(clippy::big_endian_bytes, reason = "etcd has the numbers in its keys in that order")]

use bytes::Bytes;
use sha2::{Digest as _, Sha256};

use super::call::{Call, SHORT, etcd_revision};
use super::error::{CORRUPT, Code, Error, Result};
use super::full_scan::{FrozenState, FullScan};
use super::lease;
use super::streams::Replies;
use etcd_proto::messages::{Lease, ResponseHeader, SnapshotRequest, SnapshotResponse};
use etcd_proto::snapshot::ACCOUNTS_OMITTED;
use etcd_proto::{Message, bolt};
use replica::node::Consistency;
use replica::node::backup::padding;
use service::admission::{ByteShare, Slice, wait_deadline, wait_for_share};
use service::reads::{ReadOptions, Reader, long_read, sliced_read};
use service::{ApiError, backups};
use state::{Item, Meter, Record, View};
use store::db::snapshot::CHUNK_MAX;

/// The format of the etcd database in the file, whatever `etcd.version` is.
const STORAGE_VERSION: &str = "3.5.0";

pub(super) async fn snapshot(
    call: Call,
    _: SnapshotRequest,
    replies: Replies<SnapshotResponse>,
) -> Result<()> {
    let reader = backups::authorize(&call)?;
    let mut file = send_database(&call, &reader, replies).await?;
    file.replies.ready().await;
    let options = ReadOptions::new(Consistency::Stale, call.local_timeout);
    let mut backup = backups::begin(&call, &reader, options).await?;
    let end = file.len + backup.estimated_bytes;
    // After Unavailable the client retries, and then learns of corruption before the first byte.
    let failed = |why: String| Error::from(ApiError::Draining(why)).with_code(Code::Unavailable);
    while let Some(piece) = backup.pieces.recv().await {
        let piece = piece.map_err(|why| failed(why.to_string()))?;
        let left = end.saturating_sub(file.len + piece.len() as u64);
        file.send(piece, left.max(1)).await;
    }
    backup.sender.await.map_err(|why| failed(why.to_string()))?;
    let zeros = padding(file.len);
    let hash = file.hash.clone().chain_update(&zeros).finalize();
    file.send([&zeros[..], &hash].concat().into(), 0).await;
    Ok(())
}

/// The snapshot file as far as it has been sent.
struct File {
    replies: Replies<SnapshotResponse>,
    header: ResponseHeader,
    hash: Sha256,
    len: u64,
}

impl File {
    /// `left` estimates the bytes that follow.
    async fn send(&mut self, mut bytes: Bytes, left: u64) {
        self.len += bytes.len() as u64;
        while !bytes.is_empty() {
            let blob = bytes.split_to(bytes.len().min(CHUNK_MAX));
            self.hash.update(&blob);
            let (header, remaining_bytes) = (self.header.clone(), left + bytes.len() as u64);
            let version = STORAGE_VERSION.into();
            self.replies.send(&SnapshotResponse { header, remaining_bytes, blob, version }).await;
        }
    }
}

async fn send_database(
    call: &Call,
    reader: &Reader,
    replies: Replies<SnapshotResponse>,
) -> Result<File> {
    let state = FrozenState::new(call, reader).await?;
    let header = call.header(state.view().revision());
    let mut file = File { replies, header, hash: Sha256::new(), len: 0 };
    let (mut database, _share) =
        state.while_wanted(call, Database::list(call, reader, &state)).await?;
    let count = move |slice: &mut Slice| Ok((database.count_pages(slice), database));
    let (pages, mut database) = sliced_read(call, state.until, count).await?;
    let pages = pages?;
    let total = pages * bolt::PAGE as u64 + call.node().status().db_live_bytes;
    database.writer.out = bolt::head(pages);
    while database.pages.is_none() {
        reader.check(call)?;
        let frozen = state.clone();
        let read = move || {
            let view = frozen.view();
            database.read_ahead(&view);
            let piece =
                database.piece(|key| Ok(stored(&key.name, view.get(&key.name)?.ok_or(CORRUPT)?)));
            Ok((piece, database))
        };
        let (piece, rest) = long_read(call, state.until, read).await?;
        database = rest;
        file.send(piece?.into(), total - file.len).await;
    }
    Ok(file)
}

/// A key without its value.
struct Key {
    name: Box<[u8]>,
    mod_revision: u64,
    stored_len: usize,
}

/// One piece of the listing.
#[derive(Default)]
struct Listed {
    keys: Vec<Key>,
    bytes: usize,
}

impl Listed {
    /// Returns whether the piece is still small. Its memory is charged only afterwards.
    fn add(&mut self, &Item { key, record }: &Item<'_>) -> bool {
        let stored_len = stored(key, record).len();
        self.keys.push(Key { name: key.into(), mod_revision: record.mod_revision, stored_len });
        self.bytes += size_of::<Key>() + key.len();
        self.bytes < CHUNK_MAX
    }
}

/// Lists the keys, and grows `share` to the memory that writing them needs, and `bytes` more.
async fn list_keys(
    call: &Call,
    reader: &Reader,
    scan: FullScan,
    share: &mut ByteShare,
    mut bytes: usize,
) -> Result<Vec<Key>> {
    let (mut keys, mut longest, mut rest) = (Vec::new(), 0, Some(scan));
    while let Some(scan) = rest {
        let listed;
        (listed, rest) = scan.piece(call, reader, Listed::default(), Listed::add).await?;
        bytes += listed.bytes;
        call.reserve(share, bytes)?;
        longest = listed.keys.iter().map(|key| key.stored_len).fold(longest, usize::max);
        keys.extend(listed.keys);
    }
    // The writer keeps a piece and the pair that did not fit into it.
    share.grow_to((bytes - bytes % SHORT + CHUNK_MAX + longest) as u64)?;
    Ok(keys)
}

/// An etcd database, compacted at its revision, and the progress of writing it.
#[derive(Default)]
struct Database {
    revision: u64,
    /// In the order of their revisions, as etcd stores them.
    keys: Vec<Key>,
    leases: Vec<Lease>,
    omits_accounts: bool,
    writer: bolt::Writer,
    written: usize,
    /// The page count, once the database is complete.
    pages: Option<u64>,
}

impl Database {
    /// Lists the leases and keys. The share counts their memory.
    async fn list(call: &Call, reader: &Reader, state: &FrozenState) -> Result<(Self, ByteShare)> {
        let frozen = state.clone();
        let read = move |_: &Call, _: &View, meter: &mut Meter<'_>| {
            let all = lease::all(|after| frozen.view().leases(after, lease::PAGE, None), meter)?;
            let leases = all.into_iter().map(|it| Lease {
                id: it.id.cast_signed(),
                ttl: it.lease.ttl_ms.div_ceil(1000).cast_signed(),
            });
            Ok(leases.collect::<Vec<_>>())
        };
        let leases =
            call.metered(reader, reader.newest_view(call)?, read, |_, it, _| Ok(it)).await?;
        let (revision, mut share) = (state.view().revision(), call.answer_share());
        let keys = loop {
            match list_keys(
                call,
                reader,
                state.scan(revision),
                &mut share,
                size_of_val(&leases[..]),
            )
            .await
            {
                // Two calls that waited with a part of their memory could block each other.
                Err(_) if share.was_refused() => share.shrink_to(0),
                listed => break listed?,
            }
            wait_for_share(call, &mut share, wait_deadline(call.local_timeout)).await?;
        };
        let omits_accounts = call.access.current().is_enabled();
        Ok((Self { revision, keys, leases, omits_accounts, ..Self::default() }, share.take()))
    }

    /// Sorts the keys, and counts the pages in a dry run without the values.
    fn count_pages(&mut self, slice: &mut Slice) -> Result<u64> {
        self.keys.sort_unstable_by_key(|key| key.mod_revision);
        while slice.proceed() {
            self.piece(|key| Ok(vec![0; key.stored_len]))?;
            if let Some(pages) = self.pages.take() {
                (self.writer, self.written) = Default::default();
                return Ok(pages);
            }
        }
        Err(ApiError::OutOfTime.into())
    }

    /// Reads the values of the next piece together. In the order of revisions, they are scattered.
    fn read_ahead(&self, view: &View) {
        let mut bytes = 0;
        let next = self.keys[self.written..].iter().take_while(|key| {
            bytes += key.stored_len;
            bytes - key.stored_len < CHUNK_MAX
        });
        view.read_pages(&next.map(|key| &*key.name).collect::<Vec<_>>());
    }

    /// The next pages.
    fn piece(&mut self, read: impl Fn(&Key) -> Result<Vec<u8>>) -> Result<Vec<u8>> {
        let writer = &mut self.writer;
        for key in &self.keys[self.written..] {
            writer.put(&place(key.mod_revision, self.written as u64), read(key)?);
            self.written += 1;
            if writer.out.len() >= CHUNK_MAX {
                return Ok(std::mem::take(&mut writer.out));
            }
        }
        writer.end_bucket("key");
        for lease in &self.leases {
            writer.put(&lease.id.to_be_bytes(), encoded(lease));
        }
        writer.end_bucket("lease");
        let compacted = place(etcd_revision(self.revision), 0);
        writer.put(b"finishedCompactRev", compacted.clone());
        if self.omits_accounts {
            writer.put(ACCOUNTS_OMITTED.as_bytes(), vec![1]);
        }
        writer.put(b"scheduledCompactRev", compacted);
        writer.end_bucket("meta");
        self.pages = Some(writer.end());
        Ok(std::mem::take(&mut writer.out))
    }
}

/// etcd's key for a change: its main revision and sub-revision.
fn place(revision: u64, nth: u64) -> Vec<u8> {
    [&revision.to_be_bytes()[..], b"_", &nth.to_be_bytes()].concat()
}

fn stored(key: &[u8], record: Record<'_>) -> Vec<u8> {
    encoded(&super::kv::key_value((Bytes::copy_from_slice(key), record.to_owned())))
}

fn encoded(message: &dyn Message) -> Vec<u8> {
    let mut out = Vec::with_capacity(message.size());
    message.put_fields(&mut out);
    out
}

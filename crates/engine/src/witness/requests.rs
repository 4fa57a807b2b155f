//! Reads and appends a witness's records. All I/O goes through a [`Store`], so that a node and the
//! simulator run the same code.
//!
//! An append creates the next number, unless it exists, and then lists the sequence. Neither step
//! suffices alone:
//!
//! * After any error, the object may still be this writer's own, from a request whose response was lost.
//! * A pruned number can be created again, so the record must be the newest in the listing.
//! * An emptied bucket accepts any number, so the listing must have the marker too. Only an upload
//!   needs none, because it grants nothing that its writer did not have.

use std::time::Duration;

use bytes::Bytes;

use super::record::{DIRECTORY, DecodeError, Holder, Name, Record, Segment};
use raft::types::{Index, NodeId, Term};

/// For how long after the start of a successful request a solo leader confirms reads alone. A recovery
/// waits this long.
pub const READ_VALIDITY: Duration = Duration::from_secs(30);
/// How often a recovery tries to append its record while a node appends others.
const REVOKE_ATTEMPTS: usize = 10;

/// A cluster's archive. Names are relative to it, and errors are texts for the operator.
///
/// Each method fails once it has made no progress for about 2 s. Its request may still take effect later.
#[expect(
    async_fn_in_trait,
    reason = "callers know the type, and so whether its futures are `Send`"
)]
pub trait Store {
    /// Creates an object atomically and durably, and fails if it exists. It sends at most one request,
    /// because a repeated one could recreate a marker after the bucket was emptied.
    async fn create(&self, name: &str, content: Bytes) -> Result<(), String>;
    /// Creates an empty object unless it exists. Fails without write access, even if it exists.
    async fn touch(&self, name: &str) -> Result<(), String>;
    /// `None` if the object does not exist.
    async fn get(&self, name: &str) -> Result<Option<Bytes>, String>;
    /// The first `limit` objects of one witness or of all, in order, without those that
    /// [`Name::parse`] rejects. A missing archive directory is an error, and not an empty listing.
    async fn list(&self, id: Option<u64>, limit: usize) -> Result<Vec<Name>, String>;
    /// Deletes the objects that exist.
    async fn delete(&self, names: &[String]) -> Result<(), String>;
    /// Compresses and encrypts log frames, as for the archive.
    fn seal(&self, frames: &[u8]) -> Result<Segment, String>;
}

/// Why a witness gives no vote any more.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Loss {
    #[error("its objects were deleted")]
    Deleted,
    #[error("its newest record is corrupt")]
    Corrupt,
    #[error("it was rolled back")]
    RolledBack,
    #[error("a copy of this cluster has written to it")]
    Copied,
}

#[derive(Clone, Debug)]
pub(crate) enum Request {
    /// Reads the newest record. `seen` is the highest number that this process knows of.
    Read { seen: u64 },
    /// Appends a vote or a paired record.
    Append { number: u64, record: Record },
    /// Appends a solo leader's entries.
    Upload { number: u64, record: Record, frames: Vec<Bytes> },
    /// Creates the marker, and appends the first record.
    Begin { record: Record },
    /// Finds out whether this process may create objects.
    Test { process: u64 },
    /// Finds out whether this node still has write access. Unlike `Test`, it stores an object only the
    /// first time, so frequent checks accumulate no objects or versions.
    CheckPermission { node: NodeId },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Found {
        number: u64,
        record: Record,
    },
    /// `newest` is the highest number in the listing, or 0.
    Lost {
        loss: Loss,
        newest: u64,
    },
    Appended {
        number: u64,
        record: Record,
        has_marker: bool,
    },
    /// Another record has this number, or a higher one.
    Superseded,
    Tested,
    Permitted,
    /// A write may or may not take effect.
    Failed(String),
}

/// A few requests to the store. Jobs may overlap, because the core ignores all but its newest.
#[derive(Debug)]
pub struct Job {
    pub(crate) ticket: u64,
    pub(crate) id: u64,
    pub(crate) request: Request,
    /// The node's term and commit index when it issued the job.
    pub term: Term,
    pub commit: Index,
}

/// The result of a [`Job`].
#[derive(Debug)]
pub struct Done {
    pub(crate) ticket: u64,
    pub(crate) outcome: Outcome,
}

impl Job {
    pub async fn run(self, store: &impl Store) -> Done {
        let Self { ticket, id, request, .. } = self;
        let outcome = match request {
            Request::Read { seen } => read(store, id, seen).await,
            Request::Append { number, record } => append(store, Name { id, number }, record).await,
            Request::Upload { number, record, frames } => {
                upload(store, Name { id, number }, record, &frames).await
            }
            Request::Begin { record } => begin(store, id, record).await,
            Request::Test { process } => test(store, process, ticket).await,
            Request::CheckPermission { node } => {
                let name = format!("{DIRECTORY}/tests/node-{}", node.0);
                store.touch(&name).await.map(|()| Outcome::Permitted)
            }
        };
        Done { ticket, outcome: outcome.unwrap_or_else(Outcome::Failed) }
    }

    /// The result if there is no store to run it on.
    #[must_use]
    pub fn fail(self, why: String) -> Done {
        Done { ticket: self.ticket, outcome: Outcome::Failed(why) }
    }
}

/// The start of a witness's listing.
struct Head {
    has_marker: bool,
    /// 0 if there is no record.
    newest: u64,
}

async fn head(store: &impl Store, id: u64) -> Result<Head, String> {
    let names = store.list(Some(id), 2).await?;
    Ok(Head {
        has_marker: names.iter().any(|name| name.is_marker()),
        newest: names.iter().map(|name| name.number).max().unwrap_or(0),
    })
}

async fn read(store: &impl Store, id: u64, seen: u64) -> Result<Outcome, String> {
    let Head { has_marker, newest } = head(store, id).await?;
    let lost = |loss| Ok(Outcome::Lost { loss, newest });
    if !has_marker || newest == 0 {
        return lost(Loss::Deleted);
    }
    if newest < seen {
        return lost(Loss::RolledBack);
    }
    let name = Name { id, number: newest };
    let object = store.get(&name.to_string()).await?;
    match Record::decode(name, &object.ok_or_else(|| format!("{name} is listed, but missing"))?) {
        Ok((record, _)) => Ok(Outcome::Found { number: newest, record }),
        Err(DecodeError::Corrupt) => lost(Loss::Corrupt),
        Err(why @ DecodeError::Newer(_)) => Err(format!("cannot read {name}: {why}")),
    }
}

async fn put(
    store: &impl Store,
    name: Name,
    record: Record,
    segment: &Segment,
) -> Result<Outcome, String> {
    let text = name.to_string();
    if let Err(why) = store.create(&text, record.encode(name, segment)).await {
        let Ok(Some(object)) = store.get(&text).await else { return Err(why) };
        // Encryption is random, so a retry has other bytes. But a record names its writer's process
        // and the chain hash of its entries.
        if !Record::decode(name, &object).is_ok_and(|(found, _)| found == record) {
            return Ok(Outcome::Superseded);
        }
    }
    let Head { has_marker, newest } = head(store, name.id).await?;
    if newest < name.number {
        return Err(format!("{name} was created, but is missing from the listing"));
    }
    if newest > name.number {
        return Ok(Outcome::Superseded);
    }
    Ok(Outcome::Appended { number: newest, record, has_marker })
}

async fn append(store: &impl Store, name: Name, record: Record) -> Result<Outcome, String> {
    let outcome = put(store, name, record, &Segment::default()).await?;
    if matches!(outcome, Outcome::Appended { has_marker: false, .. }) {
        return Ok(Outcome::Lost { loss: Loss::Deleted, newest: name.number });
    }
    Ok(outcome)
}

async fn upload(
    store: &impl Store,
    name: Name,
    record: Record,
    frames: &[Bytes],
) -> Result<Outcome, String> {
    let segment =
        if frames.is_empty() { Segment::default() } else { store.seal(&frames.concat())? };
    put(store, name, record, &segment).await
}

async fn begin(store: &impl Store, id: u64, record: Record) -> Result<Outcome, String> {
    let marker = Name::marker(id).to_string();
    if let Err(why) = store.create(&marker, Bytes::new()).await
        && !matches!(store.get(&marker).await, Ok(Some(_)))
    {
        return Err(why);
    }
    append(store, Name { id, number: 1 }, record).await
}

async fn test(store: &impl Store, process: u64, ticket: u64) -> Result<Outcome, String> {
    let name = format!("{DIRECTORY}/tests/{process:016x}-{ticket}");
    store.create(&name, Bytes::new()).await?;
    // Credentials that may not delete are enough for a takeover.
    drop(store.delete(&[name]).await);
    Ok(Outcome::Tested)
}

/// Appends a record that lets no node lead alone, because a recovery is about to replace the cluster.
/// Returns whether a solo leader may confirm reads for another [`READ_VALIDITY`].
pub async fn revoke(store: &impl Store, id: u64) -> Result<bool, String> {
    for _ in 0..REVOKE_ATTEMPTS {
        let (number, newest) = match read(store, id, 0).await? {
            Outcome::Found { number, record } => (number + 1, record),
            Outcome::Lost { loss, .. } => return Err(loss.to_string()),
            Outcome::Appended { .. }
            | Outcome::Superseded
            | Outcome::Tested
            | Outcome::Permitted
            | Outcome::Failed(_) => {
                unreachable!("no outcome of a read")
            }
        };
        let record =
            Record { term: newest.term.next(), holder: Holder::Nobody, entries: None, ..newest };
        if let Outcome::Appended { .. } = append(store, Name { id, number }, record).await? {
            // An earlier recovery may have been interrupted before it had waited.
            return Ok(!matches!(newest.holder, Holder::Paired(_)));
        }
    }
    Err("a node keeps writing to it".into())
}

//! Writes to keys: single keys, ranges, batches and transactions.

use bytes::Bytes;
use futures_util::FutureExt as _;

use super::context::RequestContext;
use super::error::ApiError;
use super::writes::{Committed, WriteOptions, propose, typed};
use super::{admission, audit, rates};
use state::{
    Applied, Command, Compare, Conditions, Content, Keep, KeyRange, Op, OpResult, OwnedRecord,
    Query, Relation, Subject, Tags, Txn, Write, Written,
};

#[derive(Debug)]
pub struct Put {
    pub key: Bytes,
    pub content: Content,
    pub conditions: Conditions,
    /// Return the previous record.
    pub prev: bool,
}

#[derive(Debug)]
pub struct Deletion {
    pub deleted: u64,
    pub revision: u64,
    pub prev: Option<OwnedRecord>,
}

/// A key after its TTL was changed.
#[derive(Debug)]
pub struct Expiry {
    pub mod_revision: u64,
    pub lease: u64,
    pub ttl_ms: Option<u64>,
}

#[derive(Debug)]
pub struct TxnResult {
    pub succeeded: bool,
    pub revision: u64,
    pub results: Vec<OpResult>,
}

impl TryFrom<Applied> for TxnResult {
    type Error = ApiError;

    fn try_from(applied: Applied) -> Result<Self, ApiError> {
        let Applied::Txn { succeeded, revision, results } = applied else {
            return Err(ApiError::of(applied));
        };
        Ok(Self { succeeded, revision, results })
    }
}

/// The result of one write of a batch.
#[derive(Debug)]
pub enum BatchWrite {
    Put(Written),
    Delete(Deletion),
}

impl From<Put> for Command {
    fn from(Put { key, content, conditions, prev }: Put) -> Self {
        let Content { value, content_type, lifetime } = content;
        Self::Put { key, value, content_type, lifetime, conditions, prev }
    }
}

/// Not an `async fn`, whose future would hold a second copy of the arguments on the hottest path.
pub fn put(
    context: &RequestContext,
    options: WriteOptions,
    put: Put,
) -> impl Future<Output = Result<Committed<Written>, ApiError>> {
    propose(context, options, put.into())
        .map(|committed| typed!(committed?, Applied::Put(written) => written))
}

/// Replaces the value of an existing key, and keeps its TTL or lease. A missing key is `NoKey`,
/// whatever the conditions are.
pub async fn put_keeping_lifetime(
    context: &RequestContext,
    options: WriteOptions,
    put: Put,
) -> Result<Committed<Written>, ApiError> {
    let Committed { result, receipt, share } =
        transact(context, options, keeping_lifetime(put)).await?;
    let mut step = result.results.into_iter().next();
    if let Some(OpResult::Txn { results, .. }) = step {
        step = results.into_iter().next();
    }
    if let Some(OpResult::Put(written)) = step {
        return Ok(Committed { result: written, receipt, share });
    }
    let Some(OpResult::Found(found)) = step else { return Err(ApiError::NOT_UNDERSTOOD) };
    let (_, record) = found.items.first().ok_or(ApiError::NoKey)?;
    Err(ApiError::PreconditionFailed { current: Some(record.mod_revision), has_weak_tag: false })
}

/// Only a transaction's step can keep a lifetime, so the conditions become comparisons. If one fails,
/// the transaction reads the key's revision instead.
fn keeping_lifetime(Put { key, content, conditions, prev }: Put) -> Txn {
    let range = KeyRange::key(&key);
    let keep = Keep { value: false, lifetime: true };
    let then = vec![Op::Put { key, content, keep, prev }];
    if conditions == Conditions::default() {
        return Txn { then, whole: true, ..Txn::default() };
    }
    let compare = |what| Compare { range: range.clone(), what };
    let matches_none = |tags| -> Vec<Compare> {
        match tags {
            Tags::Any => vec![compare(Subject::Exists(false))],
            Tags::Revisions(revisions) => revisions
                .into_iter()
                .map(|revision| compare(Subject::ModRevision(Relation::Ne, revision)))
                .collect(),
        }
    };
    let query = Query { keys_only: true, ..Query::all(range.clone()) };
    let read = vec![Op::Query(Box::new(query))];
    let compares = conditions.if_none_match.map(matches_none).unwrap_or_default();
    let write = Txn { compares, then, otherwise: read.clone(), whole: true };
    let Some(tags) = conditions.if_match else { return write };
    // All comparisons must hold, but one matching tag is enough. So this tests for the failure.
    Txn { compares: matches_none(tags), then: read, otherwise: vec![Op::Txn(write)], whole: true }
}

pub async fn delete(
    context: &RequestContext,
    options: WriteOptions,
    key: Bytes,
    conditions: Conditions,
    prev: bool,
) -> Result<Committed<Deletion>, ApiError> {
    let committed = propose(context, options, Command::Delete { key, conditions, prev }).await?;
    typed!(committed, Applied::Deleted { deleted, revision, prev } =>
        Deletion { deleted, revision, prev })
}

pub async fn delete_range(
    context: &RequestContext,
    options: WriteOptions,
    range: KeyRange,
) -> Result<Committed<Deletion>, ApiError> {
    let committed = propose(context, options, Command::DeleteRange { range }).await?;
    typed!(committed, Applied::Deleted { deleted, revision, prev } =>
        Deletion { deleted, revision, prev })
}

/// Sets or removes a key's TTL.
pub async fn set_ttl(
    context: &RequestContext,
    options: WriteOptions,
    key: Bytes,
    ttl_ms: Option<u64>,
    conditions: Conditions,
) -> Result<Committed<Expiry>, ApiError> {
    let committed = propose(context, options, Command::Touch { key, ttl_ms, conditions }).await?;
    typed!(committed, Applied::Touched { mod_revision, lease, ttl_ms } =>
        Expiry { mod_revision, lease, ttl_ms })
}

/// Executes a transaction that writes.
pub async fn transact(
    context: &RequestContext,
    options: WriteOptions,
    txn: Txn,
) -> Result<Committed<TxnResult>, ApiError> {
    let Committed { result, receipt, share } = propose(context, options, Command::Txn(txn)).await?;
    Ok(Committed { result: result.try_into()?, receipt, share })
}

/// Executes one operation of a transaction with the cheapest command that can. Returns its revision
/// and result.
pub fn execute(
    context: &RequestContext,
    options: WriteOptions,
    op: Op,
) -> impl Future<Output = Result<Committed<(u64, OpResult)>, ApiError>> {
    let command = if let Op::Put { key, content, keep: Keep::NOTHING, prev } = op {
        Put { key, content, conditions: Conditions::default(), prev }.into()
    } else if let Op::Delete { range, prev: false } = op {
        Command::DeleteRange { range }
    } else {
        Command::Txn(Txn { then: vec![op], whole: true, ..Txn::default() })
    };
    propose(context, options, command).map(|committed| {
        typed!(committed?,
        Applied::Put(written) => (written.revision, OpResult::Put(written)),
        Applied::Deleted { deleted, revision, .. } =>
            (revision, OpResult::Deleted { deleted, prev: Vec::new() }),
        Applied::Txn { revision, mut results, .. } =>
            (revision, results.pop().ok_or(ApiError::NOT_UNDERSTOOD)?))
    })
}

/// Executes independent writes in one log entry, and returns the result of each. A rate quota
/// rejects only the puts.
pub async fn batch(
    context: &RequestContext,
    options: WriteOptions,
    mut writes: Vec<Write>,
) -> Result<Vec<Result<BatchWrite, ApiError>>, ApiError> {
    let Err(rejection) = rates::admit_batch(context, &writes) else {
        return propose_batch(context, options, writes).await;
    };
    let are_puts: Vec<bool> = writes.iter().map(|write| write.put.is_some()).collect();
    writes.retain(|write| write.put.is_none());
    let deletions = if writes.is_empty() {
        Vec::new()
    } else {
        propose_batch(context, options, writes).await?
    };
    let mut deletions = deletions.into_iter();
    let result = |is_put| if is_put { Some(Err(rejection.clone())) } else { deletions.next() };
    Ok(are_puts.into_iter().map_while(result).collect())
}

async fn propose_batch(
    context: &RequestContext,
    options: WriteOptions,
    writes: Vec<Write>,
) -> Result<Vec<Result<BatchWrite, ApiError>>, ApiError> {
    // A shutdown waits for this entry, not for the whole request.
    let _permit = admission::batch_part_permit(context)?;
    let committed = propose(context, options, Command::Batch(writes))
        .await
        .and_then(|committed| typed!(committed, Applied::Batch { outcomes } => outcomes))
        .inspect_err(|error| audit::flush(context, Some(error)))?;
    let results: Vec<_> = committed.result.into_iter().map(batch_write).collect();
    audit::flush_batch(context, &results);
    Ok(results)
}

fn batch_write(applied: Applied) -> Result<BatchWrite, ApiError> {
    if let Applied::Put(written) = applied {
        Ok(BatchWrite::Put(written))
    } else if let Applied::Deleted { deleted, revision, prev } = applied {
        Ok(BatchWrite::Delete(Deletion { deleted, revision, prev }))
    } else {
        Err(ApiError::of(applied))
    }
}

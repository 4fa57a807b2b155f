//! `KV/Txn`. The state machine reads only the present. The past does not change, so the steps that
//! name a revision are read before the transaction runs.

use super::call::{Call, Reply, readable};
use super::error::{DUPLICATE_KEY, Error, KEY_NOT_FOUND, Result, TOO_MANY_OPS};
use super::kv::{
    delete_response, delete_step, key_range, put_response, put_step, query, range_response,
};
use super::rpc::request_max;
use etcd_proto::messages::{
    CompareResult, CompareTarget, RangeRequest, RequestOp, ResponseHeader, ResponseOp, TxnRequest,
    TxnResponse,
};
use etcd_proto::{Codec, messages};
use mmapd_http::request::extract;
use service::admission::Charge;
use service::auth::required_by_txn;
use service::keys::TxnResult;
use service::{ApiError, Reader, admission, keys};
use state::{BadTxn, Compare, Found, Meter, Op, OpResult, Query, Relation, Subject, Txn, View};

/// The results of the steps that name a revision.
type Past = Vec<(RangeRequest, Found)>;

pub(super) async fn transact(call: Call, mut request: TxnRequest) -> Result<Reply<TxnResponse>> {
    let parts = parts(&request);
    // A transaction with too many parts is rejected below, without a wait.
    let charged = if parts > call.config.limits.txn_operations as usize { 0 } else { parts };
    let _charge = match admission::txn_charge(&call, charged) {
        Ok(charge) => charge,
        Err(bytes) => Some(Box::pin(wait_encoded(&call, &mut request, bytes)).await?),
    };
    let mut survey = Survey::default();
    let txn = survey.txn(&call, &request)?;
    survey.check(&call, &txn, parts)?;
    let ranges = survey.past;
    if txn.is_read_only() {
        let reader = Reader::authorize(&call, required_by_txn(&txn))?;
        let view = call.view(&reader, survey.serializable == Some(true)).await?;
        let read = move |call: &Call, view: &View, meter: &mut Meter<'_>| {
            let past = read_past(view, &ranges, meter)?;
            let TxnResult { succeeded, revision, results } =
                state::read(view, &txn, meter)?.try_into()?;
            Ok(response(call.header(revision), &request, succeeded, results, &past))
        };
        // Boxed, so that writes do not pay for its size.
        return Box::pin(call.metered_reply(&reader, view, read)).await;
    }
    let (mut past, mut past_share) = (Past::new(), None);
    if !ranges.is_empty() {
        let reader = Reader::for_step(&call, required_by_txn(&txn))?;
        let view = call.view(&reader, false).await?;
        (past, past_share) = Box::pin(call.metered(
            &reader,
            view,
            move |_, view, meter| read_past(view, &ranges, meter),
            |_, past, share| Ok((past, Some(share.take()))),
        ))
        .await?;
    }
    let done = keys::transact(&call, call.write_options(), txn).await?;
    let TxnResult { succeeded, revision, results } = done.result;
    let answer = response(call.header(revision), &request, succeeded, results, &past);
    // What was read from the past stays counted until the response is sent.
    Ok(call.reply(&answer).held(past_share.unwrap_or(done.share)))
}

/// The number of comparisons and steps, including nested ones.
fn parts(request: &TxnRequest) -> usize {
    let steps = request.success.iter().chain(&request.failure);
    let of_step = |step: &RequestOp| 1 + step.request_txn.as_ref().map_or(0, parts);
    request.compare.len() + steps.map(of_step).sum::<usize>()
}

/// Waits for the request's charge. Meanwhile the request takes only the memory of its body.
async fn wait_encoded(call: &Call, request: &mut TxnRequest, bytes: u64) -> Result<Charge> {
    let (encoded, mut timeout) = (Codec::Grpc.encode(&std::mem::take(request)), call.local_timeout);
    let charge = admission::charge(call, bytes, &mut timeout).await?;
    Codec::Grpc.decode(encoded, usize::MAX, request).map_err(Error::malformed)?;
    Ok(charge)
}

fn read_past(view: &View, ranges: &[RangeRequest], meter: &mut Meter<'_>) -> Result<Past> {
    let read = |range: &RangeRequest| {
        Ok((range.clone(), view.query(&query(range)?, readable(view, range.revision)?, meter)?))
    };
    ranges.iter().map(read).collect()
}

/// Translates a request, and collects totals over its nested transactions.
#[derive(Default)]
struct Survey {
    /// The size of the command's keys and values.
    bytes: usize,
    /// Whether all ranges are serializable, or `None` if there is no range.
    serializable: Option<bool>,
    past: Vec<RangeRequest>,
}

impl Survey {
    fn txn(&mut self, call: &Call, request: &TxnRequest) -> Result<Txn> {
        let TxnRequest { compare: compares, success, failure } = request;
        let weight = |it: &messages::Compare| it.key.len() + it.range_end.len() + it.value.len();
        self.bytes += compares.iter().map(weight).sum::<usize>();
        Ok(Txn {
            compares: compares.iter().map(compare).collect::<Result<_>>()?,
            then: success.iter().map(|op| self.step(call, op)).collect::<Result<_>>()?,
            otherwise: failure.iter().map(|op| self.step(call, op)).collect::<Result<_>>()?,
            whole: true,
        })
    }

    fn step(&mut self, call: &Call, op: &RequestOp) -> Result<Op> {
        match (&op.request_range, &op.request_put, &op.request_delete_range, &op.request_txn) {
            (Some(range), None, None, None) => {
                self.bytes += 2 * range.key.len().max(range.range_end.len());
                *self.serializable.get_or_insert(true) &= range.serializable;
                let mut query = query(range)?;
                if range.revision > 0 {
                    self.past.push(range.clone());
                    query = Query { limit: 0, ..query };
                }
                Ok(Op::Query(Box::new(query)))
            }
            (None, Some(put), None, None) => {
                self.bytes += put.key.len() + put.value.len();
                put_step(call, put)
            }
            (None, None, Some(delete), None) => {
                self.bytes += 2 * delete.key.len().max(delete.range_end.len());
                delete_step(delete)
            }
            (None, None, None, Some(inner)) => self.txn(call, inner).map(Op::Txn),
            _ => {
                let why = "an operation needs exactly one of request_range, request_put, \
                 request_delete_range and request_txn";
                Err(Error::from(ApiError::BadRequest(why.into())).with_status(KEY_NOT_FOUND))
            }
        }
    }

    fn check(&self, call: &Call, txn: &Txn, parts: usize) -> Result<()> {
        let limits = &call.config.limits;
        extract::check_operations(parts, limits.txn_operations)
            .map_err(|error| Error::from(error).with_status(TOO_MANY_OPS))?;
        extract::check_size(self.bytes, request_max(limits))?;
        txn.check().map_err(|why| {
            let status = if let BadTxn::Twice(_) = why { DUPLICATE_KEY } else { TOO_MANY_OPS };
            Error::from(ApiError::Unprocessable(why.to_string())).with_status(status)
        })
    }
}

fn compare(given: &messages::Compare) -> Result<Compare> {
    let relation = match given.result {
        CompareResult::Equal => Relation::Eq,
        CompareResult::NotEqual => Relation::Ne,
        CompareResult::Less => Relation::Lt,
        CompareResult::Greater => Relation::Gt,
    };
    // Each stored number is greater than a negative one, and less than `u64::MAX`.
    let number = |subject: fn(Relation, u64) -> Subject, number: i64| match u64::try_from(number) {
        Ok(number) => subject(relation, number),
        Err(_) => subject(Relation::Lt, if relation.holds(&0, &number) { u64::MAX } else { 0 }),
    };
    let what = match given.target {
        CompareTarget::Version => number(Subject::Version, given.version),
        CompareTarget::Create => number(Subject::CreateRevision, given.create_revision),
        CompareTarget::Mod => number(Subject::ModRevision, given.mod_revision),
        CompareTarget::Value => Subject::Value(relation, given.value.clone()),
        CompareTarget::Lease => Subject::Lease(relation, given.lease.cast_unsigned()),
    };
    Ok(Compare { range: key_range(&given.key, &given.range_end)?, what })
}

fn response(
    header: ResponseHeader,
    request: &TxnRequest,
    succeeded: bool,
    results: Vec<OpResult>,
    past: &Past,
) -> TxnResponse {
    let inner = || ResponseHeader { revision: header.revision, ..Default::default() };
    let to_proto = |(op, result): (&RequestOp, OpResult)| {
        let mut proto = ResponseOp::default();
        match result {
            OpResult::Found(found) => {
                let earlier =
                    past.iter().find(|(range, _)| Some(range) == op.request_range.as_ref());
                let found = earlier.map_or(found, |(_, found)| found.clone());
                proto.response_range = Some(range_response(inner(), found));
            }
            OpResult::Put(written) => {
                proto.response_put =
                    op.request_put.as_ref().map(|put| put_response(inner(), &put.key, written));
            }
            OpResult::Deleted { deleted, prev } => {
                proto.response_delete_range = Some(delete_response(inner(), deleted, prev));
            }
            OpResult::Txn { succeeded, results } => {
                let txn = op.request_txn.as_ref();
                proto.response_txn =
                    txn.map(|txn| response(inner(), txn, succeeded, results, past));
            }
            OpResult::Got { .. } | OpResult::Granted(_) | OpResult::Incremented { .. } => {
                unreachable!("etcd has no such step")
            }
        }
        proto
    };
    let steps = if succeeded { &request.success } else { &request.failure };
    let responses = steps.iter().zip(results).map(to_proto).collect();
    TxnResponse { header, succeeded, responses }
}

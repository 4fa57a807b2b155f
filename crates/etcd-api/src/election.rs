//! The service `Election`: a lock (`lock.rs`) whose holder publishes a value.

use bytes::Bytes;

use super::call::{Call, Reply};
use super::error::{NO_LEADER_KEY, NOBODY_ELECTED, NOT_ELECTED, Result};
use super::kv::{key_range, key_value, put_step};
use super::lock::{acquire, first, oldest, queue};
use super::streams::Replies;
use super::watcher::Watcher;
use etcd_proto::messages::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest,
    ProclaimResponse, PutRequest, ResignRequest, ResignResponse, ResponseHeader,
};
use service::keys::TxnResult;
use service::{Reader, audit, keys};
use state::{Compare, KeyRange, Op, Relation, Subject, Txn};

pub(super) async fn campaign(
    call: Call,
    request: CampaignRequest,
) -> Result<Reply<CampaignResponse>> {
    let (leader, waited) = acquire(&call, request.name, request.lease, request.value).await?;
    Ok(call.reply(&CampaignResponse { header: call.newest_header(), leader }).after(waited))
}

pub(super) async fn proclaim(
    call: Call,
    request: ProclaimRequest,
) -> Result<Reply<ProclaimResponse>> {
    let own = request.leader.ok_or(NO_LEADER_KEY)?;
    let put = PutRequest {
        key: own.key.clone(),
        value: request.value,
        ignore_lease: true,
        ..Default::default()
    };
    match if_still_there(&call, &own, put_step(&call, &put)?).await? {
        (true, header) => Ok(call.reply(&ProclaimResponse { header })),
        (false, _) => Err(NOT_ELECTED.into()),
    }
}

pub(super) async fn resign(call: Call, request: ResignRequest) -> Result<Reply<ResignResponse>> {
    let own = request.leader.ok_or(NO_LEADER_KEY)?;
    let delete = Op::Delete { range: key_range(&own.key, &Bytes::new())?, prev: false };
    let (_, header) = if_still_there(&call, &own, delete).await?;
    Ok(call.reply(&ResignResponse { header }))
}

/// Executes `step` if the campaign still owns its key, and returns whether it does.
async fn if_still_there(call: &Call, own: &LeaderKey, step: Op) -> Result<(bool, ResponseHeader)> {
    let what = Subject::CreateRevision(Relation::Eq, own.rev.cast_unsigned());
    let compares = vec![Compare { range: KeyRange::key(&own.key), what }];
    let txn = Txn { compares, then: vec![step], ..Txn::default() };
    let TxnResult { succeeded, revision, .. } =
        keys::transact(call, call.write_options(), txn).await?.result;
    Ok((succeeded, call.header(revision)))
}

pub(super) async fn leader(call: Call, request: LeaderRequest) -> Result<Reply<LeaderResponse>> {
    let reader = Reader::of_keys(&call, queue(&request.name))?;
    let view = call.view(&reader, false).await?;
    let revision = view.revision();
    let found = first(&call, &reader, view, revision, oldest(&request.name)).await?;
    let kv = key_value(found.ok_or(NOBODY_ELECTED)?);
    Ok(call.reply(&LeaderResponse { header: call.header(revision), kv }).held(call.answer_share()))
}

pub(super) async fn observe(
    call: Call,
    request: LeaderRequest,
    replies: Replies<LeaderResponse>,
) -> Result<()> {
    let reader = Reader::of_keys(&call, queue(&request.name))?;
    audit::flush(&call, None);
    let (mut revision, mut last_sent) = (call.view(&reader, false).await?.revision(), None);
    replies.accept().await;
    loop {
        let view = call.view(&reader, true).await?;
        revision = revision.max(view.compact_revision());
        if let Some(kv) =
            first(&call, &reader, view, revision, oldest(&request.name)).await?.map(key_value)
        {
            let now = (kv.key.clone(), kv.mod_revision);
            if last_sent.replace(now.clone()) != Some(now) {
                let message = LeaderResponse { header: call.header(revision), kv };
                replies.send_held(&message, Some(call.answer_share())).await;
            }
        }
        replies.ready().await;
        let watcher = Watcher::new(&call, &reader, vec![queue(&request.name)], revision).await?;
        revision = watcher.changed(&call).await?;
    }
}

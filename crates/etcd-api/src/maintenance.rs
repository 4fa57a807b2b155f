//! The service `Maintenance`.

use crc32c::{crc32c, crc32c_append};

use super::call::{Call, Reply, oldest, readable};
use super::error::{Code, NO_LEADER, Result, Status};
use super::full_scan::FrozenState;
use api::findings::{Alarm, Effect};
use credentials::auth::{Permission, Verb};
use etcd_proto::messages::{
    AlarmAction, AlarmMember, AlarmRequest, AlarmResponse, AlarmType, DefragmentRequest,
    DefragmentResponse, DowngradeInfo, HashKVRequest, HashKVResponse, HashRequest, HashResponse,
    StatusRequest, StatusResponse,
};
use replica::node::RoleName;
use service::peer_requests::{self, ask_others};
use service::{Operation, Reader, RequestContext, cluster, maintenance};
use state::Item;

pub(super) async fn status(call: Call, _: StatusRequest) -> Result<Reply<StatusResponse>> {
    call.allow(&[Permission::all(Verb::Observe)])?;
    let status = call.node().status();
    let leaderless = status.leader.is_none().then(|| NO_LEADER.1.into_owned());
    // etcd's tools take a member with `errors` for unhealthy, and RKE2 does not start on one.
    let faults = cluster::alarms(&call).into_iter().filter(|it| it.kind().effect > Effect::None);
    Ok(call.reply(&StatusResponse {
        header: call.newest_header(),
        version: call.config.etcd.version.clone(),
        db_size: status.db_size_bytes.cast_signed(),
        leader: status.leader.unwrap_or(0),
        raft_index: status.commit_index,
        raft_term: status.term,
        raft_applied_index: status.applied_index,
        errors: leaderless.into_iter().chain(faults.map(|it| it.to_string())).collect(),
        db_size_in_use: status.db_live_bytes.cast_signed(),
        is_learner: status.role == RoleName::Learner,
        storage_version: call.config.etcd.cluster_version(),
        db_size_quota: call.node().quota().cast_signed(),
        downgrade_info: DowngradeInfo::default(),
    }))
}

pub(super) async fn alarm(call: Call, request: AlarmRequest) -> Result<Reply<AlarmResponse>> {
    let AlarmRequest { action, member_id, alarm } = request;
    let raised = action == AlarmAction::Activate;
    let mut alarms = Vec::new();
    if action == AlarmAction::Get {
        let reader = Reader::authorize(&call, [Permission::all(Verb::Discover)])?;
        alarms = all_alarms(&call, &reader).await?;
        alarms.retain(|it| alarm == AlarmType::None || it.alarm == alarm);
    } else if alarm == AlarmType::NoSpace {
        let changed =
            maintenance::set_alarm(&call, call.write_options(), member_id, raised).await?.result;
        // Wait until this node has applied the alarm, so that it rejects the next write.
        cluster::catch_up(&call, call.timeout).await?;
        alarms.extend((changed || raised).then_some(AlarmMember { member_id, alarm }));
    } else {
        call.allow(&[Permission::all(Verb::Operate)])?;
        if raised && alarm == AlarmType::Corrupt {
            return Err(Status::own(Code::Unimplemented, "only nodes raise CORRUPT").into());
        }
    }
    Ok(call.reply(&AlarmResponse { header: call.newest_header(), alarms }))
}

/// The alarms of operators, and those of all members that answer.
async fn all_alarms(call: &Call, reader: &Reader) -> Result<Vec<AlarmMember>> {
    let by_hand = call.view(reader, false).await?.alarms()?;
    let others = ask_others(call, peer_requests::StatusRequest).await.responses;
    let members = others
        .into_iter()
        .map(|it| (it.id, it.alarms.iter().filter_map(|alarm| Alarm::parse(alarm)).collect()));
    let mut all: Vec<_> = by_hand.iter().map(|id| (*id, AlarmType::NoSpace)).collect();
    for (id, alarms) in members.chain([(call.node().id(), cluster::alarms(call))]) {
        // An operator's alarm makes each member say that its quota is reached.
        let own = alarms.into_iter().filter(|alarm| *alarm != Alarm::Quota || by_hand.is_empty());
        all.extend(own.filter_map(|alarm| Some((id, kind_of(alarm)?))));
    }
    all.sort_by_key(|(id, alarm)| (*id, *alarm as u8));
    all.dedup();
    Ok(all.into_iter().map(|(member_id, alarm)| AlarmMember { member_id, alarm }).collect())
}

/// etcd's name for an alarm of a node, if it has one.
fn kind_of(alarm: Alarm) -> Option<AlarmType> {
    if matches!(alarm, Alarm::Quota | Alarm::NoSpace) {
        return Some(AlarmType::NoSpace);
    }
    matches!(alarm, Alarm::DatabaseDamaged | Alarm::DigestMismatch).then_some(AlarmType::Corrupt)
}

/// Does this node have an alarm of this kind?
pub(super) fn has_alarm(context: &RequestContext, kind: AlarmType) -> bool {
    cluster::alarms(context).into_iter().any(|alarm| kind_of(alarm) == Some(kind))
}

pub(super) async fn defragment(
    call: Call,
    _: DefragmentRequest,
) -> Result<Reply<DefragmentResponse>> {
    maintenance::defragment(&Operation::authorize(&call)?).await?;
    Ok(call.reply(&DefragmentResponse {}))
}

pub(super) async fn hash(call: Call, _: HashRequest) -> Result<Reply<HashResponse>> {
    let reader = Reader::authorize(&call, [Permission::all(Verb::Operate)])?;
    let view = call.view(&reader, true).await?;
    let hash = crc32c(&view.digest().to_le_bytes());
    Ok(call.reply(&HashResponse { header: call.header(view.revision()), hash }))
}

/// A hash of all keys after a revision. It is the same on all members.
pub(super) async fn hash_keys(call: Call, request: HashKVRequest) -> Result<Reply<HashKVResponse>> {
    let reader = Reader::authorize(&call, [Verb::Read, Verb::Operate].map(Permission::all))?;
    let state = FrozenState::new(&call, &reader).await?;
    let revision = readable(&state.view(), request.revision)?;
    let header = call.header(state.view().revision());
    let compact_revision = oldest(&state.view())?.map_or(-1, u64::cast_signed);
    let hash_all = async {
        let (mut hash, mut rest) = (crc32c(&revision.to_le_bytes()), Some(state.scan(revision)));
        while let Some(scan) = rest {
            (hash, rest) = scan.piece(&call, &reader, hash, hash_item).await?;
        }
        Ok(hash)
    };
    let (hash, hash_revision) =
        (state.while_wanted(&call, hash_all).await?, revision.cast_signed());
    Ok(call.reply(&HashKVResponse { header, hash, compact_revision, hash_revision }))
}

fn hash_item(hash: &mut u32, item: &Item<'_>) -> bool {
    let parts = [item.key, &item.record.mod_revision.to_le_bytes(), item.record.value];
    *hash = parts.into_iter().fold(*hash, crc32c_append);
    true
}

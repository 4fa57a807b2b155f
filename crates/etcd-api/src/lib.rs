//! etcd's v3 API: gRPC, and the JSON gateway below `/v3`. One handler serves both forms of a call:
//! it decodes the request, calls `service`, and encodes the response.
//!
//! Handlers reach the node only through `service`. This crate does not depend on the REST API.

mod accounts;
mod auth;
mod call;
mod cluster;
mod election;
mod error;
mod full_scan;
mod grpc_metrics;
mod kv;
mod lease;
mod lock;
mod maintenance;
mod point_reads;
mod probes;
mod range_stream;
mod rpc;
mod snapshot;
mod streams;
mod txn;
mod watch;
mod watcher;

use std::sync::{Arc, LazyLock};

use axum::Router;

pub use accounts::right_of;
use call::Call;
use credentials::auth::{Permission, Verb};
use error::Result;
use etcd_proto::reflection::{Descriptors, ServerReflectionRequest, ServerReflectionResponse};
use mmapd_http::connection::{BatchRoute, Endpoint};
use mmapd_http::request::policy::Audience;
use rpc::Kind::{Other, Read, Release, Write};
use rpc::{Rpc, post_to};
use service::RequestContext;
use streams::{Replies, Requests};

fn range() -> Rpc {
    Rpc::unary("KV/Range", &["kv/range"], Read, kv::range)
}

/// All calls, with their paths in the gateway.
fn calls() -> Vec<Rpc> {
    vec![
        range(),
        Rpc::streaming("KV/RangeStream", &[], Read, range_stream::range_stream),
        Rpc::unary("KV/Put", &["kv/put"], Write, kv::put),
        Rpc::unary("KV/DeleteRange", &["kv/deleterange"], Write, kv::delete_range),
        Rpc::unary("KV/Txn", &["kv/txn"], Write, txn::transact),
        Rpc::unary("KV/Compact", &["kv/compaction"], Write, kv::compact),
        Rpc::both_ways("Watch/Watch", &["watch"], watch::watch),
        Rpc::unary("Lease/LeaseGrant", &["lease/grant"], Write, lease::grant),
        Rpc::unary(
            "Lease/LeaseRevoke",
            &["lease/revoke", "kv/lease/revoke"],
            Release,
            lease::revoke,
        ),
        Rpc::both_ways("Lease/LeaseKeepAlive", &["lease/keepalive"], lease::keep_alive),
        Rpc::unary(
            "Lease/LeaseTimeToLive",
            &["lease/timetolive", "kv/lease/timetolive"],
            Read,
            lease::time_to_live,
        ),
        Rpc::unary("Lease/LeaseLeases", &["lease/leases", "kv/lease/leases"], Read, lease::list),
        Rpc::unary("Cluster/MemberList", &["cluster/member/list"], Other, cluster::list),
        Rpc::unary("Cluster/MemberAdd", &["cluster/member/add"], Other, cluster::add),
        Rpc::unary("Cluster/MemberRemove", &["cluster/member/remove"], Other, cluster::remove),
        Rpc::unary("Cluster/MemberUpdate", &["cluster/member/update"], Other, cluster::update),
        Rpc::unary("Cluster/MemberPromote", &["cluster/member/promote"], Other, cluster::promote),
        Rpc::unary(
            "Maintenance/MoveLeader",
            &["maintenance/transfer-leadership"],
            Other,
            cluster::move_leader,
        ),
        Rpc::unary("Maintenance/Alarm", &["maintenance/alarm"], Other, maintenance::alarm),
        Rpc::unary("Maintenance/Status", &["maintenance/status"], Other, maintenance::status)
            .serving(Audience::Observers),
        Rpc::unary(
            "Maintenance/Defragment",
            &["maintenance/defragment"],
            Other,
            maintenance::defragment,
        ),
        Rpc::unary("Maintenance/Hash", &["maintenance/hash"], Other, maintenance::hash),
        Rpc::unary("Maintenance/HashKV", &["maintenance/hashkv"], Other, maintenance::hash_keys),
        Rpc::streaming(
            "Maintenance/Snapshot",
            &["maintenance/snapshot"],
            Other,
            snapshot::snapshot,
        ),
        Rpc::unary("Auth/Authenticate", &["auth/authenticate"], Other, auth::authenticate)
            .serving(Audience::Logins),
        Rpc::unary("Auth/AuthStatus", &["auth/status"], Other, auth::status),
        Rpc::unary("Auth/AuthEnable", &["auth/enable"], Other, auth::enable),
        Rpc::unary("Auth/AuthDisable", &["auth/disable"], Other, auth::disable),
        Rpc::unary("Auth/UserAdd", &["auth/user/add"], Other, accounts::user_add),
        Rpc::unary("Auth/UserGet", &["auth/user/get"], Other, accounts::user_get),
        Rpc::unary("Auth/UserList", &["auth/user/list"], Other, accounts::user_list),
        Rpc::unary("Auth/UserDelete", &["auth/user/delete"], Other, accounts::user_delete),
        Rpc::unary(
            "Auth/UserChangePassword",
            &["auth/user/changepw"],
            Other,
            accounts::user_change_password,
        ),
        Rpc::unary("Auth/UserGrantRole", &["auth/user/grant"], Other, accounts::user_grant_role),
        Rpc::unary("Auth/UserRevokeRole", &["auth/user/revoke"], Other, accounts::user_revoke_role),
        Rpc::unary("Auth/RoleAdd", &["auth/role/add"], Other, accounts::role_add),
        Rpc::unary("Auth/RoleGet", &["auth/role/get"], Other, accounts::role_get),
        Rpc::unary("Auth/RoleList", &["auth/role/list"], Other, accounts::role_list),
        Rpc::unary("Auth/RoleDelete", &["auth/role/delete"], Other, accounts::role_delete),
        Rpc::unary(
            "Auth/RoleGrantPermission",
            &["auth/role/grant"],
            Other,
            accounts::role_grant_permission,
        ),
        Rpc::unary(
            "Auth/RoleRevokePermission",
            &["auth/role/revoke"],
            Other,
            accounts::role_revoke_permission,
        ),
        Rpc::unary("Lock/Lock", &["lock/lock"], Write, lock::lock),
        Rpc::unary("Lock/Unlock", &["lock/unlock"], Release, lock::unlock),
        Rpc::unary("Election/Campaign", &["election/campaign"], Write, election::campaign),
        Rpc::unary("Election/Proclaim", &["election/proclaim"], Write, election::proclaim),
        Rpc::unary("Election/Leader", &["election/leader"], Read, election::leader),
        Rpc::streaming("Election/Observe", &["election/observe"], Other, election::observe),
        Rpc::unary("Election/Resign", &["election/resign"], Release, election::resign),
        Rpc::unary("Health/Check", &[], Other, probes::check).serving(Audience::Probes),
    ]
}

/// All routes, and the gRPC endpoints by path. Both are empty without `etcd.enabled`.
pub fn routes(context: &RequestContext) -> (Router, Vec<(String, Endpoint)>) {
    if !context.config.etcd.enabled {
        return Default::default();
    }
    let reflection = Rpc::both_ways("ServerReflection/ServerReflectionInfo", &[], reflect);
    let older = reflection.method.path().replace(".v1.", ".v1alpha.");
    let router = probes::router(context).route(&older, post_to(reflection.over_grpc(context)));
    let (mut router, mut endpoints) = (rpc::refuse_others(router, context), Vec::new());
    for call in calls().iter().chain([&reflection]) {
        let (path, endpoint) = (call.method.path(), call.over_grpc(context));
        router = call.route_gateway(router, context).route(&path, post_to(endpoint.clone()));
        endpoints.push((path, endpoint));
    }
    (router, endpoints)
}

/// The path patterns of all health checks.
pub fn probe_paths() -> impl Iterator<Item = String> {
    let grpc = calls().into_iter().filter(Rpc::is_probe).map(|call| call.method.path());
    probes::routes().into_iter().map(|(path, _)| path.to_owned()).chain(grpc)
}

/// The route whose calls are batched. `None` without `etcd.enabled`.
pub fn batch_route(context: &RequestContext) -> Option<Arc<dyn BatchRoute>> {
    context.config.etcd.enabled.then(|| point_reads::route(&range(), context))
}

async fn reflect(
    call: Call,
    mut requests: Requests<ServerReflectionRequest>,
    replies: Replies<ServerReflectionResponse>,
) -> Result<()> {
    static DESCRIPTORS: LazyLock<Descriptors> = LazyLock::new(|| {
        let mut descriptors = Descriptors::default();
        calls().iter().for_each(|call| descriptors.add(call.method));
        descriptors
    });
    call.allow(&[Permission::all(Verb::Probe)])?;
    while let Some(request) = requests.next().await? {
        replies.send(&DESCRIPTORS.answer(request)).await;
    }
    Ok(())
}

/// One path of the gateway for each call, for the test that every route checks permissions.
pub fn gateway_paths() -> Vec<String> {
    calls().iter().filter_map(|call| Some(format!("/v3/{}", call.gateway.first()?))).collect()
}

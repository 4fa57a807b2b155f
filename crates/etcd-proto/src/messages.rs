//! The messages of the RPCs that mmapd serves. Names and field numbers are fixed by etcd's API,
//! whose documentation describes them.

use bytes::Bytes;

use crate::field::{Field, enums};
use crate::message::messages;

enums! {
    EventType { Put "PUT", Delete "DELETE" }
    SortOrder { None "NONE", Ascend "ASCEND", Descend "DESCEND" }
    SortTarget { Key "KEY", Version "VERSION", Create "CREATE", Mod "MOD", Value "VALUE" }
    CompareResult { Equal "EQUAL", Greater "GREATER", Less "LESS", NotEqual "NOT_EQUAL" }
    CompareTarget { Version "VERSION", Create "CREATE", Mod "MOD", Value "VALUE", Lease "LEASE" }
    FilterType { NoPut "NOPUT", NoDelete "NODELETE" }
    AlarmAction { Get "GET", Activate "ACTIVATE", Deactivate "DEACTIVATE" }
    AlarmType { None "NONE", NoSpace "NOSPACE", Corrupt "CORRUPT" }
    PermissionType { Read "READ", Write "WRITE", ReadWrite "READWRITE" }
    ServingStatus { Unknown "UNKNOWN", Serving "SERVING", NotServing "NOT_SERVING" }
}

messages! { "mvccpb":
    KeyValue {
        1 key: Bytes, 2 create_revision: i64, 3 mod_revision: i64, 4 version: i64, 5 value: Bytes,
        6 lease: i64,
    }
    Event { 1 kind "type": EventType, 2 kv: KeyValue, 3 prev_kv: Option<KeyValue> }
}

messages! { "authpb":
    UserAddOptions { 1 no_password: bool }
    Permission { 1 kind "permType": PermissionType, 2 key: Bytes, 3 range_end: Bytes }
}

messages! { "leasepb":
    Lease { 1 id "ID": i64, 2 ttl "TTL": i64 }
}

messages! { "etcdserverpb":
    ResponseHeader { 1 cluster_id: u64, 2 member_id: u64, 3 revision: i64, 4 raft_term: u64 }

    RangeRequest {
        1 key: Bytes, 2 range_end: Bytes, 3 limit: i64, 4 revision: i64, 5 sort_order: SortOrder,
        6 sort_target: SortTarget, 7 serializable: bool, 8 keys_only: bool, 9 count_only: bool,
        10 min_mod_revision: i64, 11 max_mod_revision: i64, 12 min_create_revision: i64,
        13 max_create_revision: i64,
    }
    RangeResponse {
        1 header: Option<ResponseHeader>, 2 kvs: Vec<KeyValue>, 3 more: bool, 4 count: i64,
    }
    RangeStreamResponse { 1 range_response: RangeResponse }
    PutRequest {
        1 key: Bytes, 2 value: Bytes, 3 lease: i64, 4 prev_kv: bool, 5 ignore_value: bool,
        6 ignore_lease: bool,
    }
    PutResponse { 1 header: ResponseHeader, 2 prev_kv: Option<KeyValue> }
    DeleteRangeRequest { 1 key: Bytes, 2 range_end: Bytes, 3 prev_kv: bool }
    DeleteRangeResponse { 1 header: ResponseHeader, 2 deleted: i64, 3 prev_kvs: Vec<KeyValue> }
    CompactionRequest { 1 revision: i64, 2 physical: bool }
    CompactionResponse { 1 header: ResponseHeader }

    Compare {
        1 result: CompareResult, 2 target: CompareTarget, 3 key: Bytes, 4 version: i64,
        5 create_revision: i64, 6 mod_revision: i64, 7 value: Bytes, 8 lease: i64,
        64 range_end: Bytes,
    }
    RequestOp {
        1 request_range: Option<RangeRequest>, 2 request_put: Option<PutRequest>,
        3 request_delete_range: Option<DeleteRangeRequest>, 4 request_txn: Option<TxnRequest>,
    }
    ResponseOp {
        1 response_range: Option<RangeResponse>, 2 response_put: Option<PutResponse>,
        3 response_delete_range: Option<DeleteRangeResponse>, 4 response_txn: Option<TxnResponse>,
    }
    TxnRequest { 1 compare: Vec<Compare>, 2 success: Vec<RequestOp>, 3 failure: Vec<RequestOp> }
    TxnResponse { 1 header: ResponseHeader, 2 succeeded: bool, 3 responses: Vec<ResponseOp> }

    WatchRequest {
        1 create_request: Option<WatchCreateRequest>, 2 cancel_request: Option<WatchCancelRequest>,
        3 progress_request: Option<WatchProgressRequest>,
    }
    WatchCreateRequest {
        1 key: Bytes, 2 range_end: Bytes, 3 start_revision: i64, 4 progress_notify: bool,
        5 filters: Vec<FilterType>, 6 prev_kv: bool, 7 watch_id: i64, 8 fragment: bool,
    }
    WatchCancelRequest { 1 watch_id: i64 }
    WatchProgressRequest {}
    WatchResponse {
        1 header: ResponseHeader, 2 watch_id: i64, 3 created: bool, 4 canceled: bool,
        5 compact_revision: i64, 6 cancel_reason: String, 7 fragment: bool, 11 events: Vec<Event>,
    }

    LeaseGrantRequest { 1 ttl "TTL": i64, 2 id "ID": i64 }
    LeaseGrantResponse { 1 header: ResponseHeader, 2 id "ID": i64, 3 ttl "TTL": i64 }
    LeaseRevokeRequest { 1 id "ID": i64 }
    LeaseRevokeResponse { 1 header: ResponseHeader }
    LeaseKeepAliveRequest { 1 id "ID": i64 }
    LeaseKeepAliveResponse { 1 header: ResponseHeader, 2 id "ID": i64, 3 ttl "TTL": i64 }
    LeaseTimeToLiveRequest { 1 id "ID": i64, 2 keys: bool }
    LeaseTimeToLiveResponse {
        1 header: ResponseHeader, 2 id "ID": i64, 3 ttl "TTL": i64, 4 granted_ttl "grantedTTL": i64,
        5 keys: Vec<Bytes>,
    }
    LeaseLeasesRequest {}
    LeaseStatus { 1 id "ID": i64 }
    LeaseLeasesResponse { 1 header: ResponseHeader, 2 leases: Vec<LeaseStatus> }

    Member {
        1 id "ID": u64, 2 name: String, 3 peer_urls "peerURLs": Vec<String>,
        4 client_urls "clientURLs": Vec<String>, 5 is_learner "isLearner": bool,
    }
    MemberListRequest { 1 linearizable: bool }
    MemberListResponse { 1 header: ResponseHeader, 2 members: Vec<Member> }
    MemberAddRequest { 1 peer_urls "peerURLs": Vec<String>, 2 is_learner "isLearner": bool }
    MemberAddResponse { 1 header: ResponseHeader, 2 member: Option<Member>, 3 members: Vec<Member> }
    MemberRemoveRequest { 1 id "ID": u64 }
    MemberRemoveResponse { 1 header: ResponseHeader, 2 members: Vec<Member> }
    MemberUpdateRequest { 1 id "ID": u64, 2 peer_urls "peerURLs": Vec<String> }
    MemberUpdateResponse { 1 header: ResponseHeader, 2 members: Vec<Member> }
    MemberPromoteRequest { 1 id "ID": u64 }
    MemberPromoteResponse { 1 header: ResponseHeader, 2 members: Vec<Member> }

    AlarmRequest { 1 action: AlarmAction, 2 member_id "memberID": u64, 3 alarm: AlarmType }
    AlarmMember { 1 member_id "memberID": u64, 2 alarm: AlarmType }
    AlarmResponse { 1 header: ResponseHeader, 2 alarms: Vec<AlarmMember> }
    StatusRequest {}
    StatusResponse {
        1 header: ResponseHeader, 2 version: String, 3 db_size "dbSize": i64, 4 leader: u64,
        5 raft_index "raftIndex": u64, 6 raft_term "raftTerm": u64,
        7 raft_applied_index "raftAppliedIndex": u64, 8 errors: Vec<String>,
        9 db_size_in_use "dbSizeInUse": i64, 10 is_learner "isLearner": bool,
        11 storage_version "storageVersion": String, 12 db_size_quota "dbSizeQuota": i64,
        13 downgrade_info "downgradeInfo": DowngradeInfo,
    }
    DowngradeInfo { 1 enabled: bool, 2 target_version "targetVersion": String }
    DefragmentRequest {}
    DefragmentResponse {}
    HashRequest {}
    HashResponse { 1 header: ResponseHeader, 2 hash: u32 }
    HashKVRequest { 1 revision: i64 }
    HashKVResponse {
        1 header: ResponseHeader, 2 hash: u32, 3 compact_revision: i64, 4 hash_revision: i64,
    }
    SnapshotRequest {}
    SnapshotResponse {
        1 header: ResponseHeader, 2 remaining_bytes: u64, 3 blob: Bytes, 4 version: String,
    }
    MoveLeaderRequest { 1 target_id "targetID": u64 }
    MoveLeaderResponse {}

    AuthenticateRequest { 1 name: String, 2 password: String }
    AuthenticateResponse { 1 header: ResponseHeader, 2 token: String }
    AuthStatusRequest {}
    AuthStatusResponse { 1 header: ResponseHeader, 2 enabled: bool, 3 revision "authRevision": u64 }
    AuthEnableRequest {}
    AuthEnableResponse { 1 header: ResponseHeader }
    AuthDisableRequest {}
    AuthDisableResponse { 1 header: ResponseHeader }
    AuthUserAddRequest {
        1 name: String, 2 password: String, 3 options: UserAddOptions,
        4 hashed_password "hashedPassword": String,
    }
    AuthUserAddResponse { 1 header: ResponseHeader }
    AuthUserGetRequest { 1 name: String }
    AuthUserGetResponse { 1 header: ResponseHeader, 2 roles: Vec<String> }
    AuthUserListRequest {}
    AuthUserListResponse { 1 header: ResponseHeader, 2 users: Vec<String> }
    AuthUserDeleteRequest { 1 name: String }
    AuthUserDeleteResponse { 1 header: ResponseHeader }
    AuthUserChangePasswordRequest {
        1 name: String, 2 password: String, 3 hashed_password "hashedPassword": String,
    }
    AuthUserChangePasswordResponse { 1 header: ResponseHeader }
    AuthUserGrantRoleRequest { 1 user: String, 2 role: String }
    AuthUserGrantRoleResponse { 1 header: ResponseHeader }
    AuthUserRevokeRoleRequest { 1 name: String, 2 role: String }
    AuthUserRevokeRoleResponse { 1 header: ResponseHeader }
    AuthRoleAddRequest { 1 name: String }
    AuthRoleAddResponse { 1 header: ResponseHeader }
    AuthRoleGetRequest { 1 role: String }
    AuthRoleGetResponse { 1 header: ResponseHeader, 2 perm: Vec<Permission> }
    AuthRoleListRequest {}
    AuthRoleListResponse { 1 header: ResponseHeader, 2 roles: Vec<String> }
    AuthRoleDeleteRequest { 1 role: String }
    AuthRoleDeleteResponse { 1 header: ResponseHeader }
    AuthRoleGrantPermissionRequest { 1 name: String, 2 perm: Option<Permission> }
    AuthRoleGrantPermissionResponse { 1 header: ResponseHeader }
    AuthRoleRevokePermissionRequest { 1 role: String, 2 key: Bytes, 3 range_end: Bytes }
    AuthRoleRevokePermissionResponse { 1 header: ResponseHeader }
}

messages! { "v3lockpb":
    LockRequest { 1 name: Bytes, 2 lease: i64 }
    LockResponse { 1 header: ResponseHeader, 2 key: Bytes }
    UnlockRequest { 1 key: Bytes }
    UnlockResponse { 1 header: ResponseHeader }
}

messages! { "v3electionpb":
    LeaderKey { 1 name: Bytes, 2 key: Bytes, 3 rev: i64, 4 lease: i64 }
    CampaignRequest { 1 name: Bytes, 2 lease: i64, 3 value: Bytes }
    CampaignResponse { 1 header: ResponseHeader, 2 leader: LeaderKey }
    ProclaimRequest { 1 leader: Option<LeaderKey>, 2 value: Bytes }
    ProclaimResponse { 1 header: ResponseHeader }
    LeaderRequest { 1 name: Bytes }
    LeaderResponse { 1 header: ResponseHeader, 2 kv: KeyValue }
    ResignRequest { 1 leader: Option<LeaderKey> }
    ResignResponse { 1 header: ResponseHeader }
}

messages! { "grpc.health.v1":
    HealthCheckRequest { 1 service: String }
    HealthCheckResponse { 1 status: ServingStatus }
}

//! The calls of the service `Auth` for users and roles. They see only the verbs `read` and `write`,
//! and leave a role's other verbs as they are.

use std::sync::Arc;

use bytes::Bytes;

use super::call::{Call, Reply};
use super::error::{Code, DENIED, Error, NO_USER, Result, Status};
use super::kv::key_range;
use credentials::auth::{
    Account, AccountError, Accounts, AuthStore, Caller, Kind, PasswordHash, Permission, ROOT,
    Right, Verb,
};
use etcd_proto::messages::{self as pb, PermissionType};
use service::ApiError;
use service::accounts::{self, Administration};
use state::KeyRange;

/// The smallest key, and the end of a range that has none.
const NUL: Bytes = Bytes::from_static(&[0]);

pub(super) async fn user_add(
    call: Call,
    request: pb::AuthUserAddRequest,
) -> Result<Reply<pb::AuthUserAddResponse>> {
    let admin = Administration::authorize(&call, call.timeout)?;
    let password = if request.options.no_password {
        None
    } else {
        hash(&admin, request.password, &request.hashed_password).await?
    };
    change(&admin, "create", Kind::User.describe(&request.name), &|accounts| {
        accounts.add(Kind::User, &request.name)?;
        // Without an owner: in etcd, all users share the leases.
        *accounts.account(Kind::User, &request.name)? =
            Account { password: password.clone(), from_etcd: true, ..Account::default() };
        Ok(())
    })
    .await?;
    Ok(call.reply(&pb::AuthUserAddResponse { header: call.newest_header() }))
}

pub(super) async fn user_get(
    call: Call,
    request: pb::AuthUserGetRequest,
) -> Result<Reply<pb::AuthUserGetResponse>> {
    let access = read(&call, |name, _| name == request.name).await?;
    let user = access.accounts().users.get(&request.name);
    let user =
        user.ok_or_else(|| Rejection::from(AccountError::NotFound(Kind::User, request.name)))?;
    let roles = user.roles.iter().cloned().collect();
    Ok(call.reply(&pb::AuthUserGetResponse { header: call.newest_header(), roles }))
}

pub(super) async fn user_list(
    call: Call,
    _: pb::AuthUserListRequest,
) -> Result<Reply<pb::AuthUserListResponse>> {
    let users = read(&call, |_, _| false).await?.accounts().users.keys().cloned().collect();
    Ok(call.reply(&pb::AuthUserListResponse { header: call.newest_header(), users }))
}

pub(super) async fn user_delete(
    call: Call,
    request: pb::AuthUserDeleteRequest,
) -> Result<Reply<pb::AuthUserDeleteResponse>> {
    let admin = Administration::authorize(&call, call.timeout)?;
    change(&admin, "delete", Kind::User.describe(&request.name), &|accounts| {
        keep_root(accounts, request.name == ROOT)?;
        Ok(accounts.remove(Kind::User, &request.name)?)
    })
    .await?;
    Ok(call.reply(&pb::AuthUserDeleteResponse { header: call.newest_header() }))
}

pub(super) async fn user_change_password(
    call: Call,
    request: pb::AuthUserChangePasswordRequest,
) -> Result<Reply<pb::AuthUserChangePasswordResponse>> {
    let admin = Administration::authorize(&call, call.timeout)?;
    let password = hash(&admin, request.password, &request.hashed_password).await?;
    change(
        &admin,
        "update",
        format!("password of {}", Kind::User.describe(&request.name)),
        &|accounts| {
            accounts.account(Kind::User, &request.name)?.password.clone_from(&password);
            Ok(())
        },
    )
    .await?;
    Ok(call.reply(&pb::AuthUserChangePasswordResponse { header: call.newest_header() }))
}

pub(super) async fn user_grant_role(
    call: Call,
    request: pb::AuthUserGrantRoleRequest,
) -> Result<Reply<pb::AuthUserGrantRoleResponse>> {
    let admin = Administration::authorize(&call, call.timeout)?;
    let object =
        format!("{} to {}", Kind::Role.describe(&request.role), Kind::User.describe(&request.user));
    change(&admin, "grant", object, &|accounts| {
        accounts.account(Kind::User, &request.user)?.roles.insert(request.role.clone());
        Ok(())
    })
    .await?;
    Ok(call.reply(&pb::AuthUserGrantRoleResponse { header: call.newest_header() }))
}

pub(super) async fn user_revoke_role(
    call: Call,
    request: pb::AuthUserRevokeRoleRequest,
) -> Result<Reply<pb::AuthUserRevokeRoleResponse>> {
    let admin = Administration::authorize(&call, call.timeout)?;
    let object = format!(
        "{} from {}",
        Kind::Role.describe(&request.role),
        Kind::User.describe(&request.name)
    );
    change(&admin, "revoke", object, &|accounts| {
        keep_root(accounts, request.name == ROOT && request.role == ROOT)?;
        Ok(accounts.account(Kind::User, &request.name)?.revoke_role(&request.role)?)
    })
    .await?;
    Ok(call.reply(&pb::AuthUserRevokeRoleResponse { header: call.newest_header() }))
}

pub(super) async fn role_add(
    call: Call,
    request: pb::AuthRoleAddRequest,
) -> Result<Reply<pb::AuthRoleAddResponse>> {
    let admin = Administration::authorize(&call, call.timeout)?;
    change(&admin, "create", Kind::Role.describe(&request.name), &|accounts| {
        Ok(accounts.add(Kind::Role, &request.name)?)
    })
    .await?;
    Ok(call.reply(&pb::AuthRoleAddResponse { header: call.newest_header() }))
}

pub(super) async fn role_get(
    call: Call,
    request: pb::AuthRoleGetRequest,
) -> Result<Reply<pb::AuthRoleGetResponse>> {
    let access = read(&call, |_, user| user.roles.contains(&request.role)).await?;
    let role = access.accounts().roles.get(&request.role);
    let role =
        role.ok_or_else(|| Rejection::from(AccountError::NotFound(Kind::Role, request.role)))?;
    let perm = role.granted().iter().filter_map(to_permission).collect();
    Ok(call.reply(&pb::AuthRoleGetResponse { header: call.newest_header(), perm }))
}

pub(super) async fn role_list(
    call: Call,
    _: pb::AuthRoleListRequest,
) -> Result<Reply<pb::AuthRoleListResponse>> {
    let roles = read(&call, |_, _| false).await?.accounts().roles.keys().cloned().collect();
    Ok(call.reply(&pb::AuthRoleListResponse { header: call.newest_header(), roles }))
}

pub(super) async fn role_delete(
    call: Call,
    request: pb::AuthRoleDeleteRequest,
) -> Result<Reply<pb::AuthRoleDeleteResponse>> {
    let admin = Administration::authorize(&call, call.timeout)?;
    change(&admin, "delete", Kind::Role.describe(&request.role), &|accounts| {
        keep_root(accounts, request.role == ROOT)?;
        Ok(accounts.remove(Kind::Role, &request.role)?)
    })
    .await?;
    Ok(call.reply(&pb::AuthRoleDeleteResponse { header: call.newest_header() }))
}

pub(super) async fn role_grant_permission(
    call: Call,
    request: pb::AuthRoleGrantPermissionRequest,
) -> Result<Reply<pb::AuthRoleGrantPermissionResponse>> {
    let admin = Administration::authorize(&call, call.timeout)?;
    let pb::Permission { kind, key, range_end } =
        request.perm.ok_or_else(|| invalid("permission not given"))?;
    let range = to_range(&key, &range_end).ok_or_else(invalid_management)?;
    change(&admin, "update", Kind::Role.describe(&request.name), &|accounts| {
        let role = accounts.role(&request.name)?;
        // The new type replaces the old one, if there is one.
        drop(role.revoke(&to_right(PermissionType::ReadWrite, range.clone())));
        role.grant(&to_right(kind, range.clone()));
        Ok(())
    })
    .await?;
    Ok(call.reply(&pb::AuthRoleGrantPermissionResponse { header: call.newest_header() }))
}

pub(super) async fn role_revoke_permission(
    call: Call,
    request: pb::AuthRoleRevokePermissionRequest,
) -> Result<Reply<pb::AuthRoleRevokePermissionResponse>> {
    let admin = Administration::authorize(&call, call.timeout)?;
    change(&admin, "update", Kind::Role.describe(&request.role), &|accounts| {
        let role = accounts.role(&request.role)?;
        let range =
            to_range(&request.key, &request.range_end).ok_or(AccountError::PermissionNotGranted)?;
        Ok(role.revoke(&to_right(PermissionType::ReadWrite, range))?)
    })
    .await?;
    Ok(call.reply(&pb::AuthRoleRevokePermissionResponse { header: call.newest_header() }))
}

type Change<'a> = &'a (dyn Fn(&mut Accounts) -> std::result::Result<(), Rejection> + Sync);

async fn change(
    admin: &Administration<'_>,
    action: &'static str,
    object: String,
    change: Change<'_>,
) -> Result<()> {
    Ok(admin.change(action, object, change).await?)
}

/// The accounts, for operators and for a user whose own record or role is requested.
async fn read(call: &Call, is_own: impl Fn(&str, &Account) -> bool) -> Result<Arc<AuthStore>> {
    let is_own = |access: &AuthStore| {
        let Caller::Account { name, is_user: true, .. } = &call.origin.caller else { return false };
        access.accounts().users.get(&**name).is_some_and(|user| is_own(name, user))
    };
    let operate = Permission::all(Verb::Operate);
    let needed = (!is_own(&call.access.current())).then(|| operate.clone());
    let access = accounts::read(call, needed.as_slice(), call.timeout).await?;
    if is_own(&access) || call.has(&operate) { Ok(access) } else { Err(DENIED.into()) }
}

/// A user with an empty password cannot log in.
async fn hash(
    admin: &Administration<'_>,
    password: String,
    hashed: &str,
) -> Result<Option<PasswordHash>> {
    if password.is_empty() && !hashed.is_empty() {
        return Err(Status::own(
            Code::Unimplemented,
            "hashedPassword is not supported; send the password",
        )
        .into());
    }
    Ok(admin.hash(Some(password).filter(|it| !it.is_empty())).await?)
}

fn keep_root(accounts: &Accounts, removes_root: bool) -> std::result::Result<(), Status> {
    if accounts.enabled && removes_root { Err(invalid_management()) } else { Ok(()) }
}

/// `None` if the range is invalid or empty.
fn to_range(key: &Bytes, range_end: &Bytes) -> Option<KeyRange> {
    let mut range = key_range(key, range_end).ok().filter(|range| !range.is_empty())?;
    if range.start == NUL && range.only_key().is_none() {
        range.start.clear();
    }
    Some(range)
}

/// `None` if the permission covers no keys. Older versions of etcd stored an empty key for "all keys".
pub fn right_of(pb::Permission { kind, key, range_end }: &pb::Permission) -> Option<Right> {
    let key = if range_end.is_empty() { key.clone() } else { key.clone().max(NUL) };
    Some(to_right(*kind, to_range(&key, range_end)?))
}

fn to_right(kind: PermissionType, range: KeyRange) -> Right {
    let verbs = match kind {
        PermissionType::Read => vec![Verb::Read],
        PermissionType::Write => vec![Verb::Write],
        PermissionType::ReadWrite => vec![Verb::Read, Verb::Write],
    };
    Right { verbs, range }
}

fn to_permission(Right { verbs, range }: &Right) -> Option<pb::Permission> {
    let kind = match (verbs.contains(&Verb::Read), verbs.contains(&Verb::Write)) {
        (true, true) => PermissionType::ReadWrite,
        (true, false) => PermissionType::Read,
        (false, true) => PermissionType::Write,
        (false, false) => return None,
    };
    let range_end =
        if range.only_key().is_some() { Bytes::new() } else { range.end.clone().unwrap_or(NUL) };
    Some(pb::Permission { kind, key: range.start.clone().max(NUL), range_end })
}

pub(super) fn precondition(text: &str) -> Status {
    Status(Code::FailedPrecondition, format!("etcdserver: {text}").into())
}

fn invalid(text: &str) -> Status {
    Status(Code::InvalidArgument, format!("etcdserver: {text}").into())
}

fn invalid_management() -> Status {
    invalid("invalid auth management")
}

/// An [`Error`] that gives an [`AccountError`] etcd's text for it.
pub(super) struct Rejection(Error);

impl From<AccountError> for Rejection {
    fn from(error: AccountError) -> Self {
        let status = match &error {
            AccountError::NotFound(kind, _) => {
                precondition(&format!("{} name not found", kind.as_str()))
            }
            AccountError::Exists(kind, _) => {
                precondition(&format!("{} name already exists", kind.as_str()))
            }
            AccountError::EmptyName(Kind::Role) => invalid("role name is empty"),
            AccountError::EmptyName(_) => NO_USER,
            AccountError::RoleNotGranted(_) => precondition("role is not granted to the user"),
            AccountError::PermissionNotGranted => {
                precondition("permission is not granted to the role")
            }
            AccountError::NoAdministrator
            | AccountError::KeyInUse(_)
            | AccountError::Conflict(_)
            | AccountError::Invalid(_) => return Self(error.into()),
        };
        Self(Error::from(error).with_status(status))
    }
}

impl From<ApiError> for Rejection {
    fn from(error: ApiError) -> Self {
        Self(error.into())
    }
}

impl From<Status> for Rejection {
    fn from(status: Status) -> Self {
        Self(status.into())
    }
}

impl From<Rejection> for Error {
    fn from(Rejection(error): Rejection) -> Self {
        error
    }
}

//! The JSON bodies of the routes below `/v1/auth`.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::answers::CallerRight;
use crate::requests::DurationText;

/// A password or token. Its debug output hides it.
#[derive(Clone, Default, Deserialize, Serialize)]
pub struct Secret(pub String);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(..)")
    }
}

/// The state of authentication on one node.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct AuthStatus {
    /// The node's id.
    pub node: u64,
    /// Whether clients must authenticate.
    pub enabled: bool,
    /// Whether `auth.required` or `auth.tokens` is set, so that it cannot be disabled.
    pub required: bool,
    /// The log index of the last change to the accounts that the node has applied.
    pub version: u64,
    /// A digest of what the node's tokens file grants. `null` without a file.
    pub tokens_file: Option<String>,
}

/// Enables or disables authentication.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(example = json!({"enabled": false})))]
#[serde(deny_unknown_fields)]
pub struct AuthSwitch {
    /// Whether clients must authenticate.
    pub enabled: bool,
}

/// A role.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct RoleInfo {
    /// The role's name.
    pub name: String,
    /// Its permissions.
    pub rights: Vec<CallerRight>,
}

/// All roles.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct RoleList {
    /// Sorted by name.
    pub roles: Vec<RoleInfo>,
}

/// All permissions of a role.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(example = json!({"rights": [{"verbs": ["read", "write"], "prefix": "app/"}]})))]
#[serde(deny_unknown_fields)]
pub struct RoleRights {
    /// The permissions.
    pub rights: Vec<CallerRight>,
}

/// Changes to a role's permissions.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(example = json!({"grant": [{"verbs": ["lease"]}]})))]
#[serde(deny_unknown_fields)]
pub struct RoleChange {
    /// Permissions to remove first. Their keys must be given as they were granted.
    #[serde(default)]
    pub revoke: Vec<CallerRight>,
    /// Permissions to add.
    #[serde(default)]
    pub grant: Vec<CallerRight>,
}

/// A user or a token, without its secret.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct AccountInfo {
    /// Its name.
    pub name: String,
    /// Its roles.
    pub roles: Vec<String>,
    /// The owner of its leases. Empty: all callers may use them.
    pub owner: String,
    /// When a token expires. `null`: never.
    pub expires_at: Option<String>,
    /// Whether a token's credential is a client certificate instead of a secret.
    #[serde(default)]
    pub certificate: bool,
}

/// All users.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct UserList {
    /// Sorted by name.
    pub users: Vec<AccountInfo>,
}

/// All replicated tokens.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct TokenList {
    /// Sorted by name.
    pub tokens: Vec<TokenInfo>,
}

/// A token with its last use, without its secret.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct TokenInfo {
    /// Its name.
    pub name: String,
    /// Its roles.
    pub roles: Vec<String>,
    /// The owner of its leases. Empty: all callers may use them.
    pub owner: String,
    /// When it expires. `null`: never.
    pub expires_at: Option<String>,
    /// Whether its credential is a client certificate instead of a secret.
    #[serde(default)]
    pub certificate: bool,
    /// The last use that a reachable member has seen since its start, even after the expiry.
    pub last_used_at: Option<String>,
    /// Until when secrets from before a rotation are valid. `null`: none is.
    pub overlap_ends_at: Option<String>,
}

impl From<AccountInfo> for TokenInfo {
    fn from(AccountInfo { name, roles, owner, expires_at, certificate }: AccountInfo) -> Self {
        Self { name, roles, owner, expires_at, certificate, ..Self::default() }
    }
}

impl From<TokenInfo> for AccountInfo {
    fn from(TokenInfo { name, roles, owner, expires_at, certificate, .. }: TokenInfo) -> Self {
        Self { name, roles, owner, expires_at, certificate }
    }
}

/// How to rotate a token.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(example = json!({"overlap": "1h"})))]
#[serde(deny_unknown_fields)]
pub struct TokenRotation {
    /// The time until the new secret expires. The default is the token's last `ttl`.
    #[cfg_attr(feature = "schema", schema(value_type = Option<String>))]
    pub ttl: Option<DurationText>,
    /// How long earlier secrets stay valid at most. The default is `24h`, and `0` revokes them.
    #[cfg_attr(feature = "schema", schema(value_type = Option<String>))]
    pub overlap: Option<DurationText>,
}

/// A token's new secret. It is shown only once.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct RotatedToken {
    /// Send it as `Authorization: Bearer TOKEN`.
    #[cfg_attr(feature = "schema", schema(value_type = String))]
    pub token: Secret,
    /// When it expires. `null`: never.
    pub expires_at: Option<String>,
    /// Until when the previous secret is valid. `null`: it no longer is.
    pub overlap_ends_at: Option<String>,
}

/// A token's new lifetime.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(example = json!({"ttl": "720h"})))]
#[serde(deny_unknown_fields)]
pub struct TokenExtension {
    /// The time from now until it expires. The default is the token's last `ttl`.
    #[cfg_attr(feature = "schema", schema(value_type = Option<String>))]
    pub ttl: Option<DurationText>,
}

/// A user to create.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(example = json!({"name": "alice", "password": "change me", "roles": ["app"]})))]
#[serde(deny_unknown_fields)]
pub struct NewUser {
    /// The user's name.
    pub name: String,
    /// 1 to 72 bytes.
    #[cfg_attr(feature = "schema", schema(value_type = String))]
    pub password: Secret,
    /// The user's roles. `root` has all permissions.
    #[serde(default)]
    pub roles: Vec<String>,
    /// The owner of its leases and its share of each node. The default is its name.
    pub owner: Option<String>,
}

/// A token to create.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(example = json!({"name": "ci", "roles": ["app"], "ttl": "720h"})))]
#[serde(deny_unknown_fields)]
pub struct NewToken {
    /// The token's name.
    pub name: String,
    /// The token's roles. `root` has all permissions.
    #[serde(default)]
    pub roles: Vec<String>,
    /// The owner of its leases and its share of each node. The default is its name.
    pub owner: Option<String>,
    /// The time until it expires, such as `720h`. By default it never does.
    #[cfg_attr(feature = "schema", schema(value_type = Option<String>))]
    pub ttl: Option<DurationText>,
}

/// A token to create, whose credential is a client certificate.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(example = json!({
    "name": "apiserver", "roles": ["app"], "public_key": "-----BEGIN PUBLIC KEY-----\n..."
})))]
#[serde(deny_unknown_fields)]
pub struct NewCertificate {
    /// The token's name.
    pub name: String,
    /// The token's roles. `root` has all permissions.
    #[serde(default)]
    pub roles: Vec<String>,
    /// The owner of its leases and its share of each node. The default is its name.
    pub owner: Option<String>,
    /// The time until it expires, such as `720h`. By default it never does.
    #[cfg_attr(feature = "schema", schema(value_type = Option<String>))]
    pub ttl: Option<DurationText>,
    /// A P-256 public key in PEM, as `openssl pkey -pubout` writes it.
    pub public_key: String,
}

/// The certificate of a new token.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct IssuedCertificate {
    /// The client certificate, in PEM.
    pub certificate: String,
    /// The CA certificates with which the client verifies the nodes, in PEM.
    pub ca: String,
}

/// Changes to a user or a token.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(example = json!({"grant": ["app"]})))]
#[serde(deny_unknown_fields)]
pub struct AccountChange {
    /// Roles to remove first.
    #[serde(default)]
    pub revoke: Vec<String>,
    /// Roles to add.
    #[serde(default)]
    pub grant: Vec<String>,
    /// The new owner.
    pub owner: Option<String>,
    /// A user's new password. It ends the user's logins.
    #[cfg_attr(feature = "schema", schema(value_type = Option<String>))]
    pub password: Option<Secret>,
}

/// A user's credentials.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(example = json!({"name": "alice", "password": "change me"})))]
#[serde(deny_unknown_fields)]
pub struct Login {
    /// The user's name.
    pub name: String,
    /// The user's password.
    #[cfg_attr(feature = "schema", schema(value_type = String))]
    pub password: Secret,
}

/// A new token. It is shown only once.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct IssuedToken {
    /// Send it as `Authorization: Bearer TOKEN`.
    #[cfg_attr(feature = "schema", schema(value_type = String))]
    pub token: Secret,
}

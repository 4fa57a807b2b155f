//! Users, roles, tokens and JWT login. Listings need `operate`, and changes need all permissions.

use std::time::Duration;

use reqwest::Method;

use super::call::{Call, Kind};
use super::error::Error;
use super::path::escape;
use super::transport::Client;
pub use api::accounts::{
    AccountChange, AccountInfo, AuthStatus, IssuedCertificate, NewCertificate, NewToken, NewUser,
    RoleChange, RoleInfo, RoleRights, RotatedToken, Secret, TokenInfo,
};
use api::accounts::{
    AuthSwitch, IssuedToken, Login, RoleList, TokenExtension, TokenList, TokenRotation, UserList,
};
use api::answers::CallerRight;
pub use api::jwt::{AccessPlan, AccessPreview, BindingInfo, BindingSpec, IssuerInfo, IssuerSpec};
use api::jwt::{BindingList, IssuerList};

fn path(collection: &str, name: &str) -> String {
    format!("/v1/auth/{collection}/{}", escape(name.as_bytes(), false))
}

impl Client {
    /// Returns the state of authentication on the responding node.
    pub async fn auth_status(&self) -> Result<AuthStatus, Error> {
        let call = Call::of_node(Method::GET, "/v1/auth", Kind::Read);
        self.json(call).await
    }

    /// Enables or disables authentication for the cluster.
    pub async fn set_auth_enabled(&self, enabled: bool) -> Result<AuthStatus, Error> {
        let call = Call::of_node(Method::PUT, "/v1/auth", Kind::SendOnce);
        self.json(call.json(&AuthSwitch { enabled })).await
    }

    /// Exchanges a password for a token, which expires when it is not used for `auth.login_ttl`.
    pub async fn log_in(&self, name: &str, password: Secret) -> Result<Secret, Error> {
        let call = Call::of_node(Method::POST, "/v1/auth/login", Kind::Repeatable);
        self.json(call.json(&Login { name: name.into(), password }))
            .await
            .map(|it: IssuedToken| it.token)
    }

    /// Creates a role, or replaces its permissions.
    pub async fn set_role(&self, name: &str, rights: Vec<CallerRight>) -> Result<RoleInfo, Error> {
        let call = Call::of_node(Method::PUT, path("roles", name), Kind::Repeatable);
        self.json(call.json(&RoleRights { rights })).await
    }

    /// Creates a token and returns its secret, which cannot be read again.
    pub async fn create_token(&self, token: &NewToken) -> Result<Secret, Error> {
        let call = Call::of_node(Method::POST, "/v1/auth/tokens", Kind::SendOnce);
        self.json(call.json(token)).await.map(|it: IssuedToken| it.token)
    }

    /// Creates a token whose credential is a client certificate for the given public key, on a
    /// cluster that `mmapd init` created. Use it with [`crate::Builder::certificate`].
    pub async fn create_certificate(
        &self,
        token: &NewCertificate,
    ) -> Result<IssuedCertificate, Error> {
        let call = Call::of_node(Method::POST, "/v1/auth/certificates", Kind::Repeatable);
        self.json(call.json(token)).await
    }

    /// Creates a user.
    pub async fn create_user(&self, user: &NewUser) -> Result<AccountInfo, Error> {
        let call = Call::of_node(Method::POST, "/v1/auth/users", Kind::SendOnce);
        self.json(call.json(user)).await
    }

    /// Lists the replicated roles.
    pub async fn roles(&self) -> Result<Vec<RoleInfo>, Error> {
        let call = Call::of_node(Method::GET, "/v1/auth/roles", Kind::Read);
        self.json(call).await.map(|it: RoleList| it.roles)
    }

    /// Changes a role atomically.
    pub async fn change_role(&self, name: &str, change: &RoleChange) -> Result<RoleInfo, Error> {
        let call = Call::of_node(Method::PATCH, path("roles", name), Kind::SendOnce);
        self.json(call.json(change)).await
    }

    /// Deletes the role with this name.
    pub async fn delete_role(&self, name: &str) -> Result<(), Error> {
        let call = Call::of_node(Method::DELETE, path("roles", name), Kind::SendOnce);
        self.answer(call).await.map(drop)
    }

    /// Lists the replicated tokens.
    pub async fn tokens(&self) -> Result<Vec<AccountInfo>, Error> {
        Ok(self.token_details().await?.into_iter().map(Into::into).collect())
    }

    /// Like [`Self::tokens`], with the last use of each.
    pub async fn token_details(&self) -> Result<Vec<TokenInfo>, Error> {
        let call = Call::of_node(Method::GET, "/v1/auth/tokens", Kind::Read);
        self.json(call).await.map(|it: TokenList| it.tokens)
    }

    /// Changes a token atomically.
    pub async fn change_token(
        &self,
        name: &str,
        change: &AccountChange,
    ) -> Result<AccountInfo, Error> {
        let call = Call::of_node(Method::PATCH, path("tokens", name), Kind::SendOnce);
        self.json(call.json(change)).await
    }

    /// Gives a token a new secret that expires after `ttl`, by default the token's last one. Earlier
    /// secrets stay valid for at most `overlap`, by default a day.
    pub async fn rotate_token(
        &self,
        name: &str,
        ttl: Option<Duration>,
        overlap: Option<Duration>,
    ) -> Result<RotatedToken, Error> {
        let call = Call::of_node(Method::POST, path("tokens", name) + "/rotate", Kind::SendOnce);
        let rotation = TokenRotation { ttl: ttl.map(Into::into), overlap: overlap.map(Into::into) };
        self.json(call.json(&rotation)).await
    }

    /// Lets a token expire `ttl` from now. The default is the token's last `ttl`.
    pub async fn extend_token(
        &self,
        name: &str,
        ttl: Option<Duration>,
    ) -> Result<AccountInfo, Error> {
        let call = Call::of_node(Method::POST, path("tokens", name) + "/extend", Kind::Repeatable);
        self.json(call.json(&TokenExtension { ttl: ttl.map(Into::into) })).await
    }

    /// Revokes the token with this name.
    pub async fn revoke_token(&self, name: &str) -> Result<(), Error> {
        let call = Call::of_node(Method::DELETE, path("tokens", name), Kind::SendOnce);
        self.answer(call).await.map(drop)
    }

    /// Lists the replicated users.
    pub async fn users(&self) -> Result<Vec<AccountInfo>, Error> {
        let call = Call::of_node(Method::GET, "/v1/auth/users", Kind::Read);
        self.json(call).await.map(|it: UserList| it.users)
    }

    /// Changes a user atomically.
    pub async fn change_user(
        &self,
        name: &str,
        change: &AccountChange,
    ) -> Result<AccountInfo, Error> {
        let call = Call::of_node(Method::PATCH, path("users", name), Kind::SendOnce);
        self.json(call.json(change)).await
    }

    /// Deletes the user with this name.
    pub async fn delete_user(&self, name: &str) -> Result<(), Error> {
        let call = Call::of_node(Method::DELETE, path("users", name), Kind::SendOnce);
        self.answer(call).await.map(drop)
    }

    /// Creates or replaces an issuer of JWTs, and makes the leader fetch its keys.
    pub async fn set_issuer(&self, name: &str, issuer: &IssuerSpec) -> Result<IssuerInfo, Error> {
        let call = Call::of_node(Method::PUT, path("issuers", name), Kind::Repeatable);
        self.json(call.json(issuer)).await
    }

    /// Lists the JWT issuers.
    pub async fn issuers(&self) -> Result<Vec<IssuerInfo>, Error> {
        let call = Call::of_node(Method::GET, "/v1/auth/issuers", Kind::Read);
        self.json(call).await.map(|it: IssuerList| it.issuers)
    }

    /// Deletes the issuer with this name.
    pub async fn delete_issuer(&self, name: &str) -> Result<(), Error> {
        let call = Call::of_node(Method::DELETE, path("issuers", name), Kind::SendOnce);
        self.answer(call).await.map(drop)
    }

    /// Creates or replaces a binding, which gives roles to JWTs.
    pub async fn set_binding(
        &self,
        name: &str,
        binding: &BindingSpec,
    ) -> Result<BindingInfo, Error> {
        let call = Call::of_node(Method::PUT, path("bindings", name), Kind::Repeatable);
        self.json(call.json(binding)).await
    }

    /// Checks changes to roles, issuers and bindings without making them.
    pub async fn check_access(&self, plan: &AccessPlan) -> Result<AccessPreview, Error> {
        self.json(Call::of_node(Method::POST, "/v1/auth/check", Kind::Read).json(plan)).await
    }

    /// Lists the JWT bindings.
    pub async fn bindings(&self) -> Result<Vec<BindingInfo>, Error> {
        let call = Call::of_node(Method::GET, "/v1/auth/bindings", Kind::Read);
        self.json(call).await.map(|it: BindingList| it.bindings)
    }

    /// Deletes the binding with this name.
    pub async fn delete_binding(&self, name: &str) -> Result<(), Error> {
        let call = Call::of_node(Method::DELETE, path("bindings", name), Kind::SendOnce);
        self.answer(call).await.map(drop)
    }
}

//! Users, roles and tokens. Listing them needs `operate`, and changing them needs all permissions.

use reqwest::Method;

use super::call::{Call, Kind};
use super::error::Error;
use super::path::escape;
use super::transport::Client;
pub use api::accounts::{
    AccountChange, AccountInfo, AuthStatus, IssuedCertificate, NewCertificate, NewToken, NewUser,
    RoleChange, RoleInfo, Secret,
};
use api::accounts::{AuthSwitch, IssuedToken, Login, RoleList, RoleRights, TokenList, UserList};
use api::answers::CallerRight;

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
}

//! Join tokens and the CA of a cluster that `mmapd init` created.

use std::time::Duration;

use reqwest::Method;

use super::call::{Call, Kind};
use super::error::Error;
use super::path::escape;
use super::transport::Client;
pub use api::enrollment::{ClusterCa, Enrolled, Enrollment, JoinTokenBody};
use api::enrollment::{JoinTokenList, NewJoinToken};

fn call(method: Method, path: &str, kind: Kind) -> Call {
    Call::of_node(method, format!("/v1/cluster/{path}"), kind)
}

impl Client {
    /// Creates a single-use token for `mmapd join`. It is valid for an hour by default.
    pub async fn create_join_token(&self, ttl: Option<Duration>) -> Result<JoinTokenBody, Error> {
        let body = NewJoinToken { ttl: ttl.map(api::show_duration) };
        self.json(call(Method::POST, "join-tokens", Kind::Repeatable).json(&body)).await
    }

    /// Lists the valid join tokens, without their secrets.
    pub async fn join_tokens(&self) -> Result<Vec<JoinTokenBody>, Error> {
        let list: JoinTokenList = self.json(call(Method::GET, "join-tokens", Kind::Read)).await?;
        Ok(list.items)
    }

    /// Revokes the join token with this ID.
    pub async fn revoke_join_token(&self, id: &str) -> Result<(), Error> {
        let path = format!("join-tokens/{}", escape(id.as_bytes(), false));
        self.answer(call(Method::DELETE, &path, Kind::SendOnce)).await.map(drop)
    }

    /// Checks a request for [`Client::enroll`] without changing anything. The members connect to
    /// its URL, where the holder of its key must respond.
    pub async fn check_enrollment(&self, request: &Enrollment) -> Result<(), Error> {
        self.answer(call(Method::POST, "enroll/check", Kind::Read).json(request)).await.map(drop)
    }

    /// Redeems a join token, as `mmapd join` does.
    pub async fn enroll(&self, request: &Enrollment) -> Result<Enrolled, Error> {
        self.json(call(Method::POST, "enroll", Kind::Repeatable).json(request)).await
    }

    /// Returns the cluster's CA and the progress of its rotation.
    pub async fn ca(&self) -> Result<ClusterCa, Error> {
        self.json(call(Method::GET, "ca", Kind::Read)).await
    }

    /// Starts a CA rotation, unless one is in progress. Poll [`Client::ca`] for its end.
    pub async fn rotate_ca(&self) -> Result<ClusterCa, Error> {
        self.json(call(Method::POST, "ca/rotate", Kind::Repeatable)).await
    }
}

//! Leases, and sessions that renew a lease.

use std::time::Duration;

use bytes::Bytes;
use reqwest::Method;
use serde::{Deserialize, Serialize};

use super::call::{Call, Kind};
use super::error::Error;
use super::keys::none_if_missing;
use super::origin::{ClusterId, Grant, Use};
use super::show;
use super::transport::Client;
use super::types::{Deleted, bytes_of, duration_of, ttl_of};
use api::answers::{self, KeptAlive, LeasePage, MaybeAlive};
use api::requests::{KeepAliveRequest, LeaseRequest};

/// A lease.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(try_from = "MaybeAlive")]
pub struct Lease {
    /// The lease's id.
    pub id: u64,
    /// How long the lease lasts after each renewal; `None`: it has expired or was revoked.
    #[serde(serialize_with = "show::ttl")]
    pub ttl: Option<Duration>,
}

/// The state of a lease.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(try_from = "answers::LeaseInfo")]
pub struct LeaseInfo {
    /// The lease's id.
    pub id: u64,
    /// How long the lease lasts after each renewal.
    #[serde(serialize_with = "show::duration")]
    pub ttl: Duration,
    /// The time until the lease expires.
    #[serde(serialize_with = "show::duration")]
    pub left: Duration,
    /// The number of keys that are attached to it.
    pub keys: u64,
    /// These keys, if they were requested.
    #[serde(serialize_with = "show::keys", skip_serializing_if = "Option::is_none")]
    pub attached: Option<Vec<Bytes>>,
}

/// One page of leases, ordered by id.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(try_from = "LeasePage")]
pub struct Leases {
    /// The revision of the store when the page was read.
    pub revision: u64,
    /// The leases of this page.
    pub leases: Vec<LeaseInfo>,
    /// Are there more pages?
    pub more: bool,
    /// The value of `after` for the next page.
    pub next: Option<u64>,
}

impl TryFrom<MaybeAlive> for Lease {
    type Error = Error;

    fn try_from(answer: MaybeAlive) -> Result<Self, Error> {
        Ok(Self { id: answer.id, ttl: ttl_of(answer.ttl.as_deref())? })
    }
}

impl TryFrom<answers::LeaseInfo> for LeaseInfo {
    type Error = Error;

    fn try_from(answer: answers::LeaseInfo) -> Result<Self, Error> {
        let attached = answer.attached.map(|keys| {
            keys.into_iter().map(|it| bytes_of(it.key, it.key_b64, "key")).collect::<Result<_, _>>()
        });
        Ok(Self {
            id: answer.id,
            ttl: duration_of(&answer.ttl)?,
            left: duration_of(&answer.left)?,
            keys: answer.keys,
            attached: attached.transpose()?,
        })
    }
}

impl TryFrom<LeasePage> for Leases {
    type Error = Error;

    fn try_from(answer: LeasePage) -> Result<Self, Error> {
        let LeasePage { revision, leases, more, next, .. } = answer;
        let leases = leases.into_iter().map(LeaseInfo::try_from).collect::<Result<_, _>>()?;
        Ok(Self { revision, leases, more, next })
    }
}

pub(super) fn grant(ttl: Duration, id: Option<u64>) -> Call {
    let body = LeaseRequest { ttl: ttl.into(), id };
    Call::new(Method::POST, "/v1/leases", Kind::Write).json(&body).urgent()
}

pub(super) fn keep_alive(id: u64, origin: Option<ClusterId>) -> Call {
    Call::new(Method::POST, format!("/v1/leases/{id}/keepalive"), Kind::Repeatable)
        .origin(Use::Grant, origin)
        .urgent()
}

pub(super) fn revoke(id: u64, origin: Option<ClusterId>) -> Call {
    Call::new(Method::DELETE, format!("/v1/leases/{id}"), Kind::Write)
        .origin(Use::Grant, origin)
        .urgent()
}

impl Client {
    /// Creates a lease. `ttl` must be at least one second.
    ///
    /// ```no_run
    /// # async fn example(client: mmapd_client::Client) -> Result<(), mmapd_client::Error> {
    /// use std::time::Duration;
    /// let lease = client.grant(Duration::from_secs(30)).await?;
    /// client.put("workers/7", "here").lease(lease.id).await?;
    /// client.keep_alive(lease.id).await?;
    /// client.revoke(lease.id).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn grant(&self, ttl: Duration) -> Result<Lease, Error> {
        self.send_grant(grant(ttl, None)).await.map(|(lease, _)| lease)
    }

    /// Creates a lease with this id, which may be up to 2^53-1.
    ///
    /// # Errors
    /// See [`Error`]; `conflict` if a lease with this id exists.
    pub async fn grant_as(&self, id: u64, ttl: Duration) -> Result<Lease, Error> {
        self.send_grant(grant(ttl, Some(id))).await.map(|(lease, _)| lease)
    }

    pub(super) async fn send_grant(&self, call: Call) -> Result<(Lease, Option<ClusterId>), Error> {
        let answer = self.answer(call).await?;
        let lease: Lease = answer.read()?;
        self.clusters().remember(Grant::Lease(lease.id), answer.cluster.as_ref());
        Ok((lease, answer.cluster))
    }

    pub(super) fn lease_origin(&self, id: u64) -> Option<ClusterId> {
        self.clusters().origin_of(Grant::Lease(id))
    }

    /// Renews a lease.
    ///
    /// # Errors
    /// See [`Error`]; `not-found` if the lease has expired or was revoked.
    pub async fn keep_alive(&self, id: u64) -> Result<Lease, Error> {
        self.json(keep_alive(id, self.lease_origin(id))).await
    }

    /// Renews up to 1000 leases. In the result, `ttl` is `None` for leases that no longer exist.
    pub async fn keep_all_alive(&self, ids: &[u64]) -> Result<Vec<Lease>, Error> {
        let origins: Vec<_> = ids.iter().map(|id| (*id, self.lease_origin(*id))).collect();
        let mut leases = Vec::new();
        // A request can name only one cluster.
        for run in origins.chunk_by(|(_, a), (_, b)| a == b) {
            let body = KeepAliveRequest { ids: run.iter().map(|(id, _)| *id).collect() };
            let (_, origin) = &run[0];
            let call = Call::new(Method::POST, "/v1/leases/keepalive", Kind::Repeatable);
            let call = call.json(&body).origin(Use::Grant, origin.clone()).urgent();
            match none_if_missing(self.json::<KeptAlive>(call).await)? {
                Some(kept) => leases.extend(kept.leases.into_iter().map(Lease::try_from)),
                None => leases.extend(body.ids.into_iter().map(|id| Ok(Lease { id, ttl: None }))),
            }
        }
        leases.into_iter().collect()
    }

    /// Revokes a lease. This deletes its keys and releases its locks.
    ///
    /// # Errors
    /// See [`Error`]; `not-found` if the lease no longer exists.
    pub async fn revoke(&self, id: u64) -> Result<Deleted, Error> {
        self.json(revoke(id, self.lease_origin(id))).await
    }

    /// Returns the state of a lease with its keys; `None`: the lease no longer exists.
    pub async fn lease(&self, id: u64) -> Result<Option<LeaseInfo>, Error> {
        let path = format!("/v1/leases/{id}?keys=true");
        let call =
            Call::new(Method::GET, path, Kind::Read).origin(Use::Grant, self.lease_origin(id));
        let mut info: Option<LeaseInfo> = none_if_missing(self.json(call).await)?;
        if let Some(keys) = info.as_mut().and_then(|it| it.attached.as_mut()) {
            keys.retain_mut(|key| self.scope.strip(key));
        }
        Ok(info)
    }

    /// Returns up to `limit` leases with ids above `after`.
    pub async fn leases(&self, after: u64, limit: u64) -> Result<Leases, Error> {
        let call = Call::new(Method::GET, "/v1/leases", Kind::Read);
        self.json(call.number("after", after).number("limit", limit)).await
    }
}

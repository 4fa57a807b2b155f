//! Quotas and usage reports.

use reqwest::Method;

use super::call::{Call, Kind};
use super::error::Error;
use super::transport::Client;
use api::quotas::{QuotaChanged, Quotas, RateLimits, StorageLimits};
use api::usage::{TopOrder, TopReport, UsageReport};

fn change(method: Method, kind: &str) -> Call {
    Call { fenced: false, ..Call::new(method, format!("/v1/quotas/{kind}"), Kind::Repeatable) }
}

impl Client {
    /// Lists the quotas that the caller may see, with their usage.
    pub async fn quotas(&self) -> Result<Quotas, Error> {
        self.json(Call::new(Method::GET, "/v1/quotas", Kind::Read)).await
    }

    /// Creates or replaces the storage quota of a prefix.
    pub async fn set_storage_quota(
        &self,
        prefix: impl AsRef<[u8]>,
        limits: StorageLimits,
    ) -> Result<QuotaChanged, Error> {
        self.json(change(Method::PUT, "storage").query("prefix", prefix).json(&limits)).await
    }

    /// Removes the storage quota of a prefix, if it has one.
    pub async fn remove_storage_quota(
        &self,
        prefix: impl AsRef<[u8]>,
    ) -> Result<QuotaChanged, Error> {
        self.json(change(Method::DELETE, "storage").query("prefix", prefix)).await
    }

    /// Creates or replaces the rate quota of an owner.
    pub async fn set_rate_quota(
        &self,
        owner: &str,
        limits: RateLimits,
    ) -> Result<QuotaChanged, Error> {
        self.json(change(Method::PUT, "rates").query("owner", owner).json(&limits)).await
    }

    /// Removes the rate quota of an owner, if it has one.
    pub async fn remove_rate_quota(&self, owner: &str) -> Result<QuotaChanged, Error> {
        self.json(change(Method::DELETE, "rates").query("owner", owner)).await
    }

    /// Measures the readable keys with a prefix, and the `limit` largest folders below it.
    pub async fn usage(
        &self,
        prefix: impl AsRef<[u8]>,
        delimiter: impl AsRef<[u8]>,
        limit: u64,
    ) -> Result<UsageReport, Error> {
        let call = Call::new(Method::GET, "/v1/usage", Kind::Read).query("prefix", prefix);
        self.json(call.query("delimiter", delimiter).number("limit", limit)).await
    }

    /// Returns the `limit` busiest callers and prefixes of the whole cluster.
    pub async fn top(&self, order: TopOrder, limit: u64) -> Result<TopReport, Error> {
        let call = Call::of_node(Method::GET, "/v1/cluster/top", Kind::Read);
        self.json(call.query("sort", order.as_str()).number("limit", limit)).await
    }
}

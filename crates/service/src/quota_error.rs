//! The error for a request that exceeds a quota.

use std::time::Duration;

use super::error::ApiError;
use state::{ExcessOutcomes, OverQuota};
use telemetry::metrics::{self, QuotaResource};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Exceeded {
    resource: QuotaResource,
    pub detail: String,
    pub limit: u64,
    /// The usage, including the rejected request.
    pub actual: u64,
    /// Seconds until a retry can succeed. `None`: waiting does not help.
    pub retry_after: Option<u64>,
}

impl Exceeded {
    pub fn is_rate(&self) -> bool {
        matches!(self.resource, QuotaResource::Requests | QuotaResource::WriteBytes)
    }

    pub fn storage(over: OverQuota) -> ApiError {
        let OverQuota { prefix, is_keys, limit, used, growth, is_reclaiming } = over;
        let resource = if is_keys { QuotaResource::Keys } else { QuotaResource::Bytes };
        let remedy = if is_reclaiming {
            "deleted keys are still being reclaimed, so retry shortly"
        } else {
            "delete keys or raise the quota"
        };
        let (prefix, unit) = (String::from_utf8_lossy(&prefix), resource.as_str());
        let detail = format!(
            "quota of prefix {prefix:?} exceeded: {used} of {limit} {unit} are used and the write \
             adds {growth}; {remedy}"
        );
        let (actual, retry_after) = (used.saturating_add(growth), is_reclaiming.then_some(1));
        Self { resource, detail, limit, actual, retry_after }.counted()
    }

    pub(super) fn leases(limit: u64, actual: u64) -> ApiError {
        let detail = format!(
            "this caller's leases, locks and lock waiters would take {actual} of {limit} bytes; \
             release some, or raise storage.lease_bytes"
        );
        Self { resource: QuotaResource::Bytes, detail, limit, actual, retry_after: None }.counted()
    }

    /// It limits the bytes that are written within two minutes, and so counts as a rate.
    pub(super) fn outcomes(ExcessOutcomes { limit, actual, wait_ms }: ExcessOutcomes) -> ApiError {
        let seconds = wait_ms.div_ceil(1000).max(1);
        let detail = format!(
            "recent results of writes with an idempotency key take {actual} of {limit} bytes, and \
             this caller has more than its share; retry in {seconds}s, send the write without \
             `prev` and reads, or raise the larger of storage.quota and storage.idempotency_bytes"
        );
        let resource = QuotaResource::WriteBytes;
        Self { resource, detail, limit, actual, retry_after: Some(seconds) }.counted()
    }

    pub(super) fn rate(
        owner: &[u8],
        resource: QuotaResource,
        limit: u64,
        actual: u64,
        wait: Duration,
    ) -> ApiError {
        let unit = if resource == QuotaResource::Requests { "requests" } else { "written bytes" };
        let (owner, seconds) =
            (String::from_utf8_lossy(owner), wait.as_secs() + u64::from(wait.subsec_nanos() > 0));
        let detail = format!(
            "quota of owner {owner:?} exceeded: {actual} {unit} against a limit of {limit} per \
             second on this node; retry in {seconds}s"
        );
        Self { resource, detail, limit, actual, retry_after: Some(seconds) }.counted()
    }

    fn counted(self) -> ApiError {
        metrics::install().quota_rejections[self.resource as usize].increment(1);
        ApiError::OverQuota(Box::new(self))
    }
}

//! `mmapctl incr`.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

use clap::Args;
use serde_json::json;

use super::endpoints::parse_time;
use super::fence::Fence;
use super::{Common, Failure, show};
use api::encoding::count_text;
use api::show_duration;
use client::Counted;

/// Add to a counter, and print its new value.
#[derive(Args, Debug)]
#[command(allow_negative_numbers = true)]
pub struct Incr {
    /// The key, whose value is an integer. A missing key counts as 0.
    key: OsString,
    /// What to add; it may be negative.
    #[arg(default_value_t = 1)]
    by: i64,
    /// Exit with code 4 if BY is negative and the sum would be below this.
    #[arg(long, value_name = "N")]
    min: Option<i64>,
    /// Exit with code 4 if BY is positive and the sum would be above this.
    #[arg(long, value_name = "N")]
    max: Option<i64>,
    /// Delete the key after this time, such as 1m, unless it already has a TTL or a lease.
    #[arg(long, value_parser = parse_time)]
    ttl: Option<Duration>,
    /// Make retries safe: increments with the same idempotency key are applied once.
    #[arg(long, value_name = "NAME")]
    idempotency_key: Option<String>,
    #[command(flatten)]
    fence: Fence,
}

impl Incr {
    pub(super) async fn run(&self, common: &Common) -> Result<(), Failure> {
        let mut increment =
            self.fence.client(common).await?.increment(self.key.as_bytes(), self.by);
        if let Some(min) = self.min {
            increment = increment.min(min);
        }
        if let Some(max) = self.max {
            increment = increment.max(max);
        }
        if let Some(ttl) = self.ttl {
            increment = increment.ttl(ttl);
        }
        if let Some(name) = &self.idempotency_key {
            increment = increment.idempotency_key(name);
        }
        match increment.await? {
            Counted::Incremented { value, written, .. } => {
                let mut document = json!(written);
                document["value"] = value.into();
                if let Some(text) = count_text(value) {
                    document["value_text"] = text.into();
                }
                show::either(common.output, &document, || value.to_string())
            }
            Counted::BoundFailed { value, ttl, .. } => {
                let left = ttl.map(|ttl| format!("; it expires in {}", show_duration(ttl)));
                Err(Failure::precondition(format!(
                    "the counter is at {value}, and the increment would pass its bound{}",
                    left.unwrap_or_default()
                )))
            }
            other => Err(Failure::other(format!("unexpected result: {other:?}"))),
        }
    }
}

//! Counters: keys whose value is a decimal 64-bit integer.

use std::time::Duration;

use reqwest::Method;

use super::call::{Call, Kind};
use super::error::Error;
use super::keys::Answer;
use super::path;
use super::transport::Client;
use super::types::{Written, duration_of};
use api::answers;
use api::requests::IncrementRequest;

/// The result of [`Client::increment`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Counted {
    /// The counter was incremented.
    #[non_exhaustive]
    Incremented {
        /// The new value.
        value: i64,
        /// The write that has stored it.
        written: Written,
    },
    /// The sum would pass [`Increment::min`] or [`Increment::max`], so nothing changed.
    #[non_exhaustive]
    BoundFailed {
        /// The counter's value.
        value: i64,
        /// Its remaining time to live.
        ttl: Option<Duration>,
    },
}

/// An increment of one counter. `.await` sends it.
#[derive(Clone, Debug)]
pub struct Increment {
    client: Client,
    call: Call,
    body: IncrementRequest,
}

impl Client {
    /// Adds `by` to a counter, which is 0 if the key does not exist. It is applied at most once.
    ///
    /// ```no_run
    /// # async fn example(client: mmapd_client::Client) -> Result<(), mmapd_client::Error> {
    /// use mmapd_client::Counted;
    /// match client.increment("stock/7", -1).min(0).await? {
    ///     Counted::Incremented { value, .. } => println!("{value} left"),
    ///     _ => println!("sold out"),
    /// }
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn increment(&self, key: impl AsRef<[u8]>, by: i64) -> Increment {
        let mut call =
            Call::new(Method::POST, path::of_counter(&self.scope.full(key)), Kind::Write);
        call.accepts_failed_bound = true;
        let body = IncrementRequest { by: Some(by), ..IncrementRequest::default() };
        Increment { client: self.clone(), call, body }
    }
}

impl Increment {
    /// Changes nothing if the increment is negative, and the sum is below `min`.
    #[must_use]
    pub fn min(mut self, min: i64) -> Self {
        self.body.min = Some(min);
        self
    }

    /// Changes nothing if the increment is positive, and the sum is above `max`.
    #[must_use]
    pub fn max(mut self, max: i64) -> Self {
        self.body.max = Some(max);
        self
    }

    /// Deletes the key after this time, unless it already has a TTL or a lease.
    #[must_use]
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.body.ttl = Some(ttl.into());
        self
    }

    /// Sets the idempotency key, so that another process can retry this increment.
    #[must_use]
    pub fn idempotency_key(mut self, name: impl Into<String>) -> Self {
        self.call = self.call.header("idempotency-key", name);
        self
    }
}

impl IntoFuture for Increment {
    type Output = Result<Counted, Error>;
    type IntoFuture = Answer<Counted>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            let answer = self.client.answer(self.call.json(&self.body)).await?;
            if let Some((value, ttl)) = answer.failed_bound() {
                let ttl = ttl.as_deref().map(duration_of).transpose()?;
                return Ok(Counted::BoundFailed { value, ttl });
            }
            let done: answers::Incremented = answer.read()?;
            Ok(Counted::Incremented { value: done.value, written: done.into_written().try_into()? })
        })
    }
}

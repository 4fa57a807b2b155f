//! Limits the bytes of request bodies and of responses that are in memory at the same time.
//!
//! A body counts as its bytes arrive. Its `Content-Length` does not count: otherwise a few clients
//! could announce much, send nothing and block all others. A response counts from before it is
//! built until the connection has sent it. Requests of nodes are not counted.
//!
//! A body may wait for capacity instead of being rejected. Partly received bodies could then
//! deadlock, so one of them at a time may exceed the limit.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr};
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};

use super::limit_log::limit_reached;
use crate::service::error::ApiError;

/// A waiting body has about this many unread bytes in its connection.
const UNREAD: u64 = 128 << 10;

/// The bytes in memory for all requests, and their limit.
#[derive(Debug)]
pub(crate) struct ByteBudget {
    limit: u64,
    /// What all requests of one client may use together.
    part: u64,
    used: Mutex<Used>,
    /// The setting with the limit.
    name: &'static str,
    /// Signals that a share has become smaller.
    freed: Notify,
    /// Permits to wait for capacity.
    waiting: Semaphore,
    /// The one permit to exceed the limit.
    excess: Arc<Semaphore>,
}

#[derive(Debug, Default)]
struct Used {
    total: u64,
    /// By the address of the client. `None`: it is not known.
    clients: HashMap<Option<IpAddr>, u64>,
}

impl Used {
    /// A share of this client had `before` bytes and now has `after`.
    fn change(&mut self, client: Option<IpAddr>, before: u64, after: u64) {
        self.total = self.total - before + after;
        let of_client = self.clients.entry(client).or_default();
        *of_client = *of_client - before + after;
        if *of_client == 0 {
            self.clients.remove(&client);
        }
    }
}

impl ByteBudget {
    /// Each client leaves a quarter of `limit` to the others, if that quarter can hold the
    /// `largest` body.
    pub(crate) fn new(limit: u64, largest: u64) -> Self {
        let kept = Some(limit / 4).filter(|kept| *kept >= largest).unwrap_or(0);
        let waiting = usize::try_from(limit / UNREAD).unwrap_or(0).min(Semaphore::MAX_PERMITS);
        Self {
            limit,
            part: limit - kept,
            used: Mutex::default(),
            name: "limits.in_flight_bytes",
            freed: Notify::new(),
            waiting: Semaphore::new(waiting),
            excess: Arc::new(Semaphore::new(1)),
        }
    }

    /// The same budget for another setting than `limits.in_flight_bytes`.
    pub(crate) fn named(self, name: &'static str) -> Self {
        Self { name, ..self }
    }

    /// An empty share for one request of this client.
    pub(crate) fn share(self: &Arc<Self>, client: Option<IpAddr>) -> ByteShare {
        ByteShare { of: self.clone(), client: client.map(address_group), bytes: 0, excess: None }
    }

    #[cfg(test)]
    pub(crate) fn total(&self) -> u64 {
        self.used().total
    }

    fn used(&self) -> MutexGuard<'_, Used> {
        self.used.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The part of the budget that one request uses, until it is dropped.
#[derive(Debug)]
pub(crate) struct ByteShare {
    of: Arc<ByteBudget>,
    client: Option<IpAddr>,
    bytes: u64,
    excess: Option<OwnedSemaphorePermit>,
}

impl ByteShare {
    /// Requests and responses up to this length are not counted. `limits.in_flight` is enough to
    /// limit them.
    pub(crate) const SMALL: usize = 4 << 10;

    /// Grows the share to `bytes` in total. The only request of a client may use the whole budget.
    ///
    /// # Errors
    /// `TooManyBytes`: the budget is too small. The share stays as it was.
    pub(crate) fn grow_to(&mut self, bytes: u64) -> Result<(), ApiError> {
        self.try_grow_to(bytes).inspect_err(|_| limit_reached(self.of.name))
    }

    /// Like [`Self::grow_to`], but waits for capacity for at most `timeout`. The output of
    /// `on_wait` is held while it waits.
    pub(crate) async fn wait_to_grow(
        &mut self,
        bytes: u64,
        on_wait: impl Future,
        timeout: Duration,
    ) -> Result<(), ApiError> {
        if self.excess.is_none() && self.try_grow_to(bytes).is_err() {
            // Boxed, so that other requests do not pay for its size.
            drop(
                Box::pin(tokio::time::timeout(timeout, self.wait_for_capacity(bytes, on_wait)))
                    .await,
            );
        }
        if self.excess.is_some() {
            self.set(bytes);
        }
        self.grow_to(bytes)
    }

    async fn wait_for_capacity(&mut self, bytes: u64, on_wait: impl Future) {
        let budget = Arc::clone(&self.of);
        let Ok(_waiting) = budget.waiting.try_acquire() else { return };
        let _paused = on_wait.await;
        let mut excess = pin!(Arc::clone(&budget.excess).acquire_owned());
        loop {
            let freed = budget.freed.notified();
            if self.try_grow_to(bytes).is_ok() {
                return;
            }
            tokio::select! {
                permit = &mut excess => return self.excess = permit.ok(),
                () = freed => {}
            }
        }
    }

    pub(crate) fn try_grow_to(&mut self, bytes: u64) -> Result<(), ApiError> {
        if counted(bytes) <= counted(self.bytes) {
            self.bytes = self.bytes.max(bytes);
            return Ok(());
        }
        let (limit, own, mut used) = (self.of.limit, counted(self.bytes), self.of.used());
        let of_client = used.clients.get(&self.client).copied().unwrap_or(0);
        let part = if of_client == own { limit } else { self.of.part };
        for (limit, before) in [(limit, used.total), (part, of_client)] {
            let actual = before.saturating_add(bytes - own);
            if actual > limit {
                return Err(ApiError::TooManyBytes { limit, actual });
            }
        }
        used.change(self.client, own, bytes);
        self.bytes = bytes;
        Ok(())
    }

    /// Grows the share by the `bytes` of a response, capped at the whole budget, so that an
    /// oversized response still succeeds on an otherwise idle node.
    ///
    /// # Errors
    /// As [`Self::grow_to`].
    pub(crate) fn reserve(&mut self, bytes: u64) -> Result<(), ApiError> {
        self.grow_to(self.bytes.saturating_add(bytes).min(self.of.limit))
    }

    /// Returns what is above `bytes` to the budget.
    pub(crate) fn shrink_to(&mut self, bytes: u64) {
        if bytes < self.bytes {
            self.set(bytes);
        }
    }

    /// Counts `bytes` until the last reference to them is dropped. This never fails, because a
    /// response that is already built is not rejected, but it leaves capacity for other clients.
    pub(crate) fn count(mut self, bytes: Bytes) -> Bytes {
        if bytes.len() <= Self::SMALL {
            return bytes;
        }
        self.set((bytes.len() as u64).min(self.of.part));
        Bytes::from_owner(CountedBytes { bytes, _share: self })
    }

    fn set(&mut self, bytes: u64) {
        let (before, after) = (counted(self.bytes), counted(bytes));
        if before != after {
            self.of.used().change(self.client, before, after);
        }
        if after < before {
            self.of.freed.notify_waiters();
        }
        self.bytes = bytes;
    }
}

/// What a share of this size takes of the budget. A small one needs no lock.
fn counted(bytes: u64) -> u64 {
    if bytes <= ByteShare::SMALL as u64 { 0 } else { bytes }
}

impl Drop for ByteShare {
    fn drop(&mut self) {
        self.set(0);
    }
}

/// Bytes that are counted until the last reference to them is dropped.
struct CountedBytes {
    bytes: Bytes,
    _share: ByteShare,
}

impl AsRef<[u8]> for CountedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// The key to count an address under. A client with one IPv6 address usually has the whole /64.
pub(crate) fn address_group(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V4(address) => IpAddr::V4(address),
        IpAddr::V6(address) => {
            let [a, b, c, d, ..] = address.segments();
            IpAddr::V6(Ipv6Addr::new(a, b, c, d, 0, 0, 0, 0))
        }
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn shares_are_counted_together_and_given_back() {
        let of = Arc::new(ByteBudget::new(100_000, 100_000));
        let (mut one, mut two) = (of.share(None), of.share(None));
        assert_eq!(one.grow_to(40_000), Ok(()));
        assert_eq!(one.grow_to(60_000), Ok(()), "it grows to, not by");
        assert_eq!(one.grow_to(50_000), Ok(()), "and does not shrink");
        let refused = Err(ApiError::TooManyBytes { limit: 100_000, actual: 110_000 });
        assert_eq!(two.grow_to(50_000), refused);
        assert!(two.grow_to(u64::MAX).is_err());
        assert_eq!(two.grow_to(40_000), Ok(()));
        assert_eq!(of.share(None).grow_to(ByteShare::SMALL as u64), Ok(()), "always has room");
        drop(one);
        assert_eq!(two.grow_to(100_000), Ok(()));
        two.shrink_to(30_000);
        two.shrink_to(40_000);
        assert_eq!(of.used().total, 30_000, "it shrinks, and does not grow");
        drop(two);
        assert_eq!(of.used().total, 0);
        assert!(of.used().clients.is_empty(), "no client is remembered");
    }

    #[test]
    fn small_steps_count_once_they_add_up() {
        let of = Arc::new(ByteBudget::new(100_000, 100_000));
        let (mut other, mut list) = (of.share(None), of.share(None));
        assert_eq!((other.grow_to(50_000), list.reserve(1000)), (Ok(()), Ok(())));
        assert_eq!(of.used().total, 50_000);
        assert_eq!((0..100).take_while(|_| list.reserve(1000).is_ok()).count(), 49);
        assert_eq!(of.used().total, 100_000);
        list.shrink_to(1000);
        assert_eq!(of.used().total, 50_000);
    }

    #[test]
    fn a_client_leaves_a_quarter_to_others_unless_it_has_one_request() {
        let client = |text: &str| Some(text.parse::<IpAddr>().expect("an address"));
        let of = Arc::new(ByteBudget::new(100_000, 25_000));
        let mut whole = of.share(client("10.0.0.1"));
        assert_eq!(whole.reserve(200_000), Ok(()), "a request alone always has room");
        drop(whole);
        let (mut one, mut two) = (of.share(client("fd00::1:1")), of.share(client("fd00::2:2")));
        assert_eq!(one.grow_to(60_000), Ok(()));
        let refused = Err(ApiError::TooManyBytes { limit: 75_000, actual: 80_000 });
        assert_eq!(two.grow_to(20_000), refused, "both are the same client");
        assert_eq!(two.grow_to(ByteShare::SMALL as u64), Ok(()), "a small request is served");
        assert_eq!(of.share(client("10.0.0.1")).grow_to(30_000), Ok(()), "others have room");
    }
}

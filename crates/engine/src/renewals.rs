//! Collects renewals of leases, so that the log gets one entry for many of them.
//!
//! The leader writes a renewal at once. Those that arrive while that entry is in flight share the
//! next one, which names each lease once. Each client is answered when the entry with its renewal
//! was applied. So no renewal is lost with the leader.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;

use state::{Applied, Command, Request, Table, View};

/// Maximum number of leases in one entry.
pub const RENEWALS_MAX: usize = 4096;

/// The leases that one entry renews for several requests.
#[derive(Debug, Default)]
pub struct RenewalBatch(BTreeSet<u64>);

impl RenewalBatch {
    /// Adds the leases of a request. Returns `false` if the batch is too full for them.
    pub fn add(&mut self, ids: &[u64]) -> bool {
        if self.0.len() + ids.len() <= RENEWALS_MAX {
            self.0.extend(ids);
            return true;
        }
        let new: BTreeSet<u64> = ids.iter().copied().filter(|id| !self.0.contains(id)).collect();
        let fits = self.0.is_empty() || self.0.len() + new.len() <= RENEWALS_MAX;
        if fits {
            self.0.extend(new);
        }
        fits
    }

    #[must_use]
    pub fn command(&self) -> Command {
        Command::KeepAlive { ids: self.0.iter().copied().collect() }
    }

    /// Turns the outcome of the entry into a function from the leases of a request to its outcome.
    pub fn split(self, applied: Applied) -> impl Fn(&[u64]) -> Applied {
        let ids = Vec::from_iter(self.0);
        move |own| {
            let Applied::KeptAlive { ttls_ms } = &applied else { return applied.clone() };
            let ttl_ms = |id| *ttls_ms.get(ids.binary_search(id).ok()?)?;
            Applied::KeptAlive { ttls_ms: own.iter().map(ttl_ms).collect() }
        }
    }
}

/// Renewals that wait for the next entry. `T` identifies the client of each.
#[derive(Debug)]
pub struct RenewalQueue<T> {
    waiting: VecDeque<(Vec<u64>, T)>,
    /// A task is proposing renewals and will check the queue again.
    is_served: bool,
}

impl<T> Default for RenewalQueue<T> {
    fn default() -> Self {
        Self { waiting: VecDeque::new(), is_served: false }
    }
}

impl<T> RenewalQueue<T> {
    /// Adds a renewal. Returns whether the caller has to start the task that writes it.
    pub fn add(&mut self, ids: Vec<u64>, client: T) -> bool {
        self.waiting.push_back((ids, client));
        !std::mem::replace(&mut self.is_served, true)
    }

    /// Takes as many renewals as one entry may have. If there are none, the task has to end.
    pub fn take(&mut self) -> (Vec<(Vec<u64>, T)>, RenewalBatch) {
        let mut batch = RenewalBatch::default();
        let count = self.waiting.iter().take_while(|(ids, _)| batch.add(ids)).count();
        self.is_served = count > 0;
        (self.waiting.drain(..count).collect(), batch)
    }
}

/// No lease has this id.
const NO_LEASE: u64 = 0;

/// How the node that received a renewal executes it.
#[derive(Debug, PartialEq, Eq)]
pub enum RenewalStep {
    /// Propose it like any other command.
    Propose,
    /// Add these leases to the [`RenewalQueue`], and pass the outcome to
    /// [`PlainRenewal::after_batch`].
    Batch(Vec<u64>),
    Respond(Applied),
}

/// A request that only renews leases, so that it can share an entry with others.
#[derive(Clone, Debug)]
pub struct PlainRenewal {
    pub ids: Vec<u64>,
    pub authority: RenewalAuthority,
}

/// All that decides whether a request may renew a lease. Requests that agree in it can be merged.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct RenewalAuthority {
    /// See [`Request::lease_scope`].
    scope: Option<Bytes>,
    accounts_version: Option<u64>,
}

impl PlainRenewal {
    pub(crate) fn of(request: &Request) -> Option<Self> {
        let Request { idempotency: None, fence: None, command: Command::KeepAlive { ids }, .. } =
            request
        else {
            return None;
        };
        let authority = RenewalAuthority {
            scope: request.lease_scope().cloned(),
            accounts_version: request.accounts_version,
        };
        Some(Self { ids: ids.clone(), authority })
    }

    /// A shared entry names no caller, so the owner and the accounts are checked here instead of in
    /// the state machine. That needs a leader that has applied all entries of earlier leaders.
    /// `led_term` is the term that this node leads.
    #[must_use]
    pub fn next_step(&self, local: &View, led_term: Option<u64>) -> RenewalStep {
        if led_term != Some(local.applied_term()) {
            return RenewalStep::Propose;
        }
        if let Some(rejection) = self.outdated(local) {
            return RenewalStep::Respond(rejection);
        }
        let scope = self.authority.scope.as_ref();
        let own = |id: &u64| if local.is_foreign(*id, scope) { NO_LEASE } else { *id };
        RenewalStep::Batch(self.ids.iter().map(own).collect())
    }

    /// The response after the batch. The accounts are checked again, because this node may have
    /// lost and regained the leadership while the renewal was queued.
    #[must_use]
    pub fn after_batch(&self, local: &View, renewed: Applied) -> Applied {
        self.outdated(local).unwrap_or(renewed)
    }

    /// The rejection if the accounts in `view` are newer than those that authorized the renewal.
    fn outdated(&self, view: &View) -> Option<Applied> {
        let authorized = self.authority.accounts_version?;
        let version = view.catalog_version(Table::Accounts).unwrap_or(u64::MAX);
        (version > authorized).then_some(Applied::AccountsChanged { version })
    }
}

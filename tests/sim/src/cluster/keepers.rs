//! Clients that keep a lease alive, whatever happens. They ask one node after the other without
//! waiting for answers, so one of them reaches the leader soon. Their leases must never end, and the lock
//! that the first of them holds must stay with it.

use super::accounts::OPERATOR_TOKEN;
use super::requests::{Operation, Origin, Response};
use super::*;

/// The times to live of their leases.
const TTLS_MS: [u64; 2] = [3_000, 6_000];
/// The time between two requests.
const PAUSE_US: u64 = 100_000;
/// The most that feature version 6 adds to a renewal.
const CREDIT_MS: u64 = 50;

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Keeper {
    /// 0: it has none yet.
    lease: u64,
    /// When the newest successful request was sent.
    renewed_us: u64,
    next_node: usize,
    /// The token of its lock.
    token: Option<u64>,
    /// When it abandoned its earlier lease and lock. The next ones are named after this time.
    since_us: u64,
}

impl Keeper {
    fn lock_name(&self) -> Bytes {
        format!("kept{}", self.since_us).into()
    }
}

impl Sim {
    pub(super) fn start_keepers(&mut self) {
        self.keepers = TTLS_MS.map(|_| Keeper::default()).to_vec();
        for keeper in 0..self.keepers.len() {
            self.later(1_000_000, Happening::Keep { keeper });
        }
    }

    /// The keepers let their leases expire, and will ask for new ones.
    pub(super) fn abandon_leases(&mut self) {
        self.keepers.fill(Keeper { since_us: self.now, ..Keeper::default() });
    }

    /// The keepers let their leases expire, and send nothing any more.
    pub(super) fn stop_keepers(&mut self) {
        self.abandon_leases();
        self.queue.retain(|due| !matches!(due.what, Happening::Keep { .. }));
    }

    /// Sends the next request of a keeper: for a lease, for its renewal, or for the lock.
    pub(super) fn keep(&mut self, keeper: usize) -> Result<(), Violation> {
        if self.quiet {
            return Ok(());
        }
        let ttl_ms = TTLS_MS[keeper];
        let node = self.node_after(self.keepers[keeper].next_node);
        self.keepers[keeper].next_node = node;
        let kept = self.keepers[keeper];
        // Nobody else asks for this id.
        let id = 1_000_001 + kept.since_us + keeper as u64;
        let is_due = self.now >= kept.renewed_us + ttl_ms * 1000 / 3;
        self.later(if is_due { PAUSE_US } else { PAUSE_US * 3 }, Happening::Keep { keeper });
        let command = match kept {
            // A repetition is told that the lease exists.
            Keeper { lease: 0, .. } => Command::Grant { id, ttl_ms },
            // Asking for the lock does not renew the lease.
            Keeper { token: None, lease, .. } if keeper == 0 && !is_due => {
                let (name, owner) = (kept.lock_name(), String::new());
                Command::Lock { name, lease, ttl_ms: 0, owner, queue: false, etcd: false }
            }
            // The other leases do not exist.
            Keeper { lease, .. } if is_due && keeper == 0 => {
                Command::KeepAlive { ids: vec![u64::MAX, lease, 0] }
            }
            Keeper { lease, .. } if is_due => Command::KeepAlive { ids: vec![lease] },
            _ => return Ok(()),
        };
        // A solo leader keeps its term through pauses, each of which advances the clock by a step. So
        // a lease can expire while the responses to its grants time out, unless it is renewed meanwhile.
        if kept.lease == 0 && self.plan.pair.is_some() {
            let ignored = Origin::Keeper { keeper, sent_us: kept.since_us };
            self.send_write(node, ignored, Command::KeepAlive { ids: vec![id] })?;
        }
        self.send_write(node, Origin::Keeper { keeper, sent_us: self.now }, command)
    }

    /// A pair's clients skip the unused slots, because often only one node can reach the leader.
    fn node_after(&self, node: usize) -> usize {
        let slots = self.nodes.len();
        let mut following = (1..=slots).map(|step| (node + step) % slots);
        following.find(|it| self.plan.pair.is_none() || self.nodes[*it].present).unwrap_or(node)
    }

    fn send_write(
        &mut self,
        node: usize,
        origin: Origin,
        command: Command,
    ) -> Result<(), Violation> {
        self.request(node, origin, OPERATOR_TOKEN, Operation::Write(Box::new(command.into())))
    }

    pub(super) fn kept(&mut self, keeper: usize, sent_us: u64, response: Response) {
        let Response::Write(Ok(applied)) = response else { return };
        let ttl_ms = TTLS_MS[keeper];
        let renewed = if keeper == 0 { &[None, Some(ttl_ms), None][..] } else { &[Some(ttl_ms)] };
        let it = &mut self.keepers[keeper];
        if sent_us <= it.since_us {
            return;
        }
        match &applied {
            Applied::Granted(granted) => {
                (it.lease, it.renewed_us) = (granted.id, it.renewed_us.max(sent_us));
            }
            Applied::LeaseExists { id } => it.lease = *id,
            Applied::KeptAlive { ttls_ms } if ttls_ms == renewed => {
                it.renewed_us = it.renewed_us.max(sent_us);
                self.report.renewals += 1;
            }
            Applied::Locked { token: Some(token), .. }
                if it.token.is_none_or(|it| it == *token) =>
            {
                it.token = Some(*token);
            }
            other => {
                let since = self.now.saturating_sub(it.renewed_us) / 1000;
                let why = format!("a lease of {ttl_ms} ms, renewed {since} ms ago: {other:?}");
                self.wrong = Some(why);
            }
        }
    }

    /// The lock must still belong to the keeper that got it.
    pub(super) fn check_lock(&self) -> Result<(), Violation> {
        let leader = self.leader().and_then(|leader| self.nodes[leader].core.as_ref());
        let (Keeper { lease, token: Some(token), .. }, Some(core)) = (self.keepers[0], leader)
        else {
            return Ok(());
        };
        let view = state::View::new(core.published().snapshot());
        let lease_of_lock = view.lease(lease).ok().flatten().map(|it| it.lease);
        let now_ms = view.time_ms();
        if let Some(it) = lease_of_lock.filter(|it| {
            it.left_ms(now_ms) > it.ttl_ms || it.expiry_ms > now_ms + it.ttl_ms + CREDIT_MS
        }) {
            return Err(Violation(format!("{it:?} has more than its time to live left")));
        }
        let holder =
            view.lock(&self.keepers[0].lock_name(), 0).ok().flatten().map(|lock| lock.holder);
        match holder {
            Some(holder) if (holder.lease, holder.token) == (lease, token) => Ok(()),
            other => {
                Err(Violation(format!("lease {lease} held a lock with {token}, now {other:?}")))
            }
        }
    }
}

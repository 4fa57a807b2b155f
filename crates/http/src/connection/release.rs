//! Ends the connections of a stopping node.
//!
//! A client whose watch, long poll or lock wait ends reconnects at once. If thousands do so together, their
//! TLS handshakes queue on the other nodes, time out and start again, and leases expire meanwhile. Such
//! clients are therefore released in small groups, and the others keep receiving changes.
//!
//! A client's other connections carry its renewals and probes. They stay open until the end, because a
//! failed request there would make the client move before its turn. The exception is a connection from a
//! load balancer, which may cut it once its health checks fail.

use std::collections::HashSet;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use super::table::Table;
use service::{Release, Releasing};

/// The clients that are released together. A node with no more than these stops without a pause.
const GROUP: usize = 16;
/// The longest pause between groups. It gives each client 6 ms for its handshakes and first requests.
const PAUSE_MAX: Duration = Duration::from_millis(96);
/// Counting the clients after each group would take quadratic time, so a count lasts for the
/// number of remaining groups divided by this.
const RECOUNT_DIVISOR: usize = 8;
/// The most addresses that [`Balancers`] stores.
const BALANCERS_MAX: usize = 256;

/// The addresses that have sent a health check, and may therefore belong to a load balancer.
#[derive(Debug, Default)]
pub(super) struct Balancers(Mutex<HashSet<IpAddr>>);

impl Balancers {
    pub(super) fn insert(&self, address: IpAddr) {
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if known.len() < BALANCERS_MAX {
            known.insert(address);
        }
    }

    /// Once the set is full, any address may be missing from it.
    fn may_contain(&self, address: IpAddr) -> bool {
        let known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        known.len() == BALANCERS_MAX || known.contains(&address)
    }
}

/// The connections that are still open when a node has stopped accepting.
#[derive(Debug)]
pub struct OpenConnections {
    pub(super) table: Arc<Table>,
    /// Each connection holds a receiver.
    pub(super) counted: watch::Sender<()>,
}

impl OpenConnections {
    /// Finds the clients that wait for something, and releases the other connections of load balancers at
    /// once. The connections of other members stay as they are, because they deliver the changes.
    pub fn begin_release(&self) -> PendingReleases {
        let mut all = Vec::new();
        let mut balanced = Vec::new();
        for connection in self.table.connections().iter().filter(|it| !it.is_peer()) {
            let release = &connection.release;
            let is_balanced = self.table.balancers.may_contain(connection.address);
            if release.has_waiters() {
                all.push(Arc::clone(release));
                if is_balanced {
                    balanced.push(Arc::clone(release));
                }
            } else if is_balanced {
                release.advance_to(Releasing::Streams);
            } else {
                release.end_at_next_wait();
            }
        }
        PendingReleases { all: WaitingClients(all), balanced: WaitingClients(balanced) }
    }

    /// Releases all remaining connections, and waits until they have finished their requests.
    pub async fn close(self) {
        for connection in self.table.connections() {
            connection.release.advance_to(Releasing::Streams);
        }
        self.counted.closed().await;
    }
}

/// The clients that a stopping node releases gradually.
#[derive(Debug)]
pub struct PendingReleases {
    pub all: WaitingClients,
    /// Those of `all` that are behind a load balancer.
    pub balanced: WaitingClients,
}

/// Oldest first, so that the connections of one process tend to leave together.
#[derive(Debug)]
pub struct WaitingClients(Vec<Arc<Release>>);

impl WaitingClients {
    /// Brings all clients to `step`, by the deadline. Those that have left take no time.
    pub async fn release(&self, step: Releasing, deadline: Instant) {
        let mut schedule = Schedule::new(Instant::now(), deadline);
        let mut rest = release_group(&self.0, step);
        while !rest.is_empty() {
            let count_waiting = || rest.iter().filter(|it| it.has_waiters()).count();
            sleep_until(schedule.next_group(count_waiting)).await;
            rest = release_group(rest, step);
        }
    }
}

/// Spreads the groups over the time until a deadline.
struct Schedule {
    due: Instant,
    deadline: Instant,
    pause: Duration,
    groups_until_recount: usize,
}

impl Schedule {
    fn new(start: Instant, deadline: Instant) -> Self {
        Self { due: start, deadline, pause: Duration::ZERO, groups_until_recount: 0 }
    }

    /// When the next group is due. Clients that have left on their own give the others more time.
    fn next_group(&mut self, count_waiting: impl FnOnce() -> usize) -> Instant {
        if self.groups_until_recount == 0 {
            let groups = count_waiting().div_ceil(GROUP);
            // One more pause lets the last group move before the deadline.
            let pauses = u32::try_from(groups + 1).unwrap_or(u32::MAX);
            self.pause = PAUSE_MAX.min(self.deadline.saturating_duration_since(self.due) / pauses);
            self.groups_until_recount = 1 + groups / RECOUNT_DIVISOR;
        }
        self.groups_until_recount -= 1;
        self.due += self.pause;
        self.due
    }
}

/// Releases the first [`GROUP`] clients that still wait, and those between them. Returns the rest.
fn release_group(clients: &[Arc<Release>], step: Releasing) -> &[Arc<Release>] {
    let mut waiting = (0..clients.len()).filter(|at| clients[*at].has_waiters());
    let (group, rest) = clients.split_at(waiting.nth(GROUP).unwrap_or(clients.len()));
    for client in group {
        client.advance_to(step);
    }
    rest
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    /// Takes `step` for clients that wait for `awaited`. Returns how many of them each group releases.
    fn group_sizes(
        count: usize,
        awaited: impl Fn(usize) -> Releasing,
        step: Releasing,
    ) -> Vec<usize> {
        let clients: Vec<Arc<Release>> = (0..count).map(|_| Arc::default()).collect();
        let mut waits: Vec<_> =
            (0..count).map(|at| Box::pin(clients[at].wait(awaited(at)))).collect();
        let mut count_released =
            || waits.extract_if(.., |wait| wait.now_or_never().is_some()).count();
        if step == Releasing::Streams {
            clients.iter().for_each(|client| client.advance_to(Releasing::Requests));
        }
        count_released();
        let (mut rest, mut sizes) = (&clients[..], Vec::new());
        while !rest.is_empty() {
            rest = release_group(rest, step);
            sizes.push(count_released());
        }
        sizes
    }

    #[test]
    fn waiting_clients_leave_in_groups_and_the_others_take_no_time() {
        use Releasing::{Requests, Streams};
        assert_eq!(group_sizes(GROUP, |_| Streams, Streams), [GROUP]);
        assert_eq!(group_sizes(2 * GROUP + 1, |_| Streams, Streams), [GROUP, GROUP, 1]);
        let mixed = |at: usize| [Requests, Streams][at % 2];
        assert_eq!(group_sizes(2 * GROUP, mixed, Requests), [GROUP / 2; 2], "watches go on");
        assert_eq!(group_sizes(2 * GROUP, mixed, Streams), [GROUP], "long polls have left");
    }

    #[test]
    fn every_address_may_be_a_balancer_once_too_many_have_sent_checks() {
        let address = |number: usize| IpAddr::from(u128::try_from(number).unwrap().to_le_bytes());
        let balancers = Balancers::default();
        balancers.insert(address(0));
        assert!(balancers.may_contain(address(0)) && !balancers.may_contain(address(1)));
        (0..2 * BALANCERS_MAX).for_each(|number| balancers.insert(address(number)));
        assert!(balancers.may_contain(address(2 * BALANCERS_MAX - 1)));
        assert_eq!(balancers.0.lock().unwrap().len(), BALANCERS_MAX);
    }

    /// The pauses before the groups, and how often the clients were counted. `waiting` gets the number
    /// of groups so far.
    fn pauses(time: Duration, waiting: impl Fn(usize) -> usize) -> (Vec<Duration>, usize) {
        let start = Instant::now();
        let mut schedule = Schedule::new(start, start + time);
        let (mut pauses, mut counts, mut previous) = (Vec::new(), 0, start);
        while waiting(pauses.len()) > 0 {
            let due = schedule.next_group(|| {
                counts += 1;
                waiting(pauses.len())
            });
            pauses.push(due - previous);
            previous = due;
        }
        (pauses, counts)
    }

    const TIME: Duration = Duration::from_secs(5);

    #[test]
    fn a_large_fleet_is_released_faster_to_meet_the_deadline() {
        let fleet = |size: usize| move |groups: usize| size.saturating_sub(groups * GROUP);
        assert_eq!(pauses(TIME, fleet(750)).0, [PAUSE_MAX; 47]);
        assert_eq!(pauses(Duration::ZERO, fleet(GROUP)).0, [Duration::ZERO]);
        let (large, counts) = pauses(TIME, fleet(10_000));
        assert!((TIME * 99 / 100..TIME).contains(&large.iter().sum::<Duration>()));
        assert_eq!(large[0], TIME / 626, "625 groups, and one pause after the last");
        assert!(large.iter().all(|pause| pause.as_millis() == 7), "{large:?}");
        assert!(counts < large.len() / 10, "{counts}");
    }

    #[test]
    fn clients_that_leave_on_their_own_give_the_others_more_time() {
        let waiting = |groups: usize| {
            let fleet: usize = if groups < 100 { 10_000 } else { 3000 };
            fleet.saturating_sub(groups * GROUP)
        };
        let (pauses, _) = pauses(TIME, waiting);
        assert!(pauses[pauses.len() - 1] > 10 * pauses[0], "{pauses:?}");
        assert!(pauses.iter().sum::<Duration>() < TIME);
    }
}

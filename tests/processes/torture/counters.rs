//! Clients that increment with idempotency keys, and retry on any node until they have a definite result.

use std::net::SocketAddr;
use std::thread::{Scope, ScopedJoinHandle};
use std::time::Duration;

use crate::harness::load::Load;
use crate::support::process::{Client, Cluster, pause, wait};

const CLIENTS: usize = 32;
const STOCK_MAX: i64 = 3;

/// What one client was told.
#[derive(Default)]
struct Seen {
    ids: Vec<i64>,
    /// The sum of its changes of the stock.
    stocked: i64,
    failed_bounds: u64,
    retries: usize,
}

pub(super) struct Counters<'s>(Vec<ScopedJoinHandle<'s, Seen>>);

struct Counter {
    /// One for each node.
    clients: Vec<Client>,
    seen: Seen,
}

impl Counter {
    /// Returns the counter's value, and whether it was incremented.
    fn increment(&mut self, first: usize, key: &str, name: &str, body: &str) -> (i64, bool) {
        let path = format!("/v1/increment/{key}?timeout=1s");
        let mut attempts = 0;
        let reply = wait("an increment gets a definite result", || {
            let node = (first + attempts) % self.clients.len();
            attempts += 1;
            let reply = self.clients[node].ask(
                "POST",
                &path,
                &[("Idempotency-Key", name)],
                body.as_bytes(),
            );
            reply.ok().filter(|it| !matches!(it.status, 429 | 503 | 504 | 507))
        });
        self.seen.retries += attempts - 1;
        assert!(matches!(reply.status, 200 | 412), "{}", reply.text());
        (reply.json()["value"].as_i64().expect("a value"), reply.status == 200)
    }

    fn run(mut self, id: usize, load: &Load) -> Seen {
        for turn in (id..).take_while(|_| !load.is_stopped()) {
            let (drawn, _) = self.increment(turn, "counters/ids", &format!("id-{id}-{turn}"), "");
            self.seen.ids.push(drawn);
            let by = if drawn / 5 % 2 == 0 { 1 } else { -1 };
            let body = format!(r#"{{"by":{by},"min":0,"max":{STOCK_MAX}}}"#);
            let (stock, is_done) =
                self.increment(turn, "counters/stock", &format!("stock-{id}-{turn}"), &body);
            assert!((0..=STOCK_MAX).contains(&stock), "the stock is {stock}");
            assert!(is_done || !(0..=STOCK_MAX).contains(&(stock + by)), "{by} fits {stock}");
            self.seen.stocked += by * i64::from(is_done);
            self.seen.failed_bounds += u64::from(!is_done);
            // The other clients pace the faults, so they need most of the machine.
            (0..10).for_each(|_| pause());
        }
        self.seen
    }
}

impl<'s> Counters<'s> {
    /// They run until `load` stops.
    pub(super) fn start(scope: &'s Scope<'s, '_>, addrs: &[SocketAddr], load: &'s Load) -> Self {
        let start = |id| {
            let connect =
                |addr: &SocketAddr| Client::to(*addr).with_timeout(Duration::from_secs(2));
            let counter =
                Counter { clients: addrs.iter().map(connect).collect(), seen: Seen::default() };
            scope.spawn(move || counter.run(id, load))
        };
        Self((0..CLIENTS).map(start).collect())
    }

    /// Checks that each increment has counted exactly once.
    pub(super) fn judge(self, cluster: &Cluster) {
        let all: Vec<Seen> =
            self.0.into_iter().map(|it| it.join().expect("a client ends")).collect();
        let stored = |key: &str| -> i64 {
            wait("the counter is read", || {
                cluster.nodes[0].client().read(key).ok()?.text().parse().ok()
            })
        };
        let mut ids: Vec<i64> = all.iter().flat_map(|it| it.ids.clone()).collect();
        ids.sort_unstable();
        assert!(
            ids.iter().copied().eq(1..=stored("counters/ids")),
            "an ID is missing or was issued twice"
        );
        assert_eq!(stored("counters/stock"), all.iter().map(|it| it.stocked).sum::<i64>());
        assert!(all.iter().any(|it| it.retries > 0) && all.iter().any(|it| it.failed_bounds > 0));
        println!("torture: {} IDs were issued once each", ids.len());
    }
}

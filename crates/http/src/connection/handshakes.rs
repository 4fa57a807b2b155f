//! Lets the TLS handshakes of clients take turns with the requests of those that are connected.
//!
//! Otherwise a burst of connections would delay renewals until their clients reconnect too. The
//! newest connection goes first: in a long queue, the oldest would finish just as its client gives up.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};

use replica::tasks;
use service::pacing::Pacer;

/// The handshakes that begin for each thread before other ready tasks run again.
const PER_THREAD: usize = 4;
/// After this time a handshake begins without a turn, so that none starves.
const WAIT_MAX: Duration = Duration::from_secs(5);

#[derive(Clone, Debug)]
pub(super) struct Handshakes(mpsc::UnboundedSender<oneshot::Sender<()>>);

impl Handshakes {
    /// `runtime` is the one that computes them.
    pub(super) fn new(runtime: &Handle, pacer: Pacer) -> Self {
        let (sender, arrivals) = mpsc::unbounded_channel();
        tasks::spawn_on(runtime, give_turns(arrivals, pacer));
        Self(sender)
    }

    pub(super) async fn turn(&self) {
        let (sender, turn) = oneshot::channel();
        drop(self.0.send(sender));
        drop(tokio::time::timeout(WAIT_MAX, turn).await);
    }
}

async fn give_turns(mut arrivals: mpsc::UnboundedReceiver<oneshot::Sender<()>>, pacer: Pacer) {
    let per_round = PER_THREAD * Handle::current().metrics().num_workers();
    while let Some(first) = arrivals.recv().await {
        let mut waiting = VecDeque::from([first]);
        while !waiting.is_empty() {
            waiting.extend(std::iter::from_fn(|| arrivals.try_recv().ok()));
            while waiting.pop_front_if(|oldest| oldest.is_closed()).is_some() {}
            if waiting.len() > 1 {
                pacer.suspend(Instant::now());
            }
            for turn in waiting.drain(waiting.len().saturating_sub(per_round)..) {
                // The connection may have been evicted.
                let _ = turn.send(());
            }
            tokio::task::yield_now().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_newest_handshakes_go_first_and_other_tasks_run_in_between() {
        let (sender, arrivals) = mpsc::unbounded_channel();
        let mut turns = Vec::new();
        for _ in 0..3 * PER_THREAD {
            let (arrival, turn) = oneshot::channel();
            sender.send(arrival).unwrap();
            turns.push(turn);
        }
        let mut giving = std::pin::pin!(give_turns(arrivals, Pacer::default()));
        for round in (0..3).rev() {
            assert!(futures_util::FutureExt::now_or_never(&mut giving).is_none());
            let given: Vec<_> =
                (0..turns.len()).filter(|at| turns[*at].try_recv().is_ok()).collect();
            assert_eq!(given, Vec::from_iter(round * PER_THREAD..(round + 1) * PER_THREAD));
        }
    }
}

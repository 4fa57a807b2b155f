//! Polls a connection again at once when it wakes itself.
//!
//! A connection and its handlers share one task, and wake each other for each body. tokio takes
//! that for a yield: it queues the task, and wakes another thread to steal it. That costs more than
//! most requests.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::task::{Context, Poll, Wake, Waker};

/// After so many polls in a row, other tasks have their turn.
const POLLS: u32 = 4;

const ASLEEP: u8 = 0;
const POLLED: u8 = 1;
const WOKEN: u8 = 2;

struct Signal {
    state: AtomicU8,
    task: Waker,
}

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if self.state.swap(WOKEN, Ordering::AcqRel) == ASLEEP {
            self.task.wake_by_ref();
        }
    }
}

/// Runs `future`. The result must stay in the task that polls it first.
pub(super) async fn repolled<T>(mut future: Pin<&mut (dyn Future<Output = T> + Send)>) -> T {
    let task = poll_fn(|context| Poll::Ready(context.waker().clone())).await;
    let signal = Arc::new(Signal { state: AtomicU8::new(WOKEN), task });
    let waker = Waker::from(Arc::clone(&signal));
    poll_fn(|_| {
        for _ in 0..POLLS {
            signal.state.swap(POLLED, Ordering::AcqRel);
            let polled = future.as_mut().poll(&mut Context::from_waker(&waker));
            if polled.is_ready() || signal.state.swap(ASLEEP, Ordering::AcqRel) == POLLED {
                return polled;
            }
        }
        signal.task.wake_by_ref();
        Poll::Pending
    })
    .await
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::sync::atomic::AtomicU32;
    use std::sync::mpsc;

    use super::*;

    #[derive(Default)]
    struct Task(AtomicU32);

    impl Wake for Task {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[test]
    fn each_wake_leads_to_a_poll_and_only_some_need_the_runtime() {
        for own_wakes in 0..=2 * POLLS {
            let (task, (sender, polls)) = (Arc::<Task>::default(), mpsc::channel());
            let mut left = 0..own_wakes;
            let future = pin!(poll_fn(|context| {
                sender.send(context.waker().clone()).expect("the test listens");
                if left.next().is_some() {
                    context.waker().wake_by_ref();
                }
                Poll::<()>::Pending
            }));
            let (mut future, waker) = (pin!(repolled(future)), Waker::from(task.clone()));
            let (mut turns, wakes) = (0, || task.0.load(Ordering::Relaxed));
            while turns == wakes() {
                assert!(future.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
                turns += 1;
            }
            let polls: Vec<Waker> = polls.try_iter().collect();
            assert_eq!((polls.len(), wakes()), (own_wakes as usize + 1, own_wakes / POLLS));
            polls[0].wake_by_ref();
            assert_eq!(wakes(), turns, "a wake from outside reaches the task");
        }
    }
}

//! Polls connections at once when they are woken, because waking a thread costs more than most
//! requests and packets.
//!
//! A connection and its handlers share one task, and wake each other for each body. tokio treats
//! that as a yield: it queues the task, and wakes another thread to steal it. [`repolled`] avoids
//! that. A `SharedTask` does the same for a connection that other threads give work to.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Wake, Waker};

use futures_util::task::AtomicWaker;

/// Consecutive polls before yielding to other tasks.
const POLLS: u32 = 4;

const ASLEEP: u8 = 0;
const POLLED: u8 = 1;
const WOKEN: u8 = 2;

/// The waker of a future. It wakes the task only while no thread polls the future.
#[derive(Default)]
struct Signal {
    state: AtomicU8,
    task: AtomicWaker,
}

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if self.state.swap(WOKEN, Ordering::AcqRel) == ASLEEP {
            self.task.wake();
        }
    }
}

impl Signal {
    fn poll_if_woken<T>(
        self: &Arc<Self>,
        future: Pin<&mut (dyn Future<Output = T> + Send)>,
        context: &Context<'_>,
    ) -> Poll<T> {
        self.task.register(context.waker());
        if self.state.load(Ordering::Acquire) == ASLEEP { Poll::Pending } else { self.poll(future) }
    }

    fn poll<T>(self: &Arc<Self>, mut future: Pin<&mut (dyn Future<Output = T> + Send)>) -> Poll<T> {
        let waker = Waker::from(Arc::clone(self));
        for _ in 0..POLLS {
            self.state.swap(POLLED, Ordering::AcqRel);
            let polled = future.as_mut().poll(&mut Context::from_waker(&waker));
            if polled.is_ready() || self.state.swap(ASLEEP, Ordering::AcqRel) == POLLED {
                return polled;
            }
        }
        self.wake_by_ref();
        Poll::Pending
    }
}

/// Runs `future`, and polls it again at once when it wakes itself.
pub async fn repolled<T>(mut future: Pin<&mut (dyn Future<Output = T> + Send)>) -> T {
    let signal = Arc::<Signal>::default();
    poll_fn(|context| {
        signal.task.register(context.waker());
        signal.poll(future.as_mut())
    })
    .await
}

/// Runs `future`, but polls it only after its own waker was called. For a rare event that a busy task
/// also waits for: polling a channel takes a lock that all its receivers share.
pub async fn when_woken<T>(mut future: Pin<&mut (dyn Future<Output = T> + Send)>) -> T {
    let signal = Arc::new(Signal { state: WOKEN.into(), task: AtomicWaker::new() });
    poll_fn(|context| signal.poll_if_woken(future.as_mut(), context)).await
}

/// Like [`when_woken`], and calls `flush` after each poll. If the future `has_output`, the other ready
/// tasks run first. Many connections then run the same code in a row, while it is in the CPU's caches.
pub async fn flushed_later<T>(
    mut future: Pin<&mut (dyn Future<Output = T> + Send)>,
    has_output: impl Fn() -> bool,
    flush: impl Fn(&mut Context<'_>),
) -> T {
    let signal = Arc::new(Signal { state: WOKEN.into(), task: AtomicWaker::new() });
    // A socket keeps one waker for writes, and the future may wait for it too.
    let waker = Waker::from(Arc::clone(&signal));
    let mut has_yielded = false;
    poll_fn(|context| {
        let polled = signal.poll_if_woken(future.as_mut(), context);
        has_yielded = !has_yielded
            && polled.is_pending()
            && has_output()
            && pin!(tokio::task::yield_now()).poll(context).is_pending();
        if !has_yielded {
            flush(&mut Context::from_waker(&waker));
        }
        polled
    })
    .await
}

type Slot = Option<Pin<Box<dyn Future<Output = ()> + Send>>>;

/// A future that the waking thread may poll inline. A background task handles all other wake-ups.
#[derive(Default)]
pub(crate) struct SharedTask {
    future: Mutex<Slot>,
    signal: Arc<Signal>,
}

impl SharedTask {
    /// Drops the future, and runs this one from now on.
    pub(crate) fn replace(&self, future: impl Future<Output = ()> + Send + 'static) {
        let mut slot = self.lock();
        *slot = Some(Box::pin(future));
        self.poll(slot);
    }

    /// The body of the background task. Never returns.
    pub(crate) async fn run(&self) {
        poll_fn(|context| {
            self.signal.task.register(context.waker());
            self.poll(self.lock());
            Poll::Pending
        })
        .await
    }

    /// Calls `wake`, then polls the future inline unless the background task is already scheduled.
    pub(crate) fn poll_after<T>(&self, wake: impl FnOnce() -> T) -> T {
        let state = &self.signal.state;
        let slot = self.future.try_lock().ok().filter(|_| {
            state.compare_exchange(ASLEEP, POLLED, Ordering::AcqRel, Ordering::Acquire).is_ok()
        });
        let result = wake();
        if let Some(slot) = slot {
            self.poll(slot);
        }
        result
    }

    fn lock(&self) -> MutexGuard<'_, Slot> {
        self.future.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn poll(&self, mut slot: MutexGuard<'_, Slot>) {
        slot.take_if(|future| self.signal.poll(future.as_mut()).is_ready());
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicU32;
    use std::sync::mpsc;
    use std::time::Duration;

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

    #[test]
    fn when_woken_skips_other_polls_and_wakes_the_latest_task() {
        let (sender, polls) = mpsc::channel();
        let future = pin!(poll_fn(|context| {
            sender.send(context.waker().clone()).expect("the test listens");
            Poll::<()>::Pending
        }));
        let (mut future, task) = (pin!(when_woken(future)), Arc::<Task>::default());
        let mut poll = |waker: &Waker| {
            assert!(future.as_mut().poll(&mut Context::from_waker(waker)).is_pending());
            polls.try_recv().ok()
        };
        let own = poll(Waker::noop()).expect("the first poll");
        assert!(poll(&task.clone().into()).is_none());
        own.wake();
        assert_eq!(task.0.load(Ordering::Relaxed), 1);
        assert!(poll(Waker::noop()).is_some());
    }

    #[test]
    fn output_is_flushed_after_one_yield_and_a_blocked_flush_wakes_the_future() {
        let (polls, (sender, flushes)) = (AtomicU32::new(0), mpsc::channel());
        let future = pin!(poll_fn(|_| {
            polls.fetch_add(1, Ordering::Relaxed);
            Poll::<()>::Pending
        }));
        let flush = |it: &mut Context<'_>| drop(sender.send(it.waker().clone()));
        let (mut future, task) =
            (pin!(flushed_later(future, || true, flush)), Arc::<Task>::default());
        let waker = Waker::from(task.clone());
        let mut turn = || {
            assert!(future.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
            (polls.load(Ordering::Relaxed), task.0.load(Ordering::Relaxed))
        };
        assert!(turn() == (1, 1) && flushes.try_recv().is_err());
        assert_eq!(turn(), (1, 1));
        flushes.try_recv().expect("a flush").wake();
        assert_eq!(turn(), (2, 3));
    }

    #[test]
    fn a_thread_that_wakes_a_shared_future_polls_it_unless_the_task_is_due() {
        let (shared, task) = (SharedTask::default(), Arc::<Task>::default());
        let (mut run, waker) = (pin!(shared.run()), Waker::from(task.clone()));
        let mut turn = || assert!(run.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
        let (sender, mut queue) = tokio::sync::mpsc::unbounded_channel();
        let (done, handled) = mpsc::channel();
        let send = |number: u8| sender.send(number).expect("the future listens");
        let seen = || (handled.try_iter().collect(), task.0.load(Ordering::Relaxed));
        turn();
        shared.replace(async move {
            while let Some(number) = queue.recv().await {
                done.send(number).expect("the test listens");
            }
        });
        shared.poll_after(|| send(1));
        assert_eq!(seen(), (vec![1], 0), "without the task");
        send(2);
        shared.poll_after(|| send(3));
        assert_eq!(seen(), (vec![], 1), "the task is due, and may have much to do");
        turn();
        assert_eq!(seen(), (vec![2, 3], 1));
        shared.replace(async {});
        assert!(shared.poll_after(|| sender.is_closed()), "the old future is gone");
    }

    #[test]
    fn no_wake_of_a_shared_future_is_lost_between_threads() {
        let shared = Arc::<SharedTask>::default();
        let (sender, mut queue) = tokio::sync::mpsc::unbounded_channel::<mpsc::Sender<()>>();
        shared.replace(async move {
            while let Some(done) = queue.recv().await {
                done.send(()).expect("its thread waits");
            }
        });
        let runtime = tokio::runtime::Runtime::new().expect("a runtime");
        let own = Arc::clone(&shared);
        runtime.spawn(async move { own.run().await });
        std::thread::scope(|threads| {
            for thread in 0..3 {
                let (shared, sender) = (&shared, &sender);
                threads.spawn(move || {
                    let (done, handled) = mpsc::channel();
                    for round in 0..20_000 {
                        let send = || sender.send(done.clone()).expect("the future listens");
                        if round % 3 == thread {
                            send()
                        } else {
                            shared.poll_after(send)
                        }
                        handled.recv_timeout(Duration::from_secs(60)).expect("it was lost");
                    }
                });
            }
        });
    }
}

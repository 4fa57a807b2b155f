//! Replaces the modules `sync` of the crates `store` and `replica`.

pub use loom::sync::atomic::{AtomicBool, AtomicPtr, AtomicU8, fence};
pub use loom::sync::{Mutex, MutexGuard};

/// loom has no `park_timeout`. This one never times out, so a lost wake-up is a deadlock.
pub mod thread {
    use std::sync::Arc;
    use std::time::Duration;

    use loom::sync::{Condvar, Mutex};

    pub use std::thread::panicking;

    #[derive(Clone, Debug, Default)]
    pub struct Thread(Arc<(Mutex<bool>, Condvar)>);

    loom::thread_local!(static CURRENT: Thread = Thread::default());

    pub fn current() -> Thread {
        CURRENT.with(Thread::clone)
    }

    impl Thread {
        pub fn unpark(&self) {
            let (token, unparked) = &*self.0;
            *token.lock().unwrap() = true;
            unparked.notify_one();
        }
    }

    pub fn park_timeout(_: Duration) {
        let thread = current();
        let (token, unparked) = &*thread.0;
        let mut token = token.lock().unwrap();
        while !std::mem::take(&mut *token) {
            token = unparked.wait(token).unwrap();
        }
    }
}

//! Starts tasks, all as one type.
//!
//! tokio compiles its whole machinery anew for each type of task, up to four times. That was a
//! tenth of the time to optimise this crate. A box costs one allocation, and no request for a
//! single key starts a task.

use std::any::Any;

use futures_util::FutureExt as _;
use tokio::runtime::Handle;
use tokio::task::{JoinError, JoinHandle};

/// Like `tokio::spawn`.
pub(crate) fn spawn(task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
    spawn_on(&Handle::current(), task)
}

/// Like [`Handle::spawn`].
pub(crate) fn spawn_on(
    runtime: &Handle,
    task: impl Future<Output = ()> + Send + 'static,
) -> JoinHandle<()> {
    runtime.spawn(task.boxed())
}

/// Like `tokio::task::spawn_blocking`: the work begins at once, and goes on if nobody awaits it.
pub(crate) fn spawn_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> impl Future<Output = Result<T, JoinError>> {
    let work: Box<dyn FnOnce() -> Box<dyn Any + Send> + Send> = Box::new(|| Box::new(work()));
    let done = tokio::task::spawn_blocking(work);
    done.map(|done| Ok(*done?.downcast().expect("the work returns this type")))
}

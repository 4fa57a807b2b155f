//! Spawns type-erased tasks, to reduce compile time.
//!
//! tokio monomorphizes its task machinery up to four times per task type. Boxing costs one
//! allocation, and single-key requests spawn at most one task for each batch.

use std::any::Any;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use tokio::runtime::Handle;
use tokio::task::{JoinError, JoinHandle};

type Output = Box<dyn Any + Send>;

/// Like `tokio::spawn`.
pub fn spawn(task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
    spawn_on(&Handle::current(), task)
}

/// Like [`Handle::spawn`].
pub fn spawn_on(
    runtime: &Handle,
    task: impl Future<Output = ()> + Send + 'static,
) -> JoinHandle<()> {
    start(runtime, task.boxed())
}

/// Like `tokio::task::spawn_blocking`: the work starts immediately and runs even if it is not
/// awaited.
pub fn spawn_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> impl Future<Output = Result<T, JoinError>> {
    let done = start_blocking(Box::new(|| Box::new(work())));
    done.map(|done| Ok(*done?.downcast().expect("the work returns this type")))
}

// These two are not generic, so that no other crate compiles the machinery again.

fn start(runtime: &Handle, task: BoxFuture<'static, ()>) -> JoinHandle<()> {
    runtime.spawn(task)
}

fn start_blocking(work: Box<dyn FnOnce() -> Output + Send>) -> JoinHandle<Output> {
    tokio::task::spawn_blocking(work)
}

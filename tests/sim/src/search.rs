//! Runs a test on many seeds, and lists those that fail.
//!
//! | variable | runs |
//! |---|---|
//! | `SIM_SEED=7` | only this seed |
//! | `SIM_FIRST=7` | seeds from this one, instead of from 1 |
//! | `SIM_SEEDS=6000` | exactly this many seeds |
//! | `SIM_SECONDS=180` | further seeds until this time has passed |

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;
use std::thread;
use std::time::{Duration, Instant};

pub(crate) fn number(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name} is a number")))
}

/// Turns a panic into its message.
pub(crate) fn catch<T>(run: impl FnOnce() -> T) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(run)).map_err(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("a panic").to_owned()
    })
}

#[derive(Default)]
struct Progress<T> {
    started: u64,
    total: T,
    failures: BTreeMap<u64, String>,
}

/// Runs the seeds that the environment selects, or else `default` seeds, and sums their reports with
/// `add`. Returns the number of seeds and the sum, unless there were fewer than `default`, which need
/// not meet every situation.
pub(crate) fn run_many<T: Default + Send + std::fmt::Debug>(
    default: u64,
    run: impl Fn(u64) -> Result<T, String> + Sync,
    add: impl Fn(&mut T, &T) + Sync,
) -> Option<(u64, T)> {
    let (first, least, seconds) = match number("SIM_SEED") {
        Some(seed) => (seed, 1, 0),
        None => (
            number("SIM_FIRST").unwrap_or(1),
            number("SIM_SEEDS").unwrap_or(default),
            number("SIM_SECONDS").unwrap_or(0),
        ),
    };
    // One failure is enough to notice a planted bug.
    let stops_early = std::env::var_os("BUG").is_some();
    let test = thread::current().name().unwrap_or_default().to_owned();
    let start = Instant::now();
    let progress = Mutex::new(Progress::<T>::default());
    let lock = || progress.lock().expect("seeds run without the lock");
    let next_seed = || {
        let mut progress = lock();
        let is_done = progress.started >= least && start.elapsed() >= Duration::from_secs(seconds);
        if is_done || (stops_early && !progress.failures.is_empty()) {
            return None;
        }
        progress.started += 1;
        Some(first + progress.started - 1)
    };
    let work = || {
        while let Some(seed) = next_seed() {
            match run(seed) {
                Ok(report) => add(&mut lock().total, &report),
                Err(why) => {
                    eprintln!(
                        "SIM_SEED={seed} cargo test --profile quick --test sim {test}: {why}"
                    );
                    lock().failures.insert(seed, why);
                }
            }
        }
    };
    thread::scope(|scope| {
        scope.spawn(work);
        work();
    });
    let Progress { started, total, failures } = std::mem::take(&mut *lock());
    // `tests/mutants/bugs` reads `SIM_SEEDS` from this line.
    let range = format!("SIM_FIRST={first} SIM_SEEDS={started}");
    if let Some(why) = failures.values().next() {
        panic!("{range}: seeds {:?} fail, the first with: {why}", failures.keys());
    }
    println!("{test}: {started} seeds from {first} pass in {:.0?}: {total:?}", start.elapsed());
    (started >= default).then_some((started, total))
}

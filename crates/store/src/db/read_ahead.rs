//! Requests the long values that a scan is about to read.
//!
//! The values of neighbouring keys are scattered over the file. Page faults would read them one at a
//! time, and each with the device's whole readahead window.

use super::page::{Cell, OverflowRun};
use super::tree::{PageSource, value_run};
use crate::disk::page_cache::{DEPTH, Extent};

/// The most bytes that are requested beyond the current value. The scan may end before them.
const BYTES_MAX: usize = 1 << 20;

impl From<&OverflowRun> for Extent {
    fn from(run: &OverflowRun) -> Self {
        Self { page: run.page, len: run.len }
    }
}

/// If `run` is not cached, requests it together with the values of the `following` cells.
pub(super) fn request_values<'a>(
    source: &impl PageSource,
    run: &OverflowRun,
    following: impl Iterator<Item = Cell<'a>>,
) {
    let Some(cache) = source.cache_of(run.page) else { return };
    if !cache.sample_lookup() || cache.has(run.into()) {
        return;
    }
    let mut bytes = 0;
    let runs = following.filter_map(|cell| value_run(&cell));
    let runs = runs.filter(|run| source.cache_of(run.page).is_some()).take_while(|run| {
        bytes += run.len;
        bytes <= BYTES_MAX
    });
    let all = [*run].into_iter().chain(runs).take(DEPTH);
    cache.request(&mut all.map(|run| Extent::from(&run)).collect::<Vec<_>>());
}

//! Uploads the applied log.

use std::time::Instant;

use super::{Job, Phase, Shared};
use crate::bucket::runtime;
use crate::error::Error;
use crate::layout::{OBJECT_BYTES, Segment};

pub(super) fn run(shared: &Shared) {
    let (mut is_running, mut began) = (true, Instant::now());
    while is_running {
        let rest = shared.settings.interval.saturating_sub(began.elapsed());
        is_running = runtime().block_on(shared.pause(rest));
        began = Instant::now();
        shared.record(Job::Log, upload_applied(shared, began));
    }
    shared.phase.send_replace(Phase::Stopped);
}

fn upload_applied(shared: &Shared, now: Instant) -> Result<(), Error> {
    let applied = shared.applied();
    let unfinished = || shared.state().position.filter(|position| *position < applied);
    while shared.leadership().is_some()
        && let Some(position) = unfinished()
    {
        let frames = shared.node.archive_log().read(position + 1, applied, OBJECT_BYTES);
        let Some(stem) = Segment::stem(&frames) else {
            // The other thread notices the gap and takes a full backup.
            telemetry::log!(
                WARN,
                after = position,
                "log was dropped before its upload; the archive has a gap until the next full backup"
            );
            shared.advance(applied);
            break;
        };
        let (name, bytes) = shared.upload(&stem, frames)?;
        let segment = Segment::parse(&name, bytes).expect("the name was just formatted");
        let last = segment.last;
        let mut state = shared.state();
        state.unlisted.push(segment.clone());
        state.inventory.segments.insert(segment);
        drop(state);
        shared.advance(last);
    }
    let mut state = shared.state();
    if state.restorable() >= Some(applied) {
        state.current_at = Some(now);
    }
    Ok(())
}

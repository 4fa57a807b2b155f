//! Decides when an HTTP/2 connection costs too much and must be closed: its buffers exceed its
//! caller's memory, its blocked socket holds up other watches, or its client resets streams rapidly.

use std::sync::atomic::Ordering;
use std::task::{Context, Waker};
use std::time::Duration;

use bytes::Bytes;
use h2::server::SendResponse;

use super::stall::StallTimer;
use super::streams::Streams;
use super::table::Connection;

/// The buffers that `h2` always has.
const BUFFER_MIN: u64 = 16 << 10;
/// Further buffers are charged in steps of this size.
const BUFFER_STEP: u64 = 32 << 10;

pub(super) struct ConnectionGuard<'a> {
    connection: &'a Connection,
    streams: &'a Streams,
    /// The current charge for buffers.
    charged: u64,
    stall: StallTimer,
    /// The bytes that the socket had taken at the last check for congestion.
    written: u64,
    resets_in_a_row: u32,
    resets_max: u32,
}

impl<'a> ConnectionGuard<'a> {
    pub(super) fn new(connection: &'a Connection, streams: &'a Streams, resets_max: u32) -> Self {
        connection.force_buffers(BUFFER_MIN);
        Self {
            connection,
            streams,
            charged: BUFFER_MIN,
            stall: StallTimer::start(Duration::MAX, true),
            written: 0,
            resets_in_a_row: 0,
            resets_max,
        }
    }

    /// Updates the charge for the buffers, whose DATA frames cannot take more than `unread_max`.
    /// `false`: it does not fit.
    #[inline]
    pub(super) fn charge_buffers(&mut self, unread_max: u64) -> bool {
        let bytes = self.streams.buffered.bytes(unread_max);
        let bytes = BUFFER_MIN + bytes / BUFFER_STEP * BUFFER_STEP;
        if bytes == self.charged {
            return true;
        }
        self.charged = bytes;
        self.connection.resize_buffers(bytes)
    }

    /// Whether events wait for a blocked socket while the caller's other watches are paused.
    /// Resetting their streams would not free them. Wakes the task for the next check.
    #[inline]
    pub(super) fn blocks_watches(&mut self, context: &mut Context<'_>) -> bool {
        let Self { connection, streams, stall, written, .. } = self;
        let buffered = &streams.buffered;
        let is_congested = || {
            let written_before = std::mem::replace(written, buffered.written());
            *written == written_before
                && streams.has_events.load(Ordering::Relaxed)
                && connection.adds_to_congestion()
        };
        let blocks =
            buffered.is_blocked() && stall.poll_expired(context, None, is_congested).is_ready();
        if blocks {
            telemetry::metrics::install().evicted_connections.increment(1);
        }
        blocks
    }

    /// Counts a new stream if it is already reset, and returns whether too many in a row were.
    #[inline]
    pub(super) fn exceeds_resets(&mut self, respond: &mut SendResponse<Bytes>) -> bool {
        // `h2` limits rapid resets itself, but only within one round of reads.
        if !self.streams.buffered.is_round_over() {
            return false;
        }
        let is_reset = respond.poll_reset(&mut Context::from_waker(Waker::noop())).is_ready();
        self.resets_in_a_row = if is_reset { self.resets_in_a_row + 1 } else { 0 };
        self.resets_in_a_row > self.resets_max
    }
}

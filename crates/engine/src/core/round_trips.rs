//! Measures the time from a heartbeat to its reply, for each follower.
//!
//! Several heartbeats can be in flight to a distant follower. One at a time is timed, and its read
//! round identifies the reply.

use raft::types::Term;

/// A read round, which the leader numbers within its term.
type Round = (Term, u64);

/// Round trips that are equal in this unit count as equally short.
const DISTANCE_UNIT_US: u64 = 5000;

#[derive(Debug, Default)]
pub(super) struct RoundTrips {
    newest: Option<Round>,
    /// The timed heartbeat, and when it was sent.
    timed: Option<(Round, u64)>,
    /// It falls at once but rises by one at a time, so a short pause of the follower barely shows.
    distance: Option<u64>,
}

impl RoundTrips {
    pub(super) fn sent(&mut self, round: Round, now_us: u64) {
        if self.newest.replace(round) != Some(round) {
            self.timed.get_or_insert((round, now_us));
        }
    }

    /// Returns the round trip in microseconds and the follower's distance, if this is the reply to
    /// the timed heartbeat.
    pub(super) fn replied(&mut self, round: Round, now_us: u64) -> Option<(u64, u64)> {
        let (timed, sent_us) = self.timed.take_if(|(timed, _)| *timed <= round)?;
        if timed != round {
            return None;
        }
        let took_us = now_us.saturating_sub(sent_us);
        let most = self.distance.map_or(u64::MAX, |distance| distance + 1);
        Some((took_us, *self.distance.insert(most.min(took_us / DISTANCE_UNIT_US))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_reply_to_the_timed_heartbeat_counts() {
        let mut trips = RoundTrips::default();
        let round = |seq| (Term(1), seq);
        trips.sent(round(1), 0);
        trips.sent(round(2), 39_000);
        assert_eq!(trips.replied(round(1), 40_000), Some((40_000, 8)));
        trips.sent(round(2), 78_000);
        trips.sent(round(3), 78_000);
        assert_eq!(trips.replied(round(2), 79_000), None);
        trips.sent(round(4), 500_000);
        assert_eq!(trips.replied(round(4), 540_000), None, "the third heartbeat was lost");
        trips.sent(round(5), 600_000);
        assert_eq!(trips.replied(round(5), 900_000), Some((300_000, 9)));
    }
}

//! Whether this node can read and write the witness's store, and when it retries. Credentials may allow
//! one but not the other, so each has its own state.

const FIRST_RETRY_US: u64 = 100_000;
const RETRY_MAX_US: u64 = 1_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Operation {
    Read,
    Write,
}

#[derive(Debug, Default)]
enum State {
    #[default]
    Untried,
    Works,
    /// The last error, and when the first failed request began.
    Fails {
        why: String,
        since_us: u64,
    },
}

#[derive(Debug, Default)]
pub(super) struct Access {
    states: [State; 2],
    pause_us: u64,
    retry_at_us: u64,
}

impl Access {
    pub(super) fn succeeded(&mut self, operation: Operation) {
        self.states[operation as usize] = State::Works;
        if self.error().is_none() {
            self.pause_us = 0;
        }
    }

    pub(super) fn failed(&mut self, operation: Operation, why: String, began_us: u64, now_us: u64) {
        let since_us = self.failing_since_us(operation).unwrap_or(began_us);
        self.states[operation as usize] = State::Fails { why, since_us };
        self.pause_us = (2 * self.pause_us).clamp(FIRST_RETRY_US, RETRY_MAX_US);
        self.retry_at_us = now_us + self.pause_us;
    }

    pub(super) fn may_send(&self, now_us: u64) -> bool {
        now_us >= self.retry_at_us
    }

    pub(super) fn works(&self) -> bool {
        self.states.iter().all(|state| matches!(state, State::Works))
    }

    pub(super) fn failing_since_us(&self, operation: Operation) -> Option<u64> {
        match self.states[operation as usize] {
            State::Fails { since_us, .. } => Some(since_us),
            State::Untried | State::Works => None,
        }
    }

    /// The oldest failure that no success has ended, and when it began.
    pub(super) fn error(&self) -> Option<(&str, u64)> {
        let failures = self.states.iter().filter_map(|state| match state {
            State::Fails { why, since_us } => Some((why.as_str(), *since_us)),
            State::Untried | State::Works => None,
        });
        failures.min_by_key(|(_, since_us)| *since_us)
    }
}

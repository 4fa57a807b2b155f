//! The timing policy: a timer fires only in a test that is about that timer.
//!
//! Nodes get long timeouts, below the test's own settings. A test of a timer says so before it
//! creates its nodes, with [`quick_elections`], [`default_timeouts`] or [`no_pauses`]. That applies
//! to all nodes that its thread creates, and exempts them from random pauses.
#![allow(dead_code, reason = "each test binary uses its own part")]

use std::cell::Cell;
use std::io::Write as _;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use settings::Config;

/// Detects hangs. No test relies on anything being faster than this.
pub(crate) const DEADLINE: Duration = Duration::from_secs(60);

/// A setting's name, its value in seconds, and its field.
type Timeout = (&'static str, u64, fn(&mut Config) -> &mut Duration);

const ELECTION_TIMEOUT: &str = "raft.election_timeout";
const LONG_TIMEOUTS: [Timeout; 7] = [
    (ELECTION_TIMEOUT, 10, |it| &mut it.raft.election_timeout),
    ("limits.request_timeout", 30, |it| &mut it.limits.request_timeout),
    ("http.header_timeout", 300, |it| &mut it.http.header_timeout),
    ("http.body_timeout", 300, |it| &mut it.http.body_timeout),
    ("http.write_timeout", 300, |it| &mut it.http.write_timeout),
    ("watch.patience", 300, |it| &mut it.watch.patience),
    ("log.slow_request", 300, |it| &mut it.log.slow_request),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Timing {
    Long,
    NoPauses,
    QuickElections,
    Defaults,
}

thread_local! {
    static TIMING: Cell<Timing> = const { Cell::new(Timing::Long) };
}

/// For a test that sets a short timeout or lifetime itself, or depends on a fixed one.
pub(crate) fn no_pauses() {
    TIMING.set(TIMING.get().max(Timing::NoPauses));
}

/// For a test that waits for the election timeout, for example because it freezes the leader or
/// takes away its quorum. Leases also begin to expire only that long after an election. A killed
/// leader is replaced without that timeout.
pub(crate) fn quick_elections() {
    TIMING.set(TIMING.get().max(Timing::QuickElections));
}

/// For a test of how the product behaves with all of its default timeouts.
pub(crate) fn default_timeouts() {
    TIMING.set(Timing::Defaults);
}

/// Gives a member of a cluster that runs in this process the test's timeouts.
pub(crate) fn apply_timeouts(config: &mut Config) {
    Timing::of_this_test().apply(config);
}

impl Timing {
    pub(super) fn of_this_test() -> Self {
        TIMING.get()
    }

    /// The timeouts for a cluster of one. Nobody can depose its leader, and a long election timeout
    /// would delay the expiry of its first leases.
    pub(super) fn for_single_node(self) -> Self {
        self.max(Self::QuickElections)
    }

    fn timeouts(self) -> impl Iterator<Item = &'static Timeout> {
        LONG_TIMEOUTS.iter().filter(move |(name, ..)| match self {
            Self::Long | Self::NoPauses => true,
            Self::QuickElections => *name != ELECTION_TIMEOUT,
            Self::Defaults => false,
        })
    }

    /// Lengthens the timeouts that the test has not changed.
    pub(super) fn apply(self, config: &mut Config) {
        let mut defaults = Config::default();
        for (_, seconds, field) in self.timeouts() {
            if field(config) == field(&mut defaults) {
                *field(config) = Duration::from_secs(*seconds);
            }
        }
    }

    /// Writes the timeouts to a config file, which other tests may be reading.
    pub(super) fn config_file(self) -> PathBuf {
        let dir = Path::new(env!("CARGO_TARGET_TMPDIR"));
        let mut file = tempfile::NamedTempFile::new_in(dir).expect("a file");
        for (name, seconds, _) in self.timeouts() {
            writeln!(file, "{name} = '{seconds}s'").expect("a file");
        }
        let path = dir.join(format!("timing-{self:?}.toml"));
        file.persist(&path).expect("a file");
        path
    }
}

/// Runs a scenario that must do something before a lifetime ends. If the machine was too slow for
/// that, the scenario returns `None`, and starts again with twice the lifetime.
pub(crate) fn repeat_if_too_slow<T>(
    lifetime: Duration,
    scenario: impl FnMut(Duration) -> Option<T>,
) -> T {
    let lifetimes = std::iter::successors(Some(lifetime), |it| Some(*it * 2));
    let result = lifetimes.take_while(|it| *it < DEADLINE).find_map(scenario);
    result.expect("the scenario missed its precondition with every lifetime")
}

/// Runs steps whose outcome is defined only if they finish within `limit`. Returns `None` if they
/// took longer, whatever their outcome.
pub(crate) fn if_within<T>(limit: Duration, steps: impl FnOnce() -> T) -> Option<T> {
    let start = Instant::now();
    let outcome = catch_unwind(AssertUnwindSafe(steps));
    (start.elapsed() < limit).then(|| outcome.unwrap_or_else(|panic| resume_unwind(panic)))
}

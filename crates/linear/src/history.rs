//! The recorded operations of the clients.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Mutex, PoisonError};

use crate::minimize::minimize;
use crate::search::{Judgement, judge};
use crate::verdict::{Verdict, Violation};

/// The bytes of a key or a value.
pub type Bytes = Vec<u8>;

/// The condition of a write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Expect {
    /// `If-None-Match: *`: the key does not exist.
    Absent,
    /// `If-Match: *`: the key exists.
    Present,
    /// `If-Match` with the `ETag` that this value had.
    Value(Bytes),
}

/// The request of a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    Get,
    Put { value: Bytes, expect: Option<Expect> },
    Delete { expect: Option<Expect> },
}

impl Action {
    /// A write without a condition.
    pub fn put(value: impl Into<Bytes>) -> Self {
        Self::Put { value: value.into(), expect: None }
    }

    /// A write with a condition.
    pub fn put_if(value: impl Into<Bytes>, expect: Expect) -> Self {
        Self::Put { value: value.into(), expect: Some(expect) }
    }

    /// A delete without a condition.
    pub fn delete() -> Self {
        Self::Delete { expect: None }
    }
}

/// The response to a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The result of a read.
    Read {
        /// The value; `None`: the key does not exist.
        value: Option<Bytes>,
        /// The revision that wrote the value, if the response has it.
        revision: Option<u64>,
    },
    /// The write took effect.
    Done {
        /// Its revision, if the response has it.
        revision: Option<u64>,
        /// Did the key exist before (200 or 201, `deleted` 1 or 0)? `None` if the response does not
        /// say so.
        existed: Option<bool>,
    },
    /// The condition did not hold (412).
    Mismatch,
    /// The operation certainly did not take effect.
    Failed,
    /// The operation may have taken effect, or may do so at any later time. This includes
    /// operations without a response.
    Unknown,
}

impl Outcome {
    /// A read whose response has no revision.
    pub fn read(value: Option<&[u8]>) -> Self {
        Self::Read { value: value.map(<[u8]>::to_vec), revision: None }
    }

    /// A successful write whose response has no details.
    pub fn done() -> Self {
        Self::Done { revision: None, existed: None }
    }
}

/// A request with its response.
#[derive(Clone, Debug)]
pub struct Operation {
    /// The client. Only the report uses it.
    pub client: u64,
    pub action: Action,
    pub outcome: Outcome,
    /// A time before the request was sent.
    pub called: u64,
    /// A time after the response was received; `u64::MAX` if there is none.
    pub returned: u64,
}

/// Identifies an operation in progress.
#[derive(Clone, Copy, Debug)]
pub struct OpId {
    key: usize,
    op: usize,
}

/// All operations of the clients in one run.
///
/// The times may be virtual, or come from a [`Recorder`]. At equal times, calls are sorted before
/// returns. So the checker reports nothing that depends on the resolution of the clock.
#[derive(Clone, Debug, Default)]
pub struct History {
    index: HashMap<Bytes, usize>,
    keys: Vec<(Bytes, Vec<Operation>)>,
}

impl History {
    /// Records that `client` is about to send a request.
    pub fn begin(&mut self, client: u64, key: impl AsRef<[u8]>, action: Action, now: u64) -> OpId {
        let name = key.as_ref();
        let key = self.index.get(name).copied().unwrap_or_else(|| {
            self.index.insert(name.to_vec(), self.keys.len());
            self.keys.push((name.to_vec(), Vec::new()));
            self.keys.len() - 1
        });
        let ops = &mut self.keys[key].1;
        let outcome = Outcome::Unknown;
        ops.push(Operation { client, action, outcome, called: now, returned: u64::MAX });
        OpId { key, op: ops.len() - 1 }
    }

    /// Records the response. An operation without one has an unknown outcome.
    pub fn end(&mut self, id: OpId, outcome: Outcome, now: u64) {
        let op = &mut self.keys[id.key].1[id.op];
        assert!(op.called <= now, "an answer does not precede its request");
        assert!(op.returned == u64::MAX, "an operation ends once");
        op.returned = now;
        op.outcome = outcome;
    }

    /// Records a complete operation.
    pub fn push(
        &mut self,
        (called, returned): (u64, u64),
        key: impl AsRef<[u8]>,
        action: Action,
        outcome: Outcome,
    ) {
        let id = self.begin(0, key, action, called);
        self.end(id, outcome, returned);
    }

    /// Adds an operation that was recorded elsewhere.
    pub(crate) fn take(&mut self, key: &[u8], op: Operation) {
        let id = self.begin(op.client, key, op.action.clone(), op.called);
        self.keys[id.key].1[id.op] = op;
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// The number of operations.
    pub fn len(&self) -> usize {
        self.keys.iter().map(|(_, ops)| ops.len()).sum()
    }

    /// The number of operations with an unknown outcome.
    pub fn unknown(&self) -> usize {
        let all = self.keys.iter().flat_map(|(_, ops)| ops);
        all.filter(|op| op.outcome == Outcome::Unknown).count()
    }

    /// Each key with its operations, in the order in which they were recorded.
    pub fn keys(&self) -> impl Iterator<Item = (&[u8], &[Operation])> {
        self.keys.iter().map(|(key, ops)| (key.as_slice(), ops.as_slice()))
    }

    /// Checks the history, with [`STEPS`] steps for each key.
    pub fn check(&self) -> Verdict {
        self.check_within(STEPS)
    }

    /// Checks the history, with at most `steps` steps for each key.
    pub fn check_within(&self, steps: u64) -> Verdict {
        let mut verdict = Verdict { keys: self.keys.len(), ops: self.len(), ..Verdict::default() };
        for (key, ops) in &self.keys {
            match judge(ops, steps) {
                Judgement::Ok => {}
                Judgement::Undecided(why) => verdict.undecided.push((key.clone(), why)),
                Judgement::Violation { at, why } => {
                    let window = minimize(ops, at, steps);
                    verdict.violations.push(Violation { key: key.clone(), why, window });
                }
            }
        }
        verdict
    }
}

/// The default number of steps for each key. They take about a second in an unoptimised build.
pub const STEPS: u64 = 2_000_000;

/// Records operations from several threads. Its clock is a counter.
///
/// The counter is incremented under a lock. So a return gets a lower time than each call that
/// follows it in real time. Linearizability requires nothing more of a clock.
#[derive(Debug, Default)]
pub struct Recorder {
    inner: Mutex<(u64, History)>,
}

impl Recorder {
    /// Records a request. Call this before sending it.
    pub fn begin(&self, client: u64, key: impl AsRef<[u8]>, action: Action) -> OpId {
        let mut inner = self.inner.lock().unwrap_or_else(PoisonError::into_inner);
        inner.0 += 1;
        let now = inner.0;
        inner.1.begin(client, key, action, now)
    }

    /// Records a response. Call this after receiving it.
    pub fn end(&self, id: OpId, outcome: Outcome) {
        let mut inner = self.inner.lock().unwrap_or_else(PoisonError::into_inner);
        inner.0 += 1;
        let now = inner.0;
        inner.1.end(id, outcome, now);
    }

    /// The history so far.
    pub fn history(&self) -> History {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner).1.clone()
    }
}

/// Counts the outcomes by name, for the summary that a test prints.
pub fn tally(history: &History) -> BTreeMap<&'static str, usize> {
    let mut counts = BTreeMap::new();
    for op in history.keys.iter().flat_map(|(_, ops)| ops) {
        let name = match op.outcome {
            Outcome::Read { .. } => "reads",
            Outcome::Done { .. } => "writes",
            Outcome::Mismatch => "refused conditions",
            Outcome::Failed => "failed",
            Outcome::Unknown => "unknown",
        };
        *counts.entry(name).or_default() += 1;
    }
    counts
}

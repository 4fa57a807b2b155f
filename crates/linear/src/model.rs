//! Converts the operations of a key for the search: to effects on the state, and to a sequence of
//! calls and returns.

use std::collections::HashMap;

use crate::history::{Action, Expect, Operation, Outcome};
use crate::search::Judgement;
use crate::verdict::format_bytes;

/// The number of a value. The first two numbers are [`ABSENT`] and [`UNSEEN`].
pub(crate) type Value = u32;
/// The key does not exist.
pub(crate) const ABSENT: Value = 0;
/// Any value that no client read or named in a condition.
const UNSEEN: Value = 1;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Guard {
    None,
    Absent,
    Present,
    Is(Value),
}

impl Guard {
    pub(crate) fn holds(self, state: Value) -> bool {
        match self {
            Self::None => true,
            Self::Absent => state == ABSENT,
            Self::Present => state != ABSENT,
            Self::Is(value) => state == value,
        }
    }
}

/// The effect of an operation on the state.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Effect {
    /// Changes nothing. The state must be this value.
    Sees(Value),
    /// Changes nothing. The guard must not hold.
    Refused(Guard),
    /// Sets the state to this value.
    Writes { value: Value, guard: Guard, existed: Option<bool>, revision: Option<u64> },
}

impl Effect {
    pub(crate) fn is_write(self) -> bool {
        matches!(self, Self::Writes { .. })
    }
}

/// A write with an unknown outcome. Writes of the same class have the same effect, so they are only
/// counted.
pub(crate) type Class = (Value, Guard);

/// The operations of a key, prepared for the search.
#[derive(Debug, Default)]
pub(crate) struct Model {
    /// The effect of each operation that certainly took effect.
    pub(crate) effects: Vec<Option<Effect>>,
    /// The classes of the operations that may have taken effect, with their numbers.
    pub(crate) classes: HashMap<Class, usize>,
    /// The time and the event. At equal times, calls come before returns.
    pub(crate) events: Vec<(u64, Event)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Event {
    /// From now on, one more write of this class may take effect.
    Offer(usize),
    /// The operation was called.
    Call(usize),
    /// The operation returned.
    Return(usize),
}

/// The operations that wrote or read a value.
#[derive(Clone, Debug, Default)]
struct Trace {
    writers: usize,
    first_seen: Option<u64>,
    named: bool,
    revision: Option<u64>,
}

/// First pass: finds out for each value how often it was written, when it was first read, and its
/// revision.
fn trace(ops: &[Operation]) -> Result<HashMap<&[u8], Trace>, Judgement> {
    let mut traces: HashMap<&[u8], Trace> = HashMap::new();
    for op in ops {
        let (written, expect) = match &op.action {
            Action::Get => (None, &None),
            Action::Put { value, expect } => (Some(value), expect),
            Action::Delete { expect } => (None, expect),
        };
        if let (Some(value), false) = (written, op.outcome == Outcome::Failed) {
            traces.entry(value).or_default().writers += 1;
        }
        let done = matches!(op.outcome, Outcome::Done { .. });
        if let Some(Expect::Value(value)) = expect {
            let trace = traces.entry(value).or_default();
            trace.named = true;
            if done {
                see(trace, op.returned);
            }
        }
        if let Outcome::Read { value: Some(value), .. } = &op.outcome {
            see(traces.entry(value).or_default(), op.returned);
        }
        let (value, revision) = match (&op.outcome, written) {
            (Outcome::Read { value: Some(value), revision: Some(revision) }, _)
            | (Outcome::Done { revision: Some(revision), .. }, Some(value)) => (value, *revision),
            _ => continue,
        };
        let trace = traces.entry(value).or_default();
        match trace.revision {
            // If several operations wrote the same value, it may have several revisions.
            Some(before) if before != revision && trace.writers <= 1 => {
                let text = format_bytes(value);
                let why = format!("{text} has revision {before} here and {revision} there");
                return Err(Judgement::Violation { at: op.returned, why });
            }
            _ => trace.revision = Some(revision),
        }
    }
    Ok(traces)
}

fn see(trace: &mut Trace, at: u64) {
    trace.first_seen = Some(trace.first_seen.map_or(at, |first| first.min(at)));
}

/// Second pass: determines the effects and the events.
pub(crate) fn model(ops: &[Operation]) -> Result<Model, Judgement> {
    let traces = trace(ops)?;
    let mut numbers: HashMap<&[u8], Value> = HashMap::new();
    let mut number = |value: &'_ [u8]| -> Value {
        let Some((&value, trace)) = traces.get_key_value(value) else { return UNSEEN };
        if trace.first_seen.is_none() && !trace.named {
            return UNSEEN;
        }
        let next = Value::try_from(numbers.len() + 2).expect("fewer values than operations");
        *numbers.entry(value).or_insert(next)
    };
    let mut model = Model::default();
    for (at, op) in ops.iter().enumerate() {
        let (target, expect) = match &op.action {
            Action::Get => (None, &None),
            Action::Put { value, expect } => (Some(number(value)), expect),
            Action::Delete { expect } => (Some(ABSENT), expect),
        };
        let guard = match expect {
            None => Guard::None,
            Some(Expect::Absent) => Guard::Absent,
            Some(Expect::Present) => Guard::Present,
            Some(Expect::Value(value)) => Guard::Is(number(value)),
        };
        let (mut returned, mut effect) = (op.returned, None);
        match (&op.outcome, target) {
            (Outcome::Failed, _) | (Outcome::Unknown, None) => {}
            (Outcome::Read { value, .. }, None) => {
                effect = Some(Effect::Sees(value.as_deref().map_or(ABSENT, &mut number)));
            }
            (Outcome::Mismatch, Some(_)) => effect = Some(Effect::Refused(guard)),
            // Deleting a missing key equals reading it, even though it has an entry in the log.
            (Outcome::Done { existed: Some(false), .. }, Some(ABSENT)) => {
                effect = Some(Effect::Sees(ABSENT));
            }
            (Outcome::Done { revision, existed }, Some(value)) => {
                let (revision, existed) = (*revision, *existed);
                effect = Some(Effect::Writes { value, guard, existed, revision });
            }
            (Outcome::Unknown, Some(value)) => match seen(op, &traces) {
                Some((by, revision)) => {
                    returned = by.max(op.called);
                    effect = Some(Effect::Writes { value, guard, existed: None, revision });
                }
                None => {
                    let next = model.classes.len();
                    let class = *model.classes.entry((value, guard)).or_insert(next);
                    model.events.push((op.called, Event::Offer(class)));
                }
            },
            (Outcome::Read { .. }, Some(_)) | (Outcome::Done { .. } | Outcome::Mismatch, None) => {
                panic!("an answer that does not fit its question: {op}")
            }
        }
        if effect.is_some() {
            model.events.push((op.called, Event::Call(at)));
            model.events.push((returned, Event::Return(at)));
        }
        model.effects.push(effect);
    }
    model.events.sort_unstable();
    Ok(model)
}

/// A write with an unknown outcome must have taken effect if its value was read and no other
/// operation wrote that value. Returns the time of the first read, and the revision.
fn seen(op: &Operation, traces: &HashMap<&[u8], Trace>) -> Option<(u64, Option<u64>)> {
    let Action::Put { value, .. } = &op.action else { return None };
    let trace = traces.get(value.as_slice())?;
    (trace.writers == 1).then_some((trace.first_seen?, trace.revision))
}

//! A linearizability checker (Herlihy and Wing). It decides whether one register per key can
//! explain what the clients observed.
//!
//! Keys are independent, so each one is checked alone. The checker goes through its calls and
//! returns in order of time. It keeps every *configuration* that the store may be in: the current
//! value, and which of the open operations have already taken effect. When an operation returns, it
//! must have taken effect in each remaining configuration. If it has not yet, it does so now,
//! possibly after other open operations (Lowe's just-in-time linearization). If no configuration
//! remains, the history is not linearizable.
//!
//! Five rules keep the number of configurations small:
//!
//! * A configuration contains only open operations, so its size is limited by the number of
//!   clients.
//! * An open read takes effect as soon as possible. It changes nothing, so there is no reason to
//!   wait.
//! * Writes with a revision take effect in the order of their revisions.
//! * If a write has an unknown outcome but a client read its value, it took effect before that read
//!   returned.
//! * Other writes with an unknown outcome are interchangeable if they do the same. So they are
//!   counted and not listed. If two configurations differ only in these counts, the one with the
//!   lower counts is enough.
//!
//! A number of steps limits the work, not a clock, so the result is reproducible. If the steps are
//! used up, the key is *undecided*, and [`Verdict::is_ok`] returns false.
//!
//! The values of a key should be unique. Only then does a read identify the write that it observed.
//! Express `If-Match: "<revision>"` as [`Expect::Value`] with the value that had the revision.
//!
//! Operations on several keys at once are not supported.
//!
//! The simulator, the tests with real nodes and `mmapctl torture` use this checker. Its own tests
//! are in `crates/linear/tests/history.rs`.

#![forbid(unsafe_code)]

mod history;
mod lines;
mod minimize;
mod model;
mod search;
mod verdict;

pub use history::{
    Action, Bytes, Expect, History, OpId, Operation, Outcome, Recorder, STEPS, tally,
};
pub use lines::{read_lines, write_line};
pub use verdict::{Verdict, Violation};

//! Logging: the trace that a line belongs to, across all nodes ([`Trace`]), the filter that decides
//! which lines are written ([`Filter`], [`Switch`]), the writer that never blocks ([`stderr()`]), and
//! the audit log ([`Audit`]).
//!
//! `cli` installs the subscriber that writes the lines, and opens the audit log. A process without
//! them has no logs, and they cost it nothing.

mod audit;
mod filter;
mod queue;
mod repeated;
mod stderr;
mod switch;
#[doc(hidden)]
pub mod target;
mod trace;

pub use audit::{Audit, Line};
pub use filter::{Filter, FilterError};
pub use stderr::{Stderr, finish, stderr};
pub use switch::{ChangeId, Now, Switch};
pub use trace::{REQUEST_ID, TRACEPARENT, TRACESTATE, Trace};

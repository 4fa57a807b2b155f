//! Logging: the trace that a line belongs to, across all nodes ([`Trace`]), the filter that decides
//! which lines are written ([`Filter`], [`Switch`]), the writer that never blocks ([`stderr()`]), and
//! the audit log ([`Audit`]).
//!
//! `cli` calls [`subscribe`], and opens the audit log. A process without
//! them has no logs, and they cost it nothing.

mod audit;
mod filter;
mod queue;
mod repeated;
mod stderr;
mod subscriber;
mod switch;
#[doc(hidden)]
pub mod target;
mod trace;

pub use audit::{Audit, Line};
pub use filter::{Filter, FilterError};
pub use stderr::{Stderr, finish, stderr};
pub use subscriber::subscribe;
pub use switch::{ChangeId, Now, Switch};
pub use trace::{REQUEST_ID, TRACEPARENT, TRACESTATE, Trace};

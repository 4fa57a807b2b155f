//! The witness: the third voter of two nodes, stored as a sequence of immutable records in their archive.
//!
//! The newest record is the witness's state. Appending a record is atomic, so the witness behaves like
//! a Raft follower that stores only its term and its last entry. `core/witness` decides what to append.
//!
//! | file | answers |
//! |---|---|
//! | `record` | what does a record contain, and what is its name? |
//! | `requests` | how is the newest record read, and the next one appended? |
//! | `prune` | which records are deleted? |

mod prune;
mod record;
mod requests;

pub use prune::{KEPT_RECORDS, prune};
pub use record::{DIRECTORY, DecodeError, Holder, Last, Name, NamedProcess, Record, Segment};
pub use requests::{Done, Job, Loss, READ_VALIDITY, Store, revoke};
pub(crate) use requests::{Outcome, Request};

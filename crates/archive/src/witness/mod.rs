//! The witness's records in a cluster's archive. The protocol is in `engine::witness`.

mod branches;
mod records;
mod store;

pub(crate) use records::{Recorded, records_in};
pub(crate) use store::{WitnessStore, runtime};

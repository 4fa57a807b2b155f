//! The witness's records in a cluster's archive. The protocol is in `engine::witness`.

mod branches;
mod store;

pub(crate) use branches::{Survivor, Upload, choose};
pub(crate) use store::{WitnessStore, runtime};

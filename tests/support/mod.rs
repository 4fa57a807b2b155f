//! What the test programs share that talk to real processes. Each uses a part of it.

pub(crate) mod client;
pub(crate) mod etcd;
pub(crate) mod http;
pub(crate) mod jwt;
mod pauses;
pub(crate) mod process;
pub(crate) mod programs;
pub(crate) mod proxy;
pub(crate) mod released;
pub(crate) mod timing;

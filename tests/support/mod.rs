//! What the test programs share that talk to real processes. Each uses a part of it.

pub(crate) mod etcd;
pub(crate) mod http;
pub(crate) mod jwt;
pub(crate) mod process;

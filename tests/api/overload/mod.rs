//! One node's limits on connections, memory, time and quotas.

mod abuse;
mod answers;
mod long_reads;
mod pieces;
pub(crate) mod quotas;
mod waiting;

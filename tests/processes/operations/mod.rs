//! What an operator reads and provides: messages, the cluster overview and input files.

mod overview;
mod remedies;
pub(crate) mod saved_files;
mod stderr;

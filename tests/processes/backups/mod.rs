//! Full and continuous backups, and restores from them.

pub(crate) mod continuous;
mod full;
mod lineage;
pub(crate) mod restore;
mod status;

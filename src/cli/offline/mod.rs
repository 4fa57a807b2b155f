//! The commands that work on a stopped node's files or on backups, and what they share.

pub(super) mod archive_reader;
pub(super) mod backup;
pub(super) mod check;
pub(super) mod dump;
pub(super) mod etcdutl;
pub(super) mod export;
pub(super) mod import;
pub(super) mod node_files;
pub(super) mod restore;
mod restore_etcd;
pub(super) mod rollback;
pub(super) mod verify;

//! The credential files of a node whose certificates the cluster manages, and their renewal.

pub(super) mod agent;
pub(crate) mod files;
pub(crate) mod integrity;
pub(crate) mod journal;
pub(crate) mod newer_members;
pub(crate) mod successor;

use crate::exit::{Exit, Fatal};
use credentials::pki::PkiError;
use service::ApiError;

/// The config file that `init` and `join` write into a node's directory.
pub(crate) const CONFIG_FILE: &str = "mmapd.toml";

impl From<PkiError> for Fatal {
    fn from(error: PkiError) -> Self {
        Self::failure(error.to_string())
    }
}

pub(crate) fn conflict(message: impl Into<String>) -> Fatal {
    Fatal { exit: Exit::Config, message: message.into() }
}

pub(crate) fn failure(error: ApiError) -> Fatal {
    Fatal::failure(error.detail())
}

pub(crate) fn block_on<T>(work: impl Future<Output = Result<T, Fatal>>) -> Result<T, Fatal> {
    let runtime = tokio::runtime::Runtime::new();
    runtime
        .map_err(|error| Fatal::failure(format!("cannot start threads: {error}")))?
        .block_on(work)
}

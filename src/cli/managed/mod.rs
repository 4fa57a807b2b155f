//! Nodes whose certificates the cluster manages: `mmapd init`, `mmapd join`, `mmapd move`, and renewal.
//! `mmapd recover` is built from the same parts, and also serves hand-configured nodes.

mod agent;
mod extra_hosts;
mod files;
mod first_member;
mod init;
mod instructions;
mod integrity;
mod join;
mod journal;
mod recover;
mod relocate;
mod responder;
mod setup;
mod successor;
mod systemd;

use super::exit::Fatal;
use credentials::pki::PkiError;

pub(super) use agent::maintain;
pub(super) use init::{InitArgs, init};
pub(super) use integrity::{check, load_repaired, verify};
pub(super) use join::{JoinArgs, hoist_join_token, join};
pub(super) use recover::{RecoverArgs, recover};
pub(super) use relocate::{MoveArgs, relocate};
pub(super) use successor::refuse_succeeded;

impl From<PkiError> for Fatal {
    fn from(error: PkiError) -> Self {
        Self::failure(error.to_string())
    }
}

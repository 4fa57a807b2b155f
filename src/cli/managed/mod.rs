//! Nodes whose certificates the cluster manages: `mmapd init`, `mmapd join` and `mmapd move`.
//! `mmapd recover` is built from the same parts, and also serves hand-configured nodes.

mod extra_hosts;
mod first_member;
mod init;
mod instructions;
mod join;
mod recover;
mod relocate;
mod responder;
mod setup;
mod systemd;

pub(super) use init::{InitArgs, init};
pub(super) use join::{JoinArgs, hoist_join_token, join};
pub(super) use recover::{RecoverArgs, recover};
pub(super) use relocate::{MoveArgs, relocate};

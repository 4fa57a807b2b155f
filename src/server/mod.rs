//! The running node: its startup, listeners, reloads, signals and process limits. `serve.rs` is the
//! entry point. Nothing here imports the command line.

mod audit;
pub(crate) mod etcd_member;
pub mod http;
pub(crate) mod managed;
pub(crate) mod memory;
mod notify;
mod old_data;
mod open_files;
pub(crate) mod path_slips;
pub(crate) mod pid_one;
mod platform;
pub(crate) mod preflight;
mod private;
mod relief;
mod reload;
pub(crate) mod serve;
mod startup;
mod trim;
mod workers;

//! The resources of the API. Each has one file or directory with its routes, types and handlers.

mod accounts;
pub(crate) mod admin;
pub(crate) mod backup;
pub(crate) mod batch;
pub(crate) mod bootstrap;
pub(crate) mod cluster;
mod diff;
mod enrollment;
mod events;
pub(crate) mod handover;
mod health;
pub(crate) mod history;
mod increment;
pub(crate) mod keys;
pub(crate) mod leases;
pub(crate) mod legacy;
mod load;
pub(crate) mod locks;
pub(crate) mod log_filter;
pub(crate) mod members;
mod moment;
mod operator;
pub mod ops;
mod pages;
mod quotas;
pub mod raft;
mod redirect;
mod settings;
mod top;
pub(crate) mod txn;
mod upgrade;
mod usage;
pub mod waiting;
pub(crate) mod watch;
mod whoami;
mod witness;
pub(crate) mod write;

use super::declared::Declared;
use super::ui;

/// All routes, in the order of the description.
pub fn all() -> impl Iterator<Item = Declared> {
    let all = [
        keys::routes(),
        increment::routes(),
        history::routes(),
        diff::routes(),
        batch::routes(),
        watch::routes(),
        txn::routes(),
        leases::routes(),
        locks::routes(),
        cluster::routes(),
        health::routes(),
        events::routes(),
        load::routes(),
        top::routes(),
        usage::routes(),
        quotas::routes(),
        settings::routes(),
        bootstrap::routes(),
        members::routes(),
        enrollment::routes(),
        admin::routes(),
        log_filter::routes(),
        backup::routes(),
        whoami::routes(),
        accounts::routes(),
        ops::probes(),
        ops::routes(),
        ui::routes(),
        legacy::routes(),
        raft::routes(),
    ];
    all.into_iter().flatten()
}

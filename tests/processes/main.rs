//! Clusters of real processes: founded, changed, upgraded, loaded, killed and cut off.

#[path = "../support/mod.rs"]
mod support;

mod access;
mod availability;
mod backups;
mod ctl;
mod disks;
mod enrollment;
mod etcd;
mod harness;
mod health;
mod members;
mod operations;
mod outdated;
mod overload;
mod torture;
mod upgrade;
mod watches;

//! Clusters of real processes: founded, changed, upgraded, loaded, killed and cut off.

#[path = "../support/mod.rs"]
mod support;

mod accounts;
mod addresses;
mod archive;
mod backup;
mod batched_reads;
mod certificate_login;
mod client_certificates;
mod clocks;
mod cluster;
mod connections;
mod ctl;
mod ctl_load;
mod database_disk;
mod enrollment;
mod etcd_api;
mod faults;
mod files;
mod founding;
mod full_disk;
mod gate;
mod greedy;
mod hostile;
mod hung_connection;
mod hung_node;
mod load;
mod lost_databases;
mod members;
mod memory;
mod net;
mod outdated;
mod overview;
mod readers;
mod remedies;
mod resuming;
mod routes;
mod skip;
mod snapshots;
mod sse;
mod stderr;
mod torture;
mod unavailable;
mod upgrade;
mod watch;

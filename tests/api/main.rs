//! The service as its users see it: routes, the client, settings and the command line, on one node
//! or through a follower.

#[path = "../support/mod.rs"]
mod support;

mod abuse;
mod accounts;
mod answers;
mod audit;
mod audit_accounts;
mod auth;
mod browse;
mod cli;
mod client;
mod counters;
mod dumps;
mod etcd_access;
mod etcd_calls;
mod etcd_clients;
mod etcd_leases;
mod etcd_streams;
mod forms;
mod guards;
mod http2;
mod isolation;
mod jwt;
mod lists;
mod logins;
mod logs;
mod long_reads;
mod names;
mod one_holder;
mod open_connections;
mod openapi;
mod outcomes;
mod owners;
mod pages;
mod parsing;
mod pieces;
mod preflight;
mod probes;
mod quotas;
mod range_stream;
mod renewals;
mod renewed;
mod revoked;
mod rotation;
mod secrets;
mod slips;
mod standards;
mod stored;
mod tls;
mod tls_validity;
mod transcripts;
mod usage;
mod waiting;

//! The service as its users see it: routes, the client, settings and the command line, on one node
//! or through a follower.

#[path = "../support/mod.rs"]
mod support;

mod access;
mod cli;
mod client;
mod etcd;
mod http;
mod isolation;
mod keys;
mod locks;
mod logs;
mod openapi;
mod overload;
mod tls;
mod transcripts;

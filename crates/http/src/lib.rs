//! What the REST API and etcd's API share: connections, and the layer around every route.
//!
//! This crate knows no route of either API. A request reaches a handler only through the layer,
//! which applies the route's policy, authenticates the caller and admits the request.
//!
//! Every response carries the request id. Responses of the data API also name the node, its term
//! and its revision.

pub mod connection;
pub mod grpc;
mod platform;
pub mod request;
pub mod response;

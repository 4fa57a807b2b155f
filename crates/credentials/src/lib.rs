//! What proves who somebody is: tokens and secrets, with their rights ([`auth`]), and certificates
//! ([`tls`]).

#![forbid(unsafe_code)]

pub mod auth;
pub mod tls;

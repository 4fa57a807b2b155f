//! Authentication and permissions: tokens, users, roles and JWTs.

pub(crate) mod accounts;
pub(crate) mod auth;
mod jwt;
mod logins;
mod open_connections;
mod owners;
pub(crate) mod revoked;
mod rotation;

//! Authentication on clusters: accounts, client certificates and JWTs.

pub(crate) mod accounts;
mod certificate_login;
mod client_certificates;
mod identity;
mod required_auth;

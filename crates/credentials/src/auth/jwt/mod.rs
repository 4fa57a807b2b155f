//! JWTs and their signing keys. Nothing here depends on the accounts.

mod keys;
mod schedule;
mod token;

pub use keys::{PublicKey, has_only_unsupported_keys, parse_keys};
pub use schedule::FetchSchedule;
pub(crate) use token::has_audience;
pub use token::{Jwt, JwtError, is_jwt, subject};

//! JWTs and their signing keys. Nothing here depends on the accounts.

mod keys;
mod schedule;
mod token;

pub use keys::{PublicKey, parse_keys};
pub use schedule::FetchSchedule;
pub use token::{Jwt, JwtError, is_jwt};

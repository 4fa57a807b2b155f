//! JWT login. An [`Issuer`] says whose tokens are trusted, and a [`Binding`] gives roles to the tokens
//! that have certain claims. Both are rows of the accounts, and so are the issuer's public keys.

mod keys;
mod records;
mod schedule;
mod token;
mod verifier;

pub use keys::{PublicKey, parse_keys};
pub use records::{Binding, Issuer, KeySource};
pub use schedule::FetchSchedule;
pub use token::{Jwt, JwtError, is_jwt};
pub use verifier::JwtLogin;
pub(super) use verifier::Verifier;

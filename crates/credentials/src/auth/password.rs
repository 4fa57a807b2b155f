//! Password hashes. Computing one takes tens of milliseconds, so keep it off the request threads.

use std::fmt;
use std::hint::black_box;

use serde::{Deserialize, Serialize};

use super::{AccountError, Hash};

/// etcd's default.
const COST: u32 = 10;
/// bcrypt ignores further bytes.
pub const PASSWORD_MAX: usize = 72;

/// A salted bcrypt hash.
#[derive(Clone, PartialEq, Eq, Deserialize, Serialize)]
pub struct PasswordHash(String);

impl PasswordHash {
    /// A hash from etcd. `None` if it is malformed, or empty as for a user without a password.
    #[must_use]
    pub fn from_bcrypt(hash: &str) -> Option<Self> {
        hash.parse::<bcrypt::HashParts>().is_ok().then(|| Self(hash.into()))
    }

    pub fn new(password: &str) -> Result<Self, AccountError> {
        check_password(password)?;
        let hash = bcrypt::hash(password, COST);
        hash.map(Self)
            .map_err(|error| AccountError::Invalid(format!("cannot hash the password: {error}")))
    }

    /// Takes as long without a hash, so that the time does not reveal which users exist.
    #[must_use]
    pub fn verify(hash: Option<&Self>, password: &str) -> bool {
        let Some(Self(hash)) = hash else {
            drop(black_box(Self::new(password)));
            return false;
        };
        is_valid(password) && bcrypt::verify(password, hash).unwrap_or(false)
    }

    /// Identifies the user until the password changes. The salt makes it unique.
    #[must_use]
    pub fn id(&self) -> Hash {
        Hash::of(self.0.as_bytes())
    }
}

pub(super) fn check_password(password: &str) -> Result<(), AccountError> {
    let why = || format!("a password must have 1 to {PASSWORD_MAX} bytes, and no NUL");
    is_valid(password).then_some(()).ok_or_else(|| AccountError::Invalid(why()))
}

fn is_valid(password: &str) -> bool {
    (1..=PASSWORD_MAX).contains(&password.len()) && !password.contains('\0')
}

impl fmt::Debug for PasswordHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PasswordHash(..)")
    }
}

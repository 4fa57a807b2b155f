//! Replaces a token's secret, and moves its expiry.

use serde::{Deserialize, Serialize};

use super::{Account, AccountError, Hash, new_account_token};

/// The most previous secrets of one token that are valid at the same time.
const PREVIOUS_MAX: usize = 8;

/// A secret that a rotation has replaced.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct PreviousSecret {
    pub(super) sha256: Hash,
    pub(super) expires_ms: u64,
}

impl Account {
    /// Lets a token expire `ttl_ms` from now, or never. No previous secret outlasts it.
    pub fn set_lifetime(&mut self, ttl_ms: Option<u64>, now_ms: u64) {
        self.ttl_ms = ttl_ms;
        self.was_permanent = false;
        self.expires_ms = ttl_ms.map(|ttl_ms| now_ms.saturating_add(ttl_ms));
        self.limit_previous(self.expires_ms.unwrap_or(u64::MAX), now_ms);
    }

    /// Gives a token a new secret and a new lifetime, and returns the secret. All earlier secrets
    /// stay valid for at most `overlap_ms`, so a retry after a lost response locks nobody out.
    pub fn rotate(
        &mut self,
        ttl_ms: Option<u64>,
        overlap_ms: u64,
        now_ms: u64,
    ) -> Result<String, AccountError> {
        let ttl_ms = self.next_lifetime(ttl_ms)?;
        let secret = new_account_token()?;
        let expires_ms = self.expires_ms.unwrap_or(u64::MAX);
        let old = self.sha256.replace(Hash::of(secret.as_bytes()));
        self.previous.extend(old.map(|sha256| PreviousSecret { sha256, expires_ms }));
        self.limit_previous(now_ms.saturating_add(overlap_ms), now_ms);
        self.set_lifetime(ttl_ms, now_ms);
        if self.previous.len() > PREVIOUS_MAX {
            return Err(AccountError::Conflict(format!(
                "the token still has {PREVIOUS_MAX} valid previous secrets; wait until one expires, \
                 or end all of them with an overlap of 0"
            )));
        }
        Ok(secret)
    }

    /// Starts a token's lifetime again, even if it has expired.
    pub fn extend(&mut self, ttl_ms: Option<u64>, now_ms: u64) -> Result<(), AccountError> {
        let ttl_ms = self.next_lifetime(ttl_ms)?;
        if self.expires_ms.is_none() {
            let why = "the token never expires; to give it an expiry, rotate it with a ttl";
            return Err(AccountError::Conflict(why.into()));
        }
        self.set_lifetime(ttl_ms, now_ms);
        Ok(())
    }

    /// When the last previous secret expires, if any is still valid.
    #[must_use]
    pub fn overlap_end(&self, now_ms: u64) -> Option<u64> {
        self.previous.iter().map(|it| it.expires_ms).max().filter(|end| now_ms < *end)
    }

    fn limit_previous(&mut self, end_ms: u64, now_ms: u64) {
        self.previous.retain_mut(|previous| {
            previous.expires_ms = previous.expires_ms.min(end_ms);
            now_ms < previous.expires_ms
        });
    }

    fn next_lifetime(&self, given_ms: Option<u64>) -> Result<Option<u64>, AccountError> {
        let ttl_ms = given_ms.or(self.ttl_ms);
        let why = if self.is_certificate {
            "the token's key and expiry are part of its certificate; create a new token with the \
             same owner"
        } else if ttl_ms.is_none() && self.expires_ms.is_some() && !self.was_permanent {
            "an older release did not record this token's lifetime; give a ttl"
        } else {
            return Ok(ttl_ms);
        };
        Err(AccountError::Conflict(why.into()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rotation_never_prolongs_an_earlier_secret() {
        let sha256 = Some(Hash::of(b"first"));
        let mut token = Account { sha256, expires_ms: Some(100), ..Account::default() };
        assert!(token.rotate(None, 10, 0).is_err(), "its lifetime is unknown");
        let mut rotate = |ttl_ms, overlap_ms, now_ms| {
            token.rotate(ttl_ms, overlap_ms, now_ms).unwrap();
            let previous = token.previous.iter().map(|it| it.expires_ms);
            previous.chain(token.expires_ms).collect::<Vec<_>>()
        };
        assert_eq!(rotate(Some(1000), 500, 10), [100, 1010]);
        assert_eq!(rotate(None, 500, 20), [100, 520, 1020]);
        assert_eq!(rotate(Some(50), 500, 100), [150, 150, 150]);
        assert_eq!(rotate(None, 0, 110), [160]);
    }
}

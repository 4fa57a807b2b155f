//! Decides which issuer a JWT belongs to, if several have its `iss`.
//!
//! It belongs to the oldest issuer that verifies it. If that one has no binding for it, the oldest
//! one that has comes second. So adding an issuer changes the issuer of no accepted token.

use std::collections::BTreeSet;

use serde_json::Value;

use super::jwt::{Jwt, JwtError, has_audience};
use super::{Accounts, Issuer};

/// An issuer with its name.
type Named<'a> = (&'a String, &'a Issuer);

impl Accounts {
    /// The issuer of a token with these claims. `key_of` finds an issuer's key that verifies the token.
    pub(super) fn choose_issuer<'a, K>(
        &'a self,
        claims: &Value,
        key_of: impl Fn(Named<'a>) -> Result<K, JwtError>,
    ) -> Result<(Named<'a>, K), JwtError> {
        let oldest = first_signer(one_per_url(self.claimed_issuers(claims)), &key_of);
        let bound = self.bound_issuers(claims);
        let is_bound = |name: &str| !self.matching_bindings(name, claims).is_empty();
        if bound.is_empty() || oldest.as_ref().is_ok_and(|((name, _), _)| is_bound(name)) {
            return oldest;
        }
        // The error must not tell the sender of a forged token whether it matches a binding.
        first_signer(bound, &key_of).or(oldest)
    }

    /// The issuers whose current keys could make a rejected token valid.
    #[must_use]
    pub fn issuers_to_fetch(&self, jwt: &Jwt, error: JwtError) -> BTreeSet<&String> {
        // An issuer may also replace a key without changing its ID.
        let is_unverified = matches!(error, JwtError::UnknownKey | JwtError::Signature);
        let mut found = Vec::new();
        if is_unverified {
            found.extend(one_per_url(self.claimed_issuers(&jwt.claims)));
        }
        if is_unverified || error == JwtError::NoBinding {
            found.extend(self.bound_issuers(&jwt.claims));
        }
        found.into_iter().filter(|(_, it)| it.source.is_some()).map(|(name, _)| name).collect()
    }

    /// The issuers that a token claims to come from, oldest first: those with its `iss` and its
    /// audience, or all with its `iss` if none has the audience.
    fn claimed_issuers(&self, claims: &Value) -> Vec<Named<'_>> {
        let mut found: Vec<_> =
            self.issuers.iter().filter(|(_, it)| claims["iss"] == it.iss).collect();
        if found.iter().any(|(_, it)| has_audience(claims, &it.audience)) {
            found.retain(|(_, it)| has_audience(claims, &it.audience));
        }
        found.sort_by_key(|(_, it)| it.sequence);
        found
    }

    /// Those of them with a binding for the token. Empty if there is no choice.
    fn bound_issuers(&self, claims: &Value) -> Vec<Named<'_>> {
        let mut found = self.claimed_issuers(claims);
        let has_choice = found.len() > 1;
        found.retain(|(name, _)| has_choice && !self.matching_bindings(name, claims).is_empty());
        one_per_url(found)
    }
}

/// Without this, a newer issuer would take over whenever it fetched a rotated key first.
fn one_per_url(mut issuers: Vec<Named<'_>>) -> Vec<Named<'_>> {
    let mut urls = BTreeSet::new();
    issuers.retain(|&(_, it)| it.source.as_ref().is_none_or(|source| urls.insert(&source.url)));
    issuers
}

fn first_signer<'a, K>(
    issuers: Vec<Named<'a>>,
    key_of: impl Fn(Named<'a>) -> Result<K, JwtError>,
) -> Result<(Named<'a>, K), JwtError> {
    let mut failure = JwtError::UnknownIssuer;
    for issuer in issuers {
        match key_of(issuer) {
            Ok(key) => return Ok((issuer, key)),
            // A fetch may still find the key, whatever the other issuers say.
            Err(_) if failure == JwtError::UnknownKey => {}
            Err(error) => failure = error,
        }
    }
    Err(failure)
}

//! Verifies JWTs against one version of the accounts, and caches the results.

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use serde::Serialize;

use super::jwt::{Jwt, JwtError, PublicKey};
use super::{Accounts, AuthStore, Binding, Caller, Hash, Issuer};

/// The most entries of each cache.
const CACHED_MAX: usize = 16_384;
/// OpenID Connect allows 255 characters.
const SUBJECT_MAX: usize = 255;

/// A verified token. It stays valid until it expires, or its binding or signing key is removed.
#[derive(Debug)]
pub struct JwtLogin {
    /// The binding's name.
    pub(crate) name: Arc<str>,
    /// The claim `sub`, for the audit log.
    pub(crate) subject: Option<String>,
    /// [`Binding::id`]
    pub(crate) binding: Hash,
    /// [`key_id`]
    pub(crate) key: Hash,
    pub(crate) expires_ms: u64,
}

/// Belongs to one version of the accounts, so a change empties the caches.
#[derive(Debug, Default)]
pub(super) struct Verifier {
    /// The [`key_id`] of every key.
    keys: BTreeSet<Hash>,
    accepted: Cache<Arc<JwtLogin>>,
    /// Separate, so that invalid tokens evict no valid one.
    rejected: Cache<JwtError>,
}

impl Verifier {
    pub(super) fn new(accounts: &Accounts) -> Self {
        let issuers = accounts.issuers.values();
        let keys = issuers.flat_map(|issuer| issuer.keys.iter().map(|key| key_id(issuer, key)));
        Self { keys: keys.collect(), ..Self::default() }
    }

    pub(super) fn has_key_of(&self, login: &JwtLogin) -> bool {
        self.keys.contains(&login.key)
    }
}

fn digest(fields: &impl Serialize) -> Hash {
    Hash::of(&serde_json::to_vec(fields).expect("plain data"))
}

fn key_id(issuer: &Issuer, key: &PublicKey) -> Hash {
    digest(&(&issuer.iss, &key.material))
}

impl Binding {
    /// Changes with everything that a token must match, which ends the requests of older tokens.
    pub(super) fn id(&self, name: &str, issuer: &Issuer) -> Hash {
        digest(&(name, &issuer.iss, &issuer.audience, &self.claims))
    }
}

impl AuthStore {
    /// Identifies the holder of a JWT. The first call for a token checks its signature, which is too
    /// slow for an async task. Afterwards [`Self::identify`] knows the token too.
    pub fn verify_jwt(&self, jwt: &Jwt, now_ms: u64) -> Result<Caller, JwtError> {
        let Verifier { accepted, rejected, .. } = &self.accounts.verifier;
        if let Some(cached) = self.cached_jwt(jwt, now_ms) {
            return cached;
        }
        let verified = verify(self.accounts(), jwt);
        let login = Arc::new(verified.inspect_err(|error| rejected.insert(jwt, *error, now_ms))?);
        accepted.insert(jwt, Arc::clone(&login), now_ms);
        let caller = Caller::Jwt(login);
        self.record_use(&caller, now_ms);
        Ok(caller)
    }

    /// The result of an earlier [`Self::verify_jwt`] with the same accounts.
    #[must_use]
    pub fn cached_jwt(&self, jwt: &Jwt, now_ms: u64) -> Option<Result<Caller, JwtError>> {
        let rejection = || self.accounts.verifier.rejected.get(&jwt.hash, now_ms).map(Err);
        self.verified_jwt(&jwt.hash, now_ms).map(Ok).or_else(rejection)
    }

    /// The holder of the cached token with this hash.
    pub(super) fn verified_jwt(&self, hash: &Hash, now_ms: u64) -> Option<Caller> {
        let caller = Caller::Jwt(self.accounts.verifier.accepted.get(hash, now_ms)?);
        self.record_use(&caller, now_ms);
        Some(caller)
    }
}

/// The signature is checked first, so that forged tokens reveal nothing about the bindings.
fn verify(accounts: &Accounts, jwt: &Jwt) -> Result<JwtLogin, JwtError> {
    let (issuer_name, issuer) = accounts.issuer_of(jwt).ok_or(JwtError::UnknownIssuer)?;
    let key = signing_key(issuer, jwt)?;
    if !jwt.has_audience(&issuer.audience) {
        return Err(JwtError::Audience);
    }
    let of_issuer = accounts.bindings.iter().filter(|(_, it)| it.issuer == *issuer_name);
    let mut matching = of_issuer.filter(|(_, it)| it.matches(&jwt.claims));
    let (name, binding) = matching.next().ok_or(JwtError::NoBinding)?;
    if matching.next().is_some() {
        return Err(JwtError::SeveralBindings);
    }
    let subject = jwt.claims["sub"].as_str();
    Ok(JwtLogin {
        name: name.as_str().into(),
        subject: subject.map(|it| it[..it.floor_char_boundary(SUBJECT_MAX)].into()),
        binding: binding.id(name, issuer),
        expires_ms: jwt.expires_ms,
        key: key_id(issuer, key),
    })
}

fn signing_key<'a>(issuer: &'a Issuer, jwt: &Jwt) -> Result<&'a PublicKey, JwtError> {
    let ids_agree = |key: &PublicKey| Some(key.kid.as_deref()? == jwt.key_id()?);
    let mut candidates = issuer.keys.iter().filter(|key| ids_agree(key) != Some(false));
    if let Some(key) = candidates.clone().find(|key| jwt.is_signed_by(key)) {
        return Ok(key);
    }
    // Without IDs, a wrong signature cannot be told from a key that has not been fetched yet.
    let is_known = |key| issuer.source.is_none() || ids_agree(key).is_some();
    Err(if !candidates.clone().any(is_known) {
        JwtError::UnknownKey
    } else if candidates.any(|key| key.material.algorithm() == jwt.algorithm) {
        JwtError::Signature
    } else {
        JwtError::Algorithm
    })
}

/// Results by the token's hash, each with the token's expiry.
#[derive(Debug)]
struct Cache<T>(Mutex<HashMap<Hash, (u64, T)>>);

impl<T> Default for Cache<T> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<T: Clone> Cache<T> {
    fn lock(&self) -> MutexGuard<'_, HashMap<Hash, (u64, T)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn get(&self, hash: &Hash, now_ms: u64) -> Option<T> {
        let entries = self.lock();
        entries.get(hash).filter(|(expires_ms, _)| now_ms < *expires_ms).map(|(_, it)| it.clone())
    }

    /// A full cache drops its expired entries, and arbitrary others until a quarter of it is free.
    fn insert(&self, jwt: &Jwt, result: T, now_ms: u64) {
        let mut entries = self.lock();
        if entries.len() >= CACHED_MAX {
            let current = entries.drain().filter(|(_, (expires_ms, _))| now_ms < *expires_ms);
            *entries = current.take(CACHED_MAX / 4 * 3).collect();
        }
        entries.insert(jwt.hash.clone(), (jwt.expires_ms, result));
    }
}

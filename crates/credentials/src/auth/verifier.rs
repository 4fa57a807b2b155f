//! Verifies JWTs against one version of the accounts, and caches the results.

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use serde::Serialize;
use serde_json::Value;

use super::jwt::{Jwt, JwtError, PublicKey, has_audience, subject};
use super::{
    Account, Accounts, AuthStore, Binding, Caller, Hash, Issuer, Permission, Right, cover_together,
};

/// The most entries of each cache.
const CACHED_MAX: usize = 16_384;
/// With the longest binding name, an author still fits into the history's 255 bytes.
const AUTHOR_MAX: usize = 120;

/// A verified token. It stays valid until it expires, loses its signing key, or matches no binding.
#[derive(Debug)]
pub struct JwtLogin {
    /// The primary binding's name when the token was verified.
    pub(crate) name: Arc<str>,
    /// That name with the value of a binding's [`Binding::author_claim`].
    pub(crate) author: Option<String>,
    /// The claim `sub`, for the audit log.
    pub(crate) subject: Option<String>,
    pub(crate) expires_ms: u64,
    /// The [`Grant::bindings`] when the token was verified.
    pub(crate) bindings: Vec<Hash>,
    /// The [`key_id`] of its signing key.
    pub(crate) key: Hash,
    /// As JSON text, which needs much less memory than a [`Value`].
    claims: Box<str>,
    latest: Mutex<VersionedGrant>,
}

#[derive(Debug)]
struct VersionedGrant {
    version: u64,
    grant: Option<Arc<Grant>>,
}

/// What a token's bindings give it together.
#[derive(Debug)]
pub(super) struct Grant {
    /// Each [`Binding::id`], beginning with the primary binding's.
    pub(super) bindings: Vec<Hash>,
    pub(super) rights: Vec<Right>,
}

/// Belongs to one version of the accounts, so a change empties the caches.
#[derive(Debug, Default)]
pub(super) struct Verifier {
    /// Each [`key_id`], by the issuer's name.
    keys: HashMap<String, BTreeSet<Hash>>,
    accepted: Cache<Arc<JwtLogin>>,
    /// Separate, so that invalid tokens evict no valid one.
    rejected: Cache<JwtError>,
    /// Tokens with the same bindings share their grant.
    grants: Mutex<HashMap<Vec<Hash>, Arc<Grant>>>,
}

impl Verifier {
    pub(super) fn new(accounts: &Accounts) -> Self {
        let ids = |issuer: &Issuer| issuer.keys.iter().map(|key| key_id(issuer, key)).collect();
        let keys = accounts.issuers.iter().map(|(name, issuer)| (name.clone(), ids(issuer)));
        Self { keys: keys.collect(), ..Self::default() }
    }

    fn has_key(&self, issuer: &str, key: &Hash) -> bool {
        self.keys.get(issuer).is_some_and(|keys| keys.contains(key))
    }
}

fn digest(fields: &impl Serialize) -> Hash {
    Hash::of(&serde_json::to_vec(fields).expect("plain data"))
}

/// Independent of the issuer's name. Join tokens store this.
fn key_id(issuer: &Issuer, key: &PublicKey) -> Hash {
    digest(&(&issuer.iss, &key.material))
}

impl Binding {
    /// Changes with everything that a token must match. Join tokens store this.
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
        let verified = self.verify(jwt);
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

    /// The signature is checked first, so that forged tokens reveal nothing about the bindings.
    fn verify(&self, jwt: &Jwt) -> Result<JwtLogin, JwtError> {
        let ((issuer_name, issuer), key) =
            self.accounts().choose_issuer(&jwt.claims, |(_, it)| signing_key(it, jwt))?;
        if !has_audience(&jwt.claims, &issuer.audience) {
            return Err(JwtError::Audience);
        }
        let bindings = self.accounts().matching_bindings(issuer_name, &jwt.claims);
        let (name, _) = bindings.first().ok_or(JwtError::NoBinding)?;
        let author = author(&bindings, &jwt.claims);
        let grant = self.combine(issuer, &bindings);
        Ok(JwtLogin {
            name: name.as_str().into(),
            author: author.map(|author| format!("{name} ({author})")),
            subject: subject(&jwt.claims),
            expires_ms: jwt.expires_ms,
            bindings: grant.bindings.clone(),
            key: key_id(issuer, key),
            claims: jwt.claims.to_string().into(),
            latest: Mutex::new(VersionedGrant {
                version: self.accounts_version(),
                grant: Some(grant),
            }),
        })
    }

    /// What these accounts grant a token, which may have been verified with another version.
    pub(super) fn grant(&self, login: &JwtLogin) -> Option<Arc<Grant>> {
        let version = self.accounts_version();
        let mut latest = login.latest.lock().unwrap_or_else(PoisonError::into_inner);
        if latest.version != version {
            *latest = VersionedGrant { version, grant: self.match_again(login) };
        }
        latest.grant.clone()
    }

    fn match_again(&self, login: &JwtLogin) -> Option<Arc<Grant>> {
        let claims: Value = serde_json::from_str(&login.claims).ok()?;
        let accounts = self.accounts();
        let chosen = accounts.choose_issuer(&claims, |(name, _)| {
            self.accounts
                .verifier
                .has_key(name, &login.key)
                .then_some(())
                .ok_or(JwtError::UnknownKey)
        });
        let ((issuer_name, issuer), ()) = chosen.ok()?;
        if !has_audience(&claims, &issuer.audience) {
            return None;
        }
        let bindings = accounts.matching_bindings(issuer_name, &claims);
        (!bindings.is_empty()).then(|| self.combine(issuer, &bindings))
    }

    /// Whether those of the bindings that still exist, and whose issuer still has the key, together
    /// have all permissions.
    pub(crate) fn bindings_administer(&self, ids: &[Hash], key: &Hash) -> bool {
        let accounts = self.accounts();
        let remaining = accounts.bindings.iter().filter(|(name, it)| {
            self.accounts.verifier.has_key(&it.issuer, key)
                && ids.contains(&it.id(name, &accounts.issuers[&it.issuer]))
        });
        let rights: Vec<_> =
            remaining.flat_map(|(_, it)| accounts.rights_of(&it.account())).collect();
        Permission::administer().iter().all(|it| cover_together(&rights, it))
    }

    /// Whether the caller is a JWT that would stop being an administrator without these bindings.
    #[must_use]
    pub fn administers_through(&self, caller: &Caller, names: &[String]) -> bool {
        let Caller::Jwt(login) = caller else { return false };
        let Accounts { bindings, issuers, .. } = self.accounts();
        let id = |name: &String| bindings.get(name).map(|it| it.id(name, &issuers[&it.issuer]));
        let deleted: BTreeSet<_> = names.iter().filter_map(id).collect();
        let kept: Vec<_> =
            login.bindings.iter().filter(|it| !deleted.contains(it)).cloned().collect();
        self.bindings_administer(&login.bindings, &login.key)
            && !self.bindings_administer(&kept, &login.key)
    }

    fn combine(&self, issuer: &Issuer, bindings: &[(&String, &Binding)]) -> Arc<Grant> {
        let ids = bindings.iter().map(|(name, it)| it.id(name, issuer)).collect();
        let mut grants =
            self.accounts.verifier.grants.lock().unwrap_or_else(PoisonError::into_inner);
        if grants.len() >= CACHED_MAX {
            grants.clear();
        }
        Arc::clone(grants.entry(ids).or_insert_with_key(|ids| {
            let roles = bindings.iter().flat_map(|(_, it)| &it.roles).cloned().collect();
            let rights = self.accounts().rights_of(&Account { roles, ..Account::default() });
            Arc::new(Grant { bindings: ids.clone(), rights })
        }))
    }
}

/// The first of the bindings' author claims that the token has, or else `sub`. `None` if no binding names one.
fn author(bindings: &[(&String, &Binding)], claims: &Value) -> Option<String> {
    let mut pointers = bindings.iter().filter_map(|(_, it)| it.author_claim.as_deref()).peekable();
    pointers.peek()?;
    pointers.chain(["/sub"]).find_map(|pointer| author_text(claims.pointer(pointer)?))
}

/// People can often edit this claim, so characters that break or reorder a line are replaced.
fn author_text(claim: &Value) -> Option<String> {
    let text = if claim.is_number() { &claim.to_string() } else { claim.as_str()? };
    let is_unsafe = |it: char| {
        it.is_control() || matches!(it, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
    };
    let (kept, cut) = text.split_at(text.floor_char_boundary(AUTHOR_MAX));
    (!kept.is_empty())
        .then(|| kept.replace(is_unsafe, "?") + if cut.is_empty() { "" } else { "..." })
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

//! An [`Issuer`] says whose JWTs are trusted, and a [`Binding`] gives roles to those that have certain
//! claims. Both are rows of the accounts, and so are the issuer's public keys.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::accounts::ADMIN;
use super::jwt::PublicKey;
use super::{Account, AccountError, Accounts, Kind, ROOT, is_secret};

/// The leader fetches the keys of all issuers at the same time.
const ISSUERS_MAX: usize = 100;
const CLAIMS_MAX: usize = 32;
/// The longest `iss`, audience, pointer or claim value, in bytes.
const TEXT_MAX: usize = 1024;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Match {
    Exact,
    InList,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Issuer {
    pub iss: String,
    pub audience: String,
    /// `None` if the keys are fixed.
    pub source: Option<KeySource>,
    pub keys: Vec<PublicKey>,
    /// The order of creation. `None`, which is first, for rows from before feature version 9.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sequence: Option<u64>,
}

/// Where the leader fetches an issuer's keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct KeySource {
    /// The URL of the JWK set. `None`: OpenID Connect discovery finds it.
    pub url: Option<String>,
    /// Certificates in PEM that replace the system's CAs.
    pub ca: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Binding {
    /// The issuer's name.
    pub issuer: String,
    /// The required values, by JSON pointer.
    pub claims: BTreeMap<String, String>,
    pub roles: BTreeSet<String>,
    pub owner: String,
    /// The JSON pointer of the claim that names the author of changes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub author_claim: Option<String>,
    /// The order of creation. `None`, which is first, for rows from before feature version 9.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sequence: Option<u64>,
}

/// A number or boolean equals its JSON text, because issuers differ in which claims they quote.
fn equals(claim: &Value, required: &str) -> bool {
    match claim {
        Value::String(text) => text == required,
        Value::Number(number) => !number.is_f64() && number.to_string() == required,
        Value::Bool(flag) => required.parse() == Ok(*flag),
        Value::Null | Value::Array(_) | Value::Object(_) => false,
    }
}

impl Binding {
    fn matches(&self, claims: &Value) -> Option<Match> {
        self.claims.iter().try_fold(Match::Exact, |so_far, (pointer, required)| {
            let claim = claims.pointer(pointer)?;
            match claim.as_array() {
                Some(list) => list.iter().any(|it| equals(it, required)).then_some(Match::InList),
                None => equals(claim, required).then_some(so_far),
            }
        })
    }

    pub(super) fn account(&self) -> Account {
        Account { roles: self.roles.clone(), owner: self.owner.clone(), ..Account::default() }
    }

    fn check_claims(&self) -> Result<(), AccountError> {
        if self.claims.len() > CLAIMS_MAX {
            return invalid(format!("too many claims: the limit is {CLAIMS_MAX}"));
        }
        for (pointer, value) in &self.claims {
            check_pointer(pointer)?;
            check_text(&format!("the value of claim {pointer:?}"), value)?;
        }
        self.author_claim.as_deref().map_or(Ok(()), check_pointer)?;
        if self.claims.keys().all(|it| matches!(it.split('/').nth(1), Some("iss" | "aud"))) {
            return invalid(
                "a binding needs a claim other than iss and aud, such as /sub; otherwise it would \
                 admit everyone who can get a token from the issuer",
            );
        }
        Ok(())
    }
}

impl Accounts {
    /// Creates or replaces an issuer. If its keys are fetched and its `iss` is unchanged, it keeps
    /// its known keys until a fetch succeeds.
    pub fn set_issuer(&mut self, name: &str, mut issuer: Issuer) -> Result<(), AccountError> {
        check_text("iss", &issuer.iss)?;
        check_text("the audience", &issuer.audience)?;
        if let Some(old) = self.issuers.get(name) {
            issuer.sequence = old.sequence;
            if issuer.source.is_some() && issuer.iss == old.iss {
                issuer.keys.clone_from(&old.keys);
            }
        } else {
            issuer.sequence = Some(next_sequence(self.issuers.values().map(|it| it.sequence)));
            if self.issuers.len() >= ISSUERS_MAX {
                return invalid(format!("too many issuers: the limit is {ISSUERS_MAX}"));
            }
            self.add(Kind::Issuer, name)?;
        }
        self.issuers.insert(name.into(), issuer);
        Ok(())
    }

    /// Stores fetched keys, if the issuer is still as it was `before` the fetch. Otherwise a former
    /// leader's slow fetch could bring a withdrawn key back. Returns whether it is.
    pub fn store_keys(&mut self, name: &str, before: &Issuer, keys: &[PublicKey]) -> bool {
        let unchanged = self.issuers.get_mut(name).filter(|issuer| *issuer == before);
        unchanged.map(|issuer| issuer.keys = keys.to_vec()).is_some()
    }

    /// Creates or replaces a binding.
    pub fn set_binding(&mut self, name: &str, binding: Binding) -> Result<(), AccountError> {
        self.set_bindings([(name.into(), binding)]).map_err(|(_, error)| error)
    }

    /// Creates or replaces bindings in this order. An error comes with its binding's name.
    pub fn set_bindings(
        &mut self,
        bindings: impl IntoIterator<Item = (String, Binding)>,
    ) -> Result<(), (String, AccountError)> {
        let first = next_sequence(self.bindings.values().map(|it| it.sequence));
        for (offset, (name, binding)) in (0..).zip(bindings) {
            let binding = Binding { sequence: Some(first + offset), ..binding };
            self.insert_binding(&name, binding).map_err(|error| (name, error))?;
        }
        Ok(())
    }

    /// An existing binding keeps its sequence number.
    fn insert_binding(&mut self, name: &str, mut binding: Binding) -> Result<(), AccountError> {
        if let Some(old) = self.bindings.get(name) {
            binding.sequence = old.sequence;
        } else {
            self.add(Kind::Binding, name)?;
        }
        // A secret file can create these accounts at any time.
        if [ADMIN, ROOT].contains(&name) {
            return invalid(format!("the name {name:?} is reserved for the first administrator"));
        }
        binding.check_claims()?;
        if binding.owner != name {
            let mut account = Account::default();
            account.set_owner(&binding.owner)?;
            binding.owner = account.owner;
        }
        if !self.contains(Kind::Issuer, &binding.issuer) {
            return Err(AccountError::NotFound(Kind::Issuer, binding.issuer));
        }
        if let Some(claim) = self.missing_tenant_claim(&binding) {
            return invalid(format!(
                "this binding would admit every customer of its issuer; add a claim such as {claim}"
            ));
        }
        self.bindings.insert(name.into(), binding);
        Ok(())
    }

    /// Fails if a binding refers to the issuer.
    pub(super) fn check_unbound(&self, issuer: &str) -> Result<(), AccountError> {
        self.bindings.iter().find(|(_, it)| it.issuer == issuer).map_or(Ok(()), |(name, _)| {
            let binding = Kind::Binding.describe(name);
            Err(AccountError::Conflict(format!("{binding} uses this issuer; delete it first")))
        })
    }

    /// The older issuers with this one's `iss` and audience, oldest first.
    #[must_use]
    pub fn older_issuers(&self, name: &str) -> Vec<&String> {
        let Some(own) = self.issuers.get(name) else { return Vec::new() };
        let is_older = |it: &Issuer| {
            it.iss == own.iss && it.audience == own.audience && it.sequence < own.sequence
        };
        let mut older: Vec<_> = self.issuers.iter().filter(|(_, it)| is_older(it)).collect();
        older.sort_by_key(|(_, it)| it.sequence);
        older.into_iter().map(|(name, _)| name).collect()
    }

    /// The issuer's bindings that match the claims. The first one is the token's primary binding.
    pub(super) fn matching_bindings(
        &self,
        issuer: &str,
        claims: &Value,
    ) -> Vec<(&String, &Binding)> {
        let mut found: Vec<_> = self
            .bindings
            .iter()
            .filter(|(_, it)| it.issuer == issuer)
            .filter_map(|(name, it)| Some((it.matches(claims)?, name, it)))
            // An earlier release, or a change of its issuer, can have left such a row.
            .filter(|(.., it)| self.missing_tenant_claim(it).is_none())
            .collect();
        // Among rows without a sequence number, this keeps the binding from before the upgrade.
        found.sort_by_key(|&(how, name, it)| (it.sequence, how, name));
        found.into_iter().map(|(_, name, it)| (name, it)).collect()
    }
}

/// The sequence number of a new row.
fn next_sequence(existing: impl Iterator<Item = Option<u64>>) -> u64 {
    existing.flatten().max().unwrap_or(0) + 1
}

fn check_pointer(pointer: &str) -> Result<(), AccountError> {
    check_text("a claim's pointer", pointer)?;
    let has_valid_escapes = pointer.split('~').skip(1).all(|it| it.starts_with(['0', '1']));
    if !pointer.starts_with('/') || !has_valid_escapes {
        return invalid(format!(
            "{pointer:?} is not a JSON pointer such as /sub or /kubernetes.io/namespace; \
             within a claim's name, write / as ~1 and ~ as ~0"
        ));
    }
    Ok(())
}

fn check_text(what: &str, text: &str) -> Result<(), AccountError> {
    let problem = match text {
        "" => "is empty".into(),
        _ if text.len() > TEXT_MAX => format!("is longer than {TEXT_MAX} bytes"),
        _ if text.contains(char::is_control) => "contains a control character".into(),
        _ if text.trim() != text => "begins or ends with a space".into(),
        _ if is_secret(text) => "looks like a secret".into(),
        _ => return Ok(()),
    };
    invalid(format!("{what} {problem}"))
}

fn invalid(why: impl Into<String>) -> Result<(), AccountError> {
    Err(AccountError::Invalid(why.into()))
}

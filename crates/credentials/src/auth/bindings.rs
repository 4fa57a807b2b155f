//! An [`Issuer`] says whose JWTs are trusted, and a [`Binding`] gives roles to those that have certain
//! claims. Both are rows of the accounts, and so are the issuer's public keys.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::accounts::ADMIN;
use super::jwt::{Jwt, PublicKey};
use super::{Account, AccountError, Accounts, Kind, ROOT, is_secret};

/// The leader fetches the keys of all issuers at the same time.
const ISSUERS_MAX: usize = 100;
const CLAIMS_MAX: usize = 32;
/// The longest `iss`, audience, pointer or claim value, in bytes.
const TEXT_MAX: usize = 1024;

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Issuer {
    pub iss: String,
    pub audience: String,
    /// `None` if the keys are fixed.
    pub source: Option<KeySource>,
    pub keys: Vec<PublicKey>,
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
}

impl Binding {
    /// A number or boolean matches its JSON text, because issuers differ in which claims they quote.
    pub(super) fn matches(&self, claims: &Value) -> bool {
        self.claims.iter().all(|(pointer, required)| match claims.pointer(pointer) {
            Some(Value::String(text)) => text == required,
            Some(Value::Number(number)) => !number.is_f64() && number.to_string() == *required,
            Some(Value::Bool(flag)) => required.parse() == Ok(*flag),
            Some(Value::Null | Value::Array(_) | Value::Object(_)) | None => false,
        })
    }

    /// Whether every token that matches `other` also matches this binding.
    pub(super) fn includes(&self, other: &Self) -> bool {
        self.issuer == other.issuer
            && self.claims.iter().all(|(pointer, value)| other.claims.get(pointer) == Some(value))
    }

    pub(super) fn account(&self) -> Account {
        Account { roles: self.roles.clone(), owner: self.owner.clone(), ..Account::default() }
    }

    fn check_claims(&self) -> Result<(), AccountError> {
        if self.claims.len() > CLAIMS_MAX {
            return invalid(format!("too many claims: the limit is {CLAIMS_MAX}"));
        }
        for (pointer, value) in &self.claims {
            check_text("a claim's pointer", pointer)?;
            let has_valid_escapes = pointer.split('~').skip(1).all(|it| it.starts_with(['0', '1']));
            if !pointer.starts_with('/') || !has_valid_escapes {
                return invalid(format!(
                    "{pointer:?} is not a JSON pointer such as /sub or /kubernetes.io/namespace; \
                     within a claim's name, write / as ~1 and ~ as ~0"
                ));
            }
            check_text(&format!("the value of claim {pointer:?}"), value)?;
        }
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
    /// Creates or replaces an issuer. If its keys are fetched, it keeps the known keys of the same
    /// `iss` until a fetch succeeds.
    pub fn set_issuer(&mut self, name: &str, mut issuer: Issuer) -> Result<(), AccountError> {
        check_text("iss", &issuer.iss)?;
        check_text("the audience", &issuer.audience)?;
        match self.issuers.iter().find(|(_, it)| it.iss == issuer.iss) {
            Some((other, _)) if other != name => {
                let other = Kind::Issuer.describe(other);
                return Err(AccountError::Conflict(format!("{other} already has this iss")));
            }
            Some((_, old)) if issuer.source.is_some() => issuer.keys.clone_from(&old.keys),
            Some(_) | None => {}
        }
        if !self.contains(Kind::Issuer, name) {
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
    pub fn set_binding(&mut self, name: &str, mut binding: Binding) -> Result<(), AccountError> {
        if !self.contains(Kind::Binding, name) {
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
        let mut others = self.bindings.iter().filter(|(other, _)| *other != name);
        if let Some((other, _)) =
            others.find(|(_, it)| it.includes(&binding) || binding.includes(it))
        {
            return Err(AccountError::Conflict(format!(
                "these claims and those of {} include one another, so tokens would match both; \
                 add a claim that tells them apart",
                Kind::Binding.describe(other)
            )));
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

    /// The issuer that a token claims to come from, with its name.
    #[must_use]
    pub fn issuer_of(&self, jwt: &Jwt) -> Option<(&String, &Issuer)> {
        self.issuers.iter().find(|(_, issuer)| jwt.claims["iss"] == issuer.iss)
    }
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

//! The users, roles and tokens that the cluster replicates, and the rules for changing them.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::bindings::{Binding, Issuer};
use super::password::PasswordHash;
use super::secret::{is_secret, redacted};
use super::token::{Hash, new_account_token};
use super::{AppliedSecrets, Permission, PreviousSecret, Right, Verb, read_owner};
use crate::pki::ClientKey;
use keyrange::KeyRange;

/// The role with all permissions. As in etcd, it can be granted without being created.
pub const ROOT: &str = "root";
/// The name of the first administrator's token.
pub(super) const ADMIN: &str = "admin";
/// The longest name, in bytes.
pub const NAME_MAX: usize = 128;
/// The most permissions of a role, and the most roles of a user or token.
pub(super) const LIST_MAX: usize = 256;
/// The most users, roles, tokens and bindings. Every node indexes all of them after each change.
const RECORDS_MAX: usize = 10_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    User,
    Role,
    Token,
    Issuer,
    Binding,
}

impl Kind {
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::User => "user",
            Self::Role => "role",
            Self::Token => "token",
            Self::Issuer => "issuer",
            Self::Binding => "binding",
        }
    }

    /// Names a record in a message. A secret that was given as the name is left out.
    #[must_use]
    pub fn describe(self, name: &str) -> String {
        format!("{} {}", self.as_str(), redacted(name))
    }
}

/// Why a change is rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AccountError {
    #[error("{} does not exist", .0.describe(.1))]
    NotFound(Kind, String),
    #[error("{} already exists", .0.describe(.1))]
    Exists(Kind, String),
    #[error("{} already has this public key; create another key", Kind::Token.describe(.0))]
    KeyInUse(String),
    #[error("the {} name is empty", .0.as_str())]
    EmptyName(Kind),
    #[error("role {} is not granted", redacted(.0))]
    RoleNotGranted(String),
    #[error("the role has no such permission; give the keys exactly as they were granted")]
    PermissionNotGranted,
    #[error(
        "no administrator could authenticate afterwards; first create a token with the role \"root\""
    )]
    NoAdministrator,
    #[error("{0}")]
    Invalid(String),
    #[error("{0}")]
    Conflict(String),
}

/// A user or a token.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct Account {
    pub roles: BTreeSet<String>,
    /// The owner of its leases, or empty for none.
    pub owner: String,
    /// Only users have one. A user without a password cannot log in.
    pub password: Option<PasswordHash>,
    /// Only tokens have one: the hash of the secret, or of the certificate's public key. A public key
    /// cannot be sent as a secret, because its DER is not valid UTF-8.
    pub sha256: Option<Hash>,
    /// The token's credential is a client certificate.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_certificate: bool,
    /// Milliseconds since 1970.
    pub expires_ms: Option<u64>,
    /// The lifetime that a rotation renews. Releases before 0.5.0 did not record it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ttl_ms: Option<u64>,
    /// The token had no expiry before a recovery gave it one, so an extension needs no TTL.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub was_permanent: bool,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub previous: Vec<PreviousSecret>,
    /// Created through etcd's API, which cannot grant `lease` and `observe`: all its users have them.
    pub from_etcd: bool,
}

impl Account {
    pub fn set_owner(&mut self, owner: &str) -> Result<(), AccountError> {
        self.owner =
            read_owner(owner).map_err(|why| AccountError::Invalid(why.into()))?.to_string();
        Ok(())
    }

    pub fn revoke_role(&mut self, role: &str) -> Result<(), AccountError> {
        self.roles
            .remove(role)
            .then_some(())
            .ok_or_else(|| AccountError::RoleNotGranted(role.into()))
    }
}

/// A set of permissions, with one entry for each range, in key order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Role {
    pub(super) rights: Vec<Right>,
}

impl Role {
    /// What was granted, without the implicit permissions of [`ROOT`].
    #[must_use]
    pub fn granted(&self) -> &[Right] {
        &self.rights
    }

    pub fn grant(&mut self, right: &Right) {
        for verb in &right.verbs {
            let range = scope(*verb, &right.range);
            let found = self.rights.binary_search_by_key(&(&range.start, &range.end), |it| {
                (&it.range.start, &it.range.end)
            });
            match found {
                Ok(at) => {
                    let verbs = &mut self.rights[at].verbs;
                    if let Err(at) = verbs.binary_search(verb) {
                        verbs.insert(at, *verb);
                    }
                }
                Err(at) => self.rights.insert(at, Right { verbs: vec![*verb], range }),
            }
        }
    }

    /// Removes the verbs from exactly this range. Fails if the role has none of them there.
    pub fn revoke(&mut self, right: &Right) -> Result<(), AccountError> {
        let before = self.rights.clone();
        self.rights.retain_mut(|Right { verbs, range }| {
            verbs
                .retain(|verb| !right.verbs.contains(verb) || scope(*verb, &right.range) != *range);
            !verbs.is_empty()
        });
        if self.rights == before { Err(AccountError::PermissionNotGranted) } else { Ok(()) }
    }
}

fn scope(verb: Verb, range: &KeyRange) -> KeyRange {
    if verb.has_keys() { range.clone() } else { KeyRange::ALL }
}

/// All replicated accounts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Accounts {
    /// Clients must authenticate, even on nodes whose settings do not require it.
    pub enabled: bool,
    /// The same, but derived from the members' settings: see [`super::Requirement`]. A restore clears
    /// it.
    pub required: bool,
    pub issuers: BTreeMap<String, Issuer>,
    pub bindings: BTreeMap<String, Binding>,
    pub roles: BTreeMap<String, Role>,
    pub users: BTreeMap<String, Account>,
    pub tokens: BTreeMap<String, Account>,
    pub seeds: AppliedSecrets,
}

impl Accounts {
    /// Whether clients must authenticate, because of `auth enable` or the members' settings.
    #[must_use]
    pub fn requires_authentication(&self) -> bool {
        self.enabled || self.required
    }

    pub(super) fn contains(&self, kind: Kind, name: &str) -> bool {
        match kind {
            Kind::User => self.users.contains_key(name),
            Kind::Role => self.roles.contains_key(name),
            Kind::Token => self.tokens.contains_key(name),
            Kind::Issuer => self.issuers.contains_key(name),
            Kind::Binding => self.bindings.contains_key(name),
        }
    }

    /// Adds a record without permissions or credentials. A user or token owns its leases.
    pub fn add(&mut self, kind: Kind, name: &str) -> Result<(), AccountError> {
        check_name(kind, name)?;
        // The history and the audit log name a binding's callers like those of an account.
        let namespaces: &[Kind] = match kind {
            Kind::Role | Kind::Issuer => &[kind],
            Kind::User | Kind::Token => &[kind, Kind::Binding],
            Kind::Binding => &[kind, Kind::User, Kind::Token],
        };
        if let Some(taken) = namespaces.iter().find(|kind| self.contains(**kind, name)) {
            return Err(AccountError::Exists(*taken, name.into()));
        }
        let account = Account { owner: name.into(), ..Account::default() };
        match kind {
            Kind::Role => drop(self.roles.insert(name.into(), Role::default())),
            Kind::User => drop(self.users.insert(name.into(), account)),
            Kind::Token => drop(self.tokens.insert(name.into(), account)),
            Kind::Issuer => drop(self.issuers.insert(name.into(), Issuer::default())),
            Kind::Binding => drop(self.bindings.insert(name.into(), Binding::default())),
        }
        Ok(())
    }

    /// Adds a token without roles, and returns its secret.
    pub fn add_token(&mut self, name: &str) -> Result<String, AccountError> {
        let secret = new_account_token()?;
        self.add(Kind::Token, name)?;
        self.account(Kind::Token, name)?.sha256 = Some(Hash::of(secret.as_bytes()));
        Ok(secret)
    }

    /// Adds a token whose credential is a certificate for `key`. If a token with this name, key,
    /// roles and owner exists, the request is a retry, and that token is returned unchanged.
    pub fn add_certificate(
        &mut self,
        name: &str,
        key: &ClientKey,
        mut token: Account,
    ) -> Result<&Account, AccountError> {
        token.sha256 = Some(Hash::of(&key.der()));
        token.is_certificate = true;
        let is_same = |it: &Account| {
            Account { expires_ms: token.expires_ms, ttl_ms: token.ttl_ms, ..it.clone() } == token
        };
        if !self.tokens.get(name).is_some_and(is_same) {
            self.add(Kind::Token, name)?;
            if let Some((other, _)) = self.tokens.iter().find(|(_, it)| it.sha256 == token.sha256) {
                return Err(AccountError::KeyInUse(other.clone()));
            }
            self.tokens.insert(name.into(), token);
        }
        Ok(&self.tokens[name])
    }

    /// Creates or replaces the token `admin` with the role [`ROOT`], and returns its secret.
    pub fn add_administrator(&mut self) -> Result<String, AccountError> {
        self.tokens.remove(ADMIN);
        let secret = self.add_token(ADMIN)?;
        self.account(Kind::Token, ADMIN)?.roles.insert(ROOT.into());
        Ok(secret)
    }

    /// Removes a record. A role is also revoked from everyone who has it.
    pub fn remove(&mut self, kind: Kind, name: &str) -> Result<(), AccountError> {
        let removed = match kind {
            Kind::User => self.users.remove(name).map(drop),
            Kind::Token => self.tokens.remove(name).map(drop),
            Kind::Role => return self.remove_roles(&[name.into()]),
            Kind::Issuer => {
                self.check_unbound(name)?;
                self.issuers.remove(name).map(drop)
            }
            Kind::Binding => self.bindings.remove(name).map(drop),
        };
        removed.ok_or_else(|| AccountError::NotFound(kind, name.into()))
    }

    /// Removes roles, and revokes them from everyone in one pass.
    pub fn remove_roles(&mut self, names: &[String]) -> Result<(), AccountError> {
        for name in names {
            self.roles
                .remove(name)
                .ok_or_else(|| AccountError::NotFound(Kind::Role, name.clone()))?;
        }
        let removed = BTreeSet::from_iter(names);
        let accounts = self.users.values_mut().chain(self.tokens.values_mut());
        let of_bindings = self.bindings.values_mut().map(|it| &mut it.roles);
        for roles in accounts.map(|it| &mut it.roles).chain(of_bindings) {
            roles.retain(|role| !removed.contains(role));
        }
        Ok(())
    }

    pub fn account(&mut self, kind: Kind, name: &str) -> Result<&mut Account, AccountError> {
        let found = match kind {
            Kind::User => self.users.get_mut(name),
            Kind::Token => self.tokens.get_mut(name),
            Kind::Role | Kind::Issuer | Kind::Binding => None,
        };
        found.ok_or_else(|| AccountError::NotFound(kind, name.into()))
    }

    pub fn role(&mut self, name: &str) -> Result<&mut Role, AccountError> {
        self.roles.get_mut(name).ok_or_else(|| AccountError::NotFound(Kind::Role, name.into()))
    }

    /// The permissions that a role grants.
    #[must_use]
    pub fn rights_of_role(&self, name: &str) -> Vec<Right> {
        if name == ROOT {
            return vec![Right::everything()];
        }
        self.roles.get(name).map(|role| role.rights.clone()).unwrap_or_default()
    }

    pub(super) fn rights_of(&self, account: &Account) -> Vec<Right> {
        let implicit = account
            .from_etcd
            .then(|| Right { verbs: vec![Verb::Lease, Verb::Observe], range: KeyRange::ALL });
        account.roles.iter().flat_map(|role| self.rights_of_role(role)).chain(implicit).collect()
    }

    /// Whether someone with a password or an unexpired token may change the accounts. Tokens with a
    /// certificate count only if nodes accept those, which a restored cluster may not.
    #[must_use]
    pub fn has_administrator(&self, accepts_certificates: bool, now_ms: u64) -> bool {
        let needed = Permission::administer();
        let mut usable = self.users.values().chain(self.tokens.values()).filter(|it| {
            (it.password.is_some() || it.sha256.is_some())
                && (accepts_certificates || !it.is_certificate)
                && it.expires_ms.is_none_or(|end| now_ms < end)
        });
        usable.any(|account| {
            let rights = self.rights_of(account);
            needed.iter().all(|permission| rights.iter().any(|right| right.covers(permission)))
        })
    }

    /// Checks the total number of users, roles, tokens and bindings.
    pub fn check_count(records: usize) -> Result<(), AccountError> {
        if records <= RECORDS_MAX {
            return Ok(());
        }
        let why = format!("too many users, roles, tokens and bindings: the limit is {RECORDS_MAX}");
        Err(AccountError::Invalid(why))
    }

    /// Checks the limits, and that all granted roles exist.
    pub fn validate(&self) -> Result<(), AccountError> {
        Self::check_count(
            self.roles.len() + self.users.len() + self.tokens.len() + self.bindings.len(),
        )?;
        let check_list = |kind: Kind, name: &str, count: usize, what: &str| {
            if count <= LIST_MAX {
                return Ok(());
            }
            let record = kind.describe(name);
            Err(AccountError::Invalid(format!(
                "too many {what} for {record}: {count}, and the limit is {LIST_MAX}"
            )))
        };
        for (name, role) in &self.roles {
            check_list(Kind::Role, name, role.rights.len(), "permissions")?;
        }
        let users = self.users.iter().map(|(name, it)| (Kind::User, name, &it.roles));
        let tokens = self.tokens.iter().map(|(name, it)| (Kind::Token, name, &it.roles));
        let bindings = self.bindings.iter().map(|(name, it)| (Kind::Binding, name, &it.roles));
        for (kind, name, roles) in users.chain(tokens).chain(bindings) {
            check_list(kind, name, roles.len(), "roles")?;
            if let Some(role) = roles.iter().find(|it| *it != ROOT && !self.roles.contains_key(*it))
            {
                return Err(AccountError::NotFound(Kind::Role, role.clone()));
            }
        }
        Ok(())
    }
}

fn check_name(kind: Kind, name: &str) -> Result<(), AccountError> {
    let problem = match name {
        "" => return Err(AccountError::EmptyName(kind)),
        "." | ".." => "cannot be used in a URL".into(),
        _ if name.len() > NAME_MAX => format!("is longer than {NAME_MAX} bytes"),
        _ if name.contains(char::is_control) => "contains a control character".into(),
        _ if name.trim() != name => "begins or ends with a space".into(),
        _ if is_secret(name) => "looks like a secret".into(),
        _ => return Ok(()),
    };
    Err(AccountError::Invalid(format!("the {} name {problem}; choose another", kind.as_str())))
}

impl From<getrandom::Error> for AccountError {
    fn from(error: getrandom::Error) -> Self {
        Self::Invalid(format!("cannot read random numbers: {error}"))
    }
}

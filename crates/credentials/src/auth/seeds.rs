//! The first administrator, from secret files.
//!
//! The accounts remember the secrets that files have supplied, and apply none of them twice. So a
//! restart undoes neither a revocation nor a rotation, and a new secret replaces the credential.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::accounts::ADMIN;
use super::file::check_secrets;
use super::password::check_password;
use super::{Account, AccountError, Accounts, Hash, PasswordHash, ROOT};

/// How many secrets of each kind are remembered. A new password is compared with all of them.
const REMEMBERED: usize = 32;

/// The hashes of the secrets that files have supplied, newest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct AppliedSecrets {
    tokens: Vec<Hash>,
    passwords: Vec<PasswordHash>,
}

impl AppliedSecrets {
    /// Whether a file has supplied a token, which may have any form.
    #[must_use]
    pub fn has_token(&self) -> bool {
        !self.tokens.is_empty()
    }

    /// Adds the secrets that `later` has applied and no longer accepts, because a file may still have
    /// one. A secret that is still in use stays new, so its file applies it again.
    pub(super) fn remember_withdrawn(&mut self, later: &Accounts) {
        let is_root = |account: &&Account| account.roles.contains(ROOT);
        let token = later.tokens.get(ADMIN).filter(is_root).filter(|it| it.expires_ms.is_none());
        let user = later.users.get(ROOT).filter(is_root);
        remember(&mut self.tokens, &later.seeds.tokens, token.and_then(|it| it.sha256.as_ref()));
        let password = user.and_then(|it| it.password.as_ref());
        remember(&mut self.passwords, &later.seeds.passwords, password);
    }
}

fn remember<T: Clone + PartialEq>(applied: &mut Vec<T>, later: &[T], in_use: Option<&T>) {
    let withdrawn = later.iter().filter(|it| Some(*it) != in_use && !applied.contains(it));
    *applied = withdrawn.chain(applied.iter()).take(REMEMBERED).cloned().collect();
}

/// How a node's secret files compare with the [`AppliedSecrets`].
#[derive(Clone, Debug, Default)]
pub struct PendingSecrets {
    token: Option<Hash>,
    password: Option<PasswordHash>,
    /// The settings whose secret is new.
    pub new: Vec<&'static str>,
    /// The settings whose secret a later one has replaced.
    pub outdated: Vec<&'static str>,
}

impl PendingSecrets {
    /// Notes a secret with this position among the applied ones. Returns whether it is new.
    fn note(&mut self, setting: &'static str, position: Option<usize>) -> bool {
        match position {
            None => self.new.push(setting),
            Some(0) => {}
            Some(_) => self.outdated.push(setting),
        }
        position.is_none()
    }
}

/// The contents of the files `auth.admin_token` and `auth.root_password`.
#[derive(Clone, Default)]
pub struct AdminSecrets {
    token: Option<Hash>,
    password: Option<String>,
}

impl fmt::Debug for AdminSecrets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("AdminSecrets(..)")
    }
}

impl AdminSecrets {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.token.is_none() && self.password.is_none()
    }

    pub fn read_token(&mut self, text: &str) -> Result<(), String> {
        let values = api::text::credentials(text).map(|line| line.value);
        let secrets = check_secrets(values).map_err(|error| error.to_string())?;
        let [token] = &secrets[..] else {
            return Err("the file has several lines; keep only the token".into());
        };
        self.token = Some(Hash::of(token.as_bytes()));
        Ok(())
    }

    /// Spaces belong to the password, but line endings do not.
    pub fn read_password(&mut self, text: &str) -> Result<(), String> {
        let password = text.trim_end_matches(['\r', '\n']);
        if password.contains('\n') {
            return Err("the file has several lines; keep only the password".into());
        }
        check_password(password).map_err(|error| error.to_string())?;
        self.password = Some(password.to_owned());
        Ok(())
    }

    /// Why the password may not be the one that was meant.
    #[must_use]
    pub fn password_warning(&self) -> Option<&'static str> {
        self.password.as_deref().and_then(api::text::password_warning)
    }

    /// Compares the secrets with the `applied` ones. It is slow, because it hashes the password.
    pub fn pending(&self, applied: &AppliedSecrets) -> Result<PendingSecrets, AccountError> {
        let mut pending = PendingSecrets::default();
        if let Some(token) = &self.token
            && pending.note("auth.admin_token", applied.tokens.iter().position(|it| it == token))
        {
            pending.token = Some(token.clone());
        }
        if let Some(password) = &self.password {
            let is_same = |hash: &PasswordHash| PasswordHash::verify(Some(hash), password);
            if pending.note("auth.root_password", applied.passwords.iter().position(is_same)) {
                pending.password = Some(PasswordHash::new(password)?);
            }
        }
        Ok(pending)
    }
}

impl Accounts {
    /// Creates or replaces the token `admin`, and sets the password of the user `root`.
    pub fn apply_seeds(&mut self, pending: &PendingSecrets) {
        let administrator = |name: &str| Account {
            roles: [ROOT.into()].into(),
            owner: name.into(),
            ..Account::default()
        };
        if let Some(hash) = &pending.token {
            let token = Account { sha256: Some(hash.clone()), ..administrator(ADMIN) };
            self.tokens.insert(ADMIN.into(), token);
            self.seeds.tokens.insert(0, hash.clone());
            self.seeds.tokens.truncate(REMEMBERED);
        }
        if let Some(hash) = &pending.password {
            let user = self.users.entry(ROOT.into()).or_insert_with(|| administrator(ROOT));
            user.roles.insert(ROOT.into());
            user.password = Some(hash.clone());
            self.seeds.passwords.insert(0, hash.clone());
            self.seeds.passwords.truncate(REMEMBERED);
        }
    }
}

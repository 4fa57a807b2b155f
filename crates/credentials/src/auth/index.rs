//! One version of the accounts, indexed by credentials, and the logins that this node has seen.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::file::Token;
use super::{Account, Accounts, AuthStore, Caller, Hash, Right, SharedAuthStore};

#[derive(Debug, Default)]
pub(super) struct AccountIndex {
    version: u64,
    pub(super) records: Accounts,
    /// By the hash of the secret. The time of a lookup can reveal only bits of a hash.
    tokens: BTreeMap<Hash, Token>,
    /// By [`user_id`], which is no credential.
    users: BTreeMap<Hash, Token>,
}

/// Changes with the password, which ends the user's logins.
fn user_id(name: &str, user: &Account) -> Hash {
    user.password
        .as_ref()
        .map_or_else(|| Hash::of(format!("user/{name}").as_bytes()), super::PasswordHash::id)
}

impl AccountIndex {
    fn new(version: u64, records: Accounts) -> Self {
        let mut by_roles = HashMap::new();
        let mut entry = |name: &str, account: &Account, hash: Hash| {
            let rights: &mut Arc<[Right]> = by_roles
                .entry((account.roles.clone(), account.from_etcd))
                .or_insert_with(|| records.rights_of(account).into());
            let (name, owner, rights) =
                (name.into(), account.owner.as_str().into(), Arc::clone(rights));
            (hash.clone(), Token { name, hash, rights, owner, expires_ms: account.expires_ms })
        };
        let tokens = records
            .tokens
            .iter()
            .filter_map(|(name, it)| Some(entry(name, it, it.sha256.clone()?)))
            .collect();
        let users =
            records.users.iter().map(|(name, it)| entry(name, it, user_id(name, it))).collect();
        Self { version, records, tokens, users }
    }

    pub(super) fn get(&self, id: &Hash, is_user: bool) -> Option<&Token> {
        if is_user { &self.users } else { &self.tokens }.get(id)
    }
}

/// By the hash of the login's token.
#[derive(Debug, Default)]
pub(super) struct Logins(Mutex<HashMap<Hash, Login>>);

#[derive(Debug)]
struct Login {
    user: Hash,
    ttl_ms: u64,
    used_ms: u64,
}

impl Login {
    fn is_valid(&self, now_ms: u64) -> bool {
        now_ms.saturating_sub(self.used_ms) < self.ttl_ms
    }
}

impl Logins {
    fn lock(&self) -> MutexGuard<'_, HashMap<Hash, Login>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Extends a login, and returns its user.
    fn touch(&self, token: &Hash, now_ms: u64) -> Option<Hash> {
        let mut all = self.lock();
        let login = all.get_mut(token).filter(|login| login.is_valid(now_ms))?;
        login.used_ms = now_ms;
        Some(login.user.clone())
    }
}

impl AuthStore {
    /// The user with this name, for a caller whose certificate has been verified.
    pub(super) fn user(&self, name: &str) -> Option<Caller> {
        let id = user_id(name, self.accounts().users.get(name)?);
        Some(Caller::Account { name: name.into(), id, is_user: true })
    }

    #[must_use]
    pub fn accounts(&self) -> &Accounts {
        &self.accounts.records
    }

    /// The log index of the last change to [`Self::accounts`]; 0 if there was none.
    #[must_use]
    pub fn accounts_version(&self) -> u64 {
        self.accounts.version
    }

    /// Whether a change to the accounts can take a permission from the caller.
    #[must_use]
    pub fn depends_on_accounts(&self, caller: &Caller) -> bool {
        matches!(caller, Caller::Account { .. })
            || matches!(caller, Caller::Anonymous) && !self.is_required()
    }

    /// Accepts `token` for the user with this password id, until it was not used for `ttl_ms`.
    pub fn add_login(&self, token: Hash, user: Hash, ttl_ms: u64, now_ms: u64) {
        let mut all = self.logins.lock();
        if all.len() == all.capacity() {
            all.retain(|_, login| login.is_valid(now_ms));
        }
        all.insert(token, Login { user, ttl_ms, used_ms: now_ms });
    }

    /// The caller whose token or login has this hash.
    #[must_use]
    pub fn account_of(&self, hash: &Hash, now_ms: u64) -> Option<Caller> {
        let (found, is_user) = match self.accounts.tokens.get(hash) {
            Some(token) => (token, false),
            None => (self.accounts.users.get(&self.logins.touch(hash, now_ms)?)?, true),
        };
        found.is_valid(now_ms).then(|| Caller::Account {
            name: Arc::clone(&found.name),
            id: found.hash.clone(),
            is_user,
        })
    }
}

impl SharedAuthStore {
    pub fn set_accounts(&self, version: u64, records: Accounts) {
        let index = Arc::new(AccountIndex::new(version, records));
        self.modify(|store| store.accounts = index);
    }
}

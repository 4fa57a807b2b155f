//! The index of all tokens and users, from the tokens file and from the accounts, and the logins
//! that this node has seen.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::file::FileCredentials;
use super::last_use::LastUse;
use super::verifier::Verifier;
use super::{Account, Accounts, AuthStore, Caller, Hash, Right, Verb};

/// A token, user, binding or client certificate, with the permissions of its roles.
#[derive(Clone, Debug)]
pub(super) struct Principal {
    pub(super) name: Arc<str>,
    pub(super) rights: Arc<[Right]>,
    /// The owner of the leases that it creates, or empty for none. Principals may share an owner.
    pub(super) owner: Arc<str>,
    /// When it expires, in milliseconds since 1970.
    pub(super) expires_ms: Option<u64>,
    pub(super) last_use: LastUse,
}

impl Principal {
    /// Its owner, or its own name if it has none.
    fn owner_or_name(&self) -> &Arc<str> {
        if self.owner.is_empty() { &self.name } else { &self.owner }
    }

    fn is_operator(&self) -> bool {
        self.rights.iter().any(|right| right.verbs.contains(&Verb::Operate))
    }

    /// Whether the principal has not expired.
    pub(super) fn is_valid(&self, now_ms: u64) -> bool {
        self.expires_ms.is_none_or(|end| now_ms < end)
    }
}

/// Identifies a [`Principal`] in the index.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum PrincipalId {
    /// The hash of a token in the tokens file.
    FileToken(Hash),
    /// The hash of a replicated token.
    AccountToken(Hash),
    /// A [`user_id`], which is not a credential.
    User(Hash),
    /// A hash of what a JWT must match.
    Binding(Hash),
}

impl PrincipalId {
    pub(super) fn hash(&self) -> &Hash {
        match self {
            Self::FileToken(hash)
            | Self::AccountToken(hash)
            | Self::User(hash)
            | Self::Binding(hash) => hash,
        }
    }
}

/// The time of a lookup can reveal only bits of a hash, never of a token.
#[derive(Debug, Default)]
pub(super) struct Index(BTreeMap<PrincipalId, Principal>);

impl Index {
    /// Principals keep their last use from the `old` index.
    pub(super) fn new(
        file: Option<&FileCredentials>,
        accounts: &VersionedAccounts,
        old: &Self,
    ) -> Self {
        let tokens = file.into_iter().flat_map(|file| &file.tokens);
        let tokens = tokens.map(|(hash, it)| (PrincipalId::FileToken(hash.clone()), it.clone()));
        let mut all: BTreeMap<_, _> = tokens.chain(accounts.principals.iter().cloned()).collect();
        for (id, principal) in &mut all {
            if let Some(known) = old.0.get(id) {
                principal.last_use = known.last_use.clone();
            }
        }
        Self(all)
    }

    pub(super) fn get(&self, id: &PrincipalId) -> Option<&Principal> {
        self.0.get(id)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&PrincipalId, &Principal)> {
        self.0.iter()
    }
}

/// One version of the accounts, with their roles resolved.
#[derive(Debug, Default)]
pub(super) struct VersionedAccounts {
    version: u64,
    records: Accounts,
    principals: Vec<(PrincipalId, Principal)>,
    pub(super) verifier: Verifier,
}

/// Changes with the password, which ends the user's logins.
fn user_id(name: &str, user: &Account) -> Hash {
    user.password
        .as_ref()
        .map_or_else(|| Hash::of(format!("user/{name}").as_bytes()), super::PasswordHash::id)
}

impl VersionedAccounts {
    pub(super) fn new(version: u64, records: Accounts) -> Self {
        let mut by_roles = HashMap::new();
        let mut resolve = |name: &str, account: &Account| {
            let rights: &mut Arc<[Right]> = by_roles
                .entry((account.roles.clone(), account.from_etcd))
                .or_insert_with(|| records.rights_of(account).into());
            Principal {
                name: name.into(),
                rights: Arc::clone(rights),
                owner: account.owner.as_str().into(),
                expires_ms: account.expires_ms,
                last_use: LastUse::default(),
            }
        };
        let mut principals = Vec::new();
        for (name, token) in &records.tokens {
            if let Some(hash) = &token.sha256 {
                principals.push((PrincipalId::AccountToken(hash.clone()), resolve(name, token)));
            }
            for previous in &token.previous {
                let principal =
                    Principal { expires_ms: Some(previous.expires_ms), ..resolve(name, token) };
                principals.push((PrincipalId::AccountToken(previous.sha256.clone()), principal));
            }
        }
        for (name, binding) in &records.bindings {
            if let Some(issuer) = records.issuers.get(&binding.issuer) {
                let id = PrincipalId::Binding(binding.id(name, issuer));
                principals.push((id, resolve(name, &binding.account())));
            }
        }
        for (name, user) in &records.users {
            principals.push((PrincipalId::User(user_id(name, user)), resolve(name, user)));
        }
        Self { version, verifier: Verifier::new(&records), records, principals }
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

    /// The name of the rate quota that applies to the caller. Operators have none.
    #[must_use]
    pub fn rate_quota_name(&self, caller: &Caller) -> Option<&Arc<str>> {
        let principal = self.principal(caller).filter(|it| self.is_enabled() && !it.is_operator());
        principal.map(Principal::owner_or_name)
    }

    /// The [`Self::rate_quota_name`] of every valid token, user and certificate.
    #[must_use]
    pub fn rate_quota_names(&self, now_ms: u64) -> BTreeSet<Arc<str>> {
        let certificates = self.file().into_iter().flat_map(|file| &file.certificates);
        let all = self.index.0.values().chain(certificates);
        let limited =
            all.filter(|it| self.is_enabled() && it.is_valid(now_ms) && !it.is_operator());
        limited.map(|it| Arc::clone(it.owner_or_name())).collect()
    }

    /// The log index of the last change to [`Self::accounts`]; 0 if there was none.
    #[must_use]
    pub fn accounts_version(&self) -> u64 {
        self.accounts.version
    }

    /// Whether a change to the accounts can take a permission from the caller.
    #[must_use]
    pub fn depends_on_accounts(&self, caller: &Caller) -> bool {
        matches!(caller, Caller::Account { .. } | Caller::Jwt(_))
            || matches!(caller, Caller::Anonymous) && !self.is_required()
    }

    /// The version of the accounts that a write of `caller` must name, if they can revoke its
    /// permissions. Read it before checking the permissions.
    #[must_use]
    pub fn accounts_version_for(&self, caller: &Caller) -> Option<u64> {
        self.depends_on_accounts(caller).then(|| self.accounts_version())
    }

    /// Accepts `token` for the user with this password id, until it was not used for `ttl_ms`.
    pub fn add_login(&self, token: Hash, user: Hash, ttl_ms: u64, now_ms: u64) {
        let mut all = self.logins.lock();
        if all.len() == all.capacity() {
            all.retain(|_, login| login.is_valid(now_ms));
        }
        all.insert(token, Login { user, ttl_ms, used_ms: now_ms });
    }

    /// The caller whose replicated token or login has this hash.
    #[must_use]
    pub fn account_of(&self, hash: &Hash, now_ms: u64) -> Option<Caller> {
        self.caller(PrincipalId::AccountToken(hash.clone()), now_ms)
            .or_else(|| self.caller(PrincipalId::User(self.logins.touch(hash, now_ms)?), now_ms))
    }

    /// The caller with this id, unless it is unknown or expired.
    pub(super) fn caller(&self, id: PrincipalId, now_ms: u64) -> Option<Caller> {
        let principal = self.index.0.get(&id)?;
        principal.last_use.record(now_ms);
        let name = principal.is_valid(now_ms).then(|| Arc::clone(&principal.name))?;
        Some(match id {
            PrincipalId::FileToken(hash) => Caller::Token { name, hash },
            PrincipalId::AccountToken(id) => Caller::Account { name, id, is_user: false },
            PrincipalId::User(id) => Caller::Account { name, id, is_user: true },
            PrincipalId::Binding(_) => return None,
        })
    }

    /// The current entry of a client with credentials, or of a JWT's primary binding. It may have
    /// expired.
    pub(super) fn principal(&self, caller: &Caller) -> Option<&Principal> {
        let id = match caller {
            Caller::Token { hash, .. } => PrincipalId::FileToken(hash.clone()),
            Caller::Account { id, is_user: false, .. } => PrincipalId::AccountToken(id.clone()),
            Caller::Account { id, is_user: true, .. } => PrincipalId::User(id.clone()),
            Caller::Certificate { certificate, .. } => return self.client(certificate),
            Caller::Jwt(login) => PrincipalId::Binding(self.grant(login)?.bindings[0].clone()),
            Caller::Anonymous | Caller::Peer(_) | Caller::CertifiedPeer(_) | Caller::OnPeerPort => {
                return None;
            }
        };
        self.index.0.get(&id)
    }
}

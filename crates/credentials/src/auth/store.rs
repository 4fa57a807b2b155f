//! The state that authenticates requests: how clients and nodes must identify themselves, and all
//! known credentials.

use std::fmt;
use std::sync::Arc;

use tokio::sync::watch;

use super::certificate::Nodes;
use super::file::{AuthError, FileCredentials};
use super::hosts::Hosts;
use super::index::{Index, Logins, VersionedAccounts};
use super::{Accounts, Hash, Requirement, Right};

/// All known tokens, roles and secrets.
#[derive(Clone, Debug, Default)]
pub struct AuthStore {
    pub(super) clients: ClientAuth,
    pub(super) peers: PeerAuth,
    pub(super) accounts: Arc<VersionedAccounts>,
    /// Derived from the tokens file and the accounts by [`Self::reindex`].
    pub(super) index: Arc<Index>,
    pub(super) logins: Arc<Logins>,
    /// On a client port, a certificate's CN names a user.
    pub(super) certificate_login: bool,
    /// The hashes of the accepted peer secrets.
    pub(super) secrets: Vec<Hash>,
    /// The peer secret that this node sends.
    own_secret: Option<Secret>,
    pub(super) hosts: Hosts,
    /// The entries of `http.origins`.
    pub(super) origins: Vec<String>,
}

/// What this node's settings require of clients.
#[derive(Clone, Debug, Default)]
pub(super) enum ClientAuth {
    /// Clients have full access until authentication is enabled in the accounts.
    #[default]
    Unspecified,
    /// `auth.optional`: the same, and the cluster should clear its stored requirement.
    Optional,
    /// `auth.required`: every client needs an account.
    Required,
    /// `auth.tokens`: the file adds credentials, and may grant permissions to anonymous clients.
    File(Arc<FileCredentials>),
}

/// How this node recognizes other nodes. A configured peer secret is accepted in every case.
#[derive(Clone, Debug, Default)]
pub(super) enum PeerAuth {
    /// By the peer secret alone. Without one, anyone is a node until clients must authenticate.
    #[default]
    SecretOnly,
    /// Reaching the peer port identifies a node.
    TrustedPort,
    /// The cluster is moving from http to https: some nodes cannot present a certificate yet.
    SomeCertificates(Nodes),
    Certificates(Nodes),
}

impl PeerAuth {
    /// The certificates that identify nodes, if any do.
    pub(super) fn nodes(&self) -> Option<&Nodes> {
        match self {
            Self::SomeCertificates(nodes) | Self::Certificates(nodes) => Some(nodes),
            Self::SecretOnly | Self::TrustedPort => None,
        }
    }
}

/// A secret in plain text. Its debug output hides it.
#[derive(Clone)]
struct Secret(String);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("..")
    }
}

impl AuthStore {
    /// Creates a store from the text of a tokens file.
    ///
    /// # Errors
    /// What is wrong with the file.
    pub fn parse(text: &str) -> Result<Self, AuthError> {
        let clients = ClientAuth::File(Arc::new(FileCredentials::parse(text)?));
        let mut store = Self { clients, ..Self::default() };
        store.reindex();
        Ok(store)
    }

    /// Creates a store without a tokens file that requires clients to authenticate.
    #[must_use]
    pub fn required() -> Self {
        Self { clients: ClientAuth::Required, ..Self::default() }
    }

    /// Creates the store of a node with `auth.optional`.
    #[must_use]
    pub fn optional() -> Self {
        Self { clients: ClientAuth::Optional, ..Self::default() }
    }

    /// Sets the secrets that nodes share.
    #[must_use]
    pub fn with_secrets(mut self, secrets: Vec<String>) -> Self {
        self.secrets = secrets.iter().map(|secret| Hash::of(secret.as_bytes())).collect();
        self.own_secret = secrets.into_iter().next().map(Secret);
        self
    }

    /// Requires nodes to present a certificate, with one of `names` unless that is empty. With
    /// `also_plain`, some nodes still use plain HTTP and cannot present one.
    #[must_use]
    pub fn with_certificates(mut self, names: Vec<String>, also_plain: bool) -> Self {
        let nodes = Nodes::Named(names);
        self.peers = if also_plain {
            PeerAuth::SomeCertificates(nodes)
        } else {
            PeerAuth::Certificates(nodes)
        };
        self
    }

    fn reindex(&mut self) {
        self.index = Arc::new(Index::new(self.file(), &self.accounts, &self.index));
    }

    pub(super) fn file(&self) -> Option<&FileCredentials> {
        match &self.clients {
            ClientAuth::File(file) => Some(file),
            ClientAuth::Unspecified | ClientAuth::Optional | ClientAuth::Required => None,
        }
    }

    /// The permissions of callers without credentials while authentication is enabled.
    pub(super) fn anonymous(&self) -> &[Right] {
        self.file().map_or(&[], |file| &file.anonymous)
    }

    /// Whether authentication is enabled.
    #[must_use]
    pub fn is_enabled(&self) -> bool {
        self.is_required() || self.accounts().requires_authentication()
    }

    /// Whether this node's settings enable authentication, whatever the accounts say.
    #[must_use]
    pub fn is_required(&self) -> bool {
        self.requirement() == Requirement::Required
    }

    /// Whether all members can authenticate, as they must once clients do.
    #[must_use]
    pub fn authenticates_all_nodes(&self) -> bool {
        match self.peers {
            PeerAuth::TrustedPort | PeerAuth::Certificates(_) => true,
            PeerAuth::SecretOnly | PeerAuth::SomeCertificates(_) => !self.secrets.is_empty(),
        }
    }

    /// Whether another node could take part in the protocol.
    #[must_use]
    pub fn allows_peers(&self) -> bool {
        self.trusts_peer_port() || self.knows_nodes() || !self.is_enabled()
    }

    /// Whether nodes can be identified, by a peer secret or a certificate.
    #[must_use]
    pub fn knows_nodes(&self) -> bool {
        !self.secrets.is_empty() || self.peers.nodes().is_some()
    }

    /// Whether everyone on the peer port counts as a node.
    #[must_use]
    pub fn trusts_peer_port(&self) -> bool {
        matches!(self.peers, PeerAuth::TrustedPort)
    }

    /// Describes the permissions in the tokens file that do not mean what they seem to.
    #[must_use]
    pub fn warnings(&self) -> &[String] {
        self.file().map_or(&[], |file| &file.warnings)
    }

    /// Describes a permission in the tokens file that exposes more keys than it names.
    #[must_use]
    pub fn hazard(&self) -> Option<&str> {
        self.file()?.hazard.as_deref()
    }

    /// A hash of what the tokens file grants, without its comments, layout or order of tokens. `None`
    /// without a file.
    #[must_use]
    pub fn file_digest(&self) -> Option<Hash> {
        self.file().map(FileCredentials::digest)
    }

    /// The `Authorization` header that identifies this node to others.
    #[must_use]
    pub fn credentials(&self) -> Option<String> {
        self.own_secret.as_ref().map(|secret| format!("Bearer {}", secret.0))
    }

    /// Whether the tokens file is empty, for example because a write was interrupted.
    #[must_use]
    pub fn is_blank(&self) -> bool {
        self.file().is_some_and(|file| file.is_blank)
    }

    /// The number of tokens in the tokens file.
    #[must_use]
    pub fn len(&self) -> usize {
        self.file().map_or(0, |file| file.tokens.len())
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

/// The current [`AuthStore`], shared by all requests and replaced atomically on reload.
#[derive(Clone, Debug, Default)]
pub struct SharedAuthStore {
    auth_store: Arc<watch::Sender<Arc<AuthStore>>>,
}

impl SharedAuthStore {
    #[must_use]
    pub fn new(auth_store: AuthStore) -> Self {
        Self { auth_store: Arc::new(watch::Sender::new(Arc::new(auth_store))) }
    }

    /// The current tokens, roles and secrets.
    #[must_use]
    pub fn current(&self) -> Arc<AuthStore> {
        Arc::clone(&self.auth_store.borrow())
    }

    /// Notifies the receiver on every reload.
    #[must_use]
    pub fn changes(&self) -> watch::Receiver<Arc<AuthStore>> {
        self.auth_store.subscribe()
    }

    /// Takes everything that comes from files and settings from `other`.
    pub fn replace_with(&self, other: &Self) {
        let mut next = AuthStore::clone(&other.current());
        self.modify(|store| {
            next.accounts = Arc::clone(&store.accounts);
            next.logins = Arc::clone(&store.logins);
            next.index = Arc::clone(&store.index);
            next.reindex();
            *store = next;
        });
        self.current().warn();
    }

    pub fn set_accounts(&self, version: u64, records: Accounts) {
        let accounts = Arc::new(VersionedAccounts::new(version, records));
        self.modify(|store| {
            store.accounts = accounts;
            store.reindex();
        });
    }

    /// Changes the contents atomically.
    pub fn modify(&self, change: impl FnOnce(&mut AuthStore)) {
        self.auth_store.send_modify(|store| change(Arc::make_mut(store)));
    }
}

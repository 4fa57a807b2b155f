//! Authentication and authorization: tokens, roles, and the secret that nodes share.
//!
//! A *token* is a random 256-bit number that a client sends as `Authorization: Bearer`. The tokens
//! file stores only SHA-256 hashes. A slow hash is unnecessary, because that many random bits
//! cannot be guessed. A token has roles, and a role grants verbs on ranges of keys. Everything else
//! is denied.
//!
//! Beside the file, the cluster replicates [`Accounts`]: more tokens and roles, users with
//! passwords, and the issuers and bindings of [`jwt`].
//!
//! Nodes authenticate to each other with a *peer secret* that all of them know. The secret file has
//! one secret on each line. The node sends the first one and accepts all of them, so a secret can
//! be replaced without an interruption.
//!
//! This module does not read files. The caller reads them, and provides a new [`AuthStore`] when
//! they change.

mod accounts;
mod binding_warnings;
mod bindings;
mod certificate;
mod file;
mod hosts;
mod index;
mod issuer_choice;
pub mod jwt;
mod last_use;
mod password;
mod port;
mod requirement;
mod restored;
mod rotation;
mod rows;
mod secret;
mod seeds;
mod store;
mod token;
mod verifier;
mod withdrawal;

use std::sync::Arc;

pub use accounts::{Account, AccountError, Accounts, Kind, NAME_MAX, ROOT, Role};
pub use bindings::{Binding, Issuer, KeySource};
pub use certificate::Certificate;
pub use file::{AuthError, SECRET_MIN, read_name, read_owner, read_secrets};
pub use hosts::is_same_host;
use index::{Principal, PrincipalId};
pub use last_use::{Expiring, ExpiringKind, LastUses};
pub use password::{PASSWORD_MAX, PasswordHash};
pub use port::Port;
pub use requirement::Requirement;
pub use restored::{RestoredAccess, UndoneChange};
pub use rotation::PreviousSecret;
pub use secret::{is_secret, without_quotes};
pub use seeds::{AdminSecrets, AppliedSecrets, PendingSecrets};
use store::PeerAuth;
pub use store::{AuthStore, SharedAuthStore};
pub use token::{
    Bearer, Hash, LastBearer, bearer_token, is_account_token, new_account_token, new_token,
};
use verifier::Grant;
pub use verifier::JwtLogin;

use keyrange::KeyRange;

/// An action that needs permission.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Deserialize, serde::Serialize,
)]
#[serde(rename_all = "lowercase")]
pub enum Verb {
    /// Read values, versions and the history.
    Read,
    /// Write or delete keys.
    Write,
    /// Grant, renew, revoke or read leases.
    Lease,
    /// Acquire, release or read locks.
    Lock,
    /// Read the state of the cluster and its nodes.
    Observe,
    /// Change the cluster or its nodes.
    Operate,
    /// Download backups.
    Backup,
    /// Send messages of the protocol between nodes.
    #[serde(skip)]
    Peer,
    /// Use health probes and static pages, which are the same for everyone. This needs no
    /// credentials.
    #[serde(skip)]
    Probe,
    /// List members and alarms through etcd's API. Every authenticated caller may. Anonymous callers
    /// need [`Self::Observe`].
    #[serde(skip)]
    Discover,
}

impl Verb {
    /// The verbs of a client with full access. They imply [`Self::Backup`].
    pub const OF_CLIENTS: [Self; 6] =
        [Self::Read, Self::Write, Self::Lease, Self::Lock, Self::Observe, Self::Operate];

    /// Whether a permission with this verb is limited to a range of keys or lock names.
    #[must_use]
    pub fn has_keys(self) -> bool {
        matches!(self, Self::Read | Self::Write | Self::Lock)
    }

    /// The name in the token file.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Write => "write",
            Self::Lease => "lease",
            Self::Lock => "lock",
            Self::Observe | Self::Discover => "observe",
            Self::Operate => "operate",
            Self::Backup => "backup",
            Self::Peer => "peer",
            Self::Probe => "probe",
        }
    }
}

/// A permission that a request needs. For locks the range covers lock names. Verbs without keys
/// ignore the range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Permission {
    pub verb: Verb,
    pub range: KeyRange,
}

impl Permission {
    /// Needs `verb` for these keys.
    #[must_use]
    pub fn new(verb: Verb, range: KeyRange) -> Self {
        Self { verb, range }
    }

    /// Needs `verb` for all keys.
    #[inline]
    #[must_use]
    pub fn all(verb: Verb) -> Self {
        Self { verb, range: KeyRange::ALL }
    }

    /// Changing accounts needs every permission, so that nobody can gain one that way.
    #[must_use]
    pub fn administer() -> [Self; 6] {
        Verb::OF_CLIENTS.map(Self::all)
    }

    /// Together, these allow backups too.
    #[must_use]
    pub fn implying_backup() -> [Self; 2] {
        [Verb::Read, Verb::Operate].map(Self::all)
    }
}

/// A permission that a role grants: some verbs on a range of keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Right {
    /// The allowed actions.
    pub verbs: Vec<Verb>,
    /// The keys they may affect. It has no meaning for verbs without keys.
    pub range: KeyRange,
}

impl Right {
    fn everything() -> Self {
        Self { verbs: Verb::OF_CLIENTS.to_vec(), range: KeyRange::ALL }
    }

    fn covers(&self, permission: &Permission) -> bool {
        self.verbs.contains(&permission.verb)
            && (!permission.verb.has_keys() || encloses(&self.range, &permission.range))
    }
}

/// Whether adjacent or overlapping ranges cover the permission together.
fn cover_together(rights: &[Right], Permission { verb, range }: &Permission) -> bool {
    let relevant = rights.iter().filter(|it| it.verbs.contains(verb) && it.range.overlaps(range));
    let mut parts: Vec<&KeyRange> = relevant.map(|it| &it.range).collect();
    parts.sort_by_key(|part| &part.start);
    let mut reached = &range.start;
    for part in parts {
        match &part.end {
            _ if part.start > *reached => break,
            Some(end) => reached = reached.max(end),
            None => return true,
        }
    }
    !range.is_empty() && range.end.as_ref().is_some_and(|end| end <= reached)
}

fn encloses(outer: &KeyRange, inner: &KeyRange) -> bool {
    let ends = match (&outer.end, &inner.end) {
        (None, _) => true,
        (Some(_), None) => false,
        (Some(outer), Some(inner)) => inner <= outer,
    };
    inner.is_empty() || (outer.start <= inner.start && ends)
}

/// The identity of a client or node. It has no permissions: the [`AuthStore`] is asked for them
/// each time, because it may have been replaced since the caller was identified.
#[derive(Clone, Debug, Default)]
pub enum Caller {
    /// The request has no credentials.
    #[default]
    Anonymous,
    /// A client with a token.
    Token { name: Arc<str>, hash: Hash },
    /// A client with a replicated token or its certificate, or a user who has logged in.
    Account {
        name: Arc<str>,
        /// The token's hash, or the user's [`PasswordHash::id`].
        id: Hash,
        is_user: bool,
    },
    /// A client with a JWT that matches a binding.
    Jwt(Arc<JwtLogin>),
    /// A client with a certificate.
    Certificate {
        /// The name in the certificate that has the roles.
        name: Arc<str>,
        certificate: Arc<Certificate>,
    },
    /// A node with this peer secret.
    Peer(Hash),
    /// A node with a certificate.
    CertifiedPeer(Arc<Certificate>),
    /// Anyone on a peer port that is trusted without credentials.
    OnPeerPort,
}

impl Caller {
    /// The name for the audit log.
    #[must_use]
    pub fn name(&self) -> &str {
        match self {
            Self::Anonymous => "-",
            Self::Token { name, .. }
            | Self::Account { name, .. }
            | Self::Certificate { name, .. } => name,
            Self::Jwt(login) => &login.name,
            Self::Peer(_) | Self::CertifiedPeer(_) | Self::OnPeerPort => "peer",
        }
    }

    /// The claim `sub` of the caller's JWT.
    #[must_use]
    pub fn subject(&self) -> Option<&str> {
        if let Self::Jwt(login) = self { login.subject.as_deref() } else { None }
    }

    /// The author, if a binding's author claim makes it differ from [`Self::name`].
    #[must_use]
    pub fn author(&self) -> Option<&str> {
        if let Self::Jwt(login) = self { login.author.as_deref() } else { None }
    }

    /// The author in the history of keys and in events. An anonymous caller has none.
    #[inline]
    #[must_use]
    pub fn known_name(&self) -> Option<&str> {
        (!matches!(self, Self::Anonymous)).then(|| self.author().unwrap_or_else(|| self.name()))
    }

    /// Whether the request may have its credentials in a header.
    #[must_use]
    pub fn has_token(&self) -> bool {
        matches!(self, Self::Token { .. } | Self::Account { .. } | Self::Jwt(_) | Self::Peer(_))
    }
}

/// Why a request is denied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Denied {
    /// The credentials are missing, unknown or expired.
    Unauthenticated,
    /// The caller is known, but lacks a permission.
    Forbidden,
}

impl AuthStore {
    /// Identifies the caller by its `Authorization` header, or else by its certificate, or as
    /// anonymous. If no tokens are configured, an unknown token is ignored.
    ///
    /// # Errors
    /// `Unauthenticated`: the token is unknown or expired. The caller does not learn which.
    pub fn identify(
        &self,
        credentials: Option<&str>,
        certificate: Option<&Arc<Certificate>>,
        now_ms: u64,
    ) -> Result<Caller, Denied> {
        self.identify_bearer(Bearer::of(credentials.map(str::as_bytes)), certificate, now_ms)
    }

    fn identify_bearer(
        &self,
        bearer: Bearer,
        certificate: Option<&Arc<Certificate>>,
        now_ms: u64,
    ) -> Result<Caller, Denied> {
        let without = || certificate.map_or(Caller::Anonymous, |it| self.certified(it, now_ms));
        let owner = match bearer {
            Bearer::Absent => return Ok(without()),
            Bearer::Other => None,
            Bearer::Token(hash) => self.owner_of_token(hash, now_ms),
        };
        // Clients and proxies may send credentials that are meant for other servers.
        owner.or_else(|| (!self.is_enabled()).then(without)).ok_or(Denied::Unauthenticated)
    }

    /// The caller with this token or peer secret, unless that is unknown or expired.
    fn owner_of_token(&self, hash: Hash, now_ms: u64) -> Option<Caller> {
        if let Some(caller) = self.caller(PrincipalId::FileToken(hash.clone()), now_ms) {
            return Some(caller);
        }
        if self.secrets.iter().any(|secret| secret.equals(&hash)) {
            return Some(Caller::Peer(hash));
        }
        self.account_of(&hash, now_ms).or_else(|| self.verified_jwt(&hash, now_ms))
    }

    fn certified(&self, certificate: &Arc<Certificate>, now_ms: u64) -> Caller {
        if self.is_node(certificate) {
            return Caller::CertifiedPeer(Arc::clone(certificate));
        } else if !self.certifies_clients() {
            return self.token_of(certificate, now_ms).unwrap_or_default();
        }
        self.client(certificate).map_or(Caller::Anonymous, |client| Caller::Certificate {
            name: Arc::clone(&client.name),
            certificate: Arc::clone(certificate),
        })
    }

    /// Whether a certificate of `tls.ca` is that of a node.
    #[must_use]
    pub fn is_node(&self, certificate: &Certificate) -> bool {
        self.peers.nodes().is_some_and(|nodes| nodes.include(certificate))
    }

    /// The client entry for this certificate. The first name with an entry wins.
    fn client(&self, certificate: &Certificate) -> Option<&Principal> {
        self.file()?.certificates.iter().find(|client| certificate.has_name(&client.name))
    }

    /// What the caller may do now.
    ///
    /// # Errors
    /// `Unauthenticated`: the caller is no longer known, or its token expired.
    fn rights_of(&self, caller: &Caller, now_ms: u64) -> Result<Rights<'_>, Denied> {
        let listed = |ranges| {
            let principal = self.principal(caller).filter(|it| it.is_valid(now_ms))?;
            Some(Rights::These(&principal.rights, ranges))
        };
        let rights = match caller {
            Caller::Anonymous | Caller::Account { .. } | Caller::Jwt(_) if !self.is_enabled() => {
                Some(Rights::All)
            }
            Caller::Anonymous => Some(Rights::These(self.anonymous(), Ranges::Separate)),
            Caller::Token { .. } | Caller::Certificate { .. } => listed(Ranges::Separate),
            Caller::Account { .. } => listed(Ranges::Combined),
            Caller::Jwt(login) => {
                self.grant(login).filter(|_| now_ms < login.expires_ms).map(Rights::OfJwt)
            }
            // A node can put any command into the log anyway.
            Caller::Peer(hash) => self.secrets.contains(hash).then_some(Rights::OfNode),
            Caller::OnPeerPort => self.trusts_peer_port().then_some(Rights::OfNode),
            Caller::CertifiedPeer(certificate) => {
                self.is_node(certificate).then_some(Rights::OfNode)
            }
        };
        rights.ok_or(Denied::Unauthenticated)
    }

    /// The caller's client permissions. They are empty if its credentials are no longer valid.
    #[must_use]
    pub fn granted(&self, caller: &Caller, now_ms: u64) -> Vec<Right> {
        match self.rights_of(caller, now_ms) {
            Ok(Rights::These(rights, _)) => rights.to_vec(),
            Ok(Rights::OfJwt(grant)) => grant.rights.clone(),
            Ok(Rights::All | Rights::OfNode) => {
                vec![Right::everything()]
            }
            Err(_) => Vec::new(),
        }
    }

    /// The owner of the caller's token or certificate. `None`: the caller may change what belongs to
    /// others.
    #[must_use]
    pub fn owner_of(&self, caller: &Caller, now_ms: u64) -> Option<Arc<str>> {
        if self.allow(caller, &[Permission::all(Verb::Operate)], now_ms).is_ok() {
            return None;
        }
        Some(self.declared_owner(caller))
    }

    /// The owner that the caller's token or certificate names, or an empty string.
    #[must_use]
    pub fn declared_owner(&self, caller: &Caller) -> Arc<str> {
        self.principal(caller).map(|it| Arc::clone(&it.owner)).unwrap_or_default()
    }

    /// When the credentials of `caller` expire, in milliseconds since 1970. `None`: never.
    #[must_use]
    pub fn expiry_of(&self, caller: &Caller) -> Option<u64> {
        let principal = self.principal(caller).filter(|_| self.is_enabled())?;
        if let Caller::Jwt(login) = caller { Some(login.expires_ms) } else { principal.expires_ms }
    }

    /// Whether the caller's JWT or rotated secret has expired. Such a client is expected to resume
    /// its watches and its places in queues with a newer credential.
    #[must_use]
    pub fn is_superseded(&self, caller: &Caller, now_ms: u64) -> bool {
        let has_successor = if let Caller::Account { name, id, is_user: false } = caller {
            self.accounts().tokens.get(&**name).is_some_and(|it| it.sha256.as_ref() != Some(id))
        } else {
            matches!(caller, Caller::Jwt(_))
        };
        has_successor && self.expiry_of(caller).is_some_and(|end| end <= now_ms)
    }

    /// Whether `caller` has one of `verbs` on at least one key. If not, its request can be rejected
    /// before the body is read.
    #[must_use]
    pub fn allows_any(&self, caller: &Caller, verbs: &[Verb], now_ms: u64) -> bool {
        let has_verb = |right: &Right| right.verbs.iter().any(|verb| verbs.contains(verb));
        match self.rights_of(caller, now_ms) {
            Ok(Rights::All | Rights::OfNode) => true,
            Ok(Rights::These(rights, _)) => rights.iter().any(has_verb),
            Ok(Rights::OfJwt(grant)) => grant.rights.iter().any(has_verb),
            Err(_) => false,
        }
    }

    /// Whether `caller` is anonymous and has no permission except [`Verb::Probe`].
    #[must_use]
    pub fn has_no_rights(&self, caller: &Caller) -> bool {
        matches!(caller, Caller::Anonymous) && self.is_enabled() && self.anonymous().is_empty()
    }

    /// Checks that `caller` is still known, and has all these permissions now.
    ///
    /// # Errors
    /// Why it is denied.
    pub fn allow(
        &self,
        caller: &Caller,
        permissions: &[Permission],
        now_ms: u64,
    ) -> Result<(), Denied> {
        let rights = self.rights_of(caller, now_ms)?;
        let is_anonymous = matches!(caller, Caller::Anonymous);
        if is_anonymous && permissions.is_empty() && self.is_enabled() && self.file().is_none() {
            // Authentication was enabled while the request was running.
            return Err(Denied::Unauthenticated);
        }
        if permissions.iter().all(|permission| self.allows(caller, &rights, permission)) {
            return Ok(());
        }
        Err(if is_anonymous { Denied::Unauthenticated } else { Denied::Forbidden })
    }

    fn allows(&self, caller: &Caller, rights: &Rights<'_>, permission: &Permission) -> bool {
        match (permission.verb, rights) {
            (Verb::Probe, _) | (_, Rights::OfNode) => true,
            // A node that takes part in the protocol can bypass the permissions of tokens. So
            // tokens or a peer secret close this verb to anonymous callers. In a cluster with
            // neither, certificates close it too, but only once the move to TLS is complete: until
            // then, nodes without a certificate must get through.
            (Verb::Peer, _) => {
                let by_certificate = matches!(self.peers, PeerAuth::Certificates(_));
                !self.is_enabled() && self.secrets.is_empty() && !by_certificate
            }
            (_, Rights::All) => true,
            (Verb::Discover, _) => {
                !matches!(caller, Caller::Anonymous)
                    || self.allows(caller, rights, &Permission::all(Verb::Observe))
            }
            (_, Rights::OfJwt(grant)) => {
                self.allows(caller, &Rights::These(&grant.rights, Ranges::Combined), permission)
            }
            (verb, Rights::These(rights, ranges)) => {
                let has = |needed: &Permission| rights.iter().any(|right| right.covers(needed));
                let is_implied =
                    || verb == Verb::Backup && Permission::implying_backup().iter().all(has);
                let is_combined =
                    || *ranges == Ranges::Combined && cover_together(rights, permission);
                has(permission) || is_implied() || is_combined()
            }
        }
    }
}

/// What a caller may do.
enum Rights<'a> {
    /// All client permissions, because authentication is disabled.
    All,
    /// The permissions of its roles.
    These(&'a [Right], Ranges),
    /// The permissions of all its bindings.
    OfJwt(Arc<Grant>),
    /// Everything.
    OfNode,
}

/// Whether a request may span the ranges of several permissions.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Ranges {
    /// One permission must cover the request. This is the rule of the tokens file.
    Separate,
    /// Adjacent ranges add up, as in etcd. This is the rule of the accounts.
    Combined,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn permission(verb: Verb, range: KeyRange) -> Permission {
        Permission::new(verb, range)
    }

    #[test]
    fn a_right_covers_what_lies_within_its_keys() {
        let right =
            Right { verbs: vec![Verb::Read, Verb::Lease], range: KeyRange::prefix(b"app/") };
        let between = |start: &'static [u8], end: Option<&'static [u8]>| KeyRange {
            start: start.into(),
            end: end.map(Into::into),
        };
        for (want, verb, range) in [
            (true, Verb::Read, KeyRange::key(b"app/")),
            (true, Verb::Read, KeyRange::prefix(b"app/x")),
            (true, Verb::Read, KeyRange::prefix(b"app/")),
            (true, Verb::Read, between(b"app/a", Some(b"app/b"))),
            (true, Verb::Read, between(b"app/", Some(b"app0"))),
            (true, Verb::Read, between(b"z", Some(b"a"))),
            (true, Verb::Lease, KeyRange::ALL),
            (false, Verb::Write, KeyRange::key(b"app/a")),
            (false, Verb::Read, KeyRange::key(b"app")),
            (false, Verb::Read, KeyRange::prefix(b"app")),
            (false, Verb::Read, KeyRange::ALL),
            (false, Verb::Read, between(b"app/", None)),
            (false, Verb::Read, between(b"app/", Some(b"app0\0"))),
            (false, Verb::Read, between(b"app.", Some(b"app/b"))),
            (false, Verb::Lock, KeyRange::key(b"app/")),
        ] {
            assert_eq!(right.covers(&permission(verb, range.clone())), want, "{verb:?} {range:?}");
        }
    }

    #[test]
    fn nobody_is_denied_where_there_are_no_tokens_but_at_the_door_of_peers() {
        let open = AuthStore::default();
        assert_eq!(open.allow(&Caller::Anonymous, &[Permission::all(Verb::Operate)], 0), Ok(()));
        assert_eq!(open.allow(&Caller::Anonymous, &[Permission::all(Verb::Peer)], 0), Ok(()));
        let open = open.with_secrets(vec!["x".repeat(32)]);
        assert_eq!(open.allow(&Caller::Anonymous, &[Permission::all(Verb::Write)], 0), Ok(()));
        let peer = [Permission::all(Verb::Peer)];
        assert_eq!(open.allow(&Caller::Anonymous, &peer, 0), Err(Denied::Unauthenticated));
        let bearer = format!("Bearer {}", "x".repeat(32));
        let caller = open.identify(Some(&bearer), None, 0).expect("it is the secret");
        assert_eq!(open.allow(&caller, &peer, 0), Ok(()));
        for wrong in ["Bearer y", "Basic eA==", "x", "Bearer", &bearer[..38]] {
            let caller = open.identify(Some(wrong), None, 0).expect("nobody is asked for a token");
            assert_eq!(open.allow(&caller, &[Permission::all(Verb::Write)], 0), Ok(()), "{wrong}");
            assert_eq!(open.allow(&caller, &peer, 0), Err(Denied::Unauthenticated), "{wrong}");
        }
    }

    const TOKENS: &str = r#"
[[roles]]
name = "app"
rights = [{ verbs = ["write"], prefix = "app/" }]
[[tokens]]
name = "one"
sha256 = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad"
roles = ["app"]
expires = 2027-01-31T00:00:00Z
"#;

    #[test]
    fn tokens_close_the_door_of_peers_too() {
        let guarded = AuthStore::parse(TOKENS).expect("it is right");
        let peer = [Permission::all(Verb::Peer)];
        assert_eq!(guarded.allow(&Caller::Anonymous, &peer, 0), Err(Denied::Unauthenticated));
        let one = guarded.identify(Some("Bearer abc"), None, 0).expect("it is known");
        assert_eq!(guarded.allow(&one, &peer, 0), Err(Denied::Forbidden));
        assert!(!guarded.knows_nodes());
        assert!(guarded.with_secrets(vec!["x".repeat(32)]).knows_nodes());
    }

    /// A node on a plain connection cannot present a certificate.
    #[test]
    fn nodes_without_certificate_are_heard_while_an_open_cluster_moves() {
        let peer = [Permission::all(Verb::Peer)];
        let hears = |auth_store: &AuthStore, caller| auth_store.allow(&caller, &peer, 0).is_ok();
        let node = || Caller::CertifiedPeer(Arc::default());
        let moving = AuthStore::default().with_certificates(Vec::new(), true);
        assert!(hears(&moving, Caller::Anonymous) && hears(&moving, node()));
        let moved = AuthStore::default().with_certificates(Vec::new(), false);
        assert!(!hears(&moved, Caller::Anonymous) && hears(&moved, node()));
        // Tokens or a secret were required before, and still are.
        let guarded =
            AuthStore::parse(TOKENS).expect("it is right").with_certificates(Vec::new(), true);
        assert!(!hears(&guarded, Caller::Anonymous));
        let secrets = AuthStore::default().with_secrets(vec!["x".repeat(32)]);
        assert!(!hears(&secrets.with_certificates(Vec::new(), true), Caller::Anonymous));
    }

    #[test]
    fn rights_are_those_of_now() {
        let auth_store = AuthStore::parse(TOKENS).expect("it is right");
        let auth_store = auth_store.with_secrets(vec!["x".repeat(32), "y".repeat(32)]);
        let one = auth_store.identify(Some("Bearer abc"), None, 0).expect("it is known");
        let end = auth_store.expiry_of(&one).expect("it has an end");
        let write = [Permission::new(Verb::Write, KeyRange::prefix(b"app/"))];
        assert_eq!(auth_store.allow(&one, &write, end - 1), Ok(()));
        for permissions in [&write[..], &[]] {
            assert_eq!(auth_store.allow(&one, permissions, end), Err(Denied::Unauthenticated));
        }
        assert!(!auth_store.allows_any(&one, &[Verb::Write], end));
        let node = format!("Bearer {}", "x".repeat(32));
        let node = auth_store.identify(Some(&node), None, 0).expect("it is known");
        assert_eq!(auth_store.allow(&node, &write, 0), Ok(()));
        // The token was removed, and so was the secret that the node used.
        let later = AuthStore::parse("").expect("nobody").with_secrets(vec!["y".repeat(32)]);
        for gone in [&one, &node, &Caller::CertifiedPeer(Arc::default())] {
            assert_eq!(later.allow(gone, &[], 0), Err(Denied::Unauthenticated));
        }
        assert_eq!(later.allow(&Caller::Anonymous, &[], 0), Ok(()));
        // The token has other permissions now.
        let other = AuthStore::parse(&TOKENS.replace("write", "read")).expect("it is right");
        assert_eq!(other.allow(&one, &write, 0), Err(Denied::Forbidden));
    }

    #[test]
    fn who_may_nothing_is_known_before_anything_is_read() {
        let auth_store = AuthStore::parse(TOKENS).expect("it is right");
        let one = auth_store.identify(Some("Bearer abc"), None, 0).expect("it is known");
        assert!(auth_store.allows_any(&one, &[Verb::Read, Verb::Write], 0));
        assert!(!auth_store.allows_any(&one, &[Verb::Read], 0));
        assert!(!auth_store.allows_any(&Caller::Anonymous, &[Verb::Write], 0));
        assert!(auth_store.has_no_rights(&Caller::Anonymous) && !auth_store.has_no_rights(&one));
        let public = AuthStore::parse(&format!("anonymous = [\"app\"]\n{TOKENS}"));
        let public = public.expect("it is right");
        assert!(!public.has_no_rights(&Caller::Anonymous));
        assert!(public.allows_any(&Caller::Anonymous, &[Verb::Write], 0));
        assert!(!AuthStore::default().has_no_rights(&Caller::Anonymous));
        assert!(AuthStore::default().allows_any(&Caller::Anonymous, &[Verb::Write], 0));
    }
}

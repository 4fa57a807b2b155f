//! Who created a join token. The token is valid only while its creator could create another.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::auth::{AuthStore, Caller, Hash, Permission};
use crate::pki::{PublicKey, Roster};

/// Identifies a credential and not a name, so a new account with the same name is another creator.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Creator {
    /// A replicated token, by the hash of its secret.
    Token(Hash),
    /// A user, by an ID that changes with the password.
    User(Hash),
    /// A JWT, by its bindings and signing key. The join token may outlast the JWT, which is short-lived.
    Jwt {
        binding: Hash,
        key: Hash,
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        other_bindings: Vec<Hash>,
    },
    /// An entry of the tokens file. The file of the node that redeems the join token decides.
    FileToken(Hash),
    PeerSecret(Hash),
    /// A member's certificate, by its key.
    Member(PublicKey),
    /// A caller without credentials, where those have all permissions.
    Anonymous,
}

impl Creator {
    #[must_use]
    pub fn of(caller: &Caller) -> Self {
        match caller {
            Caller::Account { id, is_user: false, .. } => Self::Token(id.clone()),
            Caller::Account { id, is_user: true, .. } => Self::User(id.clone()),
            Caller::Token { hash, .. } => Self::FileToken(hash.clone()),
            Caller::Jwt(login) => Self::Jwt {
                binding: login.bindings[0].clone(),
                key: login.key.clone(),
                other_bindings: login.bindings[1..].to_vec(),
            },
            Caller::Peer(hash) => Self::PeerSecret(hash.clone()),
            Caller::CertifiedPeer(certificate) => {
                certificate.key().cloned().map_or(Self::Anonymous, Self::Member)
            }
            // With `tls.managed`, neither a client certificate nor the port identifies a caller.
            Caller::Anonymous | Caller::Certificate { .. } | Caller::OnPeerPort => Self::Anonymous,
        }
    }

    pub(super) fn is_authorized(&self, access: &AuthStore, roster: &Roster, now_ms: u64) -> bool {
        let name = Arc::default();
        let caller = match self.clone() {
            Self::Token(id) => Caller::Account { name, id, is_user: false },
            Self::User(id) => Caller::Account { name, id, is_user: true },
            Self::FileToken(hash) => Caller::Token { name, hash },
            Self::Jwt { binding, key, other_bindings } => {
                let bindings = [vec![binding], other_bindings].concat();
                return !access.is_enabled() || access.bindings_administer(&bindings, &key);
            }
            Self::PeerSecret(hash) => Caller::Peer(hash),
            Self::Member(key) => return roster.id_of(&key).is_some(),
            Self::Anonymous => Caller::Anonymous,
        };
        access.allow(&caller, &Permission::administer(), now_ms).is_ok()
    }
}

//! When each token and binding was last used. Nodes keep this in memory, so a request causes no write.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use serde::{Deserialize, Serialize};

use super::index::PrincipalId;
use super::{Account, AuthStore, Caller, Hash};

/// A finer resolution would make all threads write to the same cache line.
const RESOLUTION_MS: u64 = 1000;

/// Milliseconds since 1970, or 0. Clones share the time.
#[derive(Clone, Debug, Default)]
pub(super) struct LastUse(Arc<AtomicU64>);

impl LastUse {
    pub(super) fn record(&self, now_ms: u64) {
        if self.0.load(Ordering::Relaxed).abs_diff(now_ms) >= RESOLUTION_MS {
            self.0.store(now_ms, Ordering::Relaxed);
        }
    }
}

/// The last uses on one or more nodes, by the hash of the secret or by the binding's ID.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct LastUses(BTreeMap<Hash, u64>);

impl LastUses {
    pub fn merge(&mut self, other: Self) {
        for (id, used_ms) in other.0 {
            let known = self.0.entry(id).or_default();
            *known = used_ms.max(*known);
        }
    }

    /// The last use of any of the token's secrets.
    #[must_use]
    pub fn of_token(&self, token: &Account) -> Option<u64> {
        let secrets = token.sha256.iter().chain(token.previous.iter().map(|it| &it.sha256));
        secrets.filter_map(|hash| self.0.get(hash).copied()).max()
    }

    #[must_use]
    pub fn of_binding(&self, access: &AuthStore, name: &str) -> Option<u64> {
        let binding = access.accounts().bindings.get(name)?;
        let issuer = access.accounts().issuers.get(&binding.issuer)?;
        self.0.get(&binding.id(name, issuer)).copied()
    }
}

/// A token's secret or certificate that has an expiry.
#[derive(Clone, Copy, Debug)]
pub struct Expiring<'a> {
    pub name: &'a str,
    pub kind: ExpiringKind,
    pub expires_ms: u64,
    /// Includes attempts after the expiry.
    pub used_ms: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExpiringKind {
    InFile,
    Certificate,
    /// `has_lifetime`: a rotation needs no TTL.
    Secret {
        has_lifetime: bool,
    },
    PreviousSecret,
}

impl AuthStore {
    /// Identifying a caller records the use too. This is for requests that last.
    pub fn record_use(&self, caller: &Caller, now_ms: u64) {
        if let Caller::Jwt(login) = caller
            && let Some(grant) = self.grant(login)
        {
            let ids = grant.bindings.iter().cloned().map(PrincipalId::Binding);
            ids.filter_map(|id| self.index.get(&id)).for_each(|it| it.last_use.record(now_ms));
        } else if let Some(principal) = self.principal(caller) {
            principal.last_use.record(now_ms);
        }
    }

    /// The last uses on this node, since its process started.
    #[must_use]
    pub fn last_uses(&self) -> LastUses {
        let all = self.index.iter().map(|(id, it)| (id, it.last_use.0.load(Ordering::Relaxed)));
        let used = all.filter(|(_, used_ms)| *used_ms > 0);
        LastUses(used.map(|(id, used_ms)| (id.hash().clone(), used_ms)).collect())
    }

    pub fn expiring_tokens(&self, uses: &LastUses) -> impl Iterator<Item = Expiring<'_>> {
        self.index.iter().filter_map(|(id, principal)| {
            Some(Expiring {
                name: &principal.name,
                expires_ms: principal.expires_ms?,
                kind: self.expiring_kind(id, &principal.name)?,
                used_ms: uses.0.get(id.hash()).copied(),
            })
        })
    }

    fn expiring_kind(&self, id: &PrincipalId, name: &str) -> Option<ExpiringKind> {
        if matches!(id, PrincipalId::FileToken(_)) {
            return Some(ExpiringKind::InFile);
        }
        let token = self.accounts().tokens.get(name)?;
        // The holder of a leaked token must not cause the advice to extend it.
        if token.expires_ms == Some(super::withdrawal::WITHDRAWN_MS) {
            return None;
        }
        Some(if token.is_certificate {
            ExpiringKind::Certificate
        } else if token.sha256.as_ref() == Some(id.hash()) {
            ExpiringKind::Secret { has_lifetime: token.ttl_ms.is_some() || token.was_permanent }
        } else {
            ExpiringKind::PreviousSecret
        })
    }
}

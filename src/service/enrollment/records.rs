//! The catalog table `Enrollment`: the rows `roster` and `tokens`, both in JSON.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::Creator;
use crate::auth::{Hash, SharedAuthStore};
use crate::node::{Handle, wall_ms};
use crate::service::ApiError;
use crate::service::catalog::{self, Rows};
use api::enrollment::JoinToken;
use credentials::pki::{PkiError, PublicKey, Roster, random};
use state::{Table, View};

const ROSTER: &[u8] = b"roster";
const TOKENS: &[u8] = b"tokens";
const TOKENS_MAX: u64 = 100;

#[derive(Debug)]
pub(crate) struct Records {
    pub(crate) roster: Roster,
    /// The unexpired join tokens, by [`token_hash`].
    pub(crate) tokens: BTreeMap<String, TokenRecord>,
}

#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct TokenRecord {
    pub(crate) expires_ms: u64,
    /// The ID and key of the machine that has begun to use the token. Only it may continue.
    pub(super) claim: Option<(u64, PublicKey)>,
    /// `None` if version 0.3.0 wrote the record. Such a token ends only when it expires.
    #[serde(default)]
    creator: Option<Creator>,
}

pub(crate) fn token_hash(token: &JoinToken) -> String {
    Hash::of(&token.secret).to_string()
}

/// The public ID of the token with this hash.
pub(crate) fn token_id(hash: &str) -> String {
    format!("{hash:.12}")
}

/// The roster in the database of a stopped node.
pub(crate) fn stored_roster(view: &View) -> Option<Roster> {
    Roster::decode(view.catalog(Table::Enrollment).ok()?.rows.get(ROSTER)?)
}

impl Records {
    pub(crate) fn read(handle: &Handle, view: &View) -> Result<Self, ApiError> {
        Self::decode(handle, &view.catalog(Table::Enrollment)?.rows)
    }

    /// Changes the records atomically. `change` may run more than once.
    pub(crate) async fn update<T>(
        handle: &Handle,
        timeout: Duration,
        mut change: impl FnMut(&mut Self) -> Result<T, ApiError>,
    ) -> Result<T, ApiError> {
        catalog::update(handle, Table::Enrollment, timeout, |rows| {
            let mut records = Self::decode(handle, rows)?;
            let before = records.roster.clone();
            let result = change(&mut records)?;
            records.roster.advance();
            records.roster.version += u64::from(records.roster != before);
            records.encode(rows);
            Ok(result)
        })
        .await
    }

    /// Replaces the stored records, which may be those of a backup. The roster's version keeps
    /// increasing, so that a node that replays the log does not prefer the replaced roster.
    pub(crate) async fn store(
        &mut self,
        handle: &Handle,
        timeout: Duration,
    ) -> Result<(), ApiError> {
        catalog::update(handle, Table::Enrollment, timeout, |rows| {
            let replaced = rows.get(ROSTER).and_then(|row| Roster::decode(row));
            self.roster.version = replaced.map_or(0, |it| it.version) + 1;
            self.encode(rows);
            Ok(())
        })
        .await
    }

    /// Drops the join tokens whose creators are no longer authorized. Call it only on records from
    /// a linearizable read, which makes the node's accounts current too.
    pub(super) fn drop_orphaned_tokens(&mut self, access: &SharedAuthStore) {
        let access = access.current();
        self.tokens.retain(|_, token| {
            token
                .creator
                .as_ref()
                .is_none_or(|it| it.is_authorized(&access, &self.roster, wall_ms()))
        });
    }

    pub(crate) fn add_token(
        &mut self,
        expires_ms: u64,
        creator: Creator,
    ) -> Result<JoinToken, ApiError> {
        if self.roster.rotation.is_some() {
            return Err(ApiError::Conflict(
                "the CA is being rotated; see `mmapctl ca status`".into(),
            ));
        }
        let actual = self.tokens.len() as u64 + 1;
        if actual > TOKENS_MAX {
            return Err(ApiError::Beyond { what: "join tokens", limit: TOKENS_MAX, actual });
        }
        let endpoints = self.roster.members.values().map(|it| it.url.clone()).collect();
        let token = JoinToken { secret: random()?, pin: self.roster.ca.key.pin(), endpoints };
        let record = TokenRecord { expires_ms, claim: None, creator: Some(creator) };
        self.tokens.insert(token_hash(&token), record);
        Ok(token)
    }

    fn decode(handle: &Handle, rows: &Rows) -> Result<Self, ApiError> {
        let roster = rows.get(ROSTER).and_then(|row| Roster::decode(row));
        let roster = roster.filter(|it| it.cluster == handle.cluster_id()).ok_or_else(no_ca)?;
        let tokens = rows.get(TOKENS).and_then(|row| serde_json::from_slice(row).ok());
        let mut records = Self { roster, tokens: tokens.unwrap_or_default() };
        records.tokens.retain(|_, token| wall_ms() < token.expires_ms);
        Ok(records)
    }

    fn encode(&self, rows: &mut Rows) {
        rows.insert(ROSTER.into(), self.roster.encode().into());
        rows.insert(TOKENS.into(), serde_json::to_vec(&self.tokens).expect("plain data").into());
    }
}

pub(super) fn no_ca() -> ApiError {
    ApiError::Unprocessable("this cluster has no CA, because `mmapd init` did not create it".into())
}

impl From<PkiError> for ApiError {
    fn from(error: PkiError) -> Self {
        Self::Unprocessable(error.to_string())
    }
}

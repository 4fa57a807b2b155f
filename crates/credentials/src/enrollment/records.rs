//! The catalog table `Enrollment`: the rows `roster` and `tokens`, both in JSON.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{Creator, EnrollmentError};
use crate::auth::{AuthStore, Hash};
use crate::pki::{CLOCK_SKEW, PublicKey, Roster, Rotation};
use api::enrollment::JoinToken;

const ROSTER: &[u8] = b"roster";
const TOKENS: &[u8] = b"tokens";
const TOKENS_MAX: u64 = 100;

#[derive(Clone, Debug)]
pub struct Records {
    pub roster: Roster,
    /// The unexpired join tokens, by [`token_hash`].
    pub tokens: BTreeMap<String, TokenRecord>,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct TokenRecord {
    pub expires_ms: u64,
    /// 0 if version 0.3.0 wrote the record.
    #[serde(default)]
    created_ms: u64,
    /// The ID and key of the machine that has begun to use the token. Only it may continue.
    pub claim: Option<(u64, PublicKey)>,
    /// `None` if version 0.3.0 wrote the record. Such a token ends only when it expires.
    #[serde(default)]
    creator: Option<Creator>,
}

impl TokenRecord {
    /// A token from a clock that was far ahead would otherwise outlive its TTL by as much.
    fn is_valid(&self, now_ms: u64) -> bool {
        let lead = Duration::from_millis(self.created_ms.saturating_sub(now_ms));
        now_ms < self.expires_ms && lead <= CLOCK_SKEW
    }
}

#[must_use]
pub fn token_hash(token: &JoinToken) -> String {
    Hash::of(&token.secret).to_string()
}

/// The public ID of the token with this hash.
#[must_use]
pub fn token_id(hash: &str) -> String {
    format!("{hash:.12}")
}

impl Records {
    /// The stored roster, which may belong to the cluster of a restored backup.
    #[must_use]
    pub fn roster_in<B: Borrow<[u8]> + Ord>(rows: &BTreeMap<B, B>) -> Option<Roster> {
        Roster::decode(rows.get(ROSTER)?.borrow())
    }

    /// Decodes the records of `cluster`, without the tokens that have expired.
    pub fn decode<B: Borrow<[u8]> + Ord>(
        rows: &BTreeMap<B, B>,
        cluster: &str,
        now_ms: u64,
    ) -> Result<Self, EnrollmentError> {
        let roster = Self::roster_in(rows).filter(|it| it.cluster == cluster);
        let roster = roster.ok_or(EnrollmentError::NoCa)?;
        let tokens = rows.get(TOKENS).and_then(|row| serde_json::from_slice(row.borrow()).ok());
        let mut records = Self { roster, tokens: tokens.unwrap_or_default() };
        records.tokens.retain(|_, token| token.is_valid(now_ms));
        Ok(records)
    }

    /// Applies `change` to the rows, and advances the rotation if no member is pending any more.
    /// After an error the rows are unchanged.
    pub fn modify<B: Borrow<[u8]> + From<Vec<u8>> + Ord, T, E: From<EnrollmentError>>(
        rows: &mut BTreeMap<B, B>,
        cluster: &str,
        now_ms: u64,
        change: impl FnOnce(&mut Self) -> Result<T, E>,
    ) -> Result<T, E> {
        let mut records = Self::decode(rows, cluster, now_ms)?;
        let before = records.roster.clone();
        let result = change(&mut records)?;
        records.roster.advance();
        records.roster.prune_endorsements();
        records.roster.version += u64::from(records.roster != before);
        records.encode(rows);
        Ok(result)
    }

    /// Replaces the rows, which may be those of a backup. The roster's version keeps increasing, so
    /// that a node that replays the log does not prefer the replaced roster.
    pub fn overwrite<B: Borrow<[u8]> + From<Vec<u8>> + Ord>(&mut self, rows: &mut BTreeMap<B, B>) {
        self.roster.version = Self::roster_in(rows).map_or(0, |it| it.version) + 1;
        self.encode(rows);
    }

    fn encode<B: From<Vec<u8>> + Ord>(&self, rows: &mut BTreeMap<B, B>) {
        let tokens = serde_json::to_vec(&self.tokens).expect("plain data");
        rows.insert(ROSTER.to_vec().into(), self.roster.encode().into_bytes().into());
        rows.insert(TOKENS.to_vec().into(), tokens.into());
    }

    /// Drops the join tokens whose creators are no longer authorized. Call it only on records from
    /// a linearizable read, which makes the node's accounts current too.
    pub fn drop_orphaned_tokens(&mut self, access: &AuthStore, now_ms: u64) {
        self.tokens.retain(|_, token| {
            token.creator.as_ref().is_none_or(|it| it.is_authorized(access, &self.roster, now_ms))
        });
    }

    /// Creates a join token, also during a rotation, which may be waiting for a member that has to
    /// be replaced. `secret` must be random, and `validity_ms` begins now.
    pub fn add_token(
        &mut self,
        secret: [u8; 16],
        validity_ms: Range<u64>,
        creator: Creator,
    ) -> Result<JoinToken, EnrollmentError> {
        let actual = self.tokens.len() as u64 + 1;
        if actual > TOKENS_MAX {
            return Err(EnrollmentError::TooManyTokens { limit: TOKENS_MAX, actual });
        }
        let endpoints = self.roster.members.values().map(|it| it.url.clone()).collect();
        let token = JoinToken { secret, pin: self.roster.ca.key.pin(), endpoints };
        let record = TokenRecord {
            expires_ms: validity_ms.end,
            created_ms: validity_ms.start,
            claim: None,
            creator: Some(creator),
        };
        self.tokens.insert(token_hash(&token), record);
        Ok(token)
    }

    /// Revokes the token with this [`token_id`].
    pub fn revoke_token(&mut self, id: &str) -> Result<(), EnrollmentError> {
        let revoked = self.tokens.extract_if(.., |hash, _| token_id(hash) == id).next();
        revoked.map(drop).ok_or(EnrollmentError::NoSuchToken)
    }

    /// Revokes all join tokens, and starts a rotation unless one is in progress.
    pub fn request_rotation(&mut self) {
        self.tokens.clear();
        self.roster.rotation.get_or_insert(Rotation::Requested);
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::pki::{PrivateKey, roster_of};

    type Rows = BTreeMap<Vec<u8>, Vec<u8>>;

    /// Records with member 1 and a token that expires at 1000 ms, and the token's hash.
    pub(crate) fn records_with_token() -> (Records, String) {
        let roster = roster_of(&[PrivateKey::generate().unwrap().public()]).0;
        let mut records = Records { roster, tokens: BTreeMap::new() };
        let token = records.add_token([1; 16], 0..1000, Creator::Anonymous).unwrap();
        (records, token_hash(&token))
    }

    fn rows() -> Rows {
        let mut rows = Rows::new();
        records_with_token().0.overwrite(&mut rows);
        rows
    }

    #[test]
    fn decoding_omits_expired_tokens_and_other_clusters() {
        let rows = rows();
        assert_eq!(Records::decode(&rows, "c", 999).unwrap().tokens.len(), 1);
        assert_eq!(Records::decode(&rows, "c", 1000).unwrap().tokens.len(), 0);
        assert_eq!(Records::decode(&rows, "other", 0).unwrap_err(), EnrollmentError::NoCa);
    }

    #[test]
    fn the_version_increases_only_when_the_roster_changes() {
        let mut rows = rows();
        let version = |rows: &Rows| Records::roster_in(rows).unwrap().version;
        Records::modify(&mut rows, "c", 0, |it| it.add_token([2; 16], 0..1, Creator::Anonymous))
            .unwrap();
        assert_eq!(version(&rows), 1);
        let rotate = |records: &mut Records| {
            records.request_rotation();
            Ok::<_, EnrollmentError>(())
        };
        Records::modify(&mut rows, "c", 0, rotate).unwrap();
        assert_eq!(version(&rows), 2);
        records_with_token().0.overwrite(&mut rows);
        assert_eq!(version(&rows), 3);
    }

    #[test]
    fn a_rotation_revokes_tokens() {
        let (mut records, hash) = records_with_token();
        records.request_rotation();
        assert_eq!(records.revoke_token(&token_id(&hash)), Err(EnrollmentError::NoSuchToken));
    }

    #[test]
    fn a_token_from_the_distant_future_is_invalid() {
        const HOUR_MS: u64 = 3_600_000;
        for (hours, is_valid) in [(14, true), (25, false)] {
            let mut rows = rows();
            let validity_ms = hours * HOUR_MS..(hours + 1) * HOUR_MS;
            Records::modify(&mut rows, "c", validity_ms.start, |it| {
                it.add_token([2; 16], validity_ms, Creator::Anonymous)
            })
            .unwrap();
            assert_eq!(Records::decode(&rows, "c", 0).unwrap().tokens.len() == 1, is_valid);
        }
    }
}

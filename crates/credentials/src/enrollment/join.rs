//! Redeems a join token in three steps: claim the token, add a learner, and register its key.
//!
//! The claim admits only one machine, which can retry the request after any step. Because the key
//! is registered last, a key without a member always belongs to a removed one.

use super::{EnrollmentError, Records};
use crate::agent::ClusterMembers;
use crate::pki::{Member, PublicKey, Roster, SigningKey, is_certifiable};

/// A machine's request to become a member.
#[derive(Clone, Debug)]
pub struct JoinRequest {
    pub token_hash: String,
    pub key: PublicKey,
    pub url: String,
    /// A dead member to remove first.
    pub replace: Option<u64>,
    /// The machine's ID, if it is a member already and only needs a new certificate.
    pub member: Option<u64>,
}

/// A step after [`JoinRequest::claim`], with the ID of the member that it affects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JoinStep {
    /// Remove the replaced member, unless it has been removed already.
    RemoveMember(u64),
    /// Add a learner that is promoted once it has caught up.
    AddLearner(u64),
    /// Update the records with [`JoinRequest::register`].
    Register(u64),
}

impl JoinRequest {
    fn has_registered(&self, member: &Member) -> bool {
        member.keys().any(|key| *key == self.key)
            && member.url == self.url
            && member.token.as_ref() == Some(&self.token_hash)
    }

    /// The entry for member `id`, which must not disturb a rotation in progress.
    fn roster_entry(&self, roster: &Roster, id: u64) -> Result<Member, EnrollmentError> {
        let url = self.url.clone();
        let token = Some(self.token_hash.clone());
        let Some(known) = roster.members.get(&id) else {
            // The key is newer than the rotation, so it stays. In the last phase the machine would
            // use another key at once, before the other members trust that one.
            let next_key = roster.replaces_keys.then(|| self.key.clone());
            return Ok(Member { key: self.key.clone(), url, token, next_key });
        };
        if roster.id_of(&self.key) != Some(id) {
            return Err(EnrollmentError::NotAMember(id));
        }
        Ok(Member { url, token, ..known.clone() })
    }

    /// Whether an earlier attempt has completed all steps, so that only the certificate is missing.
    /// Otherwise the token must be valid.
    pub fn is_registered(&self, records: &Records) -> Result<bool, EnrollmentError> {
        let is_registered = records.roster.members.values().any(|it| self.has_registered(it));
        if !is_registered && !records.tokens.contains_key(&self.token_hash) {
            return Err(EnrollmentError::InvalidToken);
        }
        Ok(is_registered)
    }

    /// Rejects a mistaken request on node `local_id` before it uses up the token. Returns the
    /// member to replace, if the caller must still verify that it is not running.
    pub fn check(
        &self,
        roster: &Roster,
        members: &ClusterMembers,
        local_id: u64,
    ) -> Result<Option<u64>, EnrollmentError> {
        if !is_certifiable(&self.url) {
            return Err(EnrollmentError::UnusableUrl(self.url.clone()));
        }
        let known = roster.id_of(&self.key);
        if let Some(id) = self.member.filter(|id| known != Some(*id)) {
            return Err(EnrollmentError::NotAMember(id));
        }
        let is_member = |id| id == local_id || members.contains(id);
        let is_other = |id| is_member(id) && known != Some(id) && self.replace != Some(id);
        let mut others = roster.members.iter().filter(|(id, _)| is_other(**id));
        if let Some((id, _)) = others.find(|(_, other)| other.url == self.url) {
            return Err(EnrollmentError::UrlInUse { id: *id, url: self.url.clone() });
        }
        let Some(old) = self.replace else { return Ok(None) };
        if known == Some(old) {
            return Err(EnrollmentError::ReplacesItself(old));
        }
        if !(1..=roster.last_id).contains(&old) {
            return Err(EnrollmentError::NothingToReplace(old));
        }
        if old == local_id {
            return Err(EnrollmentError::StillRunning(old));
        }
        Ok(members.contains(old).then_some(old))
    }

    /// Reserves the token and an ID for this machine, and returns the remaining steps.
    /// `highest_id` is the highest ID that any member has had.
    pub fn claim(
        &self,
        records: &mut Records,
        highest_id: u64,
    ) -> Result<Vec<JoinStep>, EnrollmentError> {
        let Records { roster, tokens } = records;
        let known = roster.id_of(&self.key);
        let highest = highest_id.max(roster.last_id);
        let token = tokens.get_mut(&self.token_hash).ok_or(EnrollmentError::InvalidToken)?;
        let proposed = known.unwrap_or(highest.saturating_add(1));
        let (id, key) = token.claim.get_or_insert((proposed, self.key.clone()));
        if *key != self.key {
            return Err(EnrollmentError::InvalidToken);
        }
        roster.last_id = highest.max(*id);
        let remove = self.replace.map(JoinStep::RemoveMember);
        let add = known.is_none().then_some(JoinStep::AddLearner(*id));
        Ok(remove.into_iter().chain(add).chain([JoinStep::Register(*id)]).collect())
    }

    /// Lists the machine in the roster, and uses up the token. `signer` is this node's own key.
    pub fn register(
        &self,
        records: &mut Records,
        id: u64,
        signer: Option<&impl SigningKey>,
    ) -> Result<(), EnrollmentError> {
        let Records { roster, tokens } = records;
        if !roster.members.get(&id).is_some_and(|it| self.has_registered(it)) {
            let entry = self.roster_entry(roster, id)?;
            tokens.remove(&self.token_hash).ok_or(EnrollmentError::InvalidToken)?;
            roster.members.retain(|id, _| Some(*id) != self.replace);
            if roster.members.insert(id, entry).is_none() {
                // A rotation drops the endorsements, so it must not end before all know this key.
                roster.confirmed.clear();
                if let Some(signer) = signer {
                    roster.endorse(id, self.key.clone(), signer)?;
                }
            }
        }
        Ok(())
    }

    /// The ID for the machine's certificate. Fails if the member has been removed meanwhile.
    pub fn assigned_id(&self, roster: &Roster) -> Result<u64, EnrollmentError> {
        roster.id_of(&self.key).ok_or(EnrollmentError::InvalidToken)
    }
}

#[cfg(test)]
mod tests {
    use super::super::records::tests::records_with_token;
    use super::JoinStep::{AddLearner, Register, RemoveMember};
    use super::*;
    use crate::pki::{PrivateKey, RosterOffer};

    const NO_SIGNER: Option<&PrivateKey> = None;

    fn request(token_hash: &str) -> JoinRequest {
        JoinRequest {
            token_hash: token_hash.into(),
            key: PrivateKey::generate().unwrap().public(),
            url: "https://b:1".into(),
            replace: None,
            member: None,
        }
    }

    #[test]
    fn only_the_first_machine_can_use_a_token_and_retry() {
        let (mut records, hash) = records_with_token();
        let (first, second) = (request(&hash), request(&hash));
        assert_eq!(first.is_registered(&records), Ok(false));
        for highest_id in [4, 5] {
            assert_eq!(first.claim(&mut records, highest_id), Ok(vec![AddLearner(5), Register(5)]));
            assert_eq!(second.claim(&mut records, highest_id), Err(EnrollmentError::InvalidToken));
        }
        for _ in 0..2 {
            assert_eq!(first.register(&mut records, 5, NO_SIGNER), Ok(()));
        }
        assert_eq!(first.is_registered(&records), Ok(true));
        assert_eq!(first.assigned_id(&records.roster), Ok(5));
        assert_eq!(second.is_registered(&records), Err(EnrollmentError::InvalidToken));
    }

    #[test]
    fn a_token_that_is_revoked_after_its_claim_registers_no_key() {
        let (mut records, hash) = records_with_token();
        let request = request(&hash);
        request.claim(&mut records, 1).unwrap();
        records.request_rotation();
        assert_eq!(
            request.register(&mut records, 2, NO_SIGNER),
            Err(EnrollmentError::InvalidToken)
        );
    }

    #[test]
    fn a_new_key_is_endorsed_by_a_member_and_must_be_confirmed_by_all() {
        let (mut records, hash) = records_with_token();
        let (request, signer) = (request(&hash), PrivateKey::generate().unwrap());
        let refused = request.register(&mut records.clone(), 2, Some(&signer));
        assert!(matches!(refused, Err(EnrollmentError::CannotEndorse(_))), "{refused:?}");

        records.roster.publish_key(1, signer.public());
        records.roster.confirmed.insert(1);
        let before = records.roster.clone();
        request.register(&mut records, 2, Some(&signer)).unwrap();
        assert!(records.roster.confirmed.is_empty());
        records.roster.version += 1;
        let offer = RosterOffer { sender: request.key, roster: records.roster };
        assert_eq!(before.verify_offer::<PrivateKey>(1, &offer), Ok(2));
    }

    #[test]
    fn a_replacement_gets_a_new_id() {
        let (mut records, hash) = records_with_token();
        let request = JoinRequest { replace: Some(1), ..request(&hash) };
        let steps = vec![RemoveMember(1), AddLearner(2), Register(2)];
        assert_eq!(request.claim(&mut records, 1), Ok(steps));
        request.register(&mut records, 2, NO_SIGNER).unwrap();
        assert!(records.roster.members.keys().eq(&[2]));
    }

    #[test]
    fn a_member_keeps_its_id() {
        let (mut records, hash) = records_with_token();
        let request = JoinRequest { key: records.roster.members[&1].key.clone(), ..request(&hash) };
        assert_eq!(request.claim(&mut records, 1), Ok(vec![Register(1)]));
    }

    #[test]
    fn a_member_that_joins_again_during_a_rotation_keeps_both_keys() {
        for uses_next_key in [false, true] {
            let (mut records, hash) = records_with_token();
            let next = PrivateKey::generate().unwrap().public();
            records.roster.publish_key(1, next.clone());
            let before = records.roster.members[&1].clone();
            let key = if uses_next_key { next } else { before.key.clone() };
            let request = JoinRequest { key, ..request(&hash) };
            request.register(&mut records, 1, NO_SIGNER).unwrap();
            assert!(records.roster.members[&1].keys().eq(before.keys()));
            assert_eq!(request.is_registered(&records), Ok(true));
        }
    }

    #[test]
    fn mistaken_requests_are_rejected() {
        let (records, hash) = records_with_token();
        let members = ClusterMembers::from_iter([(1, true), (2, true)]);
        let check = |url: &str, replace, member, local_id| {
            let request = JoinRequest { url: url.into(), replace, member, ..request(&hash) };
            request.check(&records.roster, &members, local_id)
        };
        let (used, free, wildcard) = ("https://a:1", "https://b:1", "https://0.0.0.0:1");
        assert_eq!(check(free, None, None, 2), Ok(None));
        assert_eq!(check(used, Some(1), None, 2), Ok(Some(1)));
        for (result, error) in [
            (check(wildcard, None, None, 2), EnrollmentError::UnusableUrl(wildcard.into())),
            (check(used, None, None, 2), EnrollmentError::UrlInUse { id: 1, url: used.into() }),
            (check(free, None, Some(1), 2), EnrollmentError::NotAMember(1)),
            (check(free, Some(9), None, 2), EnrollmentError::NothingToReplace(9)),
            (check(free, Some(1), None, 1), EnrollmentError::StillRunning(1)),
        ] {
            assert_eq!(result, Err(error));
        }
        let key = records.roster.members[&1].key.clone();
        let own = JoinRequest { key, url: used.into(), replace: Some(1), ..request(&hash) };
        assert_eq!(
            own.check(&records.roster, &members, 2),
            Err(EnrollmentError::ReplacesItself(1))
        );
    }
}

//! The steps of one round of maintenance, and their order.
//!
//! Every round compares the current state with the desired one, so a crash, an error or a leader
//! change only delays the work.
//!
//! The local database may be empty, behind or rebuilding. So the local state only tells whether to
//! look, and the replicated roster is changed only after a linearizable read.

use std::collections::BTreeSet;

use super::{
    AgentTime, ClusterMembers, MemberCredentials, PeerResponse, RosterChange, SigningKey,
    SigningRequest,
};
use crate::pki::{Authority, Hosts, LocalCredentials, Roster, RosterOffer, Rotation, RotationStep};

/// The minimum interval between attempts to fetch credentials from peers, or to offer them the roster.
const REQUEST_INTERVAL_MS: u64 = 1000;

/// What the caller does next. After a failure, it calls [`AgentState::step_failed`] and stores no
/// result.
#[derive(Debug)]
pub enum AgentStep<K> {
    /// Pass the local database's roster, if it is readable, to [`MemberCredentials::adopt`].
    ReadLocal,
    /// Read linearizably, and call [`AgentState::read_current`].
    ReadCurrent,
    /// Sign, and call [`MemberCredentials::set_certificate`].
    Renew(SigningRequest<K>),
    /// Activate the credentials, save them in [`super::SAVE_ORDER`], and clear
    /// [`MemberCredentials::is_dirty`]. Activation comes first, so that a full disk delays neither a
    /// renewal nor a member's removal.
    Install,
    /// Send the roster to these members, which have rejected this node's key.
    Offer(Vec<u64>),
    /// Ask all other members of the roster, and call [`AgentState::fetched`].
    Fetch,
    /// Pass the roster that member `from` has offered to [`AgentState::adopt_offered`].
    Adopt { from: u64, roster: Box<Roster> },
    /// Save these keys, and store them in [`MemberCredentials::ca_keys`].
    SaveCaKeys(Vec<K>),
    /// Create a CA, and call [`AgentState::created_ca`].
    CreateCa,
    /// Create [`MemberCredentials::next_key`] if there is none. Save it before storing it there.
    SaveNextKey,
    /// Apply this change to the replicated roster.
    Update(RosterChange),
}

/// The node's own, possibly outdated, view of its role.
#[derive(Clone, Debug, Default)]
pub struct NodeRole {
    pub is_voter: bool,
    pub is_leader: bool,
    pub has_leader: bool,
    /// The applied membership.
    pub members: Option<ClusterMembers>,
    /// The applied value of the stored setting `tls.extra_hosts`.
    pub extra_hosts: Option<Hosts>,
}

/// The result of a linearizable read, apart from the roster.
#[derive(Clone, Debug)]
pub struct CurrentState {
    /// `None` if no configuration has been stored yet.
    pub members: Option<ClusterMembers>,
    /// The stored setting `tls.extra_hosts`.
    pub extra_hosts: Option<Hosts>,
}

/// A condition that an operator has to resolve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AgentProblem {
    /// No peer has renewed the certificate.
    NotRenewed,
    /// No peer has issued a certificate for [`MemberCredentials::hosts`].
    OtherHosts,
    /// The roster lists this member with another key.
    KeyNotListed,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    ReadLocal,
    Renew,
    Install,
    Offer,
    Fetch,
    AdoptOffered,
    SaveFetchedKeys,
    InstallFetched,
    FindRemoved,
    ForgetRemoved,
    FindChangedHosts,
    ListChangedHosts,
    VerifyRoster,
    PlanRotation,
    InstallCurrent,
    Rotate,
    Publish,
    ReadNewCa,
    SaveNewCaKey,
}

/// Each stage takes at most one step.
const STAGES: [Stage; 19] = [
    Stage::ReadLocal,
    Stage::Renew,
    Stage::Install,
    Stage::Offer,
    Stage::Fetch,
    Stage::AdoptOffered,
    Stage::SaveFetchedKeys,
    Stage::InstallFetched,
    Stage::FindRemoved,
    Stage::ForgetRemoved,
    Stage::FindChangedHosts,
    Stage::ListChangedHosts,
    Stage::VerifyRoster,
    Stage::PlanRotation,
    Stage::InstallCurrent,
    Stage::Rotate,
    Stage::Publish,
    Stage::ReadNewCa,
    Stage::SaveNewCaKey,
];

/// What the stages of a round pass on to later ones.
#[derive(Debug, Default)]
struct Round {
    role: NodeRole,
    /// How many of [`STAGES`] have begun.
    begun: usize,
    has_failed: bool,
    has_fetched: bool,
    /// A listed member has responded with a newer roster.
    has_fetched_newer: bool,
    current: Option<CurrentState>,
    /// The local state and the phase that called for a step of the rotation.
    presumed: Option<(LocalCredentials, Option<Rotation>)>,
    publishes_key: bool,
    new_ca: Option<Authority>,
}

/// A member's credentials and its progress in the current round.
#[derive(Debug)]
pub struct AgentState<K> {
    pub credentials: MemberCredentials<K>,
    /// A linearizable read has confirmed the roster since the start.
    is_verified: bool,
    fetched_ms: Option<u64>,
    /// The members that have rejected this node's key since it last offered its roster.
    rejected_by: BTreeSet<u64>,
    offered_ms: Option<u64>,
    /// Waits for the next fetch.
    offer: Option<RosterOffer>,
    /// Keys of CAs that this round has fetched or created, and not saved yet.
    unsaved_keys: Vec<K>,
    round: Round,
}

impl<K: SigningKey> AgentState<K> {
    pub fn new(credentials: MemberCredentials<K>) -> Self {
        Self {
            credentials,
            is_verified: false,
            fetched_ms: None,
            rejected_by: BTreeSet::new(),
            offered_ms: None,
            offer: None,
            unsaved_keys: Vec::new(),
            round: Round::default(),
        }
    }

    /// Records that these members have responded with 401.
    pub fn note_rejections(&mut self, members: impl IntoIterator<Item = u64>) {
        self.rejected_by.extend(members);
    }

    /// Call between rounds.
    pub fn note_offer(&mut self, offer: RosterOffer) {
        self.offer = Some(offer);
    }

    pub fn begin_round(&mut self, role: NodeRole) {
        // A leader brings the roster up to date, and needs no further trust.
        self.offer.take_if(|_| role.has_leader);
        self.unsaved_keys.clear();
        self.round = Round { role, ..Round::default() };
    }

    /// `None` at the end of the round.
    pub fn next_step(&mut self, now: AgentTime) -> Option<AgentStep<K>> {
        loop {
            let stage = *STAGES.get(self.round.begun)?;
            self.round.begun += 1;
            if let Some(step) = self.step_of(stage, now) {
                return Some(step);
            }
        }
    }

    /// Records that the last step failed, which usually ends the round. Returns whether to report
    /// the error.
    pub fn step_failed(&mut self) -> bool {
        let stage = STAGES[self.round.begun - 1];
        if stage == Stage::VerifyRoster {
            return false;
        }
        self.round.has_failed = true;
        // With a full disk, a member still fetches a certificate and forgets removed members.
        if stage != Stage::Install {
            self.round.begun = STAGES.len();
        }
        true
    }

    /// Adopts the cluster's current roster whatever its version. A cluster that was restored from a
    /// backup has no roster of its own.
    pub fn read_current(&mut self, roster: Option<Roster>, current: CurrentState) {
        if let Some(roster) = roster {
            self.credentials.set_roster(roster);
        }
        self.is_verified = true;
        self.round.current = Some(current);
    }

    pub fn fetched(&mut self, response: PeerResponse<K>, now: AgentTime) {
        self.round.has_fetched_newer |= response.roster.version > self.credentials.roster.version;
        self.credentials.adopt(response.roster);
        self.unsaved_keys.extend(response.ca_keys);
        if let Some(certificate) = response.certificate {
            self.credentials.offer_certificate(certificate, now);
        }
    }

    /// Once there is a leader again, the cluster's own roster takes the place of this one.
    pub fn adopt_offered(&mut self, roster: Roster) {
        self.credentials.adopt(roster);
        self.is_verified = false;
    }

    /// If the key is lost before it is saved, a later round creates another CA.
    pub fn created_ca(&mut self, ca: Authority, key: K) {
        self.round.new_ca = Some(ca);
        self.unsaved_keys.push(key);
    }

    /// What is still wrong after a round that has asked the peers.
    pub fn problem(&self, now: AgentTime) -> Option<AgentProblem> {
        let credentials = &self.credentials;
        let is_listed = credentials.roster.members.contains_key(&credentials.id);
        if !self.round.has_fetched {
            None
        } else if credentials.is_renewal_due(now) {
            Some(AgentProblem::NotRenewed)
        } else if credentials.needs_certificate(now) {
            Some(AgentProblem::OtherHosts)
        } else {
            (is_listed && credentials.key_to_certify().is_none())
                .then_some(AgentProblem::KeyNotListed)
        }
    }

    fn step_of(&mut self, stage: Stage, now: AgentTime) -> Option<AgentStep<K>> {
        let round = &self.round;
        let may_rotate = round.role.has_leader && !round.has_failed;
        let install = self.credentials.is_dirty.then_some(AgentStep::Install);
        match stage {
            Stage::ReadLocal => Some(AgentStep::ReadLocal),
            Stage::Renew => self.credentials.renewal(now).map(AgentStep::Renew),
            Stage::Install => install,
            Stage::Offer => self.offer_roster(now),
            Stage::Fetch => self.fetch(now),
            Stage::AdoptOffered => self.adoption(),
            Stage::SaveFetchedKeys => round.has_fetched.then(|| self.save_ca_keys()),
            Stage::InstallFetched => install.filter(|_| round.has_fetched),
            Stage::FindRemoved => {
                let members = round.role.members.as_ref().filter(|_| round.role.is_leader);
                (!self.removed(members).is_empty()).then_some(AgentStep::ReadCurrent)
            }
            Stage::ForgetRemoved => {
                let removed = self.removed(round.current.as_ref()?.members.as_ref());
                Some(AgentStep::Update(RosterChange::Forget(removed)))
            }
            Stage::FindChangedHosts => {
                let NodeRole { members, extra_hosts, has_leader, .. } = &round.role;
                let change = self.changed_hosts(members.as_ref(), extra_hosts.as_ref());
                (*has_leader && change.is_some()).then_some(AgentStep::ReadCurrent)
            }
            Stage::ListChangedHosts => {
                let CurrentState { members, extra_hosts, .. } = round.current.as_ref()?;
                self.changed_hosts(members.as_ref(), extra_hosts.as_ref()).map(AgentStep::Update)
            }
            Stage::VerifyRoster => {
                (may_rotate && !self.is_verified).then_some(AgentStep::ReadCurrent)
            }
            Stage::PlanRotation => may_rotate.then(|| self.plan_rotation(now))?,
            Stage::InstallCurrent => install.filter(|_| round.presumed.is_some()),
            Stage::Rotate => self.rotate(),
            Stage::Publish => self.publication().map(AgentStep::Update),
            Stage::ReadNewCa => round.new_ca.is_some().then_some(AgentStep::ReadLocal),
            Stage::SaveNewCaKey => round.new_ca.is_some().then(|| self.save_ca_keys()),
        }
    }

    fn fetch(&mut self, now: AgentTime) -> Option<AgentStep<K>> {
        let role = &self.round.role;
        // Without a leader, this node may be rejecting one that joined while it was down.
        let needs_peers = self.credentials.needs_certificate(now)
            || (role.is_voter && !self.credentials.has_ca_key())
            || !role.has_leader;
        self.round.has_fetched = needs_peers && take_turn(&mut self.fetched_ms, now);
        self.round.has_fetched.then_some(AgentStep::Fetch)
    }

    /// The outdated node cannot fetch the roster from this one, whose address it does not know.
    fn offer_roster(&mut self, now: AgentTime) -> Option<AgentStep<K>> {
        self.rejected_by.retain(|id| self.credentials.roster.members.contains_key(id));
        (!self.rejected_by.is_empty() && take_turn(&mut self.offered_ms, now))
            .then(|| AgentStep::Offer(std::mem::take(&mut self.rejected_by).into_iter().collect()))
    }

    /// The sender may have been added and removed while this node was stopped. So its roster is the
    /// last resort, for when there is no leader and no listed member has a newer one.
    fn adoption(&mut self) -> Option<AgentStep<K>> {
        let offer = self.offer.take_if(|_| self.round.has_fetched)?;
        if self.round.has_fetched_newer {
            return None;
        }
        let MemberCredentials { id, roster, .. } = &self.credentials;
        let from = roster.verify_offer::<K>(*id, &offer).ok()?;
        Some(AgentStep::Adopt { from, roster: Box::new(offer.roster) })
    }

    fn save_ca_keys(&mut self) -> AgentStep<K> {
        let received = std::mem::take(&mut self.unsaved_keys);
        AgentStep::SaveCaKeys(self.credentials.ca_keys_to_keep(&received))
    }

    /// The roster's members that are not among `members`.
    fn removed(&self, members: Option<&ClusterMembers>) -> Vec<u64> {
        let Some(members) = members else { return Vec::new() };
        let is_removed = |id: &u64| *id != self.credentials.id && !members.contains(*id);
        self.credentials.roster.members.keys().copied().filter(is_removed).collect()
    }

    /// The leader copies the stored `extra_hosts` to the roster. Each member lists its own new URL
    /// once the cluster has accepted that address, so a refused copy of the member never does.
    fn changed_hosts(
        &self,
        members: Option<&ClusterMembers>,
        extra_hosts: Option<&Hosts>,
    ) -> Option<RosterChange> {
        let MemberCredentials { id, configured, roster, .. } = &self.credentials;
        if self.round.role.is_leader && extra_hosts != roster.extra_hosts.as_ref() {
            return Some(RosterChange::SetExtraHosts(extra_hosts.cloned()));
        }
        let url = &configured.url;
        let has_moved =
            roster.members.get(id)?.url != *url && members.is_none_or(|it| it.is_at(*id, url));
        has_moved.then(|| RosterChange::Move { id: *id, url: url.clone() })
    }

    fn plan_rotation(&mut self, now: AgentTime) -> Option<AgentStep<K>> {
        let credentials = &self.credentials;
        let presumed = LocalCredentials {
            id: credentials.id,
            key: credentials.key.public(),
            next_key: credentials.next_key.as_ref().map(K::public),
            is_leader: self.round.role.is_leader,
            is_voter: self.round.role.is_voter,
            has_ca_key: credentials.has_ca_key(),
            has_fetched: self.round.has_fetched,
            is_certified: credentials.is_certified(),
            has_old_connections: credentials.has_old_connections(now),
        };
        if RotationStep::next(&credentials.roster, &presumed) == RotationStep::Wait {
            return None;
        }
        self.round.presumed = Some((presumed, credentials.roster.rotation.clone()));
        Some(AgentStep::ReadCurrent)
    }

    /// Decides again, with the current roster and membership.
    fn rotate(&mut self) -> Option<AgentStep<K>> {
        let (presumed, rotation) = self.round.presumed.take()?;
        let current = self.round.current.take()?;
        let roster = &self.credentials.roster;
        if roster.rotation != rotation {
            return None;
        }
        let id = presumed.id;
        let is_voter = current.members.is_none_or(|it| it.is_voter(id));
        match RotationStep::next(roster, &LocalCredentials { is_voter, ..presumed }) {
            RotationStep::Wait => None,
            RotationStep::CreateCa => Some(AgentStep::CreateCa),
            // The key is saved first, so that the roster lists no key that a crash could lose.
            RotationStep::PublishKey => {
                self.round.publishes_key = true;
                Some(AgentStep::SaveNextKey)
            }
            RotationStep::Confirm => Some(AgentStep::Update(RosterChange::Confirm { id })),
        }
    }

    /// The change that lists the CA or the key that this round has prepared.
    fn publication(&self) -> Option<RosterChange> {
        if let Some(next) = self.round.new_ca.clone() {
            return Some(RosterChange::Distribute(next));
        }
        let next = self.credentials.next_key.as_ref().filter(|_| self.round.publishes_key)?;
        Some(RosterChange::PublishKey { id: self.credentials.id, key: next.public() })
    }
}

/// Returns `true` at most once per [`REQUEST_INTERVAL_MS`].
fn take_turn(last_ms: &mut Option<u64>, now: AgentTime) -> bool {
    let is_due = last_ms.is_none_or(|at| now.monotonic_ms >= at + REQUEST_INTERVAL_MS);
    if is_due {
        *last_ms = Some(now.monotonic_ms);
    }
    is_due
}

#[cfg(test)]
mod tests {
    use super::super::member::tests::{START, voter};
    use super::*;
    use crate::pki::{PrivateKey, add_endorsed};

    fn members(ids: &[u64]) -> Option<ClusterMembers> {
        Some(ids.iter().map(|id| (*id, true)).collect())
    }

    fn follower() -> NodeRole {
        NodeRole { is_voter: true, has_leader: true, ..NodeRole::default() }
    }

    fn leader(applied: &[u64]) -> NodeRole {
        NodeRole { is_leader: true, members: members(applied), ..follower() }
    }

    /// Runs a round in a cluster of members 1 and 2, and names its steps. Those in `failing` fail.
    fn run(
        agent: &mut AgentState<PrivateKey>,
        role: NodeRole,
        replicated: &mut Roster,
        failing: &[&str],
    ) -> String {
        let (mut names, has_leader) = (Vec::new(), role.has_leader);
        agent.begin_round(role);
        while let Some(step) = agent.next_step(START) {
            let debug = format!("{step:?}").replace("Update(", "");
            let name: String = debug.chars().take_while(char::is_ascii_alphabetic).collect();
            let credentials = &mut agent.credentials;
            match step {
                _ if failing.contains(&&*name) => drop(agent.step_failed()),
                // Without a leader, nothing new reaches the local database.
                AgentStep::ReadLocal if !has_leader => {}
                AgentStep::ReadLocal => credentials.adopt(replicated.clone()),
                AgentStep::ReadCurrent => {
                    let current = CurrentState {
                        members: members(&[1, 2]),
                        extra_hosts: replicated.extra_hosts.clone(),
                    };
                    agent.read_current(Some(replicated.clone()), current);
                }
                AgentStep::Install => credentials.is_dirty = false,
                AgentStep::Renew(_) | AgentStep::Offer(_) => {}
                AgentStep::Fetch => {
                    let roster = replicated.clone();
                    let response = PeerResponse { roster, certificate: None, ca_keys: Vec::new() };
                    agent.fetched(response, START);
                }
                AgentStep::Adopt { roster, .. } => agent.adopt_offered(*roster),
                AgentStep::SaveCaKeys(keys) => credentials.ca_keys = keys,
                AgentStep::CreateCa => {
                    let (ca, key) = Authority::generate(None).unwrap();
                    agent.created_ca(ca, key);
                }
                AgentStep::SaveNextKey => credentials.next_key = PrivateKey::generate().ok(),
                AgentStep::Update(change) => {
                    change.apply(&credentials.roster, &credentials.key, replicated).unwrap();
                }
            }
            names.push(name);
        }
        names.join(" ")
    }

    /// An agent after its first round, and the replicated roster.
    fn started() -> (AgentState<PrivateKey>, Roster) {
        let mut agent = AgentState::new(voter());
        let mut roster = agent.credentials.roster.clone();
        assert_eq!(run(&mut agent, follower(), &mut roster, &[]), "ReadLocal ReadCurrent");
        (agent, roster)
    }

    #[test]
    fn a_member_without_a_leader_fetches_at_most_once_a_second() {
        let (mut agent, mut roster) = started();
        for steps in ["ReadLocal Fetch SaveCaKeys", "ReadLocal"] {
            assert_eq!(run(&mut agent, NodeRole::default(), &mut roster, &[]), steps);
        }
    }

    #[test]
    fn a_rejected_member_offers_its_roster_at_most_once_a_second_even_if_it_leads() {
        let (mut agent, mut roster) = started();
        for (rejecting, steps) in [(9, "ReadLocal"), (2, "ReadLocal Offer"), (2, "ReadLocal")] {
            agent.note_rejections([rejecting]);
            assert_eq!(run(&mut agent, leader(&[1, 2]), &mut roster, &[]), steps);
        }
    }

    #[test]
    fn an_offer_is_adopted_only_without_a_leader_and_a_newer_roster_of_a_listed_member() {
        for (role, versions_ahead, is_adopted) in [
            (NodeRole::default(), 0, true),
            (NodeRole::default(), 1, false),
            (follower(), 0, false),
        ] {
            let (mut agent, mut listed) = started();
            let mut roster = Roster { version: 10, ..listed.clone() };
            let sender = add_endorsed(&mut roster, &agent.credentials.key).public();
            agent.note_offer(RosterOffer { sender, roster: roster.clone() });
            listed.version += versions_ahead;
            for role in [role, NodeRole::default()] {
                run(&mut agent, role, &mut listed, &[]);
            }
            assert_eq!(agent.credentials.roster == roster, is_adopted);
            run(&mut agent, follower(), &mut listed, &[]);
            assert_eq!(agent.credentials.roster, listed);
        }
    }

    #[test]
    fn a_leader_with_an_outdated_membership_forgets_nobody() {
        let (mut agent, mut roster) = started();
        let steps = run(&mut agent, leader(&[1]), &mut roster, &[]);
        assert_eq!(steps, "ReadLocal ReadCurrent Forget");
        assert_eq!(roster.members.len(), 2);
    }

    #[test]
    fn a_leader_with_an_outdated_database_changes_no_hosts() {
        let (mut agent, mut roster) = started();
        agent.credentials.configured.url = "https://a:2".into();
        let outdated = NodeRole { extra_hosts: Some(["old".into()].into()), ..leader(&[1, 2]) };
        for role in [outdated, NodeRole { members: None, ..leader(&[]) }] {
            assert_eq!(run(&mut agent, role, &mut roster, &[]), "ReadLocal ReadCurrent");
        }
    }

    #[test]
    fn a_leader_creates_a_ca_and_saves_its_next_key_before_publishing_it() {
        let (mut agent, mut roster) = started();
        roster.rotation = Some(Rotation::Requested);
        for steps in [
            "ReadLocal Install ReadCurrent CreateCa Distribute ReadLocal SaveCaKeys",
            "ReadLocal Install ReadCurrent SaveNextKey PublishKey",
        ] {
            assert_eq!(run(&mut agent, leader(&[1, 2]), &mut roster, &[]), steps);
        }
        assert_eq!(agent.credentials.ca_keys.len(), 2);
    }

    #[test]
    fn a_member_that_cannot_save_fetches_but_takes_no_part_in_a_rotation() {
        let (mut agent, mut roster) = started();
        roster.distribute(Authority::generate(None).unwrap().0);
        for steps in ["ReadLocal Install Fetch SaveCaKeys Install", "ReadLocal Install"] {
            assert_eq!(run(&mut agent, follower(), &mut roster, &["Install"]), steps);
        }
        let steps = run(&mut agent, follower(), &mut roster, &["SaveNextKey"]);
        assert_eq!(steps, "ReadLocal Install ReadCurrent SaveNextKey");
    }
}

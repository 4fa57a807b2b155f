//! Changes of the membership that operators ask for, and the configurations that result from them.

use crate::bootstrap::{Applicant, Denial};
use raft::message::ChangeRefusal;
use raft::types::{Membership, NodeId};

/// Returns how many voters there are, how many of them are reached, and how many make a quorum. A
/// `joint` configuration needs a majority of both its sets, so the weaker set is counted.
pub fn count_voters(
    voters: impl Iterator<Item = u64>,
    joint: Option<&Membership>,
    is_reached: impl Fn(u64) -> bool,
) -> (usize, usize, usize) {
    let count = |set: &[NodeId]| {
        (set.len(), set.iter().filter(|id| is_reached(id.0)).count(), set.len() / 2 + 1)
    };
    let sets = joint.into_iter().flat_map(|it| [count(&it.voters), count(&it.outgoing)]);
    let weaker = sets.min_by_key(|(_, reached, quorum)| reached.checked_sub(*quorum));
    weaker.unwrap_or_else(|| count(&Vec::from_iter(voters.map(NodeId))))
}

/// One change of the membership.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberChange {
    /// Adds a node. It receives the log from now on. If `promote` is set, it votes once it has
    /// caught up.
    Add {
        /// The node's id. It is new, or that of a learner whose data directory was made anew.
        id: NodeId,
        url: String,
        /// The incarnation of its data directory; `None` stands for the first one that answers.
        incarnation: Option<u64>,
        /// Whether to promote the node automatically once it has caught up.
        promote: bool,
    },
    /// Changes whether a member votes, or its address.
    Set {
        id: NodeId,
        /// `true` if it votes; `None` leaves that unchanged.
        voter: Option<bool>,
        /// Its new address; `None` leaves it unchanged.
        url: Option<String>,
    },
    /// Removes a node from the cluster.
    Remove { id: NodeId },
    /// Makes the cluster consist of exactly these members, in one step. New nodes have to be
    /// learners first.
    Replace {
        /// All members: id, address, and whether it votes.
        members: Vec<(NodeId, String, bool)>,
    },
    /// Removes all members except these, in one step.
    Retain { ids: Vec<NodeId> },
    /// Makes a node with automatic membership a learner, if [`Applicant::judge`] allows it.
    Admit(Box<Applicant>),
    /// Adds a witness with this random ID, unless there is one, or removes the witness.
    SetWitness(Option<u64>),
}

/// Why the membership was not changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MembershipError {
    /// Not the leader. Contains the leader's id, if known.
    #[error("this node does not lead")]
    NotLeader(Option<NodeId>),
    /// A transient condition, such as another change in progress.
    #[error("{0}")]
    Busy(&'static str),
    /// A node cannot join now, but should ask again.
    #[error("{0}")]
    NotYet(String),
    /// The change depends on this member, which responds but may have a hung disk.
    #[error(
        "node {} stored no entry in time, and writes would depend on it: check its disk. If that \
         is only slow, raise limits.request_timeout, or send the HTTP request with a longer ?timeout=",
        .0.0
    )]
    NoEvidence(NodeId),
    #[error("{0} is not a member")]
    NoSuchMember(NodeId),
    /// The request contradicts the membership.
    #[error("{0}")]
    Conflict(String),
    /// The cluster could not work with the new membership.
    #[error("{0}")]
    Refused(String),
    #[error(transparent)]
    Denied(#[from] Denial),
    /// The configuration is too large to be stored.
    #[error(
        "the members and their addresses need more than 2040 bytes, the old and the new ones together"
    )]
    TooMany,
    /// The change may have happened, or may still happen.
    #[error("the change was proposed but not confirmed: {0}")]
    Unknown(&'static str),
    #[error("the membership already matches the request")]
    Unchanged,
}

impl From<ChangeRefusal> for MembershipError {
    fn from(refusal: ChangeRefusal) -> Self {
        match refusal {
            ChangeRefusal::NotLeader(leader) => Self::NotLeader(leader),
            ChangeRefusal::Transferring => Self::Busy("a leadership transfer is in progress"),
            ChangeRefusal::Pending => Self::Busy("another change is in progress"),
            ChangeRefusal::NotReady => Self::Busy("the leader has only just been elected"),
            ChangeRefusal::Unchanged => Self::Unchanged,
            ChangeRefusal::NoEvidence(id) => Self::NoEvidence(id),
            ChangeRefusal::Impossible(why) => Self::Refused(why.to_owned()),
            ChangeRefusal::Behind(id) => Self::Refused(format!(
                "node {} is lagging or unreachable: it must run as a learner, with a small lag, \
                 before it can vote",
                id.0
            )),
            ChangeRefusal::NoQuorum { answering, voters, unreachable } => Self::Refused(format!(
                "of the {voters} resulting voters, only {answering} would respond, and without a \
                 quorum no write could succeed: node {} is unreachable",
                unreachable.0
            )),
        }
    }
}

impl MemberChange {
    /// The members whose address this may change, and the addresses.
    pub fn addresses(&self) -> Vec<(NodeId, &str)> {
        match self {
            Self::Set { id, url: Some(url), .. } => vec![(*id, url)],
            Self::Replace { members } => {
                members.iter().map(|(id, url, _)| (*id, url.as_str())).collect()
            }
            Self::Set { url: None, .. }
            | Self::Add { .. }
            | Self::Remove { .. }
            | Self::Retain { .. }
            | Self::Admit(_)
            | Self::SetWitness(_) => Vec::new(),
        }
    }

    /// The configuration that this change results in. `responds` tells whether the leader has heard
    /// a member's recorded incarnation within an election timeout.
    ///
    /// # Errors
    /// If the change does not fit the current members.
    pub fn target(
        &self,
        current: &Membership,
        responds: impl Fn(NodeId) -> bool,
    ) -> Result<Membership, MembershipError> {
        let mut target = Membership { auto_leave: false, ..current.clone() };
        match self {
            Self::Add { id, url, incarnation, promote } => {
                let is_other = incarnation.is_some_and(|new| !current.knows(*id, new));
                // The request may be a late one, of a process that ran before this learner.
                if is_other && !current.is_voter(*id) && responds(*id) {
                    return Err(MembershipError::NotYet(format!(
                        "learner {} still responds, with another data directory: stop it, or give \
                         the new node another node.id",
                        id.0
                    )));
                }
                add(&mut target, *id, url, *incarnation, *promote)?;
            }
            Self::Set { id, voter, url } => {
                if !current.members().contains(id) {
                    return Err(MembershipError::NoSuchMember(*id));
                }
                if let Some(voter) = voter {
                    place(&mut target, *id, *voter);
                }
                if let Some(url) = url {
                    target.addresses.insert(*id, url.clone());
                }
            }
            Self::Remove { id } => {
                if !current.members().contains(id) {
                    return Err(MembershipError::NoSuchMember(*id));
                }
                forget(&mut target, *id);
            }
            Self::Replace { members } => {
                for id in current.members() {
                    if !members.iter().any(|(kept, ..)| *kept == id) {
                        forget(&mut target, id);
                    }
                }
                for (id, url, voter) in members {
                    if *voter || !target.promote.contains(id) {
                        place(&mut target, *id, *voter);
                    }
                    target.addresses.insert(*id, url.clone());
                }
            }
            Self::Retain { ids } => {
                for id in current.members().into_iter().filter(|id| !ids.contains(id)) {
                    forget(&mut target, id);
                }
            }
            Self::Admit(applicant) => {
                let Applicant { id, url, incarnation, promote, .. } = &**applicant;
                forget(&mut target, NodeId(*id));
                add(&mut target, NodeId(*id), url, Some(*incarnation), *promote)?;
            }
            Self::SetWitness(id) => target.witness = id.map(|id| current.witness.unwrap_or(id)),
        }
        unique_addresses(&target)?;
        Ok(target)
    }
}

fn add(
    target: &mut Membership,
    id: NodeId,
    url: &str,
    incarnation: Option<u64>,
    promote: bool,
) -> Result<(), MembershipError> {
    let is_same_life = match (incarnation, target.incarnations.get(&id)) {
        (Some(new), Some(known)) => new == *known,
        (Some(_) | None, _) => incarnation.is_none(),
    };
    if target.is_voter(id) {
        if is_same_life && target.addresses.get(&id).is_some_and(|known| known == url) {
            return Err(MembershipError::Unchanged);
        }
        // This voter was excluded from the bootstrap and is joining now. It has never voted, so its
        // incarnation can simply be added.
        if let Some(incarnation) = incarnation
            && !target.incarnations.contains_key(&id)
        {
            target.incarnations.insert(id, incarnation);
            target.addresses.insert(id, url.to_owned());
            return Ok(());
        }
        return Err(MembershipError::Conflict(format!(
            "node {} is already a voter, with another data directory or address. If this is \
             that voter, mount the volume with its data. If it is a new node, give it another \
             node.id. If it replaces that voter, remove it first \
             (DELETE /v1/cluster/members/{}), so that it cannot vote twice",
            id.0, id.0
        )));
    }
    if !is_same_life || !target.learners.contains(&id) {
        target.incarnations.remove(&id);
        target.incarnations.extend(incarnation.map(|incarnation| (id, incarnation)));
    }
    target.addresses.insert(id, url.to_owned());
    place(target, id, false);
    if promote {
        target.promote.push(id);
        target.promote.sort_unstable();
    }
    Ok(())
}

/// Makes `id` a voter or a learner.
fn place(target: &mut Membership, id: NodeId, voter: bool) {
    for list in [&mut target.voters, &mut target.learners, &mut target.promote] {
        list.retain(|other| *other != id);
    }
    let list = if voter { &mut target.voters } else { &mut target.learners };
    list.push(id);
    list.sort_unstable();
}

fn forget(target: &mut Membership, id: NodeId) {
    for list in [&mut target.voters, &mut target.learners, &mut target.promote] {
        list.retain(|other| *other != id);
    }
    target.addresses.remove(&id);
    target.incarnations.remove(&id);
}

fn unique_addresses(target: &Membership) -> Result<(), MembershipError> {
    let mut urls: Vec<&String> = target.addresses.values().collect();
    urls.sort_unstable();
    match urls.windows(2).find(|pair| pair[0] == pair[1]) {
        Some(pair) => {
            Err(MembershipError::Conflict(format!("two members would have the URL {}", pair[0])))
        }
        None => Ok(()),
    }
}

/// Why leadership is not transferred.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransferError {
    /// The node does not lead. The id is that of the leader, if it is known.
    NotLeader(Option<NodeId>),
    /// No member has this id.
    NotAMember(NodeId),
    /// A learner cannot lead.
    Learner(NodeId),
    /// The leader has not heard from this member for an election timeout.
    Unreachable(NodeId),
    /// The member lacks this many entries, which is too many to send in time.
    Behind(NodeId, u64),
    /// There is no other voter.
    Alone,
    /// The leader has heard from no other voter for an election timeout.
    AllUnreachable,
}

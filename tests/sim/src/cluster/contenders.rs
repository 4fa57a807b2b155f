//! Clients of both APIs that contend for one lock, and services that register below its name.
//!
//! Each client has a lease with a fixed ID, which expires, is revoked and is granted again. The oracle
//! recognizes etcd's clients by their IDs, so it does not depend on what the state machine has recorded.

use state::{Compare, Relation, Subject, View, contender_key};

use super::*;

/// Other clients delete the prefix `x`, with more keys than one entry removes.
const NAME: &[u8] = b"x/lock";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    /// Holds the lock as soon as its claim does.
    Exclusive,
    /// Has the `etcd` option, so it holds the lock only once its key is the oldest.
    Sharing,
    /// Does the same, but does not say so in its request, like the clients of 0.8.0.
    Unannounced,
    Etcd,
    Service,
}

const CLIENTS: [(u64, Role); 7] = [
    (3_000_000, Role::Exclusive),
    (3_000_001, Role::Exclusive),
    (3_000_002, Role::Sharing),
    (3_000_003, Role::Unannounced),
    (3_000_004, Role::Etcd),
    (3_000_005, Role::Etcd),
    (3_000_006, Role::Service),
];

fn put_own_key(lease: u64, compares: Vec<Compare>) -> Command {
    let content = Content {
        value: Bytes::new(),
        content_type: String::new(),
        lifetime: Lifetime::Lease(lease),
    };
    let put =
        Op::Put { key: contender_key(NAME, lease), content, keep: Keep::NOTHING, prev: false };
    Command::Txn(Txn { compares, then: vec![put], ..Txn::default() })
}

/// The commands with which a client asks for the lock, or registers.
fn arrival(lease: u64, role: Role, queue: bool) -> Vec<Command> {
    let (name, etcd) = (NAME.into(), role == Role::Sharing);
    let lock = Command::Lock { name, lease, ttl_ms: 0, owner: String::new(), queue, etcd };
    let range = KeyRange::key(&contender_key(NAME, lease));
    let is_new = Compare { range, what: Subject::CreateRevision(Relation::Eq, 0) };
    match role {
        Role::Exclusive => vec![lock],
        Role::Sharing | Role::Unannounced => vec![lock, put_own_key(lease, Vec::new())],
        Role::Etcd => vec![put_own_key(lease, vec![is_new])],
        Role::Service => vec![put_own_key(lease, Vec::new())],
    }
}

/// The lock in one state.
struct Contest {
    holder: Option<Role>,
    has_etcd_client: bool,
    has_claim: bool,
}

impl Contest {
    fn read(view: &View) -> Result<Self, StoreError> {
        let holder = view.lock(NAME, 0)?.map(|lock| lock.holder.lease);
        let mut contest = Self { holder: None, has_etcd_client: false, has_claim: false };
        for (lease, role) in CLIENTS {
            if holder == Some(lease) {
                contest.holder = Some(role);
            }
            if role == Role::Etcd {
                contest.has_etcd_client |= view.get(&contender_key(NAME, lease))?.is_some();
            }
            view.lease_locks(lease, NAME, |name| {
                contest.has_claim |= name == NAME;
                false
            })?;
        }
        Ok(contest)
    }
}

impl Sim {
    /// One of the clients arrives or leaves.
    pub(super) fn contend(&mut self, node: usize) -> Result<(), Violation> {
        let (lease, role) = CLIENTS[pick(&mut self.rng, CLIENTS.len() as u64)];
        let commands = match self.rng.below(6) {
            0 | 1 => vec![Command::Revoke { id: lease }],
            2 => vec![Command::DeleteRange { range: KeyRange::key(&contender_key(NAME, lease)) }],
            choice => {
                let grant = Command::Grant { id: lease, ttl_ms: 200 + self.rng.below(3_000) };
                [vec![grant], arrival(lease, role, choice != 3)].concat()
            }
        };
        let proposals = commands.iter().map(|command| (Wait::Maintenance, command.encode()));
        self.event(node, Event::Propose(proposals.collect()))
    }

    /// An etcd client and an exclusive claim never hold the lock together, and no claim waits for nobody.
    pub(super) fn check_one_holder(&mut self, view: &View) -> Result<(), Violation> {
        let Contest { holder, has_etcd_client, has_claim } = match Contest::read(view) {
            Ok(contest) => contest,
            Err(StoreError::Corrupt { .. }) if self.plan.rot => return Ok(()),
            Err(error) => return Err(Violation(error.to_string())),
        };
        let is_exclusive = holder == Some(Role::Exclusive);
        let is_waiting = holder.is_none() && has_claim;
        self.report.exclusive_holders += u64::from(is_exclusive);
        self.report.waits_for_etcd += u64::from(is_waiting && has_etcd_client);
        let at = view.applied();
        if is_exclusive && has_etcd_client {
            return Err(Violation(format!("a claim and an etcd client hold one lock at {at}")));
        }
        // After a deferred deletion, it is a sweep that passes the lock on.
        if is_waiting && !has_etcd_client && view.has_finished_deletions(at.0) {
            return Err(Violation(format!("a claim waits for a free lock at {at}")));
        }
        Ok(())
    }
}

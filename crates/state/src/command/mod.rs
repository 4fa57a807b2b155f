//! The commands of the state machine and their results. `codec/` encodes them.

pub(crate) mod codec;
pub(crate) mod event;
pub(crate) mod increment;
pub(crate) mod query;
pub(crate) mod table;
pub(crate) mod usage;

use bytes::Bytes;

use crate::record::OwnedRecord;
use crate::rules;
use event::ClusterEvent;
use increment::{CounterFault, Increment};
pub use keyrange::{KEY_MAX, KeyRange};
use query::{Found, Query};
use raft::types::Rules;
use table::Table;
use usage::{OverQuota, Usage};

/// Largest content type in bytes.
pub const CONTENT_TYPE_MAX: usize = 255;
/// Largest `Idempotency-Key` in bytes.
pub const IDEMPOTENCY_KEY_MAX: usize = 255;
/// Longest name of a lock in bytes.
pub const LOCK_NAME_MAX: usize = KEY_MAX;
/// The same before [`rules::LONG_LOCK_NAMES`].
pub(crate) const SHORT_LOCK_NAME_MAX: usize = 512;
/// Longest description of a lock's owner in bytes.
pub const OWNER_MAX: usize = 1024;
/// Longest name of a caller in bytes. [`Request::name_caller`] shortens longer ones.
pub const CALLER_MAX: usize = 255;
/// The longest time to live, in milliseconds: a hundred years.
pub const TTL_MAX_MS: u64 = 100 * 366 * 24 * 60 * 60 * 1000;
/// Maximum number of keys that one command may delete, and most steps that it may have. A larger
/// command would delay the node's heartbeats.
pub const DELETE_MAX: u64 = 100_000;
/// Maximum nesting depth of transactions, including the outermost.
pub const NESTING_MAX: usize = 32;

/// The [`Request::effective_owner`] of users from etcd's API. No configured owner has a control character.
pub const ETCD_USERS: Bytes = Bytes::from_static(b"\x01etcd");

/// A command with its metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    /// When a node accepted the request, in Unix milliseconds; 0 if unknown. Informational only.
    pub wall_ms: u64,
    /// The owner of the caller's token, empty if it has none. `None` bypasses ownership checks.
    pub owner: Option<Bytes>,
    /// Replaces `owner` as the owner of the caller's leases. If `owner` is `None`, the caller may
    /// still use every lease, and a retry also finds this owner's outcomes.
    pub effective_owner: Option<Bytes>,
    /// Applies the command at most once, however often the request arrives.
    pub idempotency: Option<Idempotency>,
    /// Applies the command only while this lock is held with this token.
    pub fence: Option<Fence>,
    /// The version of [`Table::Accounts`] that authorized the request. The command is not applied
    /// if the table has changed since. `None`: the caller's permissions do not depend on it.
    pub accounts_version: Option<u64>,
    /// The caller's name for the history: 1 to [`CALLER_MAX`] bytes. No outcome depends on it.
    pub caller: Option<Bytes>,
    /// Who pays for the lease and the lock claim that the command creates. `None`: they are free.
    pub allowance: Option<Allowance>,
    /// Recorded if the command is a [`Command::Catalog`] that succeeds.
    pub event: Option<Box<ClusterEvent>>,
    pub command: Command,
}

/// How much space one caller's leases and lock claims may take: see `leases/allowance.rs`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Allowance {
    /// Identifies the caller.
    pub payer: u64,
    /// In bytes.
    pub limit: u64,
}

impl From<Command> for Request {
    fn from(command: Command) -> Self {
        Self {
            wall_ms: 0,
            owner: None,
            effective_owner: None,
            idempotency: None,
            fence: None,
            accounts_version: None,
            caller: None,
            allowance: None,
            event: None,
            command,
        }
    }
}

impl Request {
    /// Sets [`Self::caller`], if the command can write or delete keys at the caller's request.
    pub fn name_caller(&mut self, name: &str) {
        use Command::{Batch, Delete, DeleteRange, Put, Txn};
        let changes_keys = matches!(
            self.command,
            Put { .. } | Delete { .. } | DeleteRange { .. } | Txn(_) | Batch(_)
        );
        let name = &name.as_bytes()[..name.floor_char_boundary(CALLER_MAX)];
        self.caller = (changes_keys && !name.is_empty()).then(|| Bytes::copy_from_slice(name));
    }

    /// The oldest rules that support the command and its fence.
    #[must_use]
    pub fn rules(&self) -> Rules {
        let of_fence = self.fence.as_ref().map(|fence| rules_of_lock(&fence.name));
        self.command.rules().max(of_fence.unwrap_or_default())
    }

    /// The oldest rules that support the fields which [`Self::restrict_to`] can remove.
    pub(crate) fn optional_rules(&self) -> Rules {
        let of_event = self.event.as_ref().map(|event| event.kind.rules()).unwrap_or_default();
        if matches!(self.command, Command::Lock { etcd: true, .. }) {
            of_event.max(rules::CONTENDERS)
        } else {
            of_event
        }
    }

    /// The rules under which the request keeps all its fields. No request is made under older rules than
    /// those of the previous release.
    #[must_use]
    pub fn metadata_rules(&self) -> Rules {
        let oldest = if self.grants_to_default_owner() {
            rules::DEFAULT_OWNERS
        } else {
            rules::PREVIOUS_RULES
        };
        self.optional_rules().max(oldest)
    }

    /// Whether the command can create a lease that the previous release would not let its caller renew.
    fn grants_to_default_owner(&self) -> bool {
        self.effective_owner.as_ref().is_some_and(|owner| *owner != ETCD_USERS)
            && self.owner.as_ref().is_some_and(Bytes::is_empty)
            && self.command.creates_lease()
    }

    /// Removes the fields that a cluster with these rules cannot decode.
    pub fn restrict_to(&mut self, active: Rules) {
        self.event.take_if(|event| active < event.kind.rules());
        if let Command::Lock { etcd, .. } = &mut self.command {
            *etcd &= active >= rules::CONTENDERS;
        }
        if active < rules::DEFAULT_OWNERS && self.grants_to_default_owner() {
            self.effective_owner = None;
        }
    }

    /// The owner that scopes the idempotency key under the `active` rules.
    #[must_use]
    pub fn outcome_owner(&self, active: Rules) -> Option<&Bytes> {
        let has_default =
            active >= rules::DEFAULT_OWNERS && self.owner.as_ref().is_some_and(Bytes::is_empty);
        if has_default { self.lease_scope() } else { self.owner.as_ref() }
    }

    /// The owner whose leases the caller may use. `None`: all leases.
    #[must_use]
    pub fn lease_scope(&self) -> Option<&Bytes> {
        self.owner.as_ref().map(|owner| self.effective_owner.as_ref().unwrap_or(owner))
    }
}

fn rules_of_lock(name: &[u8]) -> Rules {
    if name.len() > SHORT_LOCK_NAME_MAX { rules::LONG_LOCK_NAMES } else { Rules::FIRST }
}

/// The idempotency key of a request, which stays the same across retries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Idempotency {
    /// 1 to [`IDEMPOTENCY_KEY_MAX`] bytes.
    pub key: Bytes,
    /// A hash of the request. It detects another request with the same key.
    pub fingerprint: u128,
}

/// A lock that must be held, with the token that its holder received.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fence {
    pub name: Bytes,
    pub token: u64,
}

/// How long a key exists.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Lifetime {
    /// Until it is deleted.
    #[default]
    Endless,
    /// For this many milliseconds.
    Ttl(u64),
    /// As long as this lease.
    Lease(u64),
    /// As long as the lease that an earlier step of the same transaction created.
    NewLease,
}

/// One change. Its conditions are evaluated when the entry is applied, so all nodes decide alike.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Write a key.
    Put {
        /// 1 to [`KEY_MAX`] bytes.
        key: Bytes,
        /// Any bytes up to the configured limit.
        value: Bytes,
        /// Content type, at most [`CONTENT_TYPE_MAX`] bytes; empty: none.
        content_type: String,
        /// How long the key exists.
        lifetime: Lifetime,
        /// Conditions on the current state of the key.
        conditions: Conditions,
        /// Return the previous value.
        prev: bool,
    },
    /// Delete a key. Deleting a missing key succeeds.
    Delete {
        /// 1 to [`KEY_MAX`] bytes.
        key: Bytes,
        /// Conditions on the current state of the key.
        conditions: Conditions,
        /// Return the previous value.
        prev: bool,
    },
    /// Delete all keys of a range, at most [`DELETE_MAX`].
    DeleteRange { range: KeyRange },
    /// Change the time to live of a key. This creates no new version and no event.
    Touch {
        /// 1 to [`KEY_MAX`] bytes.
        key: Bytes,
        /// Milliseconds from now; `None`: no expiry.
        ttl_ms: Option<u64>,
        /// Conditions on the current state of the key.
        conditions: Conditions,
    },
    /// Create a lease.
    Grant {
        /// The id of the lease; 0: use the revision.
        id: u64,
        /// How long the lease lasts after its last renewal, in milliseconds.
        ttl_ms: u64,
    },
    /// Renew leases.
    KeepAlive { ids: Vec<u64> },
    /// Revoke a lease, deleting its keys and releasing its locks.
    Revoke { id: u64 },
    /// Acquire a lock, or join its queue.
    Lock {
        /// 1 to [`LOCK_NAME_MAX`] bytes.
        name: Bytes,
        /// The lease that holds the lock; 0: create one.
        lease: u64,
        /// The time to live of a lease that is created, in milliseconds.
        ttl_ms: u64,
        /// A description of the owner, for people; at most [`OWNER_MAX`] bytes.
        owner: String,
        /// Join the queue if the lock is taken.
        queue: bool,
        /// See [`crate::Claim::etcd`].
        etcd: bool,
    },
    /// Release a lock, or leave its queue.
    Unlock {
        name: Bytes,
        /// The `ticket` or the `token` that [`Applied::Locked`] returned.
        ticket: u64,
    },
    /// Lock the first free key with a prefix, or join the prefix's line: see `leases/lines.rs`. The other
    /// fields are those of [`Command::Lock`].
    LockAny { prefix: Bytes, lease: u64, ttl_ms: u64, owner: String, queue: bool },
    /// Give free keys to the clients in a line. Only nodes propose this.
    ServeLine { prefix: Bytes },
    /// Leave a line, or release the key that the claim has got meanwhile. Only nodes propose this.
    LeaveLine { prefix: Bytes, lease: u64, ticket: u64 },
    /// Apply several operations atomically.
    Txn(Txn),
    /// Independent writes, applied in order. No key occurs twice.
    Batch(Vec<Write>),
    /// Remove expired and surplus data. Only the leader proposes this.
    Sweep(Sweep),
    /// Compact the history up to and including a revision. Later sweeps reclaim the space.
    Compact {
        /// The oldest revision whose state can still be read afterwards.
        revision: u64,
    },
    /// Compact with etcd's semantics: the changes of the oldest readable revision remain for
    /// watches.
    CompactBefore {
        /// The oldest revision whose state can still be read afterwards.
        revision: u64,
    },
    /// Raise or clear an operator's alarm: see `alarms.rs`.
    Alarm {
        /// The member that the operator names.
        member: u64,
        /// `true` raises the alarm, `false` clears it.
        raised: bool,
    },
    /// Set the storage quota of a prefix, or remove it with `None`: see `quotas/`.
    Quota { prefix: Bytes, limit: Option<Usage> },
    /// Change rows of a table, if the table still has this version: see `catalog.rs`.
    Catalog {
        table: Table,
        version: u64,
        /// Names with their new contents; `None` deletes the row.
        changes: Vec<(Bytes, Option<Bytes>)>,
    },
}

/// One write of a batch: a [`Command::Put`] or [`Command::Delete`] with its own outcome.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Write {
    /// 1 to [`KEY_MAX`] bytes.
    pub key: Bytes,
    /// What to write; `None`: delete the key.
    pub put: Option<Content>,
    /// Conditions on the current state of the key.
    pub conditions: Conditions,
}

impl Write {
    /// The bytes of its key and value, or 0 for a deletion.
    #[must_use]
    pub fn put_bytes(&self) -> usize {
        self.put.as_ref().map_or(0, |content| self.key.len() + content.value.len())
    }
}

/// The new state of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Content {
    /// Any bytes up to the configured limit.
    pub value: Bytes,
    /// At most [`CONTENT_TYPE_MAX`] bytes; empty: none.
    pub content_type: String,
    /// How long the key exists.
    pub lifetime: Lifetime,
}

/// A transaction: if all comparisons hold it runs `then`, else `otherwise`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Txn {
    pub compares: Vec<Compare>,
    /// The steps if all comparisons hold.
    pub then: Vec<Op>,
    /// The steps if a comparison does not hold.
    pub otherwise: Vec<Op>,
    /// Reject the transaction if its result is too large, instead of omitting values. Ignored in
    /// nested transactions.
    pub whole: bool,
}

/// A comparison with the state before the outermost transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Compare {
    /// It must hold for each key of this range. A range without keys counts as one missing key.
    pub range: KeyRange,
    /// What is compared. Version, revisions and lease of a missing key are 0. It has no value, so
    /// no comparison of its value holds.
    pub what: Subject,
}

/// The property of a key that is compared, and with what.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Subject {
    /// Does the key exist?
    Exists(bool),
    /// Its value, byte by byte.
    Value(Relation, Bytes),
    /// The number of writes since its creation.
    Version(Relation, u64),
    /// The revision that created it.
    CreateRevision(Relation, u64),
    /// The revision that last wrote it.
    ModRevision(Relation, u64),
    /// The id of its lease, or 0, as a signed number.
    Lease(Relation, u64),
}

/// How the stored value (left) must relate to the given one (right).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Relation {
    Eq,
    Ne,
    Lt,
    Gt,
}

impl Relation {
    /// Does `left` relate to `right` in this way?
    #[must_use]
    pub fn holds<T: Ord + ?Sized>(self, left: &T, right: &T) -> bool {
        match self {
            Self::Eq => left == right,
            Self::Ne => left != right,
            Self::Lt => left < right,
            Self::Gt => left > right,
        }
    }
}

/// One step of a transaction. A step sees the effects of the steps before it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Op {
    /// Write a key. A transaction may write each key once.
    Put {
        key: Bytes,
        content: Content,
        /// The parts to preserve, overriding `content`.
        keep: Keep,
        /// Return the previous value.
        prev: bool,
    },
    /// Delete keys, but none that the transaction writes.
    Delete {
        range: KeyRange,
        /// Return the previous values.
        prev: bool,
    },
    /// Read keys.
    Get {
        range: KeyRange,
        /// The largest number of keys to return.
        limit: u64,
    },
    /// Create a lease, whose id is the revision. A transaction may create one.
    Grant {
        /// How long the lease lasts after its last renewal, in milliseconds.
        ttl_ms: u64,
    },
    /// Read and count keys. The result is never cut off: see [`Applied::TooLarge`].
    Query(Box<Query>),
    /// A nested transaction.
    Txn(Txn),
    /// Add to a counter. It counts as a write of the key.
    Increment(Increment),
}

/// The parts of a record that a put preserves. If any is set, the key must exist.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Keep {
    /// The value and its content type.
    pub value: bool,
    /// The lease, or the time at which the key expires.
    pub lifetime: bool,
}

impl Keep {
    /// The write replaces everything.
    pub const NOTHING: Self = Self { value: false, lifetime: false };
}

impl Txn {
    /// The steps for this result of the comparisons.
    #[must_use]
    pub fn branch(&self, succeeded: bool) -> &[Op] {
        if succeeded { &self.then } else { &self.otherwise }
    }

    /// Whether any operation, in any branch and at any depth, matches the predicate.
    fn any_step(&self, is: fn(&Op) -> bool) -> bool {
        let within = |op: &Op| matches!(op, Op::Txn(inner) if inner.any_step(is));
        self.then.iter().chain(&self.otherwise).any(|op| is(op) || within(op))
    }

    /// Do all branches only read?
    #[must_use]
    pub fn is_read_only(&self) -> bool {
        !self.any_step(|op| {
            matches!(op, Op::Put { .. } | Op::Delete { .. } | Op::Grant { .. } | Op::Increment(_))
        })
    }

    /// The most steps that can run.
    fn steps(&self) -> usize {
        let steps = |op: &Op| if let Op::Txn(inner) = op { 1 + inner.steps() } else { 1 };
        self.then.iter().map(steps).sum::<usize>().max(self.otherwise.iter().map(steps).sum())
    }

    /// Calls `visit` with each comparison's range and each step, in any branch and at any depth.
    fn each_part(&self, visit: &mut impl FnMut(Option<&KeyRange>, Option<&Op>)) {
        self.compares.iter().for_each(|compare| visit(Some(&compare.range), None));
        for op in self.then.iter().chain(&self.otherwise) {
            match op {
                Op::Delete { range, .. } | Op::Get { range, .. } => visit(Some(range), Some(op)),
                Op::Query(query) => visit(Some(&query.range), Some(op)),
                Op::Put { .. } | Op::Grant { .. } | Op::Increment(_) => visit(None, Some(op)),
                Op::Txn(inner) => inner.each_part(visit),
            }
        }
    }

    /// Whether the transaction uses only features of the first rules.
    pub(crate) fn is_plain(&self) -> bool {
        let is_plain =
            |it: &Compare| it.range.only_key().is_some() && !matches!(it.what, Subject::Lease(..));
        let is_newer = |op: &Op| match op {
            Op::Put { keep, .. } => *keep != Keep::NOTHING,
            Op::Query(_) | Op::Txn(_) | Op::Increment(_) => true,
            Op::Delete { .. } | Op::Get { .. } | Op::Grant { .. } => false,
        };
        !self.whole && self.compares.iter().all(is_plain) && !self.any_step(is_newer)
    }
}

/// Which data to remove. The leader copies these limits from its settings, so the settings of other
/// nodes do not matter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sweep {
    /// Remove keys and leases that have expired at the time of the entry.
    pub expire: bool,
    /// Maximum number of events to keep in the history.
    pub history_events: u64,
    /// Maximum number of bytes of events to keep.
    pub history_bytes: u64,
    /// Events from this revision on are exempt from `history_events`.
    pub young: Option<u64>,
    /// How long to keep the outcomes of requests with an idempotency key, in milliseconds.
    pub idempotency_ms: u64,
    /// Younger outcomes are exempt from `idempotency_bytes`. `None`: all are evicted alike.
    pub idempotency_min_ms: Option<u64>,
    /// Maximum number of outcomes to keep, unless `idempotency_min_ms` is set.
    pub idempotency_count: u64,
    /// Maximum number of bytes of outcomes to keep.
    pub idempotency_bytes: u64,
}

impl Command {
    pub(crate) fn steps(&self) -> u64 {
        let steps = match self {
            Self::Txn(txn) => txn.steps(),
            Self::Batch(writes) => writes.len(),
            Self::KeepAlive { ids } => ids.len(),
            Self::Catalog { changes, .. } => changes.len(),
            Self::Put { .. }
            | Self::Delete { .. }
            | Self::DeleteRange { .. }
            | Self::Touch { .. }
            | Self::Grant { .. }
            | Self::Revoke { .. }
            | Self::Lock { .. }
            | Self::Unlock { .. }
            | Self::LockAny { .. }
            | Self::ServeLine { .. }
            | Self::LeaveLine { .. }
            | Self::Sweep(_)
            | Self::Compact { .. }
            | Self::CompactBefore { .. }
            | Self::Quota { .. }
            | Self::Alarm { .. } => 1,
        };
        steps as u64
    }

    /// The number of comparisons and operations, if the command's cost depends on the number of
    /// keys. `None` if it needs no budget: it touches single keys and defers no deletion, or must
    /// not be rejected.
    pub(crate) fn budgeted_parts(&self) -> Option<u64> {
        if let Self::DeleteRange { range } = self {
            return if range.only_key().is_some() { None } else { Some(1) };
        }
        if let Self::LockAny { .. } | Self::ServeLine { .. } = self {
            return Some(1);
        }
        let Self::Txn(txn) = self else { return None };
        let mut parts = 0;
        let mut deletes = 0;
        let mut has_range = false;
        txn.each_part(&mut |range, op| {
            parts += 1;
            deletes += u64::from(matches!(op, Some(Op::Delete { .. })));
            has_range |= range.is_some_and(|range| range.only_key().is_none());
        });
        (has_range || deletes > 1).then_some(parts)
    }

    /// The oldest rules that support this command.
    #[must_use]
    pub fn rules(&self) -> Rules {
        if let Self::Lock { name, .. } | Self::Unlock { name, .. } = self {
            return rules_of_lock(name);
        }
        if let Self::LockAny { .. } | Self::ServeLine { .. } | Self::LeaveLine { .. } = self {
            return rules::LOCK_ANY;
        }
        if let Self::Quota { .. } = self {
            return rules::QUOTAS;
        }
        if let Self::Catalog { table, .. } = self {
            return if *table == Table::Events { rules::EVENTS } else { rules::CATALOG };
        }
        if let Self::CompactBefore { .. } = self {
            return rules::HIGH_WATER_MARKS;
        }
        if let Self::Sweep(Sweep { idempotency_min_ms: Some(_), .. }) = self {
            return rules::YOUNG_OUTCOMES;
        }
        if let Self::Sweep(Sweep { young: Some(_), .. }) = self {
            return rules::HISTORY_AGE;
        }
        if matches!(self, Self::Txn(txn) if txn.any_step(|op| matches!(op, Op::Increment(_)))) {
            return rules::INCREMENTS;
        }
        let is_newer = matches!(self, Self::Txn(txn) if !txn.is_plain())
            || matches!(self, Self::Compact { .. } | Self::Alarm { .. });
        if is_newer { rules::ETCD_COMMANDS } else { Rules::FIRST }
    }

    /// Whether its result can contain stored keys and values.
    pub(crate) fn returns_values(&self) -> bool {
        let returns = |op: &Op| match op {
            Op::Put { prev, .. } | Op::Delete { prev, .. } => *prev,
            Op::Get { .. } | Op::Query(_) => true,
            Op::Grant { .. } | Op::Txn(_) | Op::Increment(_) => false,
        };
        matches!(self, Self::Put { prev: true, .. } | Self::Delete { prev: true, .. })
            || matches!(self, Self::Txn(txn) if txn.any_step(returns))
    }

    /// Whether the command can create a lease.
    #[must_use]
    pub fn creates_lease(&self) -> bool {
        matches!(
            self,
            Self::Grant { .. } | Self::Lock { lease: 0, .. } | Self::LockAny { lease: 0, .. }
        ) || matches!(self, Self::Txn(txn) if txn.any_step(|op| matches!(op, Op::Grant { .. })))
    }

    /// Whether the command can create something that an [`Allowance`] covers.
    #[must_use]
    pub fn needs_allowance(&self) -> bool {
        matches!(self, Self::Lock { .. } | Self::LockAny { .. }) || self.creates_lease()
    }

    /// The existing leases that the command renews, revokes or attaches something to, in all
    /// branches. An id can occur more than once.
    #[must_use]
    pub fn named_leases(&self) -> Vec<u64> {
        let mut ids = Vec::new();
        let mut add = |lifetime: Lifetime| {
            if let Lifetime::Lease(id) = lifetime {
                ids.push(id);
            }
        };
        match self {
            Self::KeepAlive { ids } => return ids.clone(),
            Self::Revoke { id }
            | Self::Lock { lease: id @ 1.., .. }
            | Self::LockAny { lease: id @ 1.., .. } => return vec![*id],
            Self::Put { lifetime, .. } => add(*lifetime),
            Self::Batch(writes) => {
                writes.iter().flat_map(|write| &write.put).for_each(|put| add(put.lifetime));
            }
            Self::Txn(txn) => txn.each_part(&mut |_, op| {
                if let Some(Op::Put { content, .. }) = op {
                    add(content.lifetime);
                }
            }),
            Self::Delete { .. }
            | Self::DeleteRange { .. }
            | Self::Touch { .. }
            | Self::Grant { .. }
            | Self::Lock { .. }
            | Self::Unlock { .. }
            | Self::LockAny { .. }
            | Self::ServeLine { .. }
            | Self::LeaveLine { .. }
            | Self::Sweep(_)
            | Self::Compact { .. }
            | Self::CompactBefore { .. }
            | Self::Alarm { .. }
            | Self::Quota { .. }
            | Self::Catalog { .. } => {}
        }
        ids
    }

    /// The bytes of the keys and values in its puts, in all branches.
    #[must_use]
    pub fn put_bytes(&self) -> u64 {
        let mut bytes = 0;
        if let Self::Put { key, value, .. } = self {
            bytes = key.len() + value.len();
        } else if let Self::Txn(txn) = self {
            txn.each_part(&mut |_, op| {
                if let Some(Op::Put { key, content, .. }) = op {
                    bytes += key.len() + content.value.len();
                } else if let Some(Op::Increment(increment)) = op {
                    bytes += increment.key.len() + Increment::VALUE_MAX;
                }
            });
        } else if let Self::Batch(writes) = self {
            bytes = writes.iter().map(Write::put_bytes).sum();
        }
        bytes as u64
    }

    /// Can it make the database larger? A full database rejects only such commands.
    #[must_use]
    pub fn grows(&self) -> bool {
        match self {
            Self::Put { .. } | Self::Grant { .. } | Self::Lock { .. } | Self::LockAny { .. } => {
                true
            }
            Self::Txn(txn) => txn
                .any_step(|op| matches!(op, Op::Put { .. } | Op::Grant { .. } | Op::Increment(_))),
            Self::Batch(writes) => writes.iter().any(|write| write.put.is_some()),
            Self::Delete { .. }
            | Self::DeleteRange { .. }
            | Self::Touch { .. }
            | Self::KeepAlive { .. }
            | Self::Revoke { .. }
            | Self::Unlock { .. }
            | Self::ServeLine { .. }
            | Self::LeaveLine { .. }
            | Self::Sweep(_)
            | Self::Compact { .. }
            | Self::CompactBefore { .. }
            | Self::Quota { .. }
            | Self::Alarm { .. } => false,
            // Credentials must be revocable in a full database.
            Self::Catalog { .. } => false,
        }
    }
}

/// `If-Match` and `If-None-Match` (RFC 9110, 13.1), evaluated when the entry is applied.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Conditions {
    /// The key must match one of these.
    pub if_match: Option<Tags>,
    /// The key must match none of these.
    pub if_none_match: Option<Tags>,
}

/// The entity tags of a condition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Tags {
    /// `*`: matches any existing key.
    Any,
    /// Modification revisions. The HTTP layer drops tags that cannot be a revision. So the list may
    /// be empty, and then it matches nothing.
    Revisions(Vec<u64>),
}

impl Tags {
    fn matches(&self, current: Option<u64>) -> bool {
        match (self, current) {
            (Self::Any, current) => current.is_some(),
            (Self::Revisions(list), Some(revision)) => list.contains(&revision),
            (Self::Revisions(_), None) => false,
        }
    }
}

impl Conditions {
    /// Do they hold for a key with this modification revision (`None`: the key does not exist)?
    #[must_use]
    pub fn hold(&self, current: Option<u64>) -> bool {
        self.if_match.as_ref().is_none_or(|tags| tags.matches(current))
            && self.if_none_match.as_ref().is_none_or(|tags| !tags.matches(current))
    }
}

/// The result of a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Applied {
    /// The key was written.
    Put(Written),
    /// Keys were deleted.
    Deleted {
        deleted: u64,
        /// The revision of the change, or that of the store if no key existed.
        revision: u64,
        /// The previous value, if it was requested and the key existed.
        prev: Option<OwnedRecord>,
    },
    /// The time to live of the key was changed.
    Touched {
        /// Its modification revision, which does not change.
        mod_revision: u64,
        /// The lease that the key is attached to; 0: none.
        lease: u64,
        /// Milliseconds left; `None`: no expiry.
        ttl_ms: Option<u64>,
    },
    /// The lease was created.
    Granted(Granted),
    /// The leases were renewed.
    KeptAlive {
        /// The time to live of each lease in milliseconds, in the order of the request; `None`: the
        /// lease does not exist.
        ttls_ms: Vec<Option<u64>>,
    },
    /// The lease was ended.
    Revoked {
        /// How many keys were deleted with it.
        deleted: u64,
        /// The revision of the change, or that of the store if the lease had no keys.
        revision: u64,
    },
    /// The lock was acquired, or the request joined its queue.
    Locked {
        /// The revision of the request, which identifies it in the queue.
        ticket: u64,
        /// The fencing token, which grows each time the lock changes hands; `None`: still in the
        /// queue.
        token: Option<u64>,
        /// The lease that holds the lock or the place in the queue.
        lease: u64,
    },
    /// A key was locked, or the request joined the line of its prefix.
    LockedAny {
        /// The revision of the request, which identifies it in the line and as the holder.
        ticket: u64,
        lease: u64,
        /// `None`: still in the line.
        lock: Option<KeyLock>,
    },
    /// No key with the prefix is free.
    NoFreeKey,
    /// A line has got the keys that were free.
    LineServed,
    /// Another client holds the lock.
    Held {
        /// The current token.
        token: u64,
    },
    /// An etcd client holds the lock.
    HeldByEtcd,
    /// The transaction would make an etcd client a second holder of this lock. Nothing changed.
    Excluded { name: Bytes },
    /// The lock was released, or the request left its queue.
    Unlocked {
        /// The revision of the change.
        revision: u64,
    },
    /// The transaction was applied.
    Txn {
        /// Did all comparisons hold?
        succeeded: bool,
        /// The revision of its changes, or that of the store if it changed nothing.
        revision: u64,
        /// One result for each step.
        results: Vec<OpResult>,
    },
    /// The batch was applied.
    Batch {
        /// One outcome for each write: [`Applied::Put`], [`Applied::Deleted`],
        /// [`Applied::ConditionFailed`], [`Applied::OverQuota`] or [`Applied::NoLease`].
        outcomes: Vec<Applied>,
    },
    /// Expired and surplus data was removed.
    Swept {
        /// Another sweep may find more.
        more: bool,
    },
    /// The alarm was raised or cleared.
    Alarmed {
        /// Whether its state changed.
        changed: bool,
    },
    /// The accounts have this version, which is newer than [`Request::accounts_version`]. Nothing
    /// changed.
    AccountsChanged { version: u64 },
    /// The table was changed, and now has this version.
    Cataloged { version: u64 },
    /// The quota was set or removed.
    QuotaSet { existed: bool },
    /// The write would exceed a storage quota. Nothing changed.
    OverQuota(Box<OverQuota>),
    /// The caller's leases and lock claims would take `actual` bytes, which exceeds its
    /// [`Allowance`]. Nothing changed.
    OverAllowance { limit: u64, actual: u64 },
    /// The transaction would read more than [`DELETE_MAX`] keys or exceed its budget of steps, or
    /// its result would have more than [`WHOLE_MAX`](crate::WHOLE_MAX) bytes. Nothing changed.
    TooLarge,
    /// The command would do too much work while earlier deletions are unfinished. Nothing changed,
    /// and it may be proposed again when they are finished.
    Postponed,
    /// A condition did not hold. Nothing changed.
    ConditionFailed {
        /// The key's modification revision; `None`: the key does not exist.
        current: Option<u64>,
    },
    /// A counter cannot be incremented. Nothing changed.
    NotIncremented { key: Bytes, fault: CounterFault },
    /// The key does not exist. Nothing changed.
    NoKey,
    /// The lease does not exist. Nothing changed.
    NoLease { id: u64 },
    /// A lease with this id exists already. Nothing changed.
    LeaseExists { id: u64 },
    /// The ticket is neither the holder of the lock nor in its queue. Nothing changed.
    NoLock,
    /// The lock of the fence is not held with that token. Nothing changed.
    Fenced {
        /// The current token; `None`: the lock is free.
        current: Option<u64>,
    },
    /// Another request used the same idempotency key. Nothing changed.
    OtherRequest,
    /// The command would delete too many keys, or has too many steps. Nothing changed.
    TooMany {
        /// A lower bound of their number.
        actual: u64,
    },
    /// The request was applied before. This is the first outcome.
    Replayed(Box<Applied>),
    /// A stored outcome without the values that it had, because they were too long.
    WithoutValues(Box<Applied>),
    /// This binary cannot decode the entry, because a newer binary wrote it. Nothing changed.
    Unknown,
}

/// The lock on a key that [`Command::LockAny`] has chosen.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyLock {
    pub name: Bytes,
    pub token: u64,
}

/// The result of writing a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Written {
    /// The revision of the change.
    pub revision: u64,
    /// The revision that created the key. It equals `revision` if this write did.
    pub create_revision: u64,
    /// The number of writes since its creation.
    pub version: u64,
    /// The lease that the key is attached to; 0: none.
    pub lease: u64,
    /// The time to live in milliseconds; 0: no expiry, or that of the lease.
    pub ttl_ms: u64,
    /// The previous value, if it was requested and the key existed. A transaction leaves it out if
    /// its result would become too large.
    pub prev: Option<OwnedRecord>,
}

/// The result of creating a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Granted {
    pub id: u64,
    /// Its time to live in milliseconds.
    pub ttl_ms: u64,
}

/// The result of one step of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OpResult {
    /// A key was written.
    Put(Written),
    /// Keys were deleted.
    Deleted {
        deleted: u64,
        /// The previous values, if they were requested.
        prev: Vec<(Bytes, OwnedRecord)>,
    },
    /// Keys were read.
    Got {
        /// The keys with their records, in key order.
        items: Vec<(Bytes, OwnedRecord)>,
        /// Was the result cut off, by the limit or because it was too large?
        more: bool,
    },
    /// A lease was created.
    Granted(Granted),
    /// A counter was written.
    Incremented { value: i64, written: Written },
    /// Keys were read and counted.
    Found(Found),
    /// A nested transaction was applied.
    Txn {
        /// Did all its comparisons hold?
        succeeded: bool,
        /// One result for each step.
        results: Vec<OpResult>,
    },
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conditions_follow_rfc_9110() {
        let revisions = |list: &[u64]| Some(Tags::Revisions(list.to_vec()));
        for (if_match, if_none_match, current, want, why) in [
            (None, None, None, true, "no condition always holds"),
            (Some(Tags::Any), None, None, false, "If-Match: * needs the key"),
            (Some(Tags::Any), None, Some(3), true, "If-Match: * and it is there"),
            (revisions(&[3]), None, Some(3), true, "the same revision"),
            (revisions(&[3]), None, Some(4), false, "another revision"),
            (revisions(&[]), None, Some(4), false, "a tag that is no revision never matches"),
            (None, Some(Tags::Any), None, true, "create only, and it is not there"),
            (None, Some(Tags::Any), Some(4), false, "create only, and it is there"),
            (None, revisions(&[4]), Some(4), false, "none of these, and it is one"),
            (None, revisions(&[4]), Some(5), true, "none of these, and it is another"),
        ] {
            let conditions = Conditions { if_match, if_none_match };
            assert_eq!(conditions.hold(current), want, "{why}");
        }
    }

    #[test]
    fn ranges_contain_the_right_keys() {
        assert!(KeyRange::key(b"a").contains(b"a") && !KeyRange::key(b"a").contains(b"a\0"));
        assert!(
            KeyRange::prefix(b"a").contains(b"a\xff") && !KeyRange::prefix(b"a").contains(b"b")
        );
        assert!(
            KeyRange::prefix(b"").contains(b"\xff\xff") && KeyRange::prefix(b"\xff").end.is_none()
        );
    }
}

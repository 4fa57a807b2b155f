//! The versions of the rules of the state machine, and the state that nodes compare.
//!
//! A node applies an entry by the rules in the state that it finds ([`DbState::rules`]). So a
//! binary must keep old rules as long as a log or a cluster may need them. To change a rule:
//!
//! 1. If [`RULES`] has been released, make it [`PREVIOUS_RULES`] and raise it. Describe the change
//!    in the table below.
//! 2. Add a constant for the feature, and compare `state.rules` with it where the rule is applied.
//!    Leave the old branch as it is.
//! 3. Outside this crate, delete each comparison with [`PREVIOUS_RULES`] or older, except in the offline
//!    restore. A node serves nothing under older rules.
//!
//! The cluster switches to the new version once all members know it (`engine/src/core/rules.rs`).
//!
//! | rules | first known by | new |
//! |---|---|---|
//! | 1 | 0.1.0 | |
//! | 2 | 0.2.0 | nodes also compare the state outside of the trees |
//! | 3 | 0.2.0 | large deletions take several entries (`deletions/`), long values move to the history, and records have the wall-clock time |
//! | 4 | 0.2.0 | the holder of a lock and the clients in its queue have a timestamp |
//! | 5 | 0.2.0 | nested transactions, queries, comparisons of ranges and leases, writes that keep a part, compaction, young history, alarms |
//! | 6 | 0.3.0 | an entry has a budget of steps; an ended lease releases its id and its locks at once; the numbers of `marks.rs`; renewals have a credit; the catalog; quotas; events of rarely written keys have no jumps |
//! | 7 | 0.4.0 | a request names the owner of its leases separately from its access to other leases; a CA rotation replaces the members' keys; tokens with client certificates; cluster settings; the archive's record; backups without the history; lookups in the history cost no steps; requests, events and deferred deletions name their caller; removed node IDs are recorded; allowances for leases and locks; replies to forwarded commands report their steps; the store's compact layout; renewals have no credit |
//! | 8 | 0.5.0 | cluster events, which entries carry and the catalog stores (`events.rs`); the accounts store the requirement to authenticate, rotated secrets, JWT issuers and bindings |
//! | 9 | 0.6.0 | the incidents `second-cluster` and `access-restored`; a restored cluster keeps the recipients of its backups; the event `accounts-changed`; a JWT has the roles of all its bindings; an operator's retry also finds its owner's outcome |
//! | 10 | 0.7.0 | the roster stores who vouched for each member's key; a JWT belongs to the oldest issuer that has a binding for it |
//! | 11 | 0.8.0 | heartbeats and their replies carry progress reports; the state records where its own revisions begin (`marks.rs`); increments |
//! | 12 | 0.9.0 | the state records where recent terms began (`landmarks.rs`); leases have their own queue (`expiry.rs`); sweeps keep young outcomes; locks and etcd's contenders exclude each other (`leases/contenders.rs`); the effective owner of a caller without an owner scopes its idempotency keys; a membership can have a witness; locks on any key of a prefix (`leases/lines.rs`), and lock names as long as keys; an increment gives its TTL to a key without a lifetime; the history records trimmed deletions (`history/trimmed.rs`) |

use xxhash_rust::xxh3::Xxh3;

use raft::types::Rules;
use store::DbState;

/// The newest rules that this binary knows.
pub const RULES: Rules = Rules(12);

/// The newest rules of the last release that lacks [`RULES`]. A node serves nothing under older
/// ones, and announces these while it holds an upgrade.
pub const PREVIOUS_RULES: Rules = Rules(11);

/// The [`fingerprint`] covers the state outside the trees.
pub const FULL_FINGERPRINT: Rules = Rules(2);
/// Large deletions span several entries, and large replaced values move to the history.
pub const DEFERRED_DELETIONS: Rules = Rules(3);
/// Lock claims have a timestamp.
pub const LOCK_TIMESTAMPS: Rules = Rules(4);
/// The commands that etcd's API needs: extended transactions, history compaction and alarms.
pub const ETCD_COMMANDS: Rules = Rules(5);
/// Sweeps can retain history by age.
pub const HISTORY_AGE: Rules = Rules(5);
/// The work of every entry is bounded.
pub const BOUNDED_WORK: Rules = Rules(6);
/// The tables of `catalog.rs`.
pub const CATALOG: Rules = Rules(6);
/// The storage quotas of `quotas/`.
pub const QUOTAS: Rules = Rules(6);
/// The state records the oldest readable revision and the highest removed member id.
pub const HIGH_WATER_MARKS: Rules = Rules(6);
/// An event has a jump only if its predecessor is recent: see `history/`.
pub const SPARSE_JUMPS: Rules = Rules(6);
/// A renewal stores an expiry up to 50 ms beyond the TTL, until [`EXACT_RENEWALS`]. Within that
/// credit, a leader of 0.3.0 acknowledges further renewals without a log entry.
pub const RENEWAL_CREDIT: Rules = Rules(6);
/// Requests carry [`crate::Request::effective_owner`].
pub const EFFECTIVE_OWNER: Rules = Rules(7);
/// The table [`crate::Table::Settings`].
pub const CLUSTER_SETTINGS: Rules = Rules(7);
/// The table [`crate::Table::Archive`], and the claims in an archive.
pub const ARCHIVE_RECORD: Rules = Rules(7);
/// The table [`crate::Table::Admissions`].
pub const ADMISSIONS: Rules = Rules(7);
/// Backups omit the history, so no outcome depends on it (`backup.rs`). The archive is compressed.
pub const COMPACT_BACKUPS: Rules = Rules(7);
/// Requests carry [`crate::Request::caller`], and the history records it.
pub const CALLER_NAMES: Rules = Rules(7);
/// Requests carry [`crate::Request::allowance`].
pub const ALLOWANCES: Rules = Rules(7);
/// A renewal has no credit, and never moves an expiry back.
pub const EXACT_RENEWALS: Rules = Rules(7);
/// The table [`crate::Table::Events`], and the events in log entries.
pub const EVENTS: Rules = Rules(8);
/// The events [`crate::EventKind::SecondCluster`] and [`crate::EventKind::AccessRestored`].
pub const RECOVERY_INCIDENTS: Rules = Rules(9);
/// A restore passes on what a recovery does. Older data may be restored by different releases, which
/// must reach the same state.
pub const RESTORE_INHERITS: Rules = Rules(9);
/// The event [`crate::EventKind::AccountsChanged`].
pub const ACCOUNT_EVENTS: Rules = Rules(9);
/// A retry finds its outcome even if the caller has become an operator since the first attempt.
pub const OPERATOR_RETRIES: Rules = Rules(9);
/// The state records where its own revisions begin, so a watch of one key can resume beyond the history.
pub const QUIET_WATCHES: Rules = Rules(11);
/// Transactions can have [`crate::Op::Increment`].
pub const INCREMENTS: Rules = Rules(11);
/// Leases expire in a queue of their own, ahead of keys: see `expiry.rs`.
pub const LEASE_QUEUE: Rules = Rules(12);
/// Sweeps carry [`crate::Sweep::idempotency_min_ms`].
pub const YOUNG_OUTCOMES: Rules = Rules(12);
/// The state records where recent terms began, and a leader's first entry names its process.
pub const TERM_STARTS: Rules = Rules(12);
/// Every restore records [`crate::View::origins`]. Under older rules, other nodes may be restored by a
/// release that does not.
pub const RESTORE_ORIGINS: Rules = Rules(12);
/// The state records etcd's contenders for locks, and claims have [`crate::Claim::etcd`].
pub const CONTENDERS: Rules = Rules(12);
/// An entry of a tokens file without an owner has its name as [`crate::Request::effective_owner`], which
/// then scopes idempotency keys too.
pub const DEFAULT_OWNERS: Rules = Rules(12);
/// A membership can have a witness.
pub const WITNESS: Rules = Rules(12);
/// The commands of `leases/lines.rs`.
pub const LOCK_ANY: Rules = Rules(12);
/// A lock's name may be as long as a key.
pub const LONG_LOCK_NAMES: Rules = Rules(12);
/// An increment gives its TTL to an existing key that has neither a TTL nor a lease.
pub const COUNTER_TTLS: Rules = Rules(12);
/// The history records its trimmed deletions, so a watch of a range or an absent key can resume beyond it.
pub const QUIET_RANGES: Rules = Rules(12);
/// A listing's cursor can have a bound, which nodes with older rules reject.
pub const RANGE_CURSORS: Rules = Rules(12);

/// A hash of the replicated state, equal on all nodes after the same entry.
#[must_use]
pub fn fingerprint(state: &DbState) -> u128 {
    if state.rules < FULL_FINGERPRINT {
        return state.digest;
    }
    let mut hash = Xxh3::new();
    hash.update(&state.digest.to_le_bytes());
    for number in [
        u64::from(state.rules.0),
        state.revision,
        state.compact_revision,
        state.time_ms,
        state.history_bytes,
        state.session_bytes,
    ] {
        hash.update(&number.to_le_bytes());
    }
    if state.rules >= DEFERRED_DELETIONS {
        hash.update(&u64::from(state.deletions).to_le_bytes());
        hash.update(&state.deleted_keys.to_le_bytes());
    }
    hash.update(&state.membership);
    hash.digest128()
}

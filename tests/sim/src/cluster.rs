//! A whole cluster in one thread: the real core, driver, codecs and store on simulated disks.
//! Network, time, and what a crash leaves of the files are drawn from one seed.
//!
//! Nothing here waits: events lie in a heap ordered by virtual time, and the world takes
//! the next one. A node is `engine::Core`; its sync and checkpoint jobs run when their
//! event is due, so a crash before that finds them not run.
//!
//! Checked after every event: one leader a term; terms and commit never fall; the chain of
//! applied entries is the same on all nodes (state machine safety, log matching), and so is
//! the digest of the state; a new leader holds everything that was committed; results,
//! keys and history equal those of a model (`cluster/model.rs`); an idempotent write is applied at most
//! once; a revoked token is rejected (`cluster/accounts.rs`); the replicated clock runs, and is never
//! fast (`cluster/time.rs`). Checked at the end: a quorum serves while
//! the other nodes stay dead (`cluster/minority.rs`), what clients saw is linearizable, the healed
//! cluster settles, and its indexes agree with its keys.
#![allow(unused_imports, clippy::wildcard_imports, reason = "its parts share one set of names")]
#![allow(clippy::wildcard_enum_match_arm, reason = "it picks out the few messages it watches")]

mod accounts;
mod archive;
mod catalog;
mod checks;
mod clients;
mod commands;
mod contenders;
mod copies;
mod events;
mod faults;
mod interlude;
mod io_faults;
mod issuer;
mod keepers;
mod managed;
mod members;
mod minority;
mod model;
mod nodes;
mod pair;
mod requests;
mod set_back;
mod situations;
mod sweeps;
mod tasks;
mod time;

use std::collections::{BTreeMap, BinaryHeap};
use std::path::PathBuf;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use engine::{
    Actions, Answer, Arrived, Core, CoreOptions, DefragError, DefragJob, Event, Now, OpenOptions,
    Outgoing, SnapshotTransfer, WriteError, open,
};
use state::{
    Applied, Command, Conditions, Content, Idempotency, Keep, KeyRange, Lifetime, Limits, Op,
    RULES, Request, Sweep, Tags, Txn, Write, Written, fingerprint,
};

use raft::message::{Envelope, Message};
use raft::types::{EntryKind, Index, LogId, Membership, NodeId, Rules};
use store::disk::FileKind;
use store::{
    CheckpointJob, Db, DbOptions, Disk, Identity, LogOptions, Receiver, Shrink, SpareJob,
    StoreError, SyncJob, Tree, Unthrottled,
};
use testing::{Rng, SimDisk, SpaceReturns};
use wire::{Address, WireError};

pub(crate) use archive::ArchivePlan;
pub(crate) use interlude::{Interlude, InterludeKind};
pub(crate) use model::SMALL;
pub(crate) use pair::PairPlan;
pub(crate) use sweeps::earliest_expiry;

use linear::{Action, Expect, History, OpId, Outcome};

/// One tick in microseconds.
const TICK_US: u64 = 25_000;
/// How long a client waits before it gives up on an operation.
const TIMEOUT_US: u64 = 1_500_000;
/// How often a client asks for a write that it gave a name.
const TRIES: u64 = 5;
/// Keys that clients fight over.
const KEYS: u64 = 4;

/// What can go wrong, and how often; drawn from the seed unless set.
#[derive(Clone, Debug)]
pub(crate) struct Faults {
    /// Of a thousand packets, how many are lost.
    pub(crate) loss: u64,
    /// Of a thousand packets, how many arrive twice.
    pub(crate) duplicate: u64,
    /// Longest extra delay of a packet in microseconds.
    pub(crate) delay_us: u64,
    /// Mean time between faults in microseconds.
    pub(crate) every_us: u64,
    /// Restart at once after a vote was granted or a leader appeared, in a thousand.
    pub(crate) biased: u64,
}

/// The shape of one run.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    pub(crate) seed: u64,
    pub(crate) nodes: u64,
    pub(crate) clients: u64,
    /// Virtual time under faults.
    pub(crate) chaos_us: u64,
    pub(crate) interlude: Option<Interlude>,
    pub(crate) faults: Faults,
    pub(crate) segment_bytes: u64,
    pub(crate) retain_bytes: u64,
    pub(crate) checkpoint_log_bytes: u64,
    pub(crate) inflight: usize,
    pub(crate) batch_bytes: usize,
    /// Disks that report success for some syncs and do nothing.
    pub(crate) lies: Option<Lie>,
    /// Some syncs fail.
    pub(crate) failing_syncs: bool,
    /// Any call that changes or syncs a file may fail, and disks stay full for a while.
    pub(crate) io_faults: bool,
    /// Nodes stay down for seconds, so that the log they need is gone.
    pub(crate) long_downs: bool,
    /// From this time until the faults end, one voter stays down.
    pub(crate) absent_from_us: Option<u64>,
    /// Disks of a minority lose or change what was durable.
    pub(crate) rot: bool,
    /// Half-way the state of one node is changed behind its back.
    pub(crate) diverge: bool,
    /// Reads trust the lease of their leader, if they are asked of one.
    pub(crate) lease: bool,
    /// Operators change the members.
    pub(crate) members: bool,
    /// Mean time between their requests in microseconds.
    pub(crate) change_every_us: u64,
    /// Members lose their disks.
    pub(crate) wipes: bool,
    /// Leaders are asked to step down.
    pub(crate) transfers: bool,
    /// Clocks run at different speeds. Times of day are always wrong, and jump.
    pub(crate) skewed: bool,
    /// Clients name their writes and ask again; others use times to live, leases, locks and
    /// transactions.
    pub(crate) named: bool,
    /// Nodes run different versions of the program, and get newer and older ones.
    pub(crate) upgrades: bool,
    /// Disks of nodes that the others can do without are set back to an older image. Version 0.1.0
    /// cannot tell a node what it forgot.
    pub(crate) set_backs: bool,
    /// Nodes come back at other addresses.
    pub(crate) moves: bool,
    /// Copies of disks start beside the originals. Older programs would not notice them.
    pub(crate) copies: bool,
    /// A client sends batches, transactions, large deletions, compactions and alarms.
    pub(crate) commands: bool,
    /// Databases leave the page cache at each start and checkpoint.
    pub(crate) evictions: bool,
    /// An administrator revokes tokens that clients use.
    pub(crate) revocations: bool,
    /// The cluster has its own CA, and machines join with tokens. Excludes `members`, whose
    /// operators reuse IDs.
    pub(crate) managed: bool,
    /// The cluster has continuous backups.
    pub(crate) archive: Option<ArchivePlan>,
    /// The cluster has two voting nodes and a witness.
    pub(crate) pair: Option<PairPlan>,
    /// How much one entry deletes.
    pub(crate) limits: Limits,
}

/// The newest rules of the programs in a run with upgrades.
const NEWEST: Rules = RULES;
/// The oldest ones. They are below the floor, so the newest programs drop their packets.
const OLDEST: Rules = Rules(state::PREVIOUS_RULES.0 - 1);

/// Which promise of a disk or a node is empty.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lie {
    /// The sync of a batch of the log.
    Log,
    /// The sync of the pages of a checkpoint, before that of its meta page.
    Database,
    /// Everything, and the disk that comes instead has the same name.
    Lifetime,
    /// A node ignores the rosters that newer members offer.
    RosterOffer,
}

impl Plan {
    /// Everything drawn from the seed: each seed gets its own mix of faults and limits.
    pub(crate) fn of(seed: u64) -> Self {
        let mut rng = Rng::new(seed ^ 0x5eed);
        let tiny = rng.below(2) == 0;
        let mut plan = Self {
            seed,
            nodes: if rng.below(5) == 0 { 5 } else { 3 },
            clients: 3 + rng.below(4),
            chaos_us: 20_000_000,
            interlude: None,
            faults: Faults {
                loss: [0, 10, 100][pick(&mut rng, 3)],
                duplicate: [0, 20, 100][pick(&mut rng, 3)],
                delay_us: [500, 5_000, 60_000][pick(&mut rng, 3)],
                every_us: [300_000, 1_000_000, 3_000_000][pick(&mut rng, 3)],
                biased: [0, 100, 300][pick(&mut rng, 3)],
            },
            segment_bytes: if tiny { 12 << 10 } else { 256 << 10 },
            retain_bytes: if tiny { 4 << 10 } else { 1 << 20 },
            checkpoint_log_bytes: if tiny { 6 << 10 } else { 128 << 10 },
            inflight: if tiny { 1 } else { 64 },
            batch_bytes: if tiny { 600 } else { 64 << 10 },
            lies: None,
            failing_syncs: rng.below(3) == 0,
            io_faults: false,
            long_downs: tiny,
            absent_from_us: None,
            rot: rng.below(2) == 0,
            diverge: false,
            lease: seed.is_multiple_of(3),
            members: rng.below(4) > 0,
            change_every_us: [300_000, 800_000, 2_000_000][pick(&mut rng, 3)],
            wipes: rng.below(2) == 0,
            transfers: rng.below(2) == 0,
            // A lease trusts clocks as far as the settings say.
            skewed: rng.below(3) > 0 && !seed.is_multiple_of(3),
            named: rng.below(2) == 0,
            upgrades: rng.below(3) == 0,
            set_backs: false,
            moves: false,
            copies: false,
            evictions: seed % 5 < 2,
            commands: false,
            revocations: false,
            managed: false,
            archive: None,
            pair: None,
            limits: Limits::PRODUCTION,
        };
        plan.set_backs = !plan.upgrades && rng.below(4) > 0;
        plan.moves = rng.below(3) == 0;
        plan.copies = !plan.upgrades && seed % 4 == 2;
        plan.commands = rng.below(4) > 0;
        // Wipes, and rollbacks under a stable membership, are too rare to give up their seeds.
        plan.managed = plan.members && !plan.wipes && seed % 2 == 1;
        plan.members &= !plan.managed;
        if rng.below(8) > 0 {
            plan.limits = SMALL;
        }
        plan.revocations = rng.below(2) == 0;
        plan.absent_from_us = plan.draw_absence(&mut rng);
        plan.io_faults = rng.below(2) == 0;
        plan.interlude = match rng.below(8) {
            0 | 1 => Some(Interlude::draw(InterludeKind::Idle, &mut rng)),
            2 => Some(Interlude::draw(InterludeKind::Congested, &mut rng)),
            _ => None,
        };
        plan
    }
}

fn pick(rng: &mut Rng, len: u64) -> usize {
    usize::try_from(rng.below(len)).expect("small")
}

/// What was wrong, in one sentence. The seed is the rest of the report.
#[derive(Debug)]
pub(crate) struct Violation(pub(crate) String);

/// What a run did, to be printed and compared.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Report {
    pub(crate) events: u64,
    pub(crate) operations: u64,
    pub(crate) unknown: u64,
    pub(crate) crashes: u64,
    pub(crate) terms: u64,
    pub(crate) committed: u64,
    /// Snapshots sent, and those installed.
    pub(crate) snapshots: u64,
    pub(crate) installed: u64,
    pub(crate) restarts: u64,
    pub(crate) cut_tails: u64,
    pub(crate) checkpoints: u64,
    /// Compactions whose file took the place of the old one.
    pub(crate) compactions: u64,
    pub(crate) failed_syncs: u64,
    pub(crate) failed_page_reads: u64,
    /// Disks that were damaged; entries and databases that were had again; logs that lost
    /// entries without a name.
    pub(crate) rotten: u64,
    pub(crate) repaired: u64,
    pub(crate) rebuilt: u64,
    pub(crate) amnesias: u64,
    /// Disks that were set back, and those whose nodes missed something that they had acknowledged
    /// to the leader of the time.
    pub(crate) set_backs: u64,
    pub(crate) noticed: u64,
    /// Nodes that came back elsewhere.
    pub(crate) moved: u64,
    /// Changes of members: asked for, answered with yes, with no, and with neither.
    pub(crate) changes_asked: u64,
    pub(crate) changes: u64,
    pub(crate) changes_refused: u64,
    pub(crate) changes_unknown: u64,
    /// Configurations that were committed, and how many of them were joint.
    pub(crate) configs: u64,
    pub(crate) joint: u64,
    /// Members whose disks were lost, former members that ended, leaders that handed over.
    pub(crate) wipes: u64,
    pub(crate) retired: u64,
    pub(crate) transfers: u64,
    /// Writes that were asked for again, and those of them that had happened already.
    pub(crate) retries: u64,
    pub(crate) replays: u64,
    /// Entries with an idempotency key that changed a key.
    pub(crate) named_changes: u64,
    /// Runs in which young results exceeded their size limit, and results that were evicted.
    pub(crate) over_result_limit: u64,
    pub(crate) evicted_results: u64,
    /// Writes that were sent on to the leader, and those that newer accounts allowed again.
    pub(crate) forwarded: u64,
    pub(crate) reauthorized: u64,
    pub(crate) reauthorized_jwts: u64,
    /// Acknowledged revocations.
    pub(crate) revocations: u64,
    pub(crate) holders: accounts::RevocationReport,
    /// Fetches of an issuer's keys that ended after newer keys were stored.
    pub(crate) outdated_fetches: u64,
    /// Leases that were granted, and how often those that are kept alive were renewed.
    pub(crate) leases: u64,
    pub(crate) renewals: u64,
    /// Restarts of an idle cluster, and how often a stopped clock would have been noticed.
    pub(crate) idle_restarts: u64,
    pub(crate) clock_checks: u64,
    /// Programs that were changed; nodes that ended because theirs was too old; packets that were
    /// refused for that; and runs that ended with the newest rules.
    pub(crate) upgrades: u64,
    pub(crate) outdated: u64,
    pub(crate) too_new: u64,
    pub(crate) switched: u64,
    /// Activations of the floor that left a member with an older program behind.
    pub(crate) floors: u64,
    /// Commands whose result was compared with the model, by kind.
    pub(crate) batches: u64,
    pub(crate) nested_txns: u64,
    pub(crate) increments: u64,
    /// Workers that have got a key after a wait.
    pub(crate) keys_from_lines: u64,
    /// Watches of ranges or absent keys that have resumed from before the history.
    pub(crate) resumed_watches: u64,
    /// States in which a claim waited for an etcd client, and in which one held the lock alone.
    pub(crate) waits_for_etcd: u64,
    pub(crate) exclusive_holders: u64,
    pub(crate) history_compactions: u64,
    pub(crate) alarms: u64,
    /// Writes of batches that a quota rejected.
    pub(crate) over_quota: u64,
    /// States of nodes that were compared with the model during a deferred deletion.
    pub(crate) reads_in_deletions: u64,
    /// Nodes that started from a checkpoint with a deferred deletion.
    pub(crate) restarts_in_deletions: u64,
    pub(crate) io_faults: io_faults::IoFaultReport,
    pub(crate) minority: minority::MinorityReport,
    pub(crate) copies: copies::CopyReport,
    pub(crate) managed: managed::ManagedReport,
    pub(crate) archive: archive::ArchiveReport,
    pub(crate) pair: pair::PairReport,
    pub(crate) trace: u64,
}

impl Report {
    /// Adds what another run did.
    pub(crate) fn add(&mut self, other: &Self) {
        self.io_faults.add(&other.io_faults);
        self.minority.add(&other.minority);
        self.copies.add(&other.copies);
        self.managed.add(&other.managed);
        self.archive.0.add(&other.archive.0);
        self.pair.0.add(&other.pair.0);
        self.events += other.events;
        self.operations += other.operations;
        self.unknown += other.unknown;
        self.crashes += other.crashes;
        self.terms += other.terms;
        self.committed += other.committed;
        self.snapshots += other.snapshots;
        self.installed += other.installed;
        self.restarts += other.restarts;
        self.cut_tails += other.cut_tails;
        self.checkpoints += other.checkpoints;
        self.compactions += other.compactions;
        self.failed_page_reads += other.failed_page_reads;
        self.failed_syncs += other.failed_syncs;
        self.rotten += other.rotten;
        self.repaired += other.repaired;
        self.rebuilt += other.rebuilt;
        self.amnesias += other.amnesias;
        self.set_backs += other.set_backs;
        self.noticed += other.noticed;
        self.moved += other.moved;
        self.changes_asked += other.changes_asked;
        self.changes += other.changes;
        self.changes_refused += other.changes_refused;
        self.changes_unknown += other.changes_unknown;
        self.configs += other.configs;
        self.joint += other.joint;
        self.wipes += other.wipes;
        self.retired += other.retired;
        self.transfers += other.transfers;
        self.retries += other.retries;
        self.replays += other.replays;
        self.named_changes += other.named_changes;
        self.over_result_limit += other.over_result_limit;
        self.evicted_results += other.evicted_results;
        self.forwarded += other.forwarded;
        self.reauthorized += other.reauthorized;
        self.reauthorized_jwts += other.reauthorized_jwts;
        self.revocations += other.revocations;
        self.holders.add(&other.holders);
        self.outdated_fetches += other.outdated_fetches;
        self.leases += other.leases;
        self.renewals += other.renewals;
        self.idle_restarts += other.idle_restarts;
        self.clock_checks += other.clock_checks;
        self.upgrades += other.upgrades;
        self.outdated += other.outdated;
        self.too_new += other.too_new;
        self.switched += other.switched;
        self.floors += other.floors;
        self.batches += other.batches;
        self.nested_txns += other.nested_txns;
        self.increments += other.increments;
        self.keys_from_lines += other.keys_from_lines;
        self.resumed_watches += other.resumed_watches;
        self.waits_for_etcd += other.waits_for_etcd;
        self.exclusive_holders += other.exclusive_holders;
        self.history_compactions += other.history_compactions;
        self.alarms += other.alarms;
        self.over_quota += other.over_quota;
        self.reads_in_deletions += other.reads_in_deletions;
        self.restarts_in_deletions += other.restarts_in_deletions;
    }
}

/// Who waits for an answer of a core.
#[derive(Clone, Copy, Debug)]
enum Wait {
    /// A request of a client or of a follower.
    Call(requests::Ticket),
    /// A write beside the history.
    Maintenance,
    /// The client of `commands.rs`, and the number of its command.
    Command(usize),
    /// The write after everything was healed.
    Fresh,
    /// A sender of a snapshot.
    Sender { node: usize, lifetime: u64, to: NodeId },
    /// An operator who asked for a compaction.
    Operator,
    /// An operator who asked for other members, and the node that joins by it.
    Change { joins: Option<usize> },
    /// A task of `tasks.rs`.
    Task(tasks::Wakeup),
}

enum Happening {
    Tick {
        node: usize,
        lifetime: u64,
    },
    Deliver {
        node: usize,
        bytes: Vec<u8>,
        /// The number of the sender's process.
        process: Option<u64>,
        origin: Option<copies::Origin>,
    },
    Copy(copies::CopyEvent),
    Sync {
        node: usize,
        lifetime: u64,
        job: SyncJob,
    },
    Checkpoint {
        node: usize,
        lifetime: u64,
        job: CheckpointJob,
    },
    Compaction {
        node: usize,
        lifetime: u64,
        job: DefragJob,
    },
    Pages {
        node: usize,
        lifetime: u64,
        job: engine::PageJob,
    },
    Spare {
        node: usize,
        lifetime: u64,
        job: SpareJob,
    },
    Snapshot {
        node: usize,
        from: usize,
        from_life: u64,
        transfer: SnapshotTransfer,
    },
    SnapshotSent {
        node: usize,
        lifetime: u64,
        to: NodeId,
        installed: Option<LogId>,
    },
    Call {
        node: usize,
        event: requests::CallEvent,
    },
    ReplaceToken,
    UseToken {
        token: u64,
    },
    Client {
        client: usize,
    },
    Command,
    Keep {
        keeper: usize,
    },
    Timeout {
        client: usize,
        attempt: u64,
    },
    Again {
        client: usize,
        attempt: u64,
    },
    Restart {
        node: usize,
        lifetime: u64,
    },
    Resume {
        node: usize,
    },
    Gone {
        node: usize,
        peer: NodeId,
    },
    Members,
    Join {
        node: usize,
    },
    Upgrade,
    StepDown,
    /// A node that has stepped down ends its process.
    Exit {
        node: usize,
        lifetime: u64,
    },
    Fault,
    IoFault,
    EndIoFault {
        disk: SimDisk,
    },
    Absence,
    Interlude,
    IdleRestart,
    Diverge {
        node: usize,
    },
    SetBack,
    Return {
        node: usize,
    },
    Crash {
        node: usize,
        lifetime: u64,
    },
    Heal {
        cut: u64,
    },
    Task(tasks::Wakeup),
}

struct Due {
    at: u64,
    order: u64,
    what: Happening,
}

impl PartialEq for Due {
    fn eq(&self, other: &Self) -> bool {
        (self.at, self.order) == (other.at, other.order)
    }
}
impl Eq for Due {}
impl PartialOrd for Due {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}
impl Ord for Due {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        (other.at, other.order).cmp(&(self.at, self.order))
    }
}

struct SimNode {
    id: NodeId,
    /// The newest rules that its program knows.
    rules: Rules,
    disk: SimDisk,
    /// Counts restarts: what belongs to an earlier life is ignored.
    lifetime: u64,
    core: Option<Core<Wait>>,
    /// Exists together with `core`.
    frontend: Option<requests::Frontend>,
    paused: bool,
    /// Happenings that wait for the end of a pause.
    held: Vec<Happening>,
    /// Senders, and their lives, of snapshots that it has not answered for yet.
    receiving: Vec<(usize, u64)>,
    space: io_faults::DiskSpace,
    term: u64,
    commit: u64,
    applied: u64,
    /// Newest entry acknowledged to a leader, with its chain value.
    acked: Option<(u64, u64)>,
    /// Its wall clock is ahead by so much.
    skew_ms: i64,
    /// The length of its ticks.
    tick_us: u64,
    /// The life of its data folder.
    incarnation: u64,
    /// It shall run.
    present: bool,
    /// It was started since its disk is what it is.
    has_files: bool,
    /// What it was told when it joined.
    joined: Option<Membership>,
    /// The address at which it listens, of those that it may have.
    place: u64,
    /// The current stream of each peer: that peer's lifetime, and the period of `STREAM_US`.
    streams: BTreeMap<NodeId, (u64, u64)>,
    processes: engine::ProcessTable,
    /// Where its process reaches others, and which configuration it saw last.
    urls: BTreeMap<NodeId, String>,
    config: Option<Membership>,
    /// The end of what its disk holds for sure.
    durable: u64,
    /// The disk before: its life, and what it held.
    before: Option<(u64, u64)>,
    /// The configuration on its disk, while it does not run.
    lasting: Option<Membership>,
}

struct Client {
    attempt: u64,
    op: Option<Pending>,
    node: usize,
    /// Last known revision of each key, for conditional writes.
    seen: BTreeMap<Vec<u8>, (u64, Vec<u8>)>,
    serial: u64,
}

/// An operation without an answer.
struct Pending {
    id: OpId,
    action: Action,
    key: Vec<u8>,
    operation: requests::Operation,
    token: &'static str,
    /// It was asked for so often.
    tries: u64,
    /// One of these may yet be carried out.
    open: bool,
}

/// The world of one seed.
pub(crate) struct Sim {
    plan: Plan,
    rng: Rng,
    now: u64,
    order: u64,
    queue: BinaryHeap<Due>,
    nodes: Vec<SimNode>,
    clients: Vec<Client>,
    keepers: Vec<keepers::Keeper>,
    revocations: accounts::Revocations,
    /// The entry that applied the write with each idempotency key.
    executed: BTreeMap<Bytes, u64>,
    sweeps: sweeps::SweepOracle,
    /// `cut[a][b]`: nothing gets from a to b.
    cut: Vec<Vec<bool>>,
    cuts: u64,
    /// The nodes that nothing restarts.
    dead: Vec<usize>,
    /// The newest lease of the writes beside the history.
    lease: u64,
    chaos: bool,
    history: History,
    model: model::Model,
    /// The commands that `commands.rs` has sent.
    sent: Vec<Command>,
    leaders: BTreeMap<u64, (NodeId, u64)>,
    /// Whom a life of a node voted for in a term, as seen on the wire.
    votes: BTreeMap<(NodeId, u64, u64), NodeId>,
    quiet: bool,
    fresh: bool,
    /// The node whose disk was damaged last, until it is whole again.
    rotten: Option<usize>,
    /// The node whose state was changed, until it notices.
    diverged: Option<usize>,
    /// The member whose disk was lost last, until its new life is a member.
    wiped: Option<usize>,
    /// What a disk held once, and the node that got such a disk back.
    image: Option<set_back::Image>,
    older: Option<set_back::Older>,
    /// Committed configurations, and the entries that they are; the founding one first.
    configs: Vec<(u64, Membership)>,
    /// The newest entry that is known to be committed, and the newest feature version up to it.
    committed: u64,
    committed_rules: Rules,
    time: time::TimeOracle,
    wrong: Option<String>,
    /// Chain, and digest and time, by applied index.
    chains: BTreeMap<u64, u64>,
    digests: BTreeMap<u64, (u128, u64)>,
    tasks: tasks::Tasks,
    copies: copies::Copies,
    managed: managed::Managed,
    archive: archive::Archive,
    pair: pair::Pair,
    report: Report,
}

impl Sim {
    pub(crate) fn new(plan: Plan) -> Self {
        let nodes = members::SLOTS;
        let mut clocks = Rng::new(plan.seed ^ 0xc10c);
        let mut sim = Self {
            rng: Rng::new(plan.seed),
            now: 0,
            order: 0,
            queue: BinaryHeap::new(),
            nodes: (0..nodes)
                .map(|place| SimNode {
                    id: NodeId(place as u64 + 1),
                    rules: if plan.upgrades {
                        Rules(OLDEST.0 + u8::from(clocks.below(2) == 0))
                    } else {
                        RULES
                    },
                    disk: SimDisk::new(plan.seed ^ (place as u64 + 1) << 40),
                    lifetime: 0,
                    core: None,
                    frontend: None,
                    paused: false,
                    held: Vec::new(),
                    receiving: Vec::new(),
                    space: io_faults::DiskSpace::default(),
                    term: 0,
                    commit: 0,
                    applied: 0,
                    acked: None,
                    skew_ms: wrong_by(&mut clocks),
                    tick_us: if plan.skewed {
                        TICK_US * (70 + clocks.below(61)) / 100
                    } else {
                        TICK_US
                    },
                    incarnation: clocks.below(1 << 60) | 1,
                    present: (place as u64) < plan.nodes,
                    has_files: false,
                    joined: None,
                    place: 0,
                    streams: BTreeMap::new(),
                    processes: engine::ProcessTable::default(),
                    urls: BTreeMap::new(),
                    config: None,
                    durable: 0,
                    before: None,
                    lasting: None,
                })
                .collect(),
            clients: (0..plan.clients)
                .map(|_| Client { attempt: 0, op: None, node: 0, seen: BTreeMap::new(), serial: 0 })
                .collect(),
            keepers: Vec::new(),
            revocations: accounts::Revocations::default(),
            executed: BTreeMap::new(),
            sweeps: sweeps::SweepOracle::default(),
            cut: vec![vec![false; nodes]; nodes],
            cuts: 0,
            dead: Vec::new(),
            lease: 0,
            chaos: true,
            history: History::default(),
            model: model::Model::default(),
            sent: Vec::new(),
            leaders: BTreeMap::new(),
            votes: BTreeMap::new(),
            quiet: false,
            fresh: false,
            rotten: None,
            diverged: None,
            wiped: None,
            image: None,
            older: None,
            configs: Vec::new(),
            committed: 0,
            committed_rules: Rules::FIRST,
            time: time::TimeOracle::default(),
            wrong: None,
            chains: BTreeMap::new(),
            digests: BTreeMap::new(),
            tasks: tasks::Tasks::new(plan.seed ^ 0xca),
            copies: copies::Copies::default(),
            managed: managed::Managed::default(),
            archive: archive::Archive::new(&plan),
            pair: pair::Pair::default(),
            report: Report::default(),
            plan,
        };
        for client in 0..sim.clients.len() {
            sim.later(100_000 + 1000 * client as u64, Happening::Client { client });
        }
        sim.start_keepers();
        sim.schedule_interlude();
        if sim.plan.commands {
            sim.later(200_000, Happening::Command);
        }
        if sim.plan.revocations {
            sim.later(500_000, Happening::ReplaceToken);
        }
        sim.later(2_000_000, Happening::Fault);
        let founding = sim.founding();
        sim.configs.push((0, founding));
        if sim.plan.members {
            sim.later(1_000_000, Happening::Members);
        }
        if sim.plan.upgrades {
            sim.later(1_000_000, Happening::Upgrade);
        }
        if sim.plan.transfers {
            sim.later(1_500_000, Happening::StepDown);
        }
        if sim.plan.io_faults {
            sim.later(1_000_000, Happening::IoFault);
        }
        if sim.plan.set_backs {
            sim.later(2_000_000, Happening::SetBack);
        }
        if let Some(from_us) = sim.plan.absent_from_us {
            sim.later(from_us, Happening::Absence);
        }
        if sim.plan.diverge {
            let node = pick(&mut sim.rng, sim.plan.nodes);
            sim.later(sim.plan.chaos_us / 2, Happening::Diverge { node });
        }
        sim
    }

    /// Chaos, then peace: safety all the time, liveness at the end.
    pub(crate) fn run(mut self) -> Result<Report, Violation> {
        match self.run_phases() {
            Ok(()) => {}
            Err(Violation(why)) if why == pair::UNSURVIVABLE => {
                self.note_situation(pair::UNSURVIVABLE);
                return Ok(self.report);
            }
            Err(violation) => return Err(violation),
        }
        let verdict = self.history.check();
        if !verdict.is_ok() {
            return Err(Violation(verdict.to_string()));
        }
        self.report.operations = self.history.len() as u64;
        self.report.unknown = self.history.unknown() as u64;
        self.report.terms = self.leaders.len() as u64;
        self.report.committed = self.chains.keys().next_back().copied().unwrap_or(0);
        Ok(self.report)
    }

    fn run_phases(&mut self) -> Result<(), Violation> {
        let founders = usize::try_from(self.plan.nodes).expect("small");
        for node in 0..founders {
            self.start(node)?;
        }
        self.start_copies();
        self.start_managed();
        self.start_archive();
        self.start_pair();
        if self.plan.has_jwts() {
            self.spawn(None, issuer::schedule_fetches);
        }
        self.run_until(self.plan.chaos_us + self.plan.interlude.map_or(0, |it| it.length_us))?;
        if self.plan.pair.is_none() {
            self.serve_without_minority()?;
        } else if !self.try_pair()? {
            self.quiet = true;
            self.finish_clients();
            return Ok(());
        }
        self.heal_all()?;
        self.run_until(self.now + 1_000_000)?;
        // Changes under way at the end of the chaos have made members since, or do when a leader
        // is found at last.
        for timeout in [3_000_000, 1_000_000] {
            self.heal_all()?;
            self.run_until(self.now + timeout)?;
        }
        self.settle_managed()?;
        // Some elections fail, for example until damage is repaired.
        for _ in 0..10 {
            if self.leader_term().is_some() {
                break;
            }
            self.run_until(self.now + 1_000_000)?;
        }
        self.check_lock()?;
        self.quiet = true;
        let term = self.leader_term();
        self.run_until(self.now + 2_000_000)?;
        self.finish_clients();
        self.write_afresh()?;
        self.run_until(self.now + 1_000_000)?;
        // Keys may still end by themselves, on one node after the other, and a node that has just
        // come back must find out where the others are now.
        for _ in 0..200 {
            if self.check_settled(term).is_ok() {
                break;
            }
            self.run_until(self.now + 50_000)?;
        }
        self.check_settled(term)?;
        self.check_indexes()?;
        self.check_no_revoked_write()?;
        self.settle_archive()?;
        self.outlast_results()
    }

    /// Runs a step inside a task, which cannot return its violation.
    fn attempt(&mut self, step: impl FnOnce(&mut Self) -> Result<(), Violation>) {
        if let Err(Violation(why)) = step(self) {
            self.wrong = Some(why);
        }
    }

    fn run_until(&mut self, end: u64) -> Result<(), Violation> {
        while let Some(due) = self.queue.peek() {
            if due.at > end {
                break;
            }
            let due = self.queue.pop().expect("just seen");
            self.now = due.at;
            self.report.events += 1;
            self.happen(due.what)?;
        }
        self.now = end;
        Ok(())
    }

    fn later(&mut self, delay: u64, what: Happening) {
        self.order += 1;
        self.queue.push(Due { at: self.now + delay, order: self.order, what });
    }

    fn happen(&mut self, what: Happening) -> Result<(), Violation> {
        if let Some(delay) = self.postponement_us(&what) {
            self.later(delay, what);
            return Ok(());
        }
        let node = match &what {
            Happening::Tick { node, .. }
            | Happening::Deliver { node, .. }
            | Happening::Call { node, .. }
            | Happening::Sync { node, .. }
            | Happening::Checkpoint { node, .. }
            | Happening::Compaction { node, .. }
            | Happening::Spare { node, .. }
            | Happening::Pages { node, .. }
            | Happening::Snapshot { node, .. }
            | Happening::SnapshotSent { node, .. }
            | Happening::Gone { node, .. } => Some(*node),
            _ => None,
        };
        if let Some(node) = node
            && self.nodes[node].paused
        {
            self.nodes[node].held.push(what);
            return Ok(());
        }
        match what {
            Happening::Tick { node, lifetime } => {
                if self.lives(node, lifetime) {
                    let tick_us = self.nodes[node].tick_us;
                    self.later(tick_us, Happening::Tick { node, lifetime });
                    self.event(node, Event::Tick)?;
                    self.poll_calls(node)?;
                }
                // About every two seconds; a disk that lies may not be asked to be the copy.
                let lives = self.lives(node, lifetime) && self.plan.lies.is_none();
                if lives && self.rng.below(80) == 0 {
                    self.event(node, Event::Defragment(Wait::Operator))?;
                }
                Ok(())
            }
            Happening::Deliver { node, bytes, process, origin } => match origin {
                Some(origin) if !self.admits(node, &origin)? => Ok(()),
                Some(_) | None => self.deliver(node, &bytes, process),
            },
            Happening::Copy(event) => self.happen_to_copies(event),
            Happening::Gone { node, peer } => self.event(node, Event::PeerGone(peer)),
            Happening::Sync { node, lifetime, job } => {
                if !self.lives(node, lifetime) {
                    return Ok(());
                }
                if self.pair.stalled == Some(node) {
                    self.later(100_000, Happening::Sync { node, lifetime, job });
                    return Ok(());
                }
                if self.plan.lies == Some(Lie::Log) && self.chaos && self.rng.below(10) == 0 {
                    self.lie(node);
                }
                match job.run() {
                    Ok(synced) => self.event(node, Event::Synced(synced)),
                    Err(error) => self.failed(node, &error),
                }
            }
            Happening::Checkpoint { node, lifetime, job } => {
                if !self.lives(node, lifetime) {
                    return Ok(());
                }
                if self.nodes[node].disk.is_failing() {
                    self.use_reserve(node);
                }
                let waits = self.nodes[node].disk.is_failing() && self.rng.below(8) > 0;
                self.nodes[node].space.shared.set(engine::Shortage::Checkpoint, waits);
                if waits {
                    self.later(100_000, Happening::Checkpoint { node, lifetime, job });
                    return Ok(());
                }
                if self.plan.lies == Some(Lie::Database) && self.chaos {
                    self.lie(node);
                } else if self.chaos && self.rng.below(1000) < self.plan.faults.biased {
                    let ops = self.nodes[node].disk.op_count() + self.rng.below(6);
                    self.nodes[node].disk.stop_after(ops);
                }
                self.report.checkpoints += 1;
                match job.run_at(&SpaceReturns(&self.nodes[node].disk)) {
                    Ok(done) => self.event(node, Event::Checkpointed(Box::new(done))),
                    Err(error) => self.failed(node, &error),
                }
            }
            Happening::Pages { node, lifetime, job } => {
                if self.lives(node, lifetime) {
                    self.read_pages(node, job)
                } else {
                    Ok(())
                }
            }
            Happening::Spare { node, lifetime, job } => {
                if !self.lives(node, lifetime) {
                    return Ok(());
                }
                match job.run(&Unthrottled) {
                    Ok(done) => self.event(node, Event::SpareMade(done)),
                    Err(error) => self.failed(node, &error),
                }
            }
            Happening::Compaction { node, lifetime, job } => {
                if !self.lives(node, lifetime) {
                    return Ok(());
                }
                if self.chaos && self.rng.below(1000) < 2 * self.plan.faults.biased {
                    // Somewhere between the first page and the directory's sync.
                    let ops = self.nodes[node].disk.op_count() + self.rng.below(30);
                    self.nodes[node].disk.stop_after(ops);
                }
                match job.run(&Unthrottled) {
                    Ok(done) => self.event(node, Event::Defragmented(done)),
                    Err(error) => self.failed(node, &error),
                }
            }
            Happening::Snapshot { node, from, from_life, transfer } => {
                self.receive_snapshot(node, from, from_life, transfer)
            }
            Happening::SnapshotSent { node, lifetime, to, installed } => {
                if self.lives(node, lifetime) {
                    self.event(node, Event::SnapshotSent(to, installed))?;
                }
                Ok(())
            }
            Happening::Call { node, event } => self.continue_call(node, event),
            Happening::ReplaceToken => self.replace_token(),
            Happening::UseToken { token } => self.use_token(token),
            Happening::Client { client } => self.client(client),
            Happening::Command => self.send_command(),
            Happening::Keep { keeper } => self.keep(keeper),
            Happening::Timeout { client, attempt } => {
                if self.clients[client].attempt == attempt {
                    self.end(client, None);
                }
                Ok(())
            }
            Happening::Again { client, attempt } => {
                if self.clients[client].attempt == attempt {
                    self.again(client)
                } else {
                    Ok(())
                }
            }
            Happening::Restart { node, lifetime } => {
                let it = &self.nodes[node];
                if it.core.is_none() && it.lifetime == lifetime && it.present {
                    self.start(node)?;
                }
                Ok(())
            }
            Happening::Resume { node } => self.resume(node),
            Happening::Members => self.members_nemesis(),
            Happening::Join { node } => self.join(node),
            Happening::Upgrade => self.change_program(),
            Happening::StepDown => self.step_down(),
            Happening::Exit { node, lifetime } => {
                // A pair tolerates no failure while one of its nodes is stopping.
                if (self.chaos || self.plan.pair.is_some()) && self.lives(node, lifetime) {
                    self.kill(node)
                } else {
                    Ok(())
                }
            }
            Happening::Diverge { node } => self.diverge(node),
            Happening::SetBack => self.set_back(),
            Happening::Return { node } => self.come_back(node),
            Happening::Fault => self.fault(),
            Happening::IoFault => {
                self.begin_io_fault();
                Ok(())
            }
            Happening::EndIoFault { disk } => {
                self.end_io_fault(&disk);
                Ok(())
            }
            Happening::Absence => self.begin_absence(),
            Happening::Interlude => {
                self.abandon_leases();
                Ok(())
            }
            Happening::IdleRestart => {
                self.restart_while_idle();
                Ok(())
            }
            Happening::Task(wakeup) => self.resume_task(wakeup),
            Happening::Crash { node, lifetime } => {
                if self.chaos && self.lives(node, lifetime) {
                    self.crash(node)
                } else {
                    Ok(())
                }
            }
            Happening::Heal { cut } => {
                if cut == self.cuts {
                    self.uncut();
                }
                Ok(())
            }
        }
    }

    /// Whether the node has a process that is not paused.
    fn is_running(&self, node: usize) -> bool {
        self.nodes[node].core.is_some() && !self.nodes[node].paused
    }

    fn lives(&self, node: usize, lifetime: u64) -> bool {
        self.nodes[node].lifetime == lifetime && self.nodes[node].core.is_some()
    }
}

fn id_of(node: usize) -> NodeId {
    NodeId(node as u64 + 1)
}

fn node_of(id: u64) -> usize {
    usize::try_from(id - 1).expect("a small ID")
}

fn true_wall_ms(now_us: u64) -> u64 {
    1_700_000_000_000 + now_us / 1000
}

/// By how many milliseconds a time of day is wrong: seconds, days, or years.
fn wrong_by(rng: &mut Rng) -> i64 {
    let most = [5_000, 300_000_000, 600_000_000_000][pick(rng, 3)];
    rng.below(2 * most).cast_signed() - most.cast_signed()
}

fn fold(trace: u64, numbers: &[u64]) -> u64 {
    numbers
        .iter()
        .fold(trace, |trace, number| (trace ^ number).wrapping_mul(0x100_0000_01b3).rotate_left(23))
}

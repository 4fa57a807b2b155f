//! The decisions of a node, without threads, clocks or sockets. The crate `mmapd-replica` runs them
//! on threads and real connections, and the simulator runs the same code from a seed.
//!
//! The same inputs always give the same outputs: time arrives as an argument, and files are reached
//! only through [`store::Disk`].
//!
//! Start reading at [`Core`]. [`open()`] makes the files consistent before it starts.

#![forbid(unsafe_code)]

mod accounts;
mod archive_log;
mod backlog;
pub mod bootstrap;
mod core;
pub mod data_dir;
mod forwarding;
mod later_accounts;
mod membership;
mod messages;
mod open;
mod other_clusters;
mod processes;
pub mod reachability;
pub mod recovery_source;
mod renewals;
mod retries;
mod space;
pub mod witness;
mod write;

pub use self::core::defrag_job::{APPLY_BATCH, DefragDone, DefragError, DefragJob, Defragmented};
pub use self::core::duplicate::refuse_duplicate;
pub use self::core::page_job::{PageJob, PagesFor};
pub use self::core::progress::{Arrivals, Bottleneck, SlowLeader, Stalled, stall_limit_us};
pub use self::core::sweep::HistoryLimits;
pub use self::core::witness::WitnessStatus;
pub use self::core::{Core, CoreOptions, StepTimer, WAYS_TO_UPGRADE, peak_dirty_bytes};
pub use accounts::AccountsMirror;
pub use api::findings::Alarm;
pub use archive_log::ArchiveLog;
pub use backlog::Backlog;
pub use forwarding::{decode_reply, encode_reply};
pub use later_accounts::{LaterAccounts, Withdrawal};
pub use membership::{MemberChange, MembershipError, TransferError, count_voters};
pub use messages::{
    APPLY_LAG_MAX, Actions, Answer, Arrived, Channel, Event, Garbage, Measured, Now, Outgoing,
    Replaced, SnapshotTransfer, Stall,
};
pub use open::{OpenOptions, Parts, membership_of, node_ids, open, refuse_newer};
pub use other_clusters::OtherClusters;
pub use processes::{MemberRecord, Process, ProcessTable, Refusal, Verdict};
pub use renewals::{
    PlainRenewal, RENEWALS_MAX, RenewalAuthority, RenewalBatch, RenewalQueue, RenewalStep,
};
pub use retries::{Attempt, PendingWrite, Reauthorize, WriteStep, proven_rules};
pub use space::{Admission, DbBytes, SharedSpace, Shortage, Space};
pub use wire::Resource;
pub use write::{Unavailable, WriteError, WriteReceipt, WriteResult};

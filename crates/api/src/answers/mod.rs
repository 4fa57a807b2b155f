//! JSON response bodies. The service serializes and documents them, and the client parses them.
//!
//! The client converts these to its own types where it offers richer values, such as bytes and
//! durations.

mod backups;
mod batch;
mod caller;
mod cluster;
mod history;
mod keys;
mod leases;
mod load;
mod locks;
mod operations;
mod problem;
mod txn;
mod watch;

pub use backups::{
    ArchiveRelation, Archives, BackupRange, BackupRequested, BackupVerification, BackupsBody,
    ClusterArchive, FullBackup, NodeBackups,
};
pub use batch::{BatchAnswer, BatchRefused};
pub use caller::{CallerBody, CallerRight};
pub use cluster::{
    ClusterBody, ClusterStatus, Duplicate, Leader, Member, Replaced, Role, Stalled, StatusBody,
    Witness, WitnessState,
};
pub use history::{
    ChangeKind, DiffPage, Difference, HistoryKept, Past, PastChange, PastRevision, Reason,
    RevisionPage,
};
pub use keys::{Deleted, Envelope, Erased, Group, ListLine, Page, Touched, Written};
pub use leases::{AttachedKey, KeptAlive, LeaseEnded, LeaseInfo, LeaseMade, LeasePage, MaybeAlive};
pub use load::{Latency, LoadBody, LoadSample};
pub use locks::{LockHeld, LockInfo, LockPage, LockReleased, Waiter};
pub use operations::{Compaction, Finding, Links, LogBody, ScrubBody};
pub use problem::{Outcome, Problem};
pub use txn::{Incremented, StepDeleted, StepItems, StepResult, TxnAnswer};
pub use watch::{
    WatchChange, WatchDenied, WatchDraining, WatchEvent, WatchKind, WatchLagged, WatchPrev,
    WatchProgress, WatchReason,
};

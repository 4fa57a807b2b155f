//! The Rust client of mmapd. It offers everything that the REST service does, and its retries never
//! apply a write twice.
//!
//! ```no_run
//! # async fn example() -> Result<(), mmapd_client::Error> {
//! use mmapd_client::Client;
//!
//! let client = Client::new(["http://127.0.0.1:3001", "http://127.0.0.1:3002"])?;
//! client.put("color", "blue").await?;
//! let entry = client.get("color").await?.expect("just written");
//! assert_eq!(&entry.value[..], b"blue");
//! # Ok(())
//! # }
//! ```
//!
//! **Retries.** The client sends a request to one node. If the node is unreachable or overloaded,
//! or has no leader, the client tries the next one. By default each write has its own
//! `Idempotency-Key`. The cluster applies a write with such a key only once, so the client can
//! retry it even if the outcome is unknown. It retries a write without a key only if the write was
//! certainly not applied; [`Client::batch`] is such a write. Each error reports the [`Outcome`] of
//! the write.
//!
//! **Consistency.** A watch continues on another node if its own fails, without gaps or duplicates.
//! All pages of a listing show the same revision, whichever nodes they come from. A session renews
//! a lease, and reports when the lease may have expired. A [`Cache`] keeps a prefix in memory.
//!
//! **Warnings** about lost leases and locks, failing caches, invalid credential files and a changed
//! cluster go to the `log` crate.
//!
//! The client contacts only the endpoints that you configure. It does not discover others.

#![warn(missing_docs)]

pub mod accounts;
mod attempt;
mod backups;
mod batch;
mod body;
mod builder;
mod cache;
mod call;
pub mod clock;
mod cluster;
mod connect;
mod counters;
mod diff;
mod endpoints;
mod enrollment;
mod error;
mod etcd_queue;
mod events;
mod eviction;
mod grace;
mod guard;
mod health;
mod history;
mod keys;
mod leases;
mod locks;
mod names;
mod origin;
mod path;
mod pin;
mod platform;
mod pool;
mod queue;
mod quotas;
mod random;
mod ranges;
mod registration;
mod rejection;
mod releases;
mod reload;
mod retries;
mod scope;
mod session;
mod settings;
mod show;
mod task;
mod tls;
mod token;
mod token_command;
mod transport;
mod txn;
mod types;
mod versions;
mod watch;
mod witness;

pub use api::answers::{ArchiveRelation, Archives, ClusterArchive};
pub use api::answers::{BackupRange, BackupRequested, BackupVerification, BackupsBody, FullBackup};
pub use api::answers::{
    CallerBody, CallerRight, ChangeKind, Compaction, Duplicate, Finding, Leader, Reason, Replaced,
    Role, Witness, WitnessState,
};
pub use api::answers::{PastRevision, RevisionPage};
pub use api::events::{ClusterEvent, ClusterEvents};
pub use api::health::{DiskSpace, Health, HealthFinding, MemberHealth, Severity, Verdict};
pub use api::quotas::{QuotaChanged, Quotas, RateLimits, RateQuota, StorageLimits, StorageQuota};
pub use api::settings::{MemberSetting, Setting, SettingChanges, SettingSource, Settings};
pub use api::usage::{FolderUsage, TopOrder, TopReport, TopRow, UsageReport};
pub use batch::{Batch, BatchResult, Done, If};
pub use builder::Builder;
pub use cache::{Cache, Snapshot};
pub use cluster::{Backup, LogFilter, Member, Members, Scrub, Status};
pub use connect::ConnectFailure;
pub use counters::{Counted, Increment};
pub use diff::{Diff, Difference};
pub use enrollment::{ClusterCa, Enrolled, Enrollment, JoinTokenBody};
pub use error::{Error, Outcome, Problem};
pub use guard::{Deadlines, HoldOptions, LockGuard};
pub use history::{Change, History, Past, Revisions};
pub use keys::{Delete, Get, Meta, Put, Raw, Touch, Value};
pub use leases::{Lease, LeaseInfo, Leases};
pub use locks::{Lock, LockInfo, LockOptions, Locks, Waiter};
pub use names::Names;
pub use origin::ClusterId;
pub use ranges::{Erase, Items, Line, Lines, List, Page};
pub use registration::Registration;
pub use session::Session;
pub use tls::tls_config;
pub use token::parse_token_file;
pub use token_command::TokenCommand;
pub use transport::{Client, url_without_user};
pub use txn::{Cmp, Compare, Op, OpResult, Txn, TxnResult};
pub use types::{Consistency, Deleted, Entry, Touched, Written};
pub use versions::Upgrade;
pub use watch::{Event, Watch, WatchRequest};

/// The examples of the manual compile.
#[cfg(doctest)]
#[doc = include_str!("../../../docs/clients.md")]
struct Manual;

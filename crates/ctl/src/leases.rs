//! The commands `lease` and `lock` of `mmapctl`.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

use clap::Subcommand;

use super::endpoints::parse_time;
use super::hold::Run;
use super::show;
use super::signals::Signals;
use super::{Common, Failure, Output};
use client::{Client, Lock as Held, LockOptions};

/// The number of items to request at once.
const PAGE: u64 = 1000;
/// How long an interrupted request for a lock may take to leave the queue.
const RELEASE: Duration = Duration::from_secs(5);

/// Grant, renew and revoke leases.
#[derive(Subcommand, Debug)]
pub enum Lease {
    /// Create a lease and print its ID.
    Grant {
        /// The time to live, such as 30s or 5m; each renewal restarts it.
        #[arg(value_parser = parse_time)]
        ttl: Duration,
        /// The lease ID; by default the server generates one.
        #[arg(long)]
        id: Option<u64>,
    },
    /// Renew leases once.
    #[command(name = "keepalive")]
    KeepAlive {
        /// The lease IDs.
        #[arg(required = true)]
        id: Vec<u64>,
    },
    /// Revoke a lease, which deletes its keys and releases its locks.
    Revoke {
        /// The lease ID.
        id: u64,
    },
    /// Show a lease's remaining time and its keys.
    Show {
        /// The lease ID.
        id: u64,
    },
    /// List all leases.
    #[command(visible_alias = "list")]
    Ls,
}

impl Lease {
    pub(super) async fn run(&self, common: &Common) -> Result<(), Failure> {
        let client = common.client()?;
        match self {
            Self::Grant { ttl, id } => {
                let lease = match id {
                    Some(id) => client.grant_as(*id, *ttl).await?,
                    None => client.grant(*ttl).await?,
                };
                show::either(common.output, &lease, || lease.id.to_string())
            }
            Self::KeepAlive { id } => {
                let leases = client.keep_all_alive(id).await?;
                if common.output == Output::Json {
                    show::json(&leases)?;
                } else {
                    let row = |it: &client::Lease| vec![it.id.to_string(), show::duration(it.ttl)];
                    show::table(&["LEASE", "TTL"], &leases.iter().map(row).collect::<Vec<_>>())?;
                }
                match leases.iter().find(|lease| lease.ttl.is_none()) {
                    Some(over) => Err(Failure::not_found(format!(
                        "lease {} does not exist, has expired or belongs to another owner",
                        over.id
                    ))),
                    None => Ok(()),
                }
            }
            Self::Revoke { id } => {
                let done = client.revoke(*id).await?;
                show::either(common.output, &done, || {
                    format!("{} removed", api::show_keys(done.deleted))
                })
            }
            Self::Show { id } => {
                let lease = client.lease(*id).await.map_err(Failure::of_read)?;
                let lease =
                    lease.ok_or_else(|| Failure::not_found(format!("there is no lease {id}")))?;
                show::either(common.output, &lease, || {
                    let (ttl, left) =
                        (show::duration(Some(lease.ttl)), show::duration(Some(lease.left)));
                    let head = format!("{left} of {ttl} left, {}", api::show_keys(lease.keys));
                    let keys = lease.attached.iter().flatten().map(|key| show::text(key));
                    std::iter::once(head).chain(keys).collect::<Vec<_>>().join("\n")
                })
            }
            Self::Ls => Self::list(&client, common.output).await,
        }
    }

    async fn list(client: &Client, output: Output) -> Result<(), Failure> {
        let mut table = show::Table::new(&["LEASE", "TTL", "LEFT", "KEYS"]);
        let mut after = 0;
        loop {
            let page = client.leases(after, PAGE).await.map_err(Failure::of_read)?;
            if output == Output::Json {
                page.leases.iter().try_for_each(show::json)?;
            } else {
                let row = |it: &client::LeaseInfo| {
                    let (ttl, left) = (show::duration(Some(it.ttl)), show::duration(Some(it.left)));
                    vec![it.id.to_string(), ttl, left, it.keys.to_string()]
                };
                table.rows(&page.leases.iter().map(row).collect::<Vec<_>>())?;
            }
            match page.next {
                Some(next) if page.more && !show::gone() => after = next,
                _ => return Ok(()),
            }
        }
    }
}

/// Acquire and release locks.
#[derive(Subcommand, Debug)]
pub enum Lock {
    /// Run a command while holding a lock; its writes with this program need the lock.
    Run(Run),
    /// Acquire a lock and print its fencing token; renew its lease to keep it.
    Acquire {
        /// The lock's name.
        name: OsString,
        /// How long the lock is held after each renewal of its lease.
        #[arg(long, value_parser = parse_time, default_value = "30s", conflicts_with = "lease")]
        ttl: Duration,
        /// Hold the lock with this existing lease.
        #[arg(long, value_name = "ID")]
        lease: Option<u64>,
        /// How long to wait for the lock; without --lease, at most the server's limits.max_timeout.
        #[arg(long, value_parser = parse_time)]
        wait: Option<Duration>,
        /// A human-readable description of the holder.
        #[arg(long)]
        owner: Option<String>,
    },
    /// Release a lock; this succeeds even if the lock is no longer held.
    Release {
        /// The lock's name.
        name: OsString,
        /// The token that acquire printed.
        #[arg(id = "LOCK_TOKEN", value_name = "TOKEN")]
        token: u64,
    },
    /// Show a lock's holder and queue.
    Show {
        /// The lock's name.
        name: OsString,
    },
    /// List all held locks.
    #[command(visible_alias = "list")]
    Ls,
}

impl Lock {
    pub(super) async fn run(&self, common: &Common) -> Result<(), Failure> {
        let client = common.client()?;
        match self {
            Self::Run(run) => run.run(common).await,
            Self::Acquire { name, ttl, lease, wait, owner } => {
                let (ttl, lease) = (Some(*ttl), *lease);
                let how = LockOptions { ttl, lease, wait: *wait, owner: owner.clone() };
                let mut signals = Signals::new()?;
                let lock = tokio::select! {
                    lock = client.lock(name.as_bytes(), &how) => lock?,
                    signal = signals.next() => {
                        // Release now, so that the next waiter need not wait for the lease to
                        // expire.
                        let _ = tokio::time::timeout(RELEASE, client.released()).await;
                        let code = u8::try_from(128 + signal.as_raw()).unwrap_or(1);
                        return Err(Failure::of_program(code, "interrupted while waiting for the lock"));
                    }
                };
                show::either(common.output, &lock, || {
                    format!("token {}, lease {}", lock.token, lock.lease)
                })
            }
            Self::Release { name, token } => {
                let name = bytes::Bytes::copy_from_slice(name.as_bytes());
                let (ticket, lease, owner) = (0, 0, String::new());
                let held = Held { name, token: *token, ticket, lease, owner };
                client.unlock(&held).await?;
                Ok(())
            }
            Self::Show { name } => {
                let info = client.lock_info(name.as_bytes()).await.map_err(Failure::of_read)?;
                let info = info.ok_or_else(|| {
                    Failure::not_found(format!("lock {name:?} is free, or held by an etcd client"))
                })?;
                show::either(common.output, &info, || {
                    let Held { token, lease, owner, .. } = &info.holder;
                    let owner = show::text(owner.as_bytes());
                    let head = format!("held by {owner:?}, token {token}, lease {lease}");
                    let waits = info.waiting.iter();
                    let waits = waits.map(|it| format!("waits: {:?}", it.owner));
                    std::iter::once(head).chain(waits).collect::<Vec<_>>().join("\n")
                })
            }
            Self::Ls => Self::list(&client, common.output).await,
        }
    }

    async fn list(client: &Client, output: Output) -> Result<(), Failure> {
        let mut table = show::Table::new(&["LOCK", "TOKEN", "LEASE", "OWNER"]);
        let mut after = bytes::Bytes::new();
        loop {
            let page = client.locks(&after, PAGE).await.map_err(Failure::of_read)?;
            if output == Output::Json {
                page.locks.iter().try_for_each(show::json)?;
            } else {
                let row = |it: &Held| {
                    let owner = show::short(it.owner.as_bytes());
                    vec![show::text(&it.name), it.token.to_string(), it.lease.to_string(), owner]
                };
                table.rows(&page.locks.iter().map(row).collect::<Vec<_>>())?;
            }
            match page.locks.last() {
                Some(last) if page.more && !show::gone() => after = last.name.clone(),
                _ => return Ok(()),
            }
        }
    }
}

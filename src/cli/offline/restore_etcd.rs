//! `mmapd restore` for a snapshot that etcd wrote. The whole file is validated before anything is
//! created.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Read, Write};
use std::path::Path;

use bytes::Bytes;
use indicatif::ProgressBar;
use sha2::{Digest as _, Sha256};

use super::node_files::bar;
use crate::exit::{Exit, Fatal};
use credentials::auth::{Account, AccountError, Accounts, Kind, PasswordHash, ROOT};
use etcd_api::right_of;
use etcd_proto::bolt;
use etcd_proto::snapshot::Snapshot;
use replica::node::offline::restore::{Draft, RestoreError};
use settings::Config;
use state::{KEY_MAX, Record, Seed, Table};

/// Bounds the modified pages in memory.
const BATCH_BYTES: usize = 16 << 20;
/// A snapshot is a whole number of sectors, followed by their SHA-256.
const SECTOR: u64 = 512;
const HASH_LEN: usize = 32;

/// Whether the file starts like a bbolt database that mmapd did not write.
pub(crate) fn is_snapshot(path: &Path) -> bool {
    let mut start = [0; bolt::META_END];
    // Reading from a pipe would consume its data.
    path.is_file()
        && File::open(path).and_then(|mut file| file.read_exact(&mut start)).is_ok()
        && start.starts_with(&bolt::START)
        && bolt::len(&start).is_none()
}

/// A validated snapshot.
pub(crate) struct Import {
    snapshot: Snapshot<File>,
    accounts: Accounts,
    keys: u64,
}

impl Import {
    pub(crate) fn open(path: &Path, config: &Config, skip_hash_check: bool) -> Result<Self, Fatal> {
        let fatal = |exit, why: String| Fatal {
            exit,
            message: format!("{}: {why}; nothing was restored", path.display()),
        };
        let unreadable = |error: io::Error| {
            fatal(
                if error.kind() == io::ErrorKind::InvalidData { Exit::Corrupt } else { Exit::Io },
                error.to_string(),
            )
        };
        if config.cluster.hold_upgrade {
            return Err(fatal(
                Exit::Config,
                "an etcd snapshot needs the current formats: unset cluster.hold_upgrade".into(),
            ));
        }
        let file = File::open(path).map_err(unreadable)?;
        if !skip_hash_check {
            verify_hash(&file).map_err(unreadable)?;
        }
        let mut snapshot = Snapshot::open(file).map_err(unreadable)?;
        let accounts = accounts(&snapshot).map_err(|error| {
            fatal(Exit::Config, format!("{error}; correct that in etcd, and save a new snapshot"))
        })?;
        let value_max = config.limits.value;
        match count_keys(&mut snapshot, value_max).map_err(unreadable)? {
            (keys, 0) => Ok(Self { snapshot, accounts, keys }),
            (_, oversized) => Err(fatal(
                Exit::Config,
                format!(
                    "{oversized} keys exceed the limits of {KEY_MAX} bytes for a key and {value_max} for a value \
                 (limits.value): delete them in etcd, and save a new snapshot"
                ),
            )),
        }
    }

    /// Whether the data comes from an mmapd cluster with authentication, and now has none.
    pub(crate) fn has_lost_authentication(&self) -> bool {
        self.snapshot.accounts_omitted && !self.accounts.enabled
    }

    pub(crate) fn write(
        mut self,
        draft: &mut Draft,
        progress: &ProgressBar,
    ) -> Result<(), RestoreError> {
        let unreadable = replica::node::backup::BackupError::Read;
        progress.set_length(self.keys);
        let (mut db, revision) = (draft.create()?, self.snapshot.revision);
        let mut txn = db.begin();
        let rows: BTreeMap<Bytes, Bytes> = self.accounts.encode();
        let rows = rows.into_iter().map(|(name, row)| (name, Some(row))).collect();
        Seed::Table(Table::Accounts, rows).write(&mut txn, revision)?;
        let mut leases = BTreeSet::new();
        for lease in self.snapshot.leases.iter().filter(|it| it.id != 0 && leases.insert(it.id)) {
            let ttl_ms = lease.ttl.max(1).cast_unsigned().saturating_mul(1000);
            Seed::Lease { id: lease.id.cast_unsigned(), ttl_ms }.write(&mut txn, revision)?;
        }
        txn.commit()?;
        let mut keys = self.snapshot.keys().map_err(unreadable)?;
        loop {
            let (mut txn, mut bytes) = (db.begin(), 0);
            while bytes < BATCH_BYTES
                && let Some(pair) = keys.read().map_err(unreadable)?
            {
                let record = Record {
                    create_revision: pair.create_revision.cast_unsigned(),
                    mod_revision: pair.mod_revision.cast_unsigned(),
                    version: pair.version.cast_unsigned(),
                    lease: leases.get(&pair.lease).map_or(0, |id| id.cast_unsigned()),
                    value: &pair.value,
                    nth: 0,
                    expiry_ms: 0,
                    wall_ms: 0,
                    content_type: "",
                };
                Seed::Key(&pair.key, record).write(&mut txn, revision)?;
                bytes += (pair.key.len() + pair.value.len()).max(bolt::PAGE / 4);
                progress.inc(1);
            }
            txn.commit()?;
            if let Some(job) = db.begin_checkpoint()? {
                drop(db.finish_checkpoint(job.run()?)?);
            }
            if bytes < BATCH_BYTES {
                return Ok(());
            }
        }
    }
}

fn verify_hash(mut file: &File) -> io::Result<()> {
    let corrupt = |why: &str| Err(io::Error::new(io::ErrorKind::InvalidData, why));
    let len = file.metadata()?.len();
    if len % SECTOR != HASH_LEN as u64 {
        return corrupt(
            "the snapshot is truncated (a copy of member/snap/db has no checksum, and needs --skip-hash-check)",
        );
    }
    let progress = bar(len, "verifying");
    let mut database = progress.wrap_read(file.take(len - HASH_LEN as u64));
    let (mut hash, mut buffer, mut stored) = (Sha256::new(), vec![0; 1 << 18], [0; HASH_LEN]);
    while let read @ 1.. = database.read(&mut buffer)? {
        hash.update(&buffer[..read]);
    }
    progress.finish_and_clear();
    file.read_exact(&mut stored)?;
    if hash.finalize()[..] == stored {
        Ok(())
    } else {
        corrupt("the snapshot does not match its checksum")
    }
}

/// Counts all keys and the oversized ones, and prints the latter.
fn count_keys(snapshot: &mut Snapshot<File>, value_max: u64) -> io::Result<(u64, u64)> {
    let (mut keys, mut count, mut oversized) = (snapshot.keys()?, 0, 0);
    while let Some(pair) = keys.read()? {
        let (key, value) = (pair.key.len(), pair.value.len());
        count += 1;
        if key > KEY_MAX || value as u64 > value_max {
            oversized += 1;
            let start = pair.key[..key.min(200)].escape_ascii();
            let _ = writeln!(
                io::stderr(),
                "mmapd: too large: \"{start}\" (key {key} bytes, value {value} bytes)"
            );
        }
    }
    Ok((count, oversized))
}

/// Unlike the sender of a request, the operator does not know which name was rejected.
fn add(accounts: &mut Accounts, kind: Kind, name: &str) -> Result<(), AccountError> {
    let named = |error| AccountError::Invalid(format!("{}: {error}", kind.describe(name)));
    accounts.add(kind, name).map_err(named)
}

fn accounts(snapshot: &Snapshot<File>) -> Result<Accounts, AccountError> {
    let mut accounts = Accounts { enabled: snapshot.auth_enabled, ..Accounts::default() };
    for role in &snapshot.roles {
        add(&mut accounts, Kind::Role, &role.name)?;
        for right in role.permissions.iter().filter_map(right_of) {
            accounts.role(&role.name)?.grant(&right);
        }
    }
    for user in &snapshot.users {
        let roles = user
            .roles
            .iter()
            .filter(|it| *it == ROOT || accounts.roles.contains_key(*it))
            .cloned()
            .collect();
        let password = PasswordHash::from_bcrypt(&user.password);
        add(&mut accounts, Kind::User, &user.name)?;
        *accounts.account(Kind::User, &user.name)? =
            Account { roles, password, from_etcd: true, ..Account::default() };
    }
    accounts.validate().map(|()| accounts)
}

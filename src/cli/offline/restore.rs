//! `mmapd restore`: creates the files of a new cluster from a backup file or an archive.

use std::fs::File;
use std::io::{self, BufReader, Read, Write};
use std::path::{Path, PathBuf};

use super::archive_reader::show_progress;
use super::node_files::{Counted, NodeFiles, announce_store, bar};
use super::restore_etcd::{Import, is_snapshot};
use super::rollback::Rollback;
use crate::cli::output::print_warnings;
use crate::exit::{Exit, Fatal};
use crate::server::etcd_member::keep_etcd_out;
use api::moment;
use archive::{Archive, Destination, Error, Fault, Target};
use ctl::show;
use replica::node::backup::{BackupError, BackupReader};
use replica::node::offline::restore::{
    DEFAULT_BUMP, Draft, RestoreError, Restored, restore as restore_node,
};
use replica::node::{lock, peek};
use settings::etcd::{DataDir, InitialCluster, unquoted};
use settings::{Config, Flag, FlagKind};

/// Restores a backup, as from GET /v1/backup, into a new store. The node belongs to a new cluster:
/// restore the same file on each of its machines, and they bootstrap together when they first
/// start. The members are those given here, or else those in the configuration at that start.
#[derive(Debug, clap::Args)]
pub(crate) struct RestoreArgs {
    /// The backup, or a snapshot of etcd; - for standard input. Omit it with --from
    #[arg(value_name = "FILE", required_unless_present = "from")]
    #[arg(conflicts_with_all = ["from", "at", "revision", "identity"])]
    file: Option<PathBuf>,
    /// Restore from this archive of continuous backups: an s3://, az:// or gs:// URL, or a directory
    #[arg(long, value_name = "URL")]
    from: Option<String>,
    /// Restore the state at this time, such as 14:05, "2026-12-26 14:05" (local), "5 minutes ago"
    /// or Unix seconds, instead of the archive's latest
    #[arg(long, value_name = "TIME", value_parser = ctl::parse_at, requires = "from")]
    at: Option<u64>,
    /// Restore the state at this revision
    #[arg(long, value_name = "N", conflicts_with = "at", requires = "from")]
    revision: Option<u64>,
    /// The private age key file of an encrypted archive
    #[arg(long, value_name = "FILE", requires = "from")]
    identity: Option<PathBuf>,
    #[command(flatten)]
    node_files: NodeFiles,
    /// A member of the new cluster; repeat it for each member, including this node
    #[arg(long, value_name = "ID=URL")]
    peer: Vec<String>,
    /// URL at which other nodes and clients reach this node
    #[arg(long, value_name = "URL")]
    advertise: Option<String>,
    /// The data directory for `mmapd etcd`
    #[arg(long, value_name = "DIR", conflicts_with_all = ["db", "dir"])]
    data_dir: Option<String>,
    /// This member's name in --initial-cluster
    #[arg(long, requires = "initial_cluster")]
    name: Option<String>,
    /// The new cluster's members and their peer URLs, as for `mmapd etcd`
    #[arg(long, value_name = "NAME=URL,...", requires = "name", conflicts_with_all = ["id", "peer"])]
    initial_cluster: Option<String>,
    /// Accept an etcd database without a checksum, such as a copy of member/snap/db
    #[arg(long, conflicts_with = "from")]
    skip_hash_check: bool,
    /// Do nothing and exit with 0 if the node has data, as an init container needs
    #[arg(long)]
    if_empty: bool,
    /// The minimum number of revisions to skip after the backup's last one; must exceed what the
    /// old cluster wrote after the backup. New revisions start at the current time in microseconds
    /// since 1970 if that is higher, as it usually is
    #[arg(long, value_name = "N", default_value_t = DEFAULT_BUMP,
        value_parser = clap::value_parser!(u64).range(1..))]
    bump: u64,
}

pub(crate) fn restore(args: &RestoreArgs) -> Result<Exit, Fatal> {
    let mut flags = Vec::new();
    flags
        .extend(args.advertise.as_ref().map(|url| Flag::key("--advertise", "node.advertise", url)));
    if !args.peer.is_empty() {
        flags.push(Flag { name: "--peer", kind: FlagKind::Peers(args.peer.clone()) });
    }
    let data_dir =
        args.data_dir.as_ref().map(|dir| DataDir::new(unquoted("--data-dir", dir), None));
    if let Some(dir) = &data_dir {
        dir.refuse_etcd_data()?;
        flags.extend([
            Flag::key("--data-dir", "storage.db", &dir.db),
            Flag::key("--data-dir", "storage.log", &dir.log),
        ]);
    }
    if args.if_empty && peek(&args.node_files.load_any(flags.clone())?).has_data()? {
        let _ = writeln!(io::stderr(), "mmapd: the node has data, so nothing was restored");
        return Ok(Exit::Normal);
    }
    let mut config = args.node_files.load_new(flags)?;
    if let Some((list, name)) = args.initial_cluster.as_ref().zip(args.name.as_ref()) {
        // After loading, because https URLs would require certificates, which a restore does not use.
        let InitialCluster { own, peers } =
            InitialCluster::parse(unquoted("--initial-cluster", list), unquoted("--name", name))?;
        (config.node.id, config.node.advertise, config.cluster.peers) = (own.id, own.url, peers);
    }
    let mut rollback = Rollback::default();
    rollback.add_locks(&config.storage);
    let (done, hint) = match &args.file {
        Some(file) => (from_file(&config, file, args)?, None),
        None => {
            from_archive(&config, args).map(|(done, hint)| (done, Some(hint))).map_err(|error| {
                let Fatal { exit, message } = error.into();
                Fatal { exit, message: format!("nothing was restored: {message}") }
            })?
        }
    };
    rollback.cancel();
    // The node also creates the file when it starts.
    if let Some(DataDir { dir, .. }) = data_dir
        && let Err(error) = keep_etcd_out(&dir)
    {
        print_warnings(&[format!("cannot create {}/member: {error}", dir.display())]);
    }
    let cluster = match done.members {
        1 => format!("the new cluster is {}, unless it gets other members", done.cluster),
        members => format!("its {members} nodes agree on the new cluster"),
    };
    let _ = writeln!(
        io::stderr(),
        "mmapd: restored {}; the store is at revision {}, in the backup it was {}; {cluster} \
         when it first starts",
        api::show_keys(done.keys),
        done.revision,
        done.was
    );
    // Only for an earlier point does the archive show what was revoked later.
    let warning = args.revision.or(args.at).is_none().then_some(
        "warning: users, tokens and permissions stored in the cluster are restored too; repeat any \
         later revocations",
    );
    let dropped = done.dropped_backup_url.then_some(
        "the stored backup.url and its bucket settings were removed, so that this cluster does not write \
         to the original's archive; to resume continuous backups, run `mmapctl backups enable URL`, \
         which keeps any stored backup.encrypt_to",
    );
    for line in hint.as_deref().into_iter().chain(dropped).chain(warning) {
        let _ = writeln!(io::stderr(), "mmapd: {line}");
    }
    print_warnings(done.access_warning.map(String::from).as_slice());
    announce_store(&config);
    Ok(Exit::Normal)
}

fn from_file(config: &Config, path: &Path, args: &RestoreArgs) -> Result<Restored, Fatal> {
    // The message does not quote the URL, which may contain a password.
    if path.is_dir() || (!path.exists() && path.to_string_lossy().contains("://")) {
        let message = "a URL or a directory cannot be read as a backup file; to restore continuous \
                       backups, use `mmapd restore --from URL`";
        return Err(Fatal { exit: Exit::Io, message: message.into() });
    }
    let import =
        is_snapshot(path).then(|| Import::open(path, config, args.skip_hash_check)).transpose()?;
    let name = path.display().to_string();
    let (input, bytes): (Box<dyn Read>, u64) = if name == "-" {
        (Box::new(io::stdin().lock()), 0)
    } else {
        let file = File::open(path).map_err(|error| unreadable(&name, &error))?;
        let bytes = file.metadata().map_err(|error| unreadable(&name, &error))?.len();
        (Box::new(file), bytes)
    };
    let progress = bar(bytes, "restoring");
    let input = BufReader::with_capacity(1 << 18, Counted { input, progress: progress.clone() });
    let outcome = restore_node(&lock(config)?, config, args.bump, |draft| match import {
        Some(import) => import.write(draft, &progress),
        None => draft.unpack(&mut BackupReader::open(input)?),
    });
    progress.finish_and_clear();
    finish(&name, outcome)
}

/// Restores etcd's database at `path`, which `import` has validated.
pub(crate) fn from_etcd(config: &Config, path: &Path, import: Import) -> Result<Restored, Fatal> {
    let progress = bar(0, "restoring");
    let outcome =
        restore_node(&lock(config)?, config, DEFAULT_BUMP, |draft| import.write(draft, &progress));
    progress.finish_and_clear();
    finish(&path.display().to_string(), outcome)
}

fn unreadable(name: &str, error: &io::Error) -> Fatal {
    Fatal { exit: Exit::Io, message: format!("{name} cannot be read: {error}") }
}

/// Explains the failure of a restore from the file `name`.
fn finish(name: &str, outcome: Result<(Restored, ()), RestoreError>) -> Result<Restored, Fatal> {
    outcome.map(|(done, ())| done).map_err(|error| match error {
        RestoreError::Backup(BackupError::Read(error)) => unreadable(name, &error),
        RestoreError::Backup(error @ BackupError::Damaged { .. }) => {
            let message = format!("{name}: {error}; nothing was restored");
            Fatal { exit: Exit::Corrupt, message }
        }
        RestoreError::Unfit(why) => {
            Fatal { exit: Exit::Config, message: format!("{name}: {why}; nothing was restored") }
        }
        RestoreError::Place(error) => error.into(),
    })
}

/// Also returns a line that names the reached point.
fn from_archive(config: &Config, args: &RestoreArgs) -> Result<(Restored, String), Error> {
    if let Some(at) = args.at {
        let _ = writeln!(io::stderr(), "mmapd: restoring the state at {}", moment::local(at));
    }
    let url = args.from.as_deref().unwrap_or_default();
    let destination = Destination::new(url, &config.backup)?;
    super::archive_reader::warn_if_mistyped(url);
    if let Some(identity) = &args.identity {
        show::warn_if_exposed(identity);
    }
    let (progress, target) = (bar(0, "restoring"), Target::new(args.revision, args.at));
    let report = |event| show_progress(&progress, event);
    let archive = Archive::open(destination, args.identity.as_deref(), target, &report)?
        .with_memory(crate::server::memory::offline_limit(config));
    let fill = |draft: &mut Draft| {
        archive
            .restore_copy(draft, target)
            .map(|point| (point, Vec::from_iter(draft.access_lines())))
    };
    let outcome = restore_node(&lock(config)?, config, args.bump, fill);
    progress.finish_and_clear();
    let (done, (point, access)) = outcome?;
    print_warnings(&access);
    let others = format!("to restore the same point again, add --revision {}", point.index);
    Ok((done, format!("reached {point}; {others}")))
}

impl From<Error> for Fatal {
    fn from(error: Error) -> Self {
        let exit = match error {
            Error::Local(RestoreError::Place(error)) => return error.into(),
            Error::Local(RestoreError::Unfit(_)) => Exit::Config,
            Error::Local(RestoreError::Backup(_)) => Exit::Corrupt,
            Error::Fault(ref fault) | Error::Gap { ref fault, .. } => match fault {
                Fault::Config(_) => Exit::Config,
                Fault::Missing(_) | Fault::Corrupt { .. } => Exit::Corrupt,
                Fault::Unavailable(_) | Fault::Denied(_) | Fault::Interrupted => Exit::Io,
            },
            Error::NotCovered { .. } => Exit::Failure,
        };
        Self { exit, message: error.explain(archive::Selector::Flag) }
    }
}

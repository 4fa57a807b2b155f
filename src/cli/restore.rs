//! `mmapd restore`: creates the files of a new cluster from a backup.

use std::fs::{self, File};
use std::io::{self, BufReader, Read, Write};
use std::path::PathBuf;

use super::exit::{Exit, Fatal};
use super::node_files::{Counted, NodeFiles, bar};
use crate::config::{Flag, FlagKind};
use crate::node::backup::BackupError;
use crate::node::offline::import::ImportError;
use crate::node::offline::restore::{RestoreError, leftovers, restore as restore_node};
use store::StoreError;

/// Restores a backup, as from GET /v1/backup, into a new store. The node belongs to a new cluster:
/// restore the same file on each of its machines, and they bootstrap together when they first
/// start. The members are those given here, or else those in the configuration at that start.
#[derive(Debug, clap::Args)]
pub(crate) struct RestoreArgs {
    /// The backup; - for standard input
    #[arg(value_name = "FILE")]
    file: PathBuf,
    #[command(flatten)]
    node_files: NodeFiles,
    /// A member of the new cluster; repeat it for each member, including this node
    #[arg(long, value_name = "ID=URL")]
    peer: Vec<String>,
    /// URL at which other nodes and clients reach this node
    #[arg(long, value_name = "URL")]
    advertise: Option<String>,
    /// The minimum number of revisions to skip after the backup's last one; must exceed what the
    /// old cluster wrote after the backup. New revisions start at the current time in microseconds
    /// since 1970 if that is higher, as it usually is
    #[arg(long, value_name = "N", default_value_t = 1_000_000_000,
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
    let config = args.node_files.load_and(flags)?;
    let name = args.file.display().to_string();
    let unreadable = |error: &dyn std::fmt::Display| Fatal {
        exit: Exit::Io,
        message: format!("{name} cannot be read: {error}"),
    };
    let (input, bytes): (Box<dyn Read>, u64) = if name == "-" {
        (Box::new(io::stdin().lock()), 0)
    } else {
        let file = File::open(&args.file).map_err(|error| unreadable(&error))?;
        let bytes = file.metadata().map_err(|error| unreadable(&error))?.len();
        (Box::new(file), bytes)
    };
    let progress = bar(bytes, "restoring");
    let input = Counted { input, progress: progress.clone() };
    let outcome = restore_node(&config, BufReader::with_capacity(1 << 18, input), args.bump);
    progress.finish_and_clear();
    // The command failed before it created anything, so the files may belong to another process.
    let theirs = matches!(
        &outcome,
        Err(RestoreError::Place(
            ImportError::NotEmpty(_) | ImportError::Store(StoreError::Locked { .. })
        ))
    );
    if !theirs {
        let (dir, file) = leftovers(&config);
        // What is left of the directory is not part of a store. The next restore would remove it
        // too.
        let _ = fs::remove_dir_all(dir);
        let _ = fs::remove_file(file);
    }
    let done = outcome.map_err(|error| match error {
        RestoreError::Backup(BackupError::Read(error)) => unreadable(&error),
        RestoreError::Backup(error @ BackupError::Damaged { .. }) => {
            let message = format!("{name}: {error}; nothing was restored");
            Fatal { exit: Exit::Corrupt, message }
        }
        RestoreError::Unfit(why) => {
            Fatal { exit: Exit::Config, message: format!("{name}: {why}; nothing was restored") }
        }
        RestoreError::Place(error) => error.into(),
    })?;
    let cluster = match done.members {
        1 => format!("the new cluster is {:032x}, unless it gets other members", done.cluster),
        members => format!("its {members} nodes agree on the new cluster"),
    };
    let _ = writeln!(
        io::stderr(),
        "mmapd: restored {} keys; the store is at revision {}, in the backup it was {}; {cluster} \
         when it first starts",
        done.keys,
        done.revision,
        done.was
    );
    Ok(Exit::Normal)
}

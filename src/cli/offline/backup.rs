//! `mmapd backup`: creates a backup from the files of a stopped node.

use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::time::Duration;

use indicatif::ProgressStyle;

use super::node_files::{NodeFiles, WithoutLog, bar, open_store};
use crate::cli::output::print_warnings;
use crate::exit::{Exit, Fatal};
use archive::Target;
use archive::recovery::{ArchiveUrl, Inputs, RecoverySource, plan};
use files::Draft;
use replica::node::backup::Backup;
use replica::node::node_ids;
use replica::node::offline::Survey;
use settings::Config;

/// Writes a backup for `mmapd restore` from the files of a stopped node, without changing them. The
/// backup includes all entries of the node's log. If the cluster has permanently lost its quorum, use
/// `mmapd recover` instead. If a quorum can still be started, start it and use GET /v1/backup.
#[derive(Debug, clap::Args)]
pub(crate) struct BackupArgs {
    /// The file to write, which must not exist. Its directory needs space for a copy of the
    /// database
    #[arg(value_name = "FILE")]
    file: PathBuf,
    #[command(flatten)]
    node_files: NodeFiles,
    /// Confirm that the majority of the cluster is lost for good. The backup may lack writes that
    /// only the other nodes have. Not needed if this node is the only voter
    #[arg(long)]
    majority_is_lost: bool,
}

/// The interval of progress updates.
const TICK: Duration = Duration::from_millis(100);
/// How long the comparison with the archive may delay the end of the command.
const ARCHIVE_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) fn backup(args: &BackupArgs) -> Result<Exit, Fatal> {
    let (config, files) = open_store(args.node_files.load()?, WithoutLog::Warn)?;
    if fs::symlink_metadata(&args.file).is_ok() {
        let message = format!("{} already exists; nothing was written", args.file.display());
        return Err(Fatal { exit: Exit::Usage, message });
    }
    let ids = node_ids(&config.members());
    let failed = |error: io::Error| Fatal {
        exit: Exit::Io,
        message: format!("{} cannot be written: {error}", args.file.display()),
    };
    let (draft, file) = Draft::create(&args.file).map_err(failed)?;
    let db = copy_beside(draft.path());
    let progress = bar(0, "copying the database");
    progress.set_style(ProgressStyle::default_spinner());
    progress.enable_steady_tick(TICK);
    let made = files.survey(&ids, config.storage.map_max).map_err(Fatal::from).and_then(|survey| {
        if !args.majority_is_lost {
            check_alone(&survey)?;
        }
        Ok((survey.backup(&db)?, survey))
    });
    progress.finish_and_clear();
    let done = made.and_then(|(backup, survey)| write(backup, file, failed).map(|()| survey));
    // The temporary copy is removed in any case. It may not exist.
    let _ = fs::remove_file(&db);
    let survey = done?;
    draft.publish().map_err(failed)?;
    let _ = io::stderr().write_all(summary(&survey, args).as_bytes());
    if args.majority_is_lost
        && let Some(warning) = archive_warning(config, survey)
    {
        print_warnings(&[format!("{warning}; `mmapd recover` takes the newer of the two")]);
    }
    Ok(Exit::Normal)
}

/// `None` if the cluster has no archive, or the node has all of its entries.
fn archive_warning(config: Config, survey: Survey) -> Option<String> {
    let compare = move || {
        let inputs = Inputs {
            config: &config,
            survivor: Some(&survey),
            cluster: None,
            url: ArchiveUrl::Stored,
            identity: (&config.backup.identity, "backup.identity"),
            target: Target::Latest,
            is_rehearsal: false,
        };
        let plan = plan(inputs, &drop).map_err(|error| error.to_string())?;
        let newer = plan.archive.filter(|_| plan.source == RecoverySource::Archive);
        Ok(newer.map(|it| {
            format!(
                "the archive {} is newer than this backup, and ends at {}",
                it.url(),
                plan.latest
            )
        }))
    };
    let (sender, compared) = mpsc::channel::<Result<_, String>>();
    std::thread::spawn(move || sender.send(compare()));
    let compared = compared.recv_timeout(ARCHIVE_TIMEOUT);
    compared
        .unwrap_or_else(|_| Err("it does not respond".into()))
        .unwrap_or_else(|why| Some(format!("the archive may be newer than this backup ({why})")))
}

fn copy_beside(part: &Path) -> PathBuf {
    let mut name = part.as_os_str().to_owned();
    name.push(".db");
    name.into()
}

/// Writes the whole backup and makes it durable.
fn write(mut backup: Backup, file: File, failed: impl Fn(io::Error) -> Fatal) -> Result<(), Fatal> {
    let progress = bar(backup.estimated_bytes(), "writing the backup");
    let mut out = BufWriter::new(file);
    while let Some(piece) = backup.piece()? {
        out.write_all(&piece).map_err(&failed)?;
        progress.inc(piece.len() as u64);
    }
    let file = out.into_inner().map_err(|error| failed(error.into_error()))?;
    file.sync_all().map_err(&failed)?;
    progress.finish_and_clear();
    Ok(())
}

fn summary(survey: &Survey, args: &BackupArgs) -> String {
    let Survey { identity, last, committed, voters, view, .. } = survey;
    let keys = api::show_keys(view.keys());
    let revision = view.revision();
    let mut text = format!(
        "mmapd: wrote {keys} at revision {revision} to {}; the last entry is {} of term {}\n",
        args.file.display(),
        last.index,
        last.term
    );
    if *voters != [identity.node] {
        if committed < last {
            text.push_str(&format!(
                "mmapd: entries {} to {} are included, but are not known to be committed\n",
                committed.index.next(),
                last.index
            ));
        }
        text.push_str(
            "mmapd: writes acknowledged without this node are missing: if several nodes are \
             left, take the one whose last entry has the greatest term, then index\n",
        );
    }
    text
}

fn check_alone(Survey { identity, voters, .. }: &Survey) -> Result<(), Fatal> {
    if *voters == [identity.node] {
        return Ok(());
    }
    let voters: Vec<String> = voters.iter().map(|voter| voter.0.to_string()).collect();
    let message = format!(
        "node {} is not the only voter of its cluster, whose voters are {}: the others may have \
         writes that were acknowledged and are not here. If a majority of them can be started, \
         start it and use GET /v1/backup. If it is lost for good, run `mmapd recover`, or pass \
         --majority-is-lost",
        identity.node.0,
        voters.join(", ")
    );
    Err(Fatal { exit: Exit::Usage, message })
}

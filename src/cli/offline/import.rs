//! `mmapd import`: creates a new store from exported keys.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::PathBuf;

use super::node_files::{Counted, NodeFiles, announce_store, bar};
use super::rollback::Rollback;
use crate::exit::{Exit, Fatal};
use api::exported::{Cause, ReadError, Shape};
use api::text::not_text;
use ctl::ShapeArgs;
use replica::node::offline::import::{ImportError, Importer, leftovers};
use settings::Config;

const NOTHING: &str = "the input contains no keys, and an empty store needs no import";

/// Creates a new store at the configured paths from the output of `mmapd export`, `mmapd dump`,
/// `mmapctl ls --values -o json`, `etcdctl get --prefix '' -w json` or `consul kv export`, or from
/// {"key":"value",...}. For a duplicate key the last value wins, and the summary counts the
/// duplicates. `mmapd load` writes the same files into a running cluster.
#[derive(Debug, clap::Args)]
pub(crate) struct ImportArgs {
    /// An export of mmapd, etcd or Consul; - for standard input
    #[arg(value_name = "FILE")]
    file: PathBuf,
    #[command(flatten)]
    shape: ShapeArgs,
    /// Import the readable part of a truncated or corrupt export
    #[arg(long)]
    incomplete: bool,
    /// Also import keys held by an etcd lease or a Consul session; they become permanent
    #[arg(long)]
    leased: bool,
    #[command(flatten)]
    node_files: NodeFiles,
}

pub(crate) fn import(args: &ImportArgs) -> Result<Exit, Fatal> {
    let config = args.node_files.load_new(Vec::new())?;
    let members = config.members().len();
    if members > 1 {
        let message = format!(
            "the configuration lists {members} members, and their logs must be equal from \
             the start; import on a single node, or write the keys into the running cluster \
             with mmapd load"
        );
        return Err(Fatal { exit: Exit::Config, message });
    }
    if !config.cluster.id.is_empty() {
        let message = "an import creates a new cluster, but cluster.id names an existing one: remove it \
         from the config file; the new id is logged at the first start";
        return Err(Fatal { exit: Exit::Config, message: message.into() });
    }
    let name = args.file.display().to_string();
    let unreadable = |error: io::Error| match not_text(&error) {
        Some(why) => {
            Fatal { exit: Exit::Corrupt, message: format!("{name}: {why}; nothing was imported") }
        }
        None => Fatal { exit: Exit::Io, message: format!("{name} cannot be read: {error}") },
    };
    let (input, bytes): (Box<dyn Read>, u64) = if name == "-" {
        (Box::new(io::stdin().lock()), 0)
    } else {
        let file = File::open(&args.file).map_err(unreadable)?;
        let bytes = file.metadata().map_err(unreadable)?.len();
        (Box::new(file), bytes)
    };
    let progress = bar(bytes, "importing");
    let input = Counted { input, progress: progress.clone() };
    let mut others = Others::default();
    let mut rollback = Rollback::default();
    rollback.add_locks(&config.storage);
    let outcome = build(&config, |importer| fill(input, importer, args, &mut others));
    progress.finish_and_clear();
    let outcome = outcome.map_err(|problem| match problem {
        Problem::Content { why, cause } => {
            let mut message = format!("{name}: {why}; nothing was imported");
            if cause.suggests_settings() {
                message += ". To write a configuration file or the output of `mmapctl ls --format`, \
                            start the node and use `mmapctl load`";
            }
            Fatal { exit: Exit::Corrupt, message }
        }
        Problem::Read(error) => unreadable(error),
        Problem::Import(error) => error.into(),
    })?;
    rollback.cancel();
    let mut err = io::stderr();
    if let Some(guessed) = others.guessed {
        let _ = writeln!(err, "mmapd: {}", ShapeArgs::explain(guessed));
    }
    if let Some(warning) = &others.warning {
        let _ = writeln!(err, "mmapd: warning: {warning}");
    }
    if others.leased > 0 {
        let count = api::show_keys(others.leased);
        let _ = writeln!(
            err,
            "mmapd: left out {count} that a lease or session held; --leased includes \
             them"
        );
    }
    if others.flagged > 0 {
        let count = api::show_keys(others.flagged);
        let _ = writeln!(err, "mmapd: {count} had Consul flags, which mmapd does not store");
    }
    let repeated = match outcome.repeated {
        0 => String::new(),
        1 => " (1 key occurred more than once, and its last value is used)".into(),
        more => format!(" ({more} keys occurred more than once, and their last values are used)"),
    };
    let _ = writeln!(
        err,
        "mmapd: imported {}{repeated}; the store is at revision {}",
        api::show_keys(outcome.keys),
        outcome.revision
    );
    announce_store(&config);
    if ctl::has_chosen_cluster() {
        let _ = writeln!(
            err,
            "mmapd: warning: the cluster of your endpoints or context was not changed; to write \
             the keys into it, use `mmapctl load`"
        );
    }
    Ok(Exit::Normal)
}

impl From<ImportError> for Fatal {
    fn from(error: ImportError) -> Self {
        match error {
            ImportError::Store(error) => error.into(),
            ImportError::NotEmpty(_) => Self { exit: Exit::Usage, message: error.to_string() },
            ImportError::Limit(message) => Self { exit: Exit::Corrupt, message },
        }
    }
}

/// Why not all keys were imported.
enum Problem {
    /// The input is empty, incomplete or malformed.
    Content {
        why: String,
        cause: Cause,
    },
    Read(io::Error),
    Import(ImportError),
}

impl From<ImportError> for Problem {
    fn from(error: ImportError) -> Self {
        Self::Import(error)
    }
}

impl From<ReadError<ImportError>> for Problem {
    fn from(error: ReadError<ImportError>) -> Self {
        match error {
            ReadError::Input(error) => Self::Read(error),
            ReadError::Content { why, cause } => Self::Content { why, cause },
            ReadError::Failed(error) => Self::Import(error),
        }
    }
}

/// What was skipped, changed or guessed during the import.
#[derive(Default)]
struct Others {
    leased: u64,
    flagged: u64,
    guessed: Option<Shape>,
    warning: Option<String>,
}

/// Creates a complete store or none.
fn build(
    config: &Config,
    fill: impl FnOnce(Importer) -> Result<Importer, Problem>,
) -> Result<replica::node::offline::import::Imported, Problem> {
    let done = fill(Importer::begin(config)?)
        .and_then(|importer| importer.finish().map_err(|error| Problem::Import(error.into())));
    let (dir, file) = leftovers(config);
    // What is left of the directory is not part of a store. The next import would remove it too.
    let _ = fs::remove_dir_all(dir);
    let _ = fs::remove_file(&file);
    let _ = fs::remove_file({
        let mut lock = file.into_os_string();
        lock.push(".new");
        lock
    });
    done
}

fn fill(
    mut input: impl Read,
    importer: Importer,
    args: &ImportArgs,
    others: &mut Others,
) -> Result<Importer, Problem> {
    let (importer, read, leased) =
        importer.read(&mut input, args.shape.preferred(), args.leased)?;
    others.leased = leased;
    others.flagged = read.flagged;
    others.guessed = read.guessed;
    others.warning = read.base64_warning();
    let why = match read.missing {
        Some(why) if read.keys == 0 => format!("the input contains no keys: {why}"),
        None if read.keys == 0 => NOTHING.into(),
        Some(why) if !args.incomplete => {
            format!("{why}. To load the remaining keys anyway, add --incomplete")
        }
        _ if read.keys == others.leased => {
            "a lease or session held all of its keys; --leased includes them".into()
        }
        _ => return Ok(importer),
    };
    Err(Problem::Content { why, cause: Cause::Other })
}

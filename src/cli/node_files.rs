//! Options of the offline commands for the paths of the files, and their progress bar.

use std::io::{self, IsTerminal, Read, Write};
use std::path::PathBuf;

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

use super::exit::Fatal;
use super::{environment, warn};
use crate::config::{Config, Flag, Sources, load_with};
use crate::node::offline::Files;

/// The files of a stopped node. The defaults are those of the daemon.
#[derive(Debug, clap::Args)]
pub(super) struct NodeFiles {
    /// A file with settings, as in config.toml; repeat it for more files, and the last one wins
    #[arg(long, value_name = "FILE")]
    config: Vec<PathBuf>,
    /// Id of this node, from 1 on
    #[arg(long, value_name = "N")]
    id: Option<String>,
    /// The database file
    #[arg(long, value_name = "PATH")]
    db: Option<String>,
    /// The directory of the log
    #[arg(long, value_name = "PATH")]
    log: Option<String>,
}

/// The same paths as positional arguments.
#[derive(Debug, clap::Args)]
pub(super) struct Paths {
    /// The database file
    #[arg(value_name = "DB", requires = "at_log", conflicts_with = "db")]
    at_db: Option<String>,
    /// The directory of the log
    #[arg(value_name = "LOG", conflicts_with = "log")]
    at_log: Option<String>,
    #[command(flatten)]
    node_files: NodeFiles,
}

impl NodeFiles {
    /// Loads the settings in effect.
    pub(super) fn load(&self) -> Result<Config, Fatal> {
        self.load_with(None, None, Vec::new())
    }

    /// Loads the settings with further flags.
    pub(super) fn load_and(&self, more: Vec<Flag>) -> Result<Config, Fatal> {
        self.load_with(None, None, more)
    }

    fn load_with(
        &self,
        db: Option<&String>,
        log: Option<&String>,
        mut flags: Vec<Flag>,
    ) -> Result<Config, Fatal> {
        for (name, key, value) in [
            ("--id", "node.id", self.id.as_ref()),
            ("--db", "storage.db", self.db.as_ref()),
            ("--log", "storage.log", self.log.as_ref()),
            ("DB", "storage.db", db),
            ("LOG", "storage.log", log),
        ] {
            flags.extend(value.map(|text| Flag::key(name, key, text)));
        }
        let sources = Sources { files: self.config.clone(), env: environment(), flags };
        // The store stays accessible if a managed TLS file is corrupt.
        let loaded = load_with(&sources, &mut |_| false)?;
        warn(&loaded);
        Ok(loaded.config)
    }
}

impl Paths {
    pub(super) fn config_files(&self) -> &[PathBuf] {
        &self.node_files.config
    }

    /// Loads the settings, then opens and locks the files.
    pub(super) fn open(&self) -> Result<(Config, Files), Fatal> {
        let config =
            self.node_files.load_with(self.at_db.as_ref(), self.at_log.as_ref(), Vec::new())?;
        let files = Files::open(&config.storage.db, &config.storage.log)?;
        Ok((config, files))
    }
}

/// A progress bar on standard error. It is hidden if that is not a terminal.
pub(super) fn bar(steps: u64, what: &'static str) -> ProgressBar {
    let terminal = io::stderr().is_terminal();
    let target = if terminal { ProgressDrawTarget::stderr() } else { ProgressDrawTarget::hidden() };
    let style = ProgressStyle::with_template("{msg} {wide_bar} {percent}% {eta}");
    let style = style.unwrap_or_else(|_| ProgressStyle::default_bar());
    ProgressBar::with_draw_target(Some(steps), target).with_style(style).with_message(what)
}

/// A reader that advances the progress bar.
pub(super) struct Counted {
    pub(super) input: Box<dyn Read>,
    pub(super) progress: ProgressBar,
}

impl Read for Counted {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let read = self.input.read(into)?;
        self.progress.inc(read as u64);
        Ok(read)
    }
}

/// Handles the result of writing to standard output. A closed pipe is not a failure: its reader
/// needed no more.
pub(super) fn written(result: io::Result<()>) -> Result<(), Fatal> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        result => {
            result.map_err(|error| Fatal::failure(format!("the output cannot be written: {error}")))
        }
    }
}

/// Standard output with a large buffer.
pub(super) fn stdout() -> io::BufWriter<impl Write> {
    io::BufWriter::with_capacity(1 << 16, io::stdout().lock())
}

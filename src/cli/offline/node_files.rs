//! Options of the offline commands for the paths of the files, and their progress bar.

use std::io::{self, IsTerminal, Read, Write};
use std::path::{Path, PathBuf};

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

use crate::cli::output::print_warnings;
use crate::exit::{Exit, Fatal};
use crate::server::managed::CONFIG_FILE;
use crate::server::path_slips::check_paths;
use replica::node::offline::{Files, note_paths, quarantined_logs};
use settings::{Config, Flag, Loaded, Sources, environment, load_with};

/// The files of a stopped node. The defaults are those of the daemon.
#[derive(Debug, clap::Args)]
pub(crate) struct NodeFiles {
    /// The node's directory, as for `mmapd init` and `mmapd join`
    #[arg(long, value_name = "DIR", conflicts_with_all = ["db", "log"])]
    dir: Option<PathBuf>,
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
pub(crate) struct Paths {
    /// The database file
    #[arg(value_name = "DB", requires = "at_log", conflicts_with_all = ["db", "dir"])]
    at_db: Option<String>,
    /// The directory of the log
    #[arg(value_name = "LOG", conflicts_with = "log")]
    at_log: Option<String>,
    #[command(flatten)]
    node_files: NodeFiles,
}

impl NodeFiles {
    /// Loads the settings in effect.
    pub(crate) fn load(&self) -> Result<Config, Fatal> {
        self.load_with(None, None, Vec::new())
    }

    /// Loads the settings for a store that may not exist, with further flags.
    pub(crate) fn load_any(&self, more: Vec<Flag>) -> Result<Config, Fatal> {
        self.load_with(None, None, more)
    }

    /// Loads the settings for a store that is to be created, with further flags.
    pub(crate) fn load_new(&self, more: Vec<Flag>) -> Result<Config, Fatal> {
        if let Some(path) = self.generated_config() {
            let message = format!(
                "{} belongs to an existing node; move its directory away, or choose an empty --dir",
                path.display()
            );
            return Err(Fatal { exit: Exit::Usage, message });
        }
        self.load_with(None, None, more)
    }

    fn generated_config(&self) -> Option<PathBuf> {
        self.dir.as_ref().map(|dir| dir.join(CONFIG_FILE)).filter(|path| path.exists())
    }

    fn config_files(&self) -> Vec<PathBuf> {
        self.config.iter().cloned().chain(self.generated_config()).collect()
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
        let sources = Sources { files: self.config_files(), env: environment(), flags };
        // The store stays accessible if a managed TLS file is corrupt.
        let loaded = load_with(&sources, &mut |_| false)?;
        print_warnings(&loaded.warnings);
        let config = match &self.dir {
            Some(dir) => relocate(in_directory(&loaded, dir), dir),
            None => loaded.config,
        };
        print_warnings(check_paths(&config)?.as_slice());
        Ok(config)
    }
}

/// The settings with the store in `dir`, unless they name another place for it.
pub(crate) fn in_directory(loaded: &Loaded, dir: &Path) -> Config {
    let mut config = loaded.config.clone();
    for (key, path, name) in [
        ("storage.db", &mut config.storage.db, "db.mmapd"),
        ("storage.log", &mut config.storage.log, "log"),
    ] {
        if loaded.origin(key) == "default" {
            *path = dir.join(name);
        }
    }
    config
}

/// A generated config file has absolute paths. In a directory that was moved or copied, they would
/// lead to the original's files.
fn relocate(mut config: Config, dir: &Path) -> Config {
    let Config { storage, tls, .. } = &mut config;
    let is_generated = tls.managed && tls.key.ends_with("tls/node.key") && dir.join("tls").is_dir();
    if is_generated && let Some(original) = tls.key.ancestors().nth(2).map(Path::to_owned) {
        for path in [&mut storage.db, &mut storage.log, &mut tls.cert, &mut tls.key, &mut tls.ca] {
            if let Ok(inside) = path.strip_prefix(&original) {
                *path = dir.join(inside);
            }
        }
    }
    config
}

impl Paths {
    pub(crate) fn config_files(&self) -> Vec<PathBuf> {
        self.node_files.config_files()
    }

    /// Loads the settings, then opens and locks the files.
    pub(crate) fn open(&self, without_log: WithoutLog) -> Result<(Config, Files), Fatal> {
        let (db, log) = (self.at_db.as_ref(), self.at_log.as_ref());
        open_store(self.node_files.load_with(db, log, Vec::new())?, without_log)
    }
}

/// What a command does with a database whose log is missing.
#[derive(Clone, Copy, Debug)]
pub(crate) enum WithoutLog {
    Warn,
    Fail,
}

/// Opens and locks the files. A database in quarantine gets the log that was moved with it.
pub(crate) fn open_store(
    mut config: Config,
    without_log: WithoutLog,
) -> Result<(Config, Files), Fatal> {
    let settings::Storage { db, log, .. } = &mut config.storage;
    let candidates = db.canonicalize().ok().and_then(|db| quarantined_logs(&db, log));
    if let Some(found) = candidates.into_iter().flatten().find(|it| it.join("hard.state").exists())
    {
        *log = found;
    }
    let files = Files::open(db, log)?;
    if !files.has_log()? {
        let cause = format!(
            "{} has no log, so all writes after the database's last checkpoint are missing; if the \
             log is elsewhere, pass --db and --log",
            log.display()
        );
        match without_log {
            WithoutLog::Warn => print_warnings(&[cause]),
            WithoutLog::Fail => {
                let remedy = "Otherwise `mmapd dump --db-only` prints that checkpoint";
                return Err(Fatal::failure(format!("{cause}. {remedy}")));
            }
        }
    }
    Ok((config, files))
}

/// Says where a command has created a store. By default that is `./data`, which its user may not expect.
/// Also notes its paths, as a start does.
pub(crate) fn announce_store(config: &Config) {
    // The note is only a hint, and the first start writes it too.
    let _ = replica::node::lock(config).and_then(|dir| note_paths(&dir));
    let settings::Storage { db, log, .. } = &config.storage;
    let [db, log] =
        [db, log].map(|path| std::path::absolute(path).unwrap_or_else(|_| path.clone()));
    let dir = store::disk::parent(&db);
    let mut place = dir.display().to_string();
    if !log.starts_with(&dir) {
        place += &format!(", and its log in {}", log.display());
    }
    let _ = writeln!(io::stderr(), "mmapd: the new store is in {place}");
}

/// A progress bar on standard error. It is hidden if that is not a terminal.
pub(crate) fn bar(steps: u64, what: &'static str) -> ProgressBar {
    let terminal = io::stderr().is_terminal();
    let target = if terminal { ProgressDrawTarget::stderr() } else { ProgressDrawTarget::hidden() };
    let style = ProgressStyle::with_template("{msg} {wide_bar} {percent}% {eta}");
    let style = style.unwrap_or_else(|_| ProgressStyle::default_bar());
    ProgressBar::with_draw_target(Some(steps), target).with_style(style).with_message(what)
}

/// A reader that advances the progress bar.
pub(crate) struct Counted {
    pub(crate) input: Box<dyn Read>,
    pub(crate) progress: ProgressBar,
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
pub(crate) fn written(result: io::Result<()>) -> Result<(), Fatal> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        result => {
            result.map_err(|error| Fatal::failure(format!("the output cannot be written: {error}")))
        }
    }
}

/// Standard output with a large buffer.
pub(crate) fn stdout() -> io::BufWriter<impl Write> {
    io::BufWriter::with_capacity(1 << 16, io::stdout().lock())
}

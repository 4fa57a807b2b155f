//! Mistakes in `--db` and `--log` that would otherwise look like corruption, or change another store.
//! The checks only read.

use std::path::Path;

use files::shell_word;
use replica::node::offline::paired_db;
use replica::node::{Marker, peek};
use settings::Config;
use store::StoreError;

use crate::exit::{Exit, Fatal};

const LEVELS: [&str; 7] = ["off", "error", "warn", "warning", "info", "debug", "trace"];

/// Rejects paths with which the node cannot start, and returns a warning about doubtful ones.
pub(crate) fn check_paths(config: &Config) -> Result<Option<String>, Fatal> {
    let settings::Storage { db, log, .. } = &config.storage;
    let invalid = |message| Err(Fatal { exit: Exit::Config, message });
    if db.is_dir() || db.as_os_str().as_encoded_bytes().ends_with(b"/") {
        return invalid(format!(
            "{} is a directory, but the database is a file; to keep the data in it, pass \
             `--db {} --log {}`, or set storage.db and storage.log",
            db.display(),
            shell_word(db.join("db.mmapd")),
            shell_word(db.join("log"))
        ));
    }
    let mut directories = log.ancestors().chain(db.ancestors().skip(1));
    if let Some(file) = directories.find(|it| it.exists() && !it.is_dir()) {
        let (file, why) = (file.display().to_string(), "is a file, but a directory is required");
        return Err(StoreError::Invalid { file, why: why.into() }.into());
    }
    if !is_level(log) || log.join("hard.state").exists() {
        return Ok(None);
    }
    let slip = format!(
        "--log and storage.log name the directory of the Raft log; for the log level, pass \
         `--log-level {}`",
        shell_word(log)
    );
    // An interrupted recovery may have moved the log away, and the start completes it.
    let is_moving = [Marker::Vacate, Marker::Recovered].iter().any(|it| it.path(db).exists());
    if db.exists() && !is_moving {
        return invalid(format!("{} has no log for {}: {slip}", log.display(), db.display()));
    }
    Ok(Some(format!("the log is created in a directory named {}: {slip}", log.display())))
}

/// Also recognizes a filter, such as `info,raft=debug`.
fn is_level(path: &Path) -> bool {
    let text = path.to_string_lossy().to_ascii_lowercase();
    text.split(',').all(|part| LEVELS.contains(&part.rsplit('=').next().unwrap_or_default()))
}

/// Rejects a copy or a new database for the log of another database that still exists.
pub(super) fn check_shared_log(config: &Config) -> Result<(), Fatal> {
    let Some(path) = paired_db(&peek(config)) else { return Ok(()) };
    let settings::Storage { db, log, .. } = &config.storage;
    let message = format!(
        "the log in {} belongs to the database {}, and changes made through {} would reach both. For a \
         separate store, also pass --log with a new directory. To move the database, stop its node \
         and move the file, with the files beside it whose names begin like it",
        log.display(),
        path.display(),
        db.display()
    );
    Err(Fatal { exit: Exit::Config, message })
}

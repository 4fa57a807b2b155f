//! `mmapctl run`: replaces this process with a command whose environment comes from keys.

mod environment;
mod fallback;
mod snapshot;

use std::ffi::OsString;
use std::io::ErrorKind;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;

use bytes::Bytes;
use clap::Args;

use super::{Common, Failure, folder};
use environment::Naming;
use fallback::Fallback;

/// The exit codes that shells use.
const NOT_EXECUTABLE: u8 = 126;
const NO_SUCH_COMMAND: u8 = 127;

const HELP: &str = "\
The key db/host below a prefix becomes DB_HOST. Values are never quoted or expanded, and a JSON null
unsets its variable. PATH, HOME, LD_*, DYLD_* and MMAPD_* are skipped. The command replaces this
process, and does not see later changes.

.NET would miss dotted names and lists in these variables. Give it a file from `mmapctl export`.

Without a quorum, the command starts with the newest copy that a node or the fallback file has.

If the command does not start, the exit code is 1 (invalid keys, or access denied), 3 (a prefix has
no keys), 5 (no node and no file until --timeout), 126 (not executable) or 127 (not found).";

/// Run a command with keys as its environment variables.
#[derive(Args, Debug)]
#[command(after_help = HELP)]
pub struct Run {
    /// A folder of keys; repeat the option for folders that override earlier ones.
    #[arg(long = "prefix", value_name = "PREFIX", required = true, value_parser = folder::prefix())]
    prefixes: Vec<Bytes>,
    #[command(flatten)]
    naming: Naming,
    /// Save the keys in this file, unencrypted, and start from it during an outage.
    #[arg(long, value_name = "FILE")]
    fallback: Option<PathBuf>,
    /// The command and its arguments.
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
}

impl Run {
    /// Returns only if the command did not start.
    pub(super) async fn run(&self, common: &Common) -> Result<(), Failure> {
        let fallback =
            self.fallback.as_deref().and_then(|path| Fallback::open(path, &self.prefixes));
        let saved = fallback.as_ref().and_then(Fallback::saved);
        let snapshot = snapshot::read(common, &self.prefixes, saved).await?;
        let variables = self.naming.variables(&self.prefixes, &snapshot)?;
        if let Some(fallback) = &fallback {
            fallback.save(&snapshot);
        }
        let (program, args) = self.command.split_first().expect("a command is required");
        let mut command = Command::new(program);
        variables.apply(&mut command);
        let error = command.args(args).exec();
        if error.kind() == ErrorKind::ArgumentListTooLong {
            return Err(variables.too_large());
        }
        let code =
            if error.kind() == ErrorKind::NotFound { NO_SUCH_COMMAND } else { NOT_EXECUTABLE };
        Err(Failure::of_program(code, format!("cannot run {program:?}: {error}")))
    }
}

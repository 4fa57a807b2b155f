//! The client commands of `mmapctl` and `mmapd`, and the commands for backup files on this machine.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Seek, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use api::text::read_text;
use clap::error::{ContextKind, ContextValue};
use clap::{Arg, ArgMatches, Args, CommandFactory, FromArgMatches, Parser, Subcommand, ValueHint};
use clap_complete::Shell;
use ctl::signals::{Signals, apart};
use ctl::{Common, Failure, show};
use serde_json::json;

use super::help;
use super::help::{Length, manual};
use super::offline::archive_reader::DirectReader;
use super::offline::restore::{RestoreArgs, restore};
use super::offline::verify::{Verified, verify, verify_transfer};
use crate::exit::Fatal;
use credentials::auth::is_secret;
use files::Draft;
use replica::node::backup::{BackupReader, Description};

/// Read, write and administer an mmapd cluster.
#[derive(Parser, Debug)]
#[command(name = "mmapctl", version, max_term_width = 100, after_help = ctl::HELP)]
struct Cli {
    #[command(flatten)]
    common: Common,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand, Debug)]
enum Command {
    #[command(flatten)]
    Client(ctl::Command),
    /// Save all keys to a backup file.
    #[command(visible_alias = "save")]
    Backup(Backup),
    /// Create the files of a new cluster from a backup, on this machine.
    Restore(RestoreArgs),
    /// Verify a backup's integrity.
    Verify(Verify),
    /// Print a shell completion script.
    Completions(Completions),
    /// Print the manual page.
    Man(Man),
}

/// All commands of `mmapctl` with their options.
#[must_use]
pub fn parser() -> clap::Command {
    let command = Cli::command();
    let key =
        command.get_arguments().find(|arg| arg.get_id() == "cert_key").expect("a global option");
    let key = key.clone().long("cert-key").alias(None);
    with_cert_key(command, &key)
}

/// In subcommands that have their own `--key`, the global one is only available as `--cert-key`.
fn with_cert_key(command: clap::Command, key: &Arg) -> clap::Command {
    command.mut_subcommands(|command| {
        let has_own = command.get_arguments().any(|arg| arg.get_long() == Some("key"));
        if has_own {
            command.arg(without_empty_variable(key.clone()))
        } else {
            with_cert_key(command, key)
        }
    })
}

/// Whether this `mmapd` command line names a client command, possibly after client options.
pub(super) fn is_client_command(args: &[OsString]) -> bool {
    let command = parser();
    let takes_value = |option: &str| {
        let options = command.get_arguments().filter(|arg| arg.get_action().takes_values());
        let mut names = options.flat_map(|arg| {
            let long = arg.get_long().into_iter().chain(arg.get_all_aliases().unwrap_or_default());
            let short = arg.get_short().map(|letter| format!("-{letter}"));
            long.map(|name| format!("--{name}")).chain(short).collect::<Vec<_>>()
        });
        names.any(|name| name == option)
    };
    let mut rest = args.iter().skip(1).map(|arg| arg.to_string_lossy());
    while let Some(arg) = rest.next() {
        if !arg.starts_with('-') {
            let name = if arg == "help" { rest.next() } else { Some(arg) };
            return name.is_some_and(|name| command.find_subcommand(&*name).is_some());
        }
        let (option, value) = arg.split_once('=').map_or((&*arg, None), |(a, b)| (a, Some(b)));
        if !takes_value(option) {
            return false;
        }
        if value.is_none() {
            rest.next();
        }
    }
    false
}

/// The commands that `mmapd` has as well.
pub(super) fn client_commands() -> Vec<clap::Command> {
    let command = parser();
    let common = || Common::augment_args(clap::Command::new("common"));
    let with_options = |command: &clap::Command| {
        let is_new = |arg: &&Arg| command.get_arguments().all(|own| own.get_id() != arg.get_id());
        let command = command.clone().args(common().get_arguments().filter(is_new));
        // `mmapd backup` is about the files of a node.
        let is_backup = command.get_name() == "backup";
        if is_backup { command.name("save").visible_alias(None) } else { command }
    };
    command.get_subcommands().filter(|it| !it.is_hide_set()).map(with_options).collect()
}

/// Runs the command line `args`, which begins with the program's name. `program` is how the program
/// calls itself.
#[must_use]
pub fn run(program: &'static str, args: Vec<OsString>) -> ExitCode {
    ctl::set_program(program);
    if let Some(code) = ctl::run_if_supervisor(&args) {
        return code;
    }
    let cli = match parse(&args) {
        Ok(cli) => cli,
        Err(failure) => return failure,
    };
    let runtime = match tokio::runtime::Builder::new_multi_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return Failure::other(format!("cannot start the runtime: {error}")).report(),
    };
    match runtime.block_on(perform(cli)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => failure.report(),
    }
}

/// The parser under this program's name.
fn own_parser() -> clap::Command {
    let command = parser().name(ctl::program()).bin_name(ctl::program());
    if ctl::program() == "mmapd" {
        return command
            .mut_subcommand("backup", |it| it.override_usage("mmapd save [OPTIONS] <FILE>"));
    }
    command
}

/// Reads the command line. If that fails, it prints why, and returns the exit code.
fn parse(args: &[OsString]) -> Result<Cli, ExitCode> {
    let mut command = own_parser().mut_args(without_empty_variable);
    let length = Length::full_with(&["--help", "help"], args);
    let with_help = || help::with_pages(own_parser(), own_parser(), length);
    let mut matches = command.try_get_matches_from_mut(args).map_err(|error| {
        let error = with_dash_tip(help::complete(error, with_help, args));
        report(&help::tips::with_tip(error, args, parser, super::parser))
    })?;
    if let Some(name) = misplaced_secret(&command, &matches) {
        let why = "expected a file path, but this looks like a key or token, or has a line break";
        return Err(Failure::usage(format!("{name}: {why}")).report());
    }
    Cli::from_arg_matches_mut(&mut matches).map_err(|error| report(&error))
}

/// An empty variable counts as not set.
fn without_empty_variable(arg: Arg) -> Arg {
    let value = arg.get_env().and_then(std::env::var_os);
    let is_blank = |text: OsString| {
        read_text(text.as_encoded_bytes()).is_ok_and(|text| text.trim().is_empty())
    };
    let is_empty = value.is_some_and(is_blank);
    if is_empty { arg.env(None::<&'static str>) } else { arg }
}

/// clap takes a value such as `-5s` for short options, and its tip names only the first of them.
fn with_dash_tip(mut error: clap::Error) -> clap::Error {
    let is_number = |arg: &String| {
        arg.strip_prefix('-')
            .is_some_and(|it| it.starts_with(|it: char| it == '.' || it.is_ascii_digit()))
    };
    if matches!(error.get(ContextKind::InvalidArg), Some(ContextValue::String(arg)) if is_number(arg))
    {
        let tip = "write -- before a value that begins with -".into();
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip]));
    }
    error
}

/// Prints the parser's help or usage error.
fn report(error: &clap::Error) -> ExitCode {
    // The parser quotes what it does not understand.
    if error.to_string().lines().any(is_secret) {
        let why = "it is not shown, because it is a key or a token. Write -- before a value that \
                   begins with -, or name a file that has it";
        return Failure::usage(format!("{}; {why}", error.kind())).report();
    }
    // This fails only if the pipe was closed early.
    let _ = error.print();
    if error.use_stderr() { ctl::USAGE.into() } else { ExitCode::SUCCESS }
}

/// Finds an argument with a secret instead of a path or URL, which a later error would print.
fn misplaced_secret(command: &clap::Command, matches: &ArgMatches) -> Option<String> {
    let is_name = |arg: &&Arg| matches!(arg.get_value_hint(), ValueHint::AnyPath | ValueHint::Url);
    let holds_secret = |arg: &&Arg| {
        let values = matches.try_get_raw(arg.get_id().as_str()).ok().flatten();
        values.into_iter().flatten().any(|value| is_secret(&value.to_string_lossy()))
    };
    let found = command.get_arguments().filter(is_name).find(holds_secret);
    let name = |arg: &Arg| match arg.get_env() {
        Some(variable) => format!("{arg} or {}", variable.display()),
        None => arg.to_string(),
    };
    found.map(name).or_else(|| {
        let (name, matches) = matches.subcommand()?;
        misplaced_secret(command.find_subcommand(name)?, matches)
    })
}

async fn perform(cli: Cli) -> Result<(), Failure> {
    let common = &cli.common;
    match cli.command {
        Command::Client(it) => it.run(&common.clone().settle()?, &DirectReader).await,
        Command::Backup(it) => it.run(&common.clone().settle()?).await,
        Command::Restore(it) => restore(&it).map(drop).map_err(failure),
        Command::Verify(it) => it.run(common),
        Command::Completions(it) => it.run(),
        Command::Man(it) => it.run(),
    }
}

/// Converts the error of a command that the daemon has too.
fn failure(fatal: Fatal) -> Failure {
    Failure::other(fatal.message)
}

/// Arguments of `backup`.
#[derive(Args, Debug)]
pub(super) struct Backup {
    /// The backup file; - for standard output. An older backup of this cluster is replaced after the
    /// new one is verified. Other files are never overwritten.
    file: PathBuf,
    /// Save the node's own state, which needs no quorum but may lack the latest writes.
    #[arg(long)]
    stale: bool,
}

impl Backup {
    /// Downloads the backup to a temporary file, then verifies, syncs and renames it.
    async fn run(&self, common: &Common) -> Result<(), Failure> {
        let name = self.file.to_str().unwrap_or_default();
        let intended = match name {
            "now" | "verify" | "enable" | "disable" => Some(format!("backups {name}")),
            "list" | "ls" | "show" | "status" | "info" => Some("backups".to_owned()),
            _ => None,
        };
        if let Some(command) = intended {
            return Err(Failure::usage(format!(
                "this command takes a file name; for continuous backups, run `{} {command}`, or \
                 write ./{name} to save a file with that name",
                ctl::program()
            )));
        }
        ctl::check_same_cluster(common).await?;
        if self.file == Path::new("-") {
            let client = common.client()?;
            fetch(common, &client, self.consistency(), &mut io::stdout().lock(), |_| false).await?;
            return Ok(());
        }
        let older = self.older()?;
        let of_other = older.as_ref().map(|older| older.cluster);
        let mut signals = Signals::new()?;
        let done = tokio::select! {
            done = self.write(common, older) => done?,
            // Dropping the future deletes the incomplete file.
            _ = signals.next() => return Err(Failure::other("interrupted, nothing was kept")),
        };
        let mut summary = summary(&self.file, &done);
        if let Some(other) = of_other.filter(|other| *other != done.cluster) {
            let (file, cluster) = (self.file.display(), done.cluster);
            summary["replaced_cluster_id"] = other.to_string().into();
            show::aside(&format!(
                "{file} was a backup of cluster {other}, from which cluster {cluster} was restored"
            ));
        }
        show::either(common.output, &summary, || {
            let file = self.file.display();
            format!("{file}: revision {}, {}", done.revision, show::size(done.bytes))
        })
    }

    fn consistency(&self) -> client::Consistency {
        if self.stale { client::Consistency::Stale } else { client::Consistency::Linearizable }
    }

    /// The existing backup at this path, if any.
    fn older(&self) -> Result<Option<Description>, Failure> {
        let file = match File::open(&self.file) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            file => file.map_err(|error| self.wrong(&error))?,
        };
        // Reading a pipe or a device could take for ever.
        let is_file = file.metadata().is_ok_and(|meta| meta.is_file());
        let older = is_file.then(|| BackupReader::open(file).ok()).flatten();
        older.map(|backup| Some(backup.description().clone())).ok_or_else(|| {
            let file = self.file.display();
            Failure::usage(format!(
                "{file} already exists and is not a backup; choose another name"
            ))
        })
    }

    fn wrong(&self, error: &io::Error) -> Failure {
        Failure::other(format!("{}: {error}", self.file.display()))
    }

    async fn write(
        &self,
        common: &Common,
        older: Option<Description>,
    ) -> Result<Verified, Failure> {
        let wrong = |error: io::Error| self.wrong(&error);
        // A link keeps its name, and the file that it leads to is replaced.
        let to = match older {
            Some(_) => self.file.canonicalize().map_err(wrong)?,
            None => self.file.clone(),
        };
        let (draft, mut file) = Draft::create(&to).map_err(wrong)?;
        let empty = |file: &mut File| file.set_len(0).and_then(|()| file.rewind()).is_ok();
        let client = common.client()?;
        let revision = fetch(common, &client, self.consistency(), &mut file, empty).await?;
        file.sync_all().map_err(wrong)?;
        let part = draft.path().to_owned();
        let done = apart(move || verify_transfer(&part)).await?.map_err(failure)?;
        if done.revision != revision {
            return Err(Failure::other("the backup's revision does not match its header"));
        }
        match older {
            // A cluster that lost everything must not overwrite its last backup.
            Some(older) if older.revision > revision => {
                return Err(Failure::other(format!(
                    "{} has revision {}, and the cluster is only at {revision}; nothing was \
                     replaced. If this is the right cluster, name another file",
                    self.file.display(),
                    older.revision
                )));
            }
            Some(older) if older.cluster != done.cluster && !was_restored_from(&client, &older) => {
                return Err(Failure::other(format!(
                    "{} is a backup of another cluster, {}; nothing was replaced. Name another \
                     file, or delete this one",
                    self.file.display(),
                    older.cluster
                )));
            }
            Some(_) => draft.replace(),
            None => draft.publish(),
        }
        .map_err(wrong)?;
        Ok(done)
    }
}

/// Whether the cluster that has responded last is a successor of the backup's cluster.
fn was_restored_from(client: &client::Client, backup: &Description) -> bool {
    match (client.cluster_id(), backup.cluster.to_string().parse()) {
        (Some(cluster), Ok(earlier)) => cluster.continues(&earlier),
        _ => false,
    }
}

/// How often a backup is requested if its transfer breaks off.
const TRANSFERS: usize = 3;

/// Writes the backup to `out` and returns its revision. If the transfer breaks off and `empty` can
/// discard what was written, it starts again, perhaps on another node.
async fn fetch<W: Write>(
    common: &Common,
    client: &client::Client,
    consistency: client::Consistency,
    out: &mut W,
    empty: fn(&mut W) -> bool,
) -> Result<u64, Failure> {
    let template = "{spinner} {msg} {bytes} {binary_bytes_per_sec}";
    let unwritten = |error: io::Error| Failure::other(format!("writing it: {error}"));
    let mut transfers = 0;
    let mut backup = client.backup_with(consistency).await.map_err(Failure::of_read)?;
    let progress = show::progress(None, template, "backup".into());
    loop {
        match backup.next().await {
            Ok(Some(bytes)) => {
                out.write_all(&bytes).map_err(unwritten)?;
                progress.inc(bytes.len() as u64);
            }
            Ok(None) => break,
            Err(broken) => {
                transfers += 1;
                // A node cannot report why it aborts a body. Its next response has the cause.
                backup = match client.backup_with(consistency).await {
                    Err(why @ client::Error::Refused(_)) => return Err(Failure::of_read(why)),
                    Ok(again) if transfers < TRANSFERS && empty(out) => again,
                    Ok(_) | Err(_) => return Err(Failure::of_read(broken)),
                };
                progress.reset();
                show::aside(&format!("the transfer was interrupted; retrying: {broken}"));
            }
        }
    }
    out.flush().map_err(unwritten)?;
    progress.finish_and_clear();
    if consistency == client::Consistency::Stale && common.is_substitute(&backup.endpoint) {
        show::aside(&format!(
            "warning: the context's node did not serve the backup, so it has the state of {}",
            backup.endpoint
        ));
    }
    Ok(backup.revision)
}

fn summary(file: &Path, done: &Verified) -> serde_json::Value {
    json!({
        "file": file, "bytes": done.bytes, "revision": done.revision,
        "cluster_id": done.cluster.to_string(), "digest": format!("{:032x}", done.digest),
    })
}

/// Arguments of `verify`.
#[derive(Args, Debug)]
pub(super) struct Verify {
    /// The backup.
    file: PathBuf,
}

impl Verify {
    /// Verifies the backup and prints its description.
    fn run(&self, common: &Common) -> Result<(), Failure> {
        let done = verify(&self.file).map_err(failure)?;
        show::either(common.output, &summary(&self.file, &done), || {
            let (cluster, size) = (done.cluster, show::size(done.bytes));
            format!("intact: revision {} of cluster {cluster}, {size}", done.revision)
        })
    }
}

/// All commands of this program.
fn all_commands() -> clap::Command {
    manual::prepare(if ctl::program() == "mmapd" { super::all_commands() } else { parser() })
}

/// Arguments of `completions`.
#[derive(Args, Debug)]
pub(super) struct Completions {
    /// The shell to generate completions for.
    shell: Shell,
}

impl Completions {
    fn run(&self) -> Result<(), Failure> {
        let mut text = Vec::new();
        clap_complete::generate(self.shell, &mut all_commands(), ctl::program(), &mut text);
        show::bytes(&text)
    }
}

/// Arguments of `man`.
#[derive(Args, Debug)]
pub(super) struct Man {
    /// Write a page for each command into this directory, instead of one on standard output.
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
}

impl Man {
    fn run(&self) -> Result<(), Failure> {
        if let Some(dir) = &self.dir {
            return manual::write_all(all_commands(), dir)
                .map_err(|error| Failure::other(format!("{}: {error}", dir.display())));
        }
        let page = manual::render(&clap_mangen::Man::new(all_commands()));
        show::bytes(page.map_err(|error| Failure::other(error.to_string()))?.as_bytes())
    }
}

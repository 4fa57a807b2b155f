//! The command line of `mmapd`: the options of a node, the commands for its files, and those of a client.
//!
//! The doc comments of `Args` are the help text. `settings` checks the values, like those from files
//! and the environment, so an invalid value gives exit code 78 and not 2.

mod as_etcd;
mod help;
mod managed;
pub mod mmapctl;
mod offline;
mod output;
mod token;

use std::ffi::OsString;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{CommandFactory, FromArgMatches, Parser};

use help::Length;
use offline::restore::{RestoreArgs, restore};
use offline::{backup, check, dump, export, import};
use output::{print, print_warnings};

use crate::exit::{Exit, Fatal};
use crate::server::managed::{integrity, successor};
use crate::server::{memory, pid_one, preflight, serve};
use credentials::auth::is_secret;
use settings::{Flag, FlagKind, Loaded, Sources, environment, load};
use telemetry::logs::{finish, stderr};
use telemetry::metrics::{COMMIT, VERSION};

/// A distributed, strongly consistent key-value store served over plain HTTP.
///
/// Without options, it starts one node on port 3001 with its data in ./data.
#[derive(Debug, Parser)]
#[command(name = "mmapd", disable_version_flag = true, args_conflicts_with_subcommands = true)]
struct Args {
    /// A file with settings, as in config.toml; repeat it for more files, and the last one wins
    #[arg(long, value_name = "FILE")]
    config: Vec<PathBuf>,
    /// Id of this node, from 1 on
    #[arg(long, value_name = "N")]
    id: Option<String>,
    /// Address and port to bind
    #[arg(long, value_name = "ADDR:PORT", conflicts_with = "port")]
    listen: Option<String>,
    /// Port to bind, at the address from the settings
    #[arg(long, value_name = "PORT")]
    port: Option<String>,
    /// The database file
    #[arg(long, value_name = "PATH")]
    db: Option<String>,
    /// The directory of the log
    #[arg(long, value_name = "PATH")]
    log: Option<String>,
    /// An initial member of the cluster; repeat it for each member, including this node
    #[arg(long, value_name = "ID=URL")]
    peer: Vec<String>,
    /// A member of the cluster to join; repeat it for more members
    #[arg(long, value_name = "URL")]
    join: Vec<String>,
    /// URL at which other nodes and clients reach this node
    #[arg(long, value_name = "URL")]
    advertise: Option<String>,
    /// The log level: error, warn, info, debug or trace
    #[arg(long, value_name = "LEVEL")]
    log_level: Option<String>,
    /// Check the settings and exit
    #[arg(long)]
    check_config: bool,
    /// Print the settings in effect, and where each came from, and exit
    #[arg(long)]
    print_config: bool,
    /// Print the version and exit
    #[arg(long, short = 'V')]
    version: bool,
    /// Print help with the client commands too
    #[arg(long, action = clap::ArgAction::Help)]
    help_all: Option<bool>,
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Create a cluster with TLS and an administrator, and start its first node
    Init(managed::InitArgs),
    /// Join a cluster with a join token, and start the node
    Join(managed::JoinArgs),
    /// Change the address of a node that `init` or `join` has set up
    Move(managed::MoveArgs),
    /// Recover a cluster that has lost most or all of its machines, and start its first node
    Recover(managed::RecoverArgs),
    /// Run a node with etcd's flags, variables or config file
    Etcd(as_etcd::EtcdArgs),
    /// Print the OpenAPI description of the HTTP interface
    Openapi,
    /// Verify the files of a node that is not running, without changing them
    Check(check::CheckArgs),
    /// Print everything in the files of a node that is not running, as JSON lines
    Dump(dump::DumpArgs),
    /// Print all keys of a node that is not running, as a JSON map
    Export(export::ExportArgs),
    /// Create the files of a new node from exported keys
    Import(import::ImportArgs),
    /// Create a backup from the files of a stopped node
    Backup(backup::BackupArgs),
    /// Create the files of a new cluster's node from a backup
    Restore(RestoreArgs),
    /// Generate a peer secret or an entry for the tokens file; `mmapctl token` manages replicated tokens
    Token(token::TokenArgs),
}

/// All commands of `mmapd` with their options.
#[must_use]
pub fn all_commands() -> clap::Command {
    let mut command = Args::command();
    for client in mmapctl::client_commands() {
        // `restore` is there already.
        if command.find_subcommand(client.get_name()).is_none() {
            command = command.subcommand(client);
        }
    }
    command
}

/// The parser for a node, and for the commands that `mmapctl` lacks.
fn parser() -> clap::Command {
    // Keeps `[COMMAND]` out of the usage line.
    Args::command().mut_subcommands(|command| command.hide(true))
}

fn parser_with_help(length: Length) -> clap::Command {
    help::with_pages(parser(), all_commands(), length)
}

fn print_etcd_help() {
    let parser = parser_with_help(Length::Short);
    if let Err(help) = parser.try_get_matches_from(["mmapd", "help", "etcd"]) {
        // A closed pipe is ignored.
        let _ = help.print();
    }
}

/// Executes the command line. Returns when the process should end.
// Not generic, like `mmapctl::run`: each program would compile everything below it once more.
pub fn run(args: Vec<OsString>) -> ExitCode {
    ctl::set_program("mmapd");
    let args = as_etcd::by_program_name(args);
    let is_own = |arg: &OsString| Args::command().find_subcommand(arg).is_some();
    let name = args.iter().skip(1).find(|arg| *arg != "help");
    let has_own_command = name.is_some_and(is_own);
    // Whoever types `mmapd run --config FILE` means to start a node, and gets a tip.
    let is_for_run = |arg: &OsString| {
        ["--prefix", "--help", "-h"].iter().any(|it| arg.to_string_lossy().starts_with(it))
    };
    let means_server = args.get(1).is_some_and(|it| it == "run") && !args.iter().any(is_for_run);
    if !has_own_command && !means_server && mmapctl::is_client_command(&args) {
        return mmapctl::run("mmapd", args);
    }
    let mut args: Vec<OsString> = args.into_iter().map(two_dashes).collect();
    let exempt = managed::hoist_join_token(&mut args);
    if let Some(why) = args.iter().skip(exempt).find_map(|arg| why_hidden(&arg.to_string_lossy())) {
        let _ = stderr().write_all(format!("mmapd: {why}\n").as_bytes());
        finish();
        return Exit::Usage.into();
    }
    let parsed = parser().try_get_matches_from(&args);
    let with_help = || parser_with_help(Length::full_with(&["--help-all"], &args));
    let parsed = parsed.map_err(|error| help::complete(error, with_help, &args));
    let args = match parsed.and_then(|matches| Args::from_arg_matches(&matches)) {
        Ok(args) => args,
        Err(error) => {
            let error = help::tips::with_tip(error, &args, parser, mmapctl::parser);
            // Help is not a failure, and goes to standard output. A closed pipe is ignored.
            let _ = error.print();
            return if error.use_stderr() { Exit::Usage } else { Exit::Normal }.into();
        }
    };
    let exit = dispatch(&args).unwrap_or_else(|fatal| {
        // Goes through the log queue, so that it follows the pending lines. This writer never
        // fails.
        let _ = stderr().write_all(format!("mmapd: {}\n", fatal.message).as_bytes());
        fatal.exit
    });
    finish();
    exit.into()
}

/// Why an argument must be rejected without printing it, or `None` if it is safe to print.
fn why_hidden(arg: &str) -> Option<&'static str> {
    if is_secret(&arg.replace(['\n', '\r'], " ")) {
        return Some(
            "an argument looks like a key or token; store it in a file and pass that path",
        );
    }
    // Multi-line text may be a secret, unless a file has that name. Version 0.1.0 created such
    // files.
    let value = arg.strip_prefix("--").and_then(|flag| flag.split_once('='));
    let value = value.map_or(arg, |(_, value)| value);
    (is_secret(arg) && !Path::new(value).exists())
        .then_some("an argument has a control character, such as a line break; remove it")
}

fn dispatch(args: &Args) -> Result<Exit, Fatal> {
    if pid_one::is_this_process() {
        pid_one::watch()
            .map_err(|error| Fatal::failure(format!("cannot install signal handlers: {error}")))?;
    }
    match &args.command {
        Some(Command::Init(args)) => start(managed::init(args)?),
        Some(Command::Join(args)) => start(managed::join(args)?),
        Some(Command::Move(args)) => managed::relocate(args).map(|()| Exit::Normal),
        Some(Command::Recover(args)) => start(managed::recover(args)?),
        Some(Command::Etcd(args)) => as_etcd::run(args, print_etcd_help).map(|()| Exit::Normal),
        Some(Command::Openapi) => openapi().map(|()| Exit::Normal),
        Some(Command::Check(args)) => check::check(args),
        Some(Command::Dump(args)) => dump::dump(args),
        Some(Command::Export(args)) => export::export(args),
        Some(Command::Import(args)) => import::import(args),
        Some(Command::Backup(args)) => backup::backup(args),
        Some(Command::Restore(args)) => restore(args),
        Some(Command::Token(args)) => token::token(args).map(|()| Exit::Normal),
        None => daemon(args).map(|()| Exit::Normal),
    }
}

/// Runs the node that a command has set up, unless it is started in another way.
fn start(sources: Option<Sources>) -> Result<Exit, Fatal> {
    if let Some(sources) = sources {
        run_node(&sources)?;
    }
    Ok(Exit::Normal)
}

fn run_node(sources: &Sources) -> Result<(), Fatal> {
    let loaded = integrity::load_repaired(sources)?;
    successor::refuse_succeeded(&loaded.config)?;
    serve::serve(loaded, sources)
}

fn openapi() -> Result<(), Fatal> {
    match rest::openapi().to_pretty_json() {
        Ok(text) => print(&format!("{text}\n")),
        Err(error) => {
            Err(Fatal::failure(format!("cannot serialize the OpenAPI document: {error}")))
        }
    }
}

fn daemon(args: &Args) -> Result<(), Fatal> {
    if args.version {
        return print(&format!("mmapd {VERSION} (commit {COMMIT})\n"));
    }
    let sources = args.sources();
    if !args.print_config && !args.check_config {
        return run_node(&sources);
    }
    let loaded = load(&sources)?;
    print_warnings(&loaded.warnings);
    if args.print_config {
        return print(&loaded.print());
    }
    loaded.check_safe()?;
    print_warnings(&preflight::check_without_starting(&loaded.config)?);
    let (_, memory_warnings) = memory::limit(&loaded);
    print_warnings(&memory_warnings);
    print(&summary(&loaded))
}

impl Args {
    fn sources(&self) -> Sources {
        let mut flags = Vec::new();
        for (name, key, value) in [
            ("--id", "node.id", &self.id),
            ("--listen", "node.listen", &self.listen),
            ("--advertise", "node.advertise", &self.advertise),
            ("--db", "storage.db", &self.db),
            ("--log", "storage.log", &self.log),
            ("--log-level", "log.level", &self.log_level),
        ] {
            flags.extend(value.as_ref().map(|text| Flag::key(name, key, text)));
        }
        let port = self.port.clone().map(FlagKind::Port);
        flags.extend(port.map(|kind| Flag { name: "--port", kind }));
        if !self.join.is_empty() {
            flags.push(Flag::key("--join", "cluster.join", self.join.join(",")));
        }
        if !self.peer.is_empty() {
            flags.push(Flag { name: "--peer", kind: FlagKind::Peers(self.peer.clone()) });
        }
        Sources { files: self.config.clone(), env: environment(), flags }
    }
}

/// Accepts the old spelling with one dash: `-port 3001 -db a -log b -config c`.
fn two_dashes(arg: OsString) -> OsString {
    let old = arg.to_str().and_then(|arg| arg.strip_prefix('-')).filter(|arg| {
        let name = arg.split_once('=').map_or(*arg, |(name, _)| name);
        ["port", "db", "log", "config"].contains(&name)
    });
    match old {
        Some(rest) => format!("--{rest}").into(),
        None => arg,
    }
}

fn summary(loaded: &Loaded) -> String {
    let config = &loaded.config;
    let members = config.members().len();
    format!(
        "the configuration is valid: node {} of {members}, listening on {}, advertised as \
         {}\n",
        config.node.id, config.node.listen, config.node.advertise
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_definition_is_consistent() {
        parser().debug_assert();
        all_commands().debug_assert();
    }

    #[test]
    fn commands_of_a_client_are_told_from_those_of_a_node() {
        for (line, is_client) in [
            ("mmapd", false),
            ("mmapd put a b", true),
            ("mmapd --endpoint http://a:1 -o json get a", true),
            ("mmapd --endpoints=a:1 set a b", true),
            ("mmapd help put", true),
            ("mmapd help check", false),
            ("mmapd --port 3001", false),
            ("mmapd --log put", false),
            ("mmapd --config ls", false),
            ("mmapd nonsense", false),
        ] {
            let args: Vec<OsString> = line.split(' ').map(OsString::from).collect();
            assert_eq!(mmapctl::is_client_command(&args), is_client, "{line}");
        }
    }

    #[test]
    fn one_dash_is_enough_for_the_old_spellings_only() {
        for (given, want) in [
            ("-port", "--port"),
            ("-db=a", "--db=a"),
            ("-log", "--log"),
            ("-config", "--config"),
            ("--port", "--port"),
            ("-V", "-V"),
            ("-logs", "-logs"),
            ("-", "-"),
            ("port", "port"),
        ] {
            assert_eq!(two_dashes(given.into()), OsString::from(want));
        }
    }

    #[test]
    fn flags_become_settings_with_their_names() {
        let args = ["mmapd", "-port", "4000", "--peer", "1=http://a:1", "--peer=2=http://b:1"];
        let args = Args::try_parse_from(args.map(|arg| two_dashes(arg.into()))).unwrap();
        let mut sources = args.sources();
        sources.env.clear();
        let loaded = load(&sources).unwrap();
        assert_eq!(loaded.config.node.listen.port(), 4000);
        assert_eq!(loaded.config.members().len(), 2);
        assert_eq!(loaded.origin("node.listen"), "--port");
        assert_eq!(loaded.origin("cluster.peers"), "--peer");
    }
}

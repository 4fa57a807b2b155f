//! `mmapd etcd`, and the binary under the name `etcd`: runs a node from etcd's configuration.

use std::ffi::OsString;
use std::path::Path;

use super::offline::etcdutl::RestoredDir;
use super::output::{print, print_warnings};
use crate::exit::{Exit, Fatal};
use crate::server::serve;
use replica::node::offline::stored_id;
use replica::peers::find_member_id;
use settings::etcd::Options;
use settings::{Flag, Loaded, environment, load};
use telemetry::metrics::VERSION;

#[derive(Debug, clap::Args)]
#[command(disable_help_flag = true, override_usage = "mmapd etcd [FLAGS]")]
pub(super) struct EtcdArgs {
    /// etcd's flags; --help lists them
    #[arg(allow_hyphen_values = true, trailing_var_arg = true)]
    flags: Vec<String>,
}

/// Inserts the subcommand if the binary was started under the name `etcd`.
pub(super) fn by_program_name(mut args: Vec<OsString>) -> Vec<OsString> {
    if args.first().is_some_and(|program| Path::new(program).ends_with("etcd")) {
        args.insert(1, "etcd".into());
    }
    args
}

/// `print_help` prints this command's help, which the parser leaves to etcd's flags.
pub(super) fn run(args: &EtcdArgs, print_help: fn()) -> Result<(), Fatal> {
    let flags = Options::parse(&args.flags)
        .map_err(|error| Fatal { exit: Exit::Usage, message: error.to_string() })?;
    if flags.is_on("--help") || flags.is_on("--h") {
        print_help();
        return Ok(());
    }
    if flags.is_on("--version") {
        let reported = std::env::var("MMAPD_ETCD__VERSION")
            .unwrap_or_else(|_| settings::Etcd::default().version);
        return print(&format!("etcd Version: {reported}\nmmapd Version: {VERSION}\n"));
    }
    let (only_prints, env) = (flags.is_on("--print-config"), environment());
    let mut options = flags.complete(&env)?;
    if let Some(problem) = options.missing_feature() {
        if only_prints {
            return Err(problem.into());
        }
        options.warnings.push(problem.to_string());
    }
    let dir = options.data_dir();
    let restored = RestoredDir::find(&dir)?;
    let stored_id = match &restored {
        Some(RestoredDir { cluster, .. }) => {
            options.use_restored_members(&cluster.own_name, &cluster.members)?;
            None
        }
        None => stored_id(dir.db.as_ref(), dir.log.as_ref())?,
    };
    let mut sources = options.translate(stored_id, &env)?;
    let mut loaded = load(&sources)?;
    if stored_id.is_none() && !loaded.config.cluster.join.is_empty() {
        sources.flags.push(Flag::key(
            "etcdctl member add",
            "node.id",
            assigned_id(&loaded)?.to_string(),
        ));
        loaded = load(&sources)?;
    }
    loaded.config.etcd.peer_urls = options.peer_urls();
    loaded.config.etcd.data_dir = Some(dir.dir);
    loaded.config.etcd.implied_ipv6 = options.implied_ipv6;
    loaded.warnings.extend(options.warnings);
    if only_prints {
        loaded.warnings.extend(loaded.config.etcd.implied_ipv6.iter().map(|address| {
            format!("0.0.0.0 also opens IPv6, as in etcd; remove {address} if you do not want that")
        }));
        print_warnings(&loaded.warnings);
        return print(&loaded.print());
    }
    if let Some(restored) = restored {
        restored.import(&loaded.config)?;
    }
    serve::serve(loaded, &sources)
}

/// The id that the cluster gave this node's peer URL.
fn assigned_id(Loaded { config, credentials, .. }: &Loaded) -> Result<u64, Fatal> {
    serve::start_threads("join", 1)?
        .block_on(find_member_id(&config.cluster.join_urls(), &config.node.advertise, credentials))
        .map_err(|error| Fatal::failure(format!("cannot join the cluster: {error}")))
}

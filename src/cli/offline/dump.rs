//! `mmapd dump`: prints everything in the files, with one JSON object on each line.

use std::io::{self, Write};

use super::node_files::{Paths, WithoutLog, stdout, written};
use crate::exit::{Exit, Fatal};
use replica::node::node_ids;
use replica::node::offline::Wanted;

/// First a line of type "hard_state", then "entry" for each entry of the log, then "state"
/// and "key" for each key, as `mmapd export` has them; "damaged" for what cannot be read; at the
/// end a line of type "end" that counts the others. Give the --config of a node that has peers.
#[derive(Debug, clap::Args)]
pub(crate) struct DumpArgs {
    #[command(flatten)]
    paths: Paths,
    /// Print only the log
    #[arg(long, conflicts_with = "db_only")]
    log_only: bool,
    /// Print only the database
    #[arg(long)]
    db_only: bool,
    /// Leave out the values
    #[arg(long)]
    keys_only: bool,
    /// Print only keys with this prefix from the database
    #[arg(long, value_name = "TEXT", default_value = "")]
    prefix: String,
}

pub(crate) fn dump(args: &DumpArgs) -> Result<Exit, Fatal> {
    let (config, files) = args.paths.open(WithoutLog::Warn)?;
    let wanted = Wanted {
        log: !args.db_only,
        db: !args.log_only,
        prefix: args.prefix.clone().into_bytes(),
        members: node_ids(&config.members()),
        map_max: config.storage.map_max,
    };
    let mut out = stdout();
    let mut result: io::Result<()> = Ok(());
    let intact = files.dump(&wanted, &mut |line| {
        let written = line.write_json(!args.keys_only, &mut out);
        result = written.and_then(|()| out.write_all(b"\n"));
        result.is_ok()
    })?;
    let enough = result.is_err();
    written(result.and_then(|()| out.flush()))?;
    Ok(if intact || enough { Exit::Normal } else { Exit::Corrupt })
}

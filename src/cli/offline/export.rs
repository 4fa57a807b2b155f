//! `mmapd export`: prints all keys as one JSON map.

use std::io::{self, BufWriter, Write};
use std::path::PathBuf;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::node_files::{Paths, WithoutLog, bar, stdout, written};
use crate::exit::{Exit, Fatal};
use files::Output;
use replica::node::node_ids;
use replica::node::offline::Newest;
use settings::show_duration;

/// Prints {"key":"value",...} in key order, from the last checkpoint and the log after it. A single
/// node uses its whole log, and a cluster member only the entries known to be committed, so pass
/// the node's --config. A key with a TTL is written as {"key":{"value":"...","ttl":"30s"}}.
#[derive(Debug, clap::Args)]
pub(crate) struct ExportArgs {
    #[command(flatten)]
    paths: Paths,
    /// The file to write, with mode 0600; it appears when the export is complete
    #[arg(short, long, value_name = "FILE")]
    output: Option<PathBuf>,
    /// How to write values that are not UTF-8: {"key":{"base64":"..."}}
    #[arg(long, value_name = "NAME", value_enum)]
    encoding: Option<Encoding>,
    /// Leave out keys and values that JSON cannot contain
    #[arg(long)]
    skip_binary: bool,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum Encoding {
    Base64,
}

pub(crate) fn export(args: &ExportArgs) -> Result<Exit, Fatal> {
    let (config, files) = args.paths.open(WithoutLog::Fail)?;
    let newest = files.newest(&node_ids(&config.members()), config.storage.map_max)?;
    let Some(path) = &args.output else {
        let mut out = stdout();
        let outcome = write_map(args, &newest, &mut out);
        return finish(&newest, outcome, |result| written(result.and_then(|()| out.flush())));
    };
    let failed = |error: io::Error| Fatal::failure(format!("{}: {error}", path.display()));
    let mut out = BufWriter::new(Output::create(path).map_err(failed)?);
    let outcome = write_map(args, &newest, &mut out);
    finish(&newest, outcome, |result| result.and_then(|()| publish(out)).map_err(failed))
}

fn publish(out: BufWriter<Output>) -> io::Result<()> {
    out.into_inner().map_err(io::IntoInnerError::into_error)?.finish()
}

/// Why a map could not be written.
enum Stop {
    Output(io::Error),
    Fatal(Fatal),
}

fn finish(
    newest: &Newest,
    outcome: Result<Written, Stop>,
    end: impl FnOnce(io::Result<()>) -> Result<(), Fatal>,
) -> Result<Exit, Fatal> {
    let Written { keys, skipped } = match outcome {
        Ok(written) => {
            end(Ok(()))?;
            written
        }
        Err(Stop::Output(error)) => {
            end(Err(error))?;
            return Ok(Exit::Normal);
        }
        Err(Stop::Fatal(fatal)) => return Err(fatal),
    };
    let mut err = io::stderr();
    if skipped > 0 {
        let _ = writeln!(
            err,
            "mmapd: left out {} with data that is not UTF-8",
            api::show_keys(skipped)
        );
    }
    if newest.certain < newest.last {
        let _ = writeln!(
            err,
            "mmapd: entries {} to {} are omitted: they are not known to be committed",
            newest.certain.next(),
            newest.last
        );
    }
    let keys = api::show_keys(keys);
    let _ = writeln!(err, "mmapd: exported {keys} at revision {}", newest.view.revision());
    Ok(Exit::Normal)
}

/// How many keys are in the map, and how many were left out.
#[derive(Default)]
struct Written {
    keys: u64,
    skipped: u64,
}

/// Writes the map.
fn write_map(args: &ExportArgs, newest: &Newest, out: &mut dyn Write) -> Result<Written, Stop> {
    if !args.skip_binary {
        // Checked before the first byte is written, because half a map is worse than none.
        let mut stop = None;
        let looked = newest.scan(|item| {
            let key = std::str::from_utf8(item.key).is_ok();
            let value = args.encoding.is_some() || std::str::from_utf8(item.record.value).is_ok();
            if !key || !value {
                stop = Some(Stop::Fatal(binary(item.key, key)));
            }
            stop.is_none()
        });
        looked.map_err(|error| Stop::Fatal(error.into()))?;
        stop.map_or(Ok(()), Err)?;
    }
    let progress = bar(newest.view.keys(), "exporting");
    let mut done = Written::default();
    let mut failed = None;
    let mut result = out.write_all(b"{").map_err(Stop::Output);
    let scanned = newest.scan(|item| {
        progress.inc(1);
        let value = item.record.value;
        let (key, text) = (std::str::from_utf8(item.key), std::str::from_utf8(value));
        let value = match (&args.encoding, text) {
            (_, Ok(text)) => Some(("value", serde_json::json!(text))),
            (Some(Encoding::Base64), Err(_)) => Some(("base64", STANDARD.encode(value).into())),
            (None, Err(_)) => None,
        };
        let (Ok(key), Some((name, value))) = (key, value) else {
            done.skipped += 1;
            return true;
        };
        let value = match newest.time_left(&item.record) {
            Ok(None) if name == "value" => value,
            Ok(None) => serde_json::json!({name: value}),
            Ok(Some(ms)) => {
                serde_json::json!({name: value, "ttl": show_duration(Duration::from_millis(ms))})
            }
            Err(error) => {
                failed = Some(error);
                return false;
            }
        };
        let comma = if done.keys == 0 { "\n" } else { ",\n" };
        done.keys += 1;
        let line = format!("{comma}{}:{value}", serde_json::json!(key));
        result = out.write_all(line.as_bytes()).map_err(Stop::Output);
        result.is_ok()
    });
    progress.finish_and_clear();
    result?;
    scanned.and(failed.map_or(Ok(()), Err)).map_err(|error| Stop::Fatal(error.into()))?;
    let end: &[u8] = if done.keys == 0 { b"}\n" } else { b"\n}\n" };
    out.write_all(end).map_err(Stop::Output)?;
    Ok(done)
}

fn binary(key: &[u8], key_is_text: bool) -> Fatal {
    let name = key.escape_ascii();
    let message = if key_is_text {
        format!(
            "the value of key \"{name}\" is not UTF-8, which a JSON map cannot hold; use \
             --encoding base64, or --skip-binary to leave such keys out"
        )
    } else {
        format!(
            "key \"{name}\" is not UTF-8, which a JSON map cannot hold; use --skip-binary to \
             leave such keys out, or `mmapd dump`, which has them"
        )
    };
    Fatal { exit: Exit::Corrupt, message }
}

//! `mmapctl load`: writes the keys of a file into a running cluster.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use bytes::Bytes;
use clap::Args;
use indicatif::ProgressBar;
use serde::Serialize;
use tokio::runtime::Handle;
use tokio::task::block_in_place;

use super::key_file::{self, KeyFile, Options};
use super::{Common, Failure, Output, advice, folder, plan, show};
use api::exported::{Exported, Shape};
use client::{Client, Done, Entry, Error, If, Op, OpResult, Outcome};
use formats::Format;

/// Maximum keys in a batch.
const BATCH: usize = 128;
/// Maximum value bytes in a batch.
const BATCH_BYTES: usize = 1 << 20;
/// How many keys with conflicting values are listed by name.
const NAMED: u64 = 10;
/// The delay before retrying a batch on an overloaded node.
const PAUSE: Duration = Duration::from_millis(100);

/// The supported formats, for `--help`.
const HELP: &str = "\
Each setting of a JSON, YAML, TOML, .env, Java properties or CSV file becomes a key. Nested names
are joined with /, values stay as they are written, and a list is one JSON value. A CSV file has the
columns key and value. Formats other than JSON need their extension or --format. Such a file may
have 16 MiB and 32 levels, and its keys and values 64 MiB. YAML's aliases may expand to 16 MiB.

Without --format, exports are recognized first, and may have any size: JSON records with `key` and
`value`, one after the other or in an array, or the output of

  etcdctl get --prefix '' -w json
  consul kv export
  mmapctl ls --values -o json
  mmapd export, mmapd dump

The whole file is checked before the first key is written. To continue after a failure, run the same
command again: it writes what is missing.";

/// Write the keys of a file into a running cluster.
#[derive(Args, Debug)]
#[command(after_help = HELP)]
pub struct Load {
    /// The file; - for standard input.
    file: PathBuf,
    /// Put the keys in this folder, such as config/; a missing final slash is added.
    #[arg(long, value_parser = folder::prefix())]
    prefix: Option<Bytes>,
    /// Read the file as json (nested), yaml, toml, env, properties or csv.
    #[arg(long, value_parser = key_file::parse_format, conflicts_with_all = ["lines", "map"])]
    format: Option<Format>,
    /// Overwrite existing keys; by default they keep their values.
    #[arg(long)]
    overwrite: bool,
    /// Also load keys held by an etcd lease or a Consul session; they become permanent.
    #[arg(long)]
    leased: bool,
    /// Load the readable part of an incomplete export.
    #[arg(long)]
    incomplete: bool,
    /// Show what would be written, without writing.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    shape: ShapeArgs,
}

/// The options that choose how to read an ambiguous file.
#[derive(Args, Debug)]
pub struct ShapeArgs {
    /// Read a lone {"key":"a","value":"b"} as one key, named a.
    #[arg(long, conflicts_with = "map")]
    lines: bool,
    /// Read a lone {"key":"a","value":"b"} as two keys, named key and value.
    #[arg(long)]
    map: bool,
}

impl ShapeArgs {
    /// The reading that the user asked for.
    pub fn preferred(&self) -> Option<Shape> {
        self.lines.then_some(Shape::Lines).or(self.map.then_some(Shape::Map))
    }

    /// Tells the user which reading was guessed, and how to choose the other.
    pub fn explain(guessed: Shape) -> &'static str {
        match guessed {
            Shape::Lines => {
                "read the object as one key and its value; --map makes each field a key"
            }
            Shape::Map => "read each field of the object as a key; --lines reads it as one key",
        }
    }
}

impl Load {
    /// Loads the file and prints a summary.
    pub(super) async fn run(&self, common: &Common) -> Result<(), Failure> {
        let client = common.client()?;
        let file = block_in_place(|| self.open()).map_err(|it| it.more("nothing was written"))?;
        if let Some(guessed) = file.summary.guessed {
            show::aside(ShapeArgs::explain(guessed));
        }
        advice::name_cluster(common)?;

        let template = "{msg} {wide_bar} {percent}% {eta}";
        let lists_keys = self.dry_run && show::is_for_people(common.output);
        let bar = if lists_keys {
            ProgressBar::hidden()
        } else {
            show::progress(Some(file.summary.keys), template, "load".into())
        };
        let counts = Counts { flagged: file.summary.flagged, ..Counts::default() };
        let mut loader = Loader {
            options: self,
            client,
            timeout: common.timeout(),
            counts,
            lists_keys,
            revisions: None,
        };
        let runtime = Handle::current();
        let loaded = block_in_place(|| {
            let (mut batch, mut size) = (Vec::new(), 0);
            file.for_each(&bar, &mut |key| {
                if key.leased && !self.leased {
                    loader.counts.leased += 1;
                    return Ok(());
                }
                // A duplicate key starts a new batch, so that it is written after its first
                // occurrence.
                let is_full = batch.len() == BATCH || size + key.value.len() > BATCH_BYTES;
                if is_full || batch.iter().any(|it: &Pending| it.key.key == key.key) {
                    size = 0;
                    let batch = std::mem::take(&mut batch);
                    runtime.block_on(loader.write(batch))?;
                }
                size += key.value.len();
                batch.push(Pending { key, was_sent: false });
                Ok(())
            })?;
            runtime.block_on(loader.write(batch))
        });
        bar.finish_and_clear();
        let Loader { counts, revisions, .. } = loader;
        if let Err(failure) = loaded {
            show::aside(&format!("{}; the same command continues", counts.said(self.dry_run)));
            return Err(failure);
        }
        if counts.flagged > 0 {
            show::aside(&format!(
                "{} had Consul flags, which mmapd does not store",
                api::show_keys(counts.flagged)
            ));
        }
        show::either(common.output, &counts, || counts.said(self.dry_run))?;
        if let Some((first, last)) = revisions {
            advice::offer_undo(common.output, first, last)?;
        }
        if counts.differing > 0 {
            let why = "keys have different values in the cluster; --overwrite replaces them";
            return Err(Failure::precondition(why));
        }
        Ok(())
    }

    /// Validates the whole file first, so that an invalid or incomplete one changes nothing.
    fn open(&self) -> Result<KeyFile<'_>, Failure> {
        let prefix = self.prefix.as_deref().unwrap_or_default();
        let options = Options { format: self.format, shape: self.shape.preferred(), prefix };
        let file = KeyFile::open(&self.file, options)?;
        let why = match &file.summary.missing {
            _ if file.summary.keys == 0 => "the input contains no keys".into(),
            Some(why) if !self.incomplete => {
                format!("{why}. To load the remaining keys anyway, add --incomplete")
            }
            _ => return Ok(file),
        };
        Err(key_file::failure(&self.file, &why))
    }
}

/// The number of keys with each outcome.
#[derive(Debug, Default, Serialize)]
struct Counts {
    written: u64,
    /// Keys that already had the same value.
    unchanged: u64,
    /// Keys that keep a different existing value.
    differing: u64,
    /// Keys that were skipped because they belonged to a lease or session.
    leased: u64,
    /// Keys that had Consul flags.
    flagged: u64,
}

impl Counts {
    fn said(&self, is_dry: bool) -> String {
        let verb = if is_dry { "to write" } else { "written" };
        let mut said =
            format!("{} {verb}, {} unchanged", api::show_keys(self.written), self.unchanged);
        for (count, why) in [
            (self.differing, "kept another value"),
            (self.leased, "left out because of a lease or session"),
        ] {
            if count > 0 {
                said.push_str(&format!(", {count} {why}"));
            }
        }
        said
    }
}

/// A key whose write is not confirmed yet.
struct Pending {
    key: Exported,
    /// An earlier write of this key has an unknown outcome.
    was_sent: bool,
}

struct Loader<'a> {
    options: &'a Load,
    client: Client,
    /// How long to keep retrying without progress.
    timeout: Duration,
    counts: Counts,
    /// Whether to print each key that would be written.
    lists_keys: bool,
    /// The first and the last revision of the confirmed writes.
    revisions: Option<(u64, u64)>,
}

impl Loader<'_> {
    /// Writes distinct keys. Each write is conditional on the state that was just read, so retries
    /// are safe and concurrent updates are not lost.
    async fn write(&mut self, mut left: Vec<Pending>) -> Result<(), Failure> {
        let mut last_success = Instant::now();
        while !left.is_empty() {
            let found = self.read(&left).await.map_err(Failure::of_read)?;
            let (mut batch, mut sent) = (self.client.batch(), Vec::new());
            for (pending, found) in left.drain(..).zip(found) {
                let key = &pending.key;
                let when = match found {
                    None => If::Absent,
                    Some(entry) if entry.value == key.value => {
                        let was_sent = pending.was_sent;
                        let counts = &mut self.counts;
                        *(if was_sent { &mut counts.written } else { &mut counts.unchanged }) += 1;
                        continue;
                    }
                    Some(entry) if self.options.overwrite => If::Revision(entry.mod_revision),
                    Some(_) => {
                        self.differs(&key.key);
                        continue;
                    }
                };
                if self.lists_keys {
                    let action = if matches!(when, If::Absent) { "create" } else { "update" };
                    plan::print(Output::Table, action, &key.key, None)?;
                }
                let mut put = Op::put(&key.key, &key.value).content_type(&key.content_type);
                if let Some(ttl) = key.ttl {
                    put = put.ttl(ttl);
                }
                batch = batch.op_if(&put, when);
                sent.push(pending);
            }
            if self.options.dry_run {
                self.counts.written += sent.len() as u64;
                return Ok(());
            }
            if sent.is_empty() {
                return Ok(());
            }
            let (done, mut trouble) = match batch.send().await {
                Ok(result) => (result.done, result.broken),
                Err(error) => (Vec::new(), Some(error)),
            };
            let mut done = done.into_iter();
            let mut refused = None;
            for mut pending in sent {
                match done.next() {
                    Some(Done::Put { revision, .. } | Done::Deleted { revision, .. }) => {
                        self.revisions.get_or_insert((revision, revision)).1 = revision;
                        self.counts.written += 1;
                        last_success = Instant::now();
                        continue;
                    }
                    // Another client has just written the key.
                    Some(Done::Refused(problem)) if problem.code == "precondition-failed" => {}
                    Some(Done::Refused(problem)) => {
                        pending.was_sent |= problem.outcome == Outcome::Unknown;
                        let error = Error::Refused(problem);
                        if error.is_retryable() {
                            trouble = Some(error);
                        } else {
                            refused.get_or_insert((show::text(&pending.key.key), error));
                        }
                    }
                    None => pending.was_sent = true,
                }
                left.push(pending);
            }
            if let Some((key, error)) = refused {
                return Err(Failure::from(error).about(&format!("the key {key:?}")));
            }
            if let Some(error) = trouble {
                if !error.is_retryable() || last_success.elapsed() > self.timeout {
                    return Err(error.into());
                }
                let asked = error.problem().map_or(Duration::ZERO, |problem| problem.retry_after);
                tokio::time::sleep(asked.max(PAUSE)).await;
            }
        }
        Ok(())
    }

    /// Reads the current entries of these keys.
    async fn read(&self, keys: &[Pending]) -> Result<Vec<Option<Entry>>, Error> {
        let names = keys.iter().map(|pending| &pending.key.key);
        let request = names.clone().fold(self.client.txn(), |txn, key| txn.then(Op::get(key)));
        let mut found = Vec::with_capacity(keys.len());
        for (result, key) in request.commit().await?.results.into_iter().zip(names) {
            found.push(match result {
                // The value did not fit in the response.
                OpResult::Get { items, more: true } if items.is_empty() => {
                    self.client.get(key).await?
                }
                OpResult::Get { items, .. } => items.into_iter().next(),
                OpResult::Put(_) | OpResult::Delete { .. } | OpResult::Lease(_) => {
                    return Err(Error::Unexpected("the response to a read".into()));
                }
            });
        }
        Ok(found)
    }

    fn differs(&mut self, key: &[u8]) {
        self.counts.differing += 1;
        if self.counts.differing <= NAMED {
            show::aside(&format!("{:?} has another value", show::text(key)));
        } else if self.counts.differing == NAMED + 1 {
            show::aside("and more");
        }
    }
}

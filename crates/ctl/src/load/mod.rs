//! `mmapctl load`: writes the keys of a file into a running cluster.

mod loader;

use std::path::PathBuf;

use bytes::Bytes;
use clap::Args;
use indicatif::ProgressBar;
use serde::Serialize;
use tokio::task::block_in_place;

use super::key_file::{self, FormatArgs, KeyFile, Options, ShapeArgs};
use super::revisions::Revisions;
use super::{Common, Failure, advice, folder, show};
use loader::Loader;

/// The supported formats, for `--help`.
const HELP: &str = "\
This command reads exports, and the same configuration files as `mmapctl import`.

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
#[command(mut_arg("format", |it| it.conflicts_with_all(["lines", "map"])))]
pub struct Load {
    /// The file; - for standard input.
    file: PathBuf,
    /// Put the keys in this folder, such as config/; a missing final slash is added.
    #[arg(long, value_parser = folder::prefix())]
    prefix: Option<Bytes>,
    #[command(flatten)]
    format: FormatArgs,
    /// Read the file as `mmapctl import` does, instead of keeping the spelling of its values.
    #[arg(long)]
    typed: bool,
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

impl Load {
    /// Loads the file and prints a summary.
    pub(super) async fn run(&self, common: &Common) -> Result<(), Failure> {
        let client = crate::fence::Fence::default().client(common).await?;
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
            retyping: file.retyping(),
            mistyped: Vec::new(),
            reads_max: loader::READS,
            has_found_key: false,
            revisions: Revisions::default(),
        };
        let loaded = block_in_place(|| loader.load(file, &bar));
        bar.finish_and_clear();
        let Loader { counts, revisions, mistyped, .. } = loader;
        if let Err(failure) = loaded {
            show::aside(&format!("{}; the same command continues", counts.said(self.dry_run)));
            advice::offer_undo(common.output, &revisions)?;
            return Err(failure);
        }
        show::warn_about(
            mistyped,
            "stored with another type, such as \"false\" for false; --overwrite corrects it",
        );
        if counts.flagged > 0 {
            show::aside(&format!(
                "{} had Consul flags, which mmapd does not store",
                api::show_keys(counts.flagged)
            ));
        }
        show::either(common.output, &counts, || counts.said(self.dry_run))?;
        advice::offer_undo(common.output, &revisions)?;
        if counts.differing > 0 {
            let why = "keys have different values in the cluster; --overwrite replaces them";
            return Err(Failure::precondition(why));
        }
        Ok(())
    }

    /// Validates the whole file first, so that an invalid or incomplete one changes nothing.
    fn open(&self) -> Result<KeyFile<'_>, Failure> {
        let prefix = self.prefix.as_deref().unwrap_or_default();
        let options = Options {
            args: &self.format,
            typed: self.typed,
            shape: self.shape.preferred(),
            prefix,
        };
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

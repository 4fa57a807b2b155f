//! `mmapctl export` and `ls --format`: print a folder of keys as a configuration file.

use std::os::unix::ffi::OsStrExt;

use clap::Args;

use super::apply::expires;
use super::keys::Fresh;
use super::past::When;
use super::prefix::Prefix;
use super::{Common, Failure, show};
use api::document::{assemble, folder_of, is_folder_marker};
use client::{Entry, Line};
use formats::{FILE_MAX, Unwritable, Writable, Written};

const HELP: &str = "\
Keys nest at their slashes. A value with a JSON content type is parsed. A value without a type, as
put writes it, is JSON if it parses. Any other value is a string. An empty prefix exits with 3.

The env format is for shells. To pass variables to any other program, use `mmapctl run`.";

/// Print a prefix as a configuration file, with its types.
#[derive(Args, Debug)]
#[command(after_help = HELP)]
pub struct Export {
    #[command(flatten)]
    pub(super) prefix: Prefix,
    /// The format: json, yaml or env.
    #[arg(long, value_parser = parse_format, default_value = "json")]
    pub(super) format: Writable,
    #[command(flatten)]
    pub(super) when: When,
    /// The consistency level.
    #[arg(long, value_enum, ignore_case = true, default_value_t)]
    pub(super) consistency: Fresh,
    /// Unset for a plain `ls --format`, whose file loads back as the same keys and bytes.
    #[arg(skip = true)]
    pub(super) typed: bool,
}

pub(super) fn parse_format(name: &str) -> Result<Writable, &'static str> {
    Writable::named(name).ok_or("expected json, yaml or env")
}

impl Export {
    /// Prints nothing unless the format can hold every key.
    pub(super) async fn run(&self, common: &Common) -> Result<(), Failure> {
        let prefix = self.prefix.get()?.unwrap_or_default().as_bytes();
        let folder = folder_of(prefix);
        let entries = self.read(common, &folder).await?;
        if entries.is_empty() {
            let why = format!("no key begins with {:?}", show::text(&folder));
            show::warn_if_wildcard(prefix);
            if self.typed {
                return Err(Failure::not_found(why));
            }
            show::aside(&why);
        }
        let document = || {
            assemble(&folder, entries.iter().map(|it| (&*it.key, &*it.value, &*it.content_type)))
                .map_err(|why| Failure::other(why.to_string()))
        };
        let text = match self.format {
            Writable::Json if self.typed => formats::to_json(&document()?),
            Writable::Yaml if self.typed => formats::to_yaml(&document()?),
            Writable::Json | Writable::Yaml | Writable::Env => self.verbatim(&folder, &entries)?,
        };
        warn(&entries, "the file omits the TTL or lease", expires);
        show::bytes(text.as_bytes())
    }

    async fn read(&self, common: &Common, folder: &[u8]) -> Result<Vec<Entry>, Failure> {
        let mut list = common.client()?.list().consistency(self.consistency.into()).prefix(folder);
        if let Some(revision) = self.when.resolve(list.clone()).await? {
            list = list.at_revision(revision);
        }
        let mut lines = list.lines().await.map_err(Failure::of_read)?;
        let (mut entries, mut bytes) = (Vec::new(), 0);
        while let Some(line) = lines.next().await.map_err(Failure::of_read)? {
            let Line::Entry(entry) = line else { continue };
            bytes += entry.key.len().saturating_sub(folder.len()) + entry.value.len();
            if bytes > FILE_MAX {
                return Err(too_large());
            }
            if !(self.typed && is_folder_marker(&entry.key, &entry.value)) {
                entries.push(*entry);
            }
        }
        Ok(entries)
    }

    fn verbatim(&self, folder: &[u8], entries: &[Entry]) -> Result<String, Failure> {
        let is_env = self.format == Writable::Env;
        let relative = entries.iter().map(|it| {
            (it.key.get(folder.len()..).unwrap_or_default(), &*it.value, &*it.content_type)
        });
        let written = formats::write(self.format, relative);
        let Written { text, quoted } = written.map_err(|unwritable| match unwritable {
            Unwritable::TooLarge => too_large(),
            Unwritable::Key { key, why } => Failure::other(format!(
                "this format cannot hold the key {:?}: {why}; {}`ls --values -o json` holds any key",
                show::text(&[folder, &key].concat()),
                if is_env { "`mmapctl run` converts nested names to variables, and " } else { "" },
            )),
        })?;
        if is_env {
            let why = "only a shell reads this quoting correctly; `mmapctl run` suits any program";
            warn(entries, why, |it| formats::needs_shell(&it.value));
        }
        show::warn_about(
            quoted.iter().map(|key| [folder, key.as_bytes()].concat()),
            "this JSON is written as a string, and loads back as text with the same bytes; `mmapctl \
             export` keeps its type",
        );
        Ok(text)
    }
}

fn warn(entries: &[Entry], why: &str, applies: fn(&Entry) -> bool) {
    show::warn_about(entries.iter().filter(|it| applies(it)).map(|it| &it.key), why);
}

fn too_large() -> Failure {
    let limit = FILE_MAX >> 20;
    Failure::other(format!("the file would exceed {limit} MiB; `ls --values -o json` has no limit"))
}

//! The commands `get`, `put` and `touch` of `mmapctl`.

use std::ffi::{OsStr, OsString};
use std::io::Read;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use clap::{Args, ValueEnum};

use super::endpoints::parse_time;
use super::fence::Fence;
use super::lists::Ls;
use super::past::{When, only};
use super::prefix::KeyOrPrefix;
use super::put_warnings::{Written, check_boolean, check_json};
use super::{Common, Failure, Output, advice, program, show};
use api::show_duration;
use client::Consistency;
use files::shell_word;

/// The consistency of a read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(super) enum Fresh {
    /// See every acknowledged write.
    #[default]
    Linearizable,
    /// Like linearizable, but without a quorum round trip if raft.lease is enabled.
    Lease,
    /// Read the node's local state, which may be out of date.
    Stale,
}

impl From<Fresh> for Consistency {
    fn from(fresh: Fresh) -> Self {
        match fresh {
            Fresh::Linearizable => Self::Linearizable,
            Fresh::Lease => Self::Lease,
            Fresh::Stale => Self::Stale,
        }
    }
}

/// Read a key.
#[derive(Args, Debug)]
#[command(mut_arg("prefix", |it| it.help("Print all keys with this prefix, and their values")))]
pub struct Get {
    #[command(flatten)]
    target: KeyOrPrefix,
    /// The consistency level.
    #[arg(long, value_enum, ignore_case = true, default_value_t)]
    consistency: Fresh,
    #[command(flatten)]
    when: When,
}

impl Get {
    /// Prints the value or, as JSON, also the metadata.
    pub(super) async fn run(&self, common: &Common) -> Result<(), Failure> {
        let key = self.target.name.as_bytes();
        if self.target.is_prefix {
            let all = Ls::with_values(&self.target.name, self.consistency, self.when);
            return all.run(common).await;
        }
        let client = common.client()?;
        let mut get = client.get(key).consistency(self.consistency.into());
        let scope = only(&client, key).consistency(self.consistency.into());
        if let Some(revision) = self.when.resolve(scope).await? {
            get = get.at_revision(revision);
        }
        let entry = get.await.map_err(Failure::of_read)?;
        let entry = entry.ok_or_else(|| no_key_or_folder(key))?;
        if common.output == Output::Json {
            return show::json(&entry);
        }
        if show::is_for_people(common.output) {
            if std::str::from_utf8(&entry.value).is_err() {
                let size = show::size(entry.size);
                return Err(Failure::other(format!(
                    "{size} of binary data: use -o raw or -o json, or redirect the output to \
                     a file"
                )));
            }
            // End the output with exactly one line end.
            let value = entry.value.strip_suffix(b"\n").unwrap_or(&entry.value);
            for line in value.split(|byte| *byte == b'\n') {
                show::line(&show::text(line))?;
            }
            return Ok(());
        }
        show::bytes(&entry.value)
    }
}

pub(super) fn no_key(key: &[u8]) -> Failure {
    Failure::not_found(format!("there is no key {:?}", show::text(key)))
}

/// Like [`no_key`], for a command that has `--prefix`.
pub(super) fn no_key_or_folder(key: &[u8]) -> Failure {
    let failure = no_key(key);
    if key.ends_with(b"/") {
        failure.more("add --prefix for the keys in a folder")
    } else if show::prefix_of_pattern(key).is_some() {
        failure.more("* is not a wildcard; use --prefix with the text before it")
    } else if key.contains(&b'*') {
        failure.more("* is not a wildcard")
    } else {
        failure
    }
}

/// Adds `hint` if `--if-revision 0` has failed. In etcd and Consul, 0 means that the key is absent.
pub(super) fn explain_revision_zero(
    error: client::Error,
    if_revision: Option<u64>,
    hint: &str,
) -> Failure {
    if if_revision == Some(0) && error.is("precondition-failed") {
        return Failure::from(error).more(&format!("no key has revision 0: {hint}"));
    }
    error.into()
}

/// Write a key.
#[derive(Args, Debug)]
pub struct Put {
    /// The key.
    key: OsString,
    /// The value, such as blue or ''; without it, or with -, it is read from standard input.
    #[arg(conflicts_with = "file", allow_negative_numbers = true)]
    value: Option<OsString>,
    /// Read the value from this file.
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
    /// Delete the key after this time, such as 30s or 1h30m.
    #[arg(long, value_parser = parse_time, conflicts_with = "lease")]
    ttl: Option<Duration>,
    /// Attach the key to this lease.
    #[arg(long, value_name = "ID")]
    lease: Option<u64>,
    /// Keep the TTL or lease of the key, which must exist.
    #[arg(long, conflicts_with_all = ["ttl", "lease", "if_absent"])]
    keep_lifetime: bool,
    /// Write only if the key does not exist.
    #[arg(long, conflicts_with_all = ["if_exists", "if_revision"])]
    if_absent: bool,
    /// Write only if the key exists.
    #[arg(long, conflicts_with = "if_revision")]
    if_exists: bool,
    /// Write only if the key was last modified at this revision (compare-and-swap).
    #[arg(long, value_name = "N")]
    if_revision: Option<u64>,
    /// The value's content type.
    #[arg(long, value_name = "TYPE")]
    content_type: Option<String>,
    /// Print the previous value too.
    #[arg(long)]
    prev: bool,
    /// Make retries safe: writes with the same idempotency key are applied once.
    #[arg(long, value_name = "NAME")]
    idempotency_key: Option<String>,
    #[command(flatten)]
    fence: Fence,
}

impl Put {
    fn value(&self) -> Result<Bytes, Failure> {
        let wrong = |what: String| move |error| Failure::other(format!("{what}: {error}"));
        if let Some(file) = &self.file {
            let read = std::fs::read(file).map_err(wrong(file.display().to_string()))?;
            return Ok(read.into());
        }
        if let Some(value) = self.value.as_ref().filter(|value| *value != "-") {
            let file = value.as_bytes().strip_prefix(b"@").map(OsStr::from_bytes);
            if let Some(file) = file.filter(|file| Path::new(file).is_file()) {
                let file = show::text(shell_word(file).as_bytes());
                return Err(Failure::usage(format!(
                    "@ does not read a file; pass --file {file} to store its contents, or pipe the \
                     text to standard input to store it as it is"
                )));
            }
            return Ok(value.as_bytes().to_vec().into());
        }
        let mut value = Vec::new();
        std::io::stdin().read_to_end(&mut value).map_err(wrong("standard input".into()))?;
        if value.is_empty() && self.value.is_none() {
            // The value may be missing because a shell variable is unset.
            let why = "no value was given, and standard input is empty. Pass '' after the key to store \
             an empty value";
            return Err(Failure::usage(why));
        }
        Ok(value.into())
    }

    /// Prints the revision.
    pub(super) async fn run(&self, common: &Common) -> Result<(), Failure> {
        let client = self.fence.client(common).await?;
        let value = self.value()?;
        match &self.content_type {
            Some(content_type) => check_json(&value, content_type)?,
            None if self.if_absent => {}
            None => check_boolean(&client, self.key.as_bytes(), &value).await?,
        }
        let mut put = client.put(self.key.as_bytes(), value.clone());
        if self.if_absent {
            put = put.only_if_absent();
        }
        if self.if_exists {
            put = put.if_exists();
        }
        if let Some(revision) = self.if_revision {
            put = put.if_revision(revision);
        }
        if let Some(ttl) = self.ttl {
            put = put.ttl(ttl);
        }
        if let Some(id) = self.lease {
            put = put.lease(id);
        }
        if self.keep_lifetime {
            put = put.keep_lifetime();
        }
        if let Some(kind) = &self.content_type {
            put = put.content_type(kind);
        }
        if let Some(name) = &self.idempotency_key {
            put = put.idempotency_key(name);
        }
        if self.prev {
            put = put.with_prev();
        }
        let hint = "use --if-absent to write only if the key does not exist";
        let done = put.await.map_err(|it| explain_revision_zero(it, self.if_revision, hint))?;
        show::either(common.output, &done, || {
            let what = if done.created { "created" } else { "written" };
            let prev = done.prev.as_ref().map(|prev| format!(", was {}", show::short(&prev.value)));
            format!("{what} at revision {}{}", done.revision, prev.unwrap_or_default())
        })?;
        let written = Written {
            key: self.key.as_bytes(),
            value: &value,
            content_type: self.content_type.as_deref(),
            is_piped: self.file.is_none() && self.value.as_ref().is_none_or(|it| it == "-"),
            replaced_at: done.revision.checked_sub(1).filter(|_| !done.created),
            command: self.command_with_options(),
        };
        written.warn(&client).await;
        Ok(())
    }

    fn command_with_options(&self) -> String {
        let mut words = vec![program().to_owned(), "put".to_owned()];
        words.extend(advice::connection_options());
        words.extend(self.ttl.map(|ttl| format!("--ttl {}", show_duration(ttl))));
        words.extend(self.lease.map(|id| format!("--lease {id}")));
        words.extend(
            self.content_type.iter().map(|it| format!("--content-type {}", shell_word(it))),
        );
        show::text(words.join(" ").as_bytes())
    }
}

/// Change a key's time to live.
#[derive(Args, Debug)]
#[command(after_help = "This change is not recorded in the history, so `undo` cannot reverse it.")]
pub struct Touch {
    /// The key.
    key: OsString,
    /// Delete the key after this time, counted from now.
    #[arg(long, value_parser = parse_time, required_unless_present = "keep", conflicts_with = "keep")]
    ttl: Option<Duration>,
    /// Remove the time to live.
    #[arg(long)]
    keep: bool,
}

impl Touch {
    /// Prints the new time to live.
    pub(super) async fn run(&self, common: &Common) -> Result<(), Failure> {
        let client = Fence::default().client(common).await?;
        let done = client.touch(self.key.as_bytes(), self.ttl).await?;
        show::either(common.output, &done, || format!("time to live {}", show::duration(done.ttl)))
    }
}

//! `mmapctl sync`: keeps a directory equal to a prefix, and runs a command after each change.
//!
//! The directory is never updated while the command runs, so the command sees exactly one revision.

mod layout;
mod mirror;
mod preview;

use std::ffi::{OsStr, OsString};
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use tokio::sync::watch::{self, Receiver, Sender};
use tokio::time::{Instant, interval_at, sleep, timeout};

use super::job::RunningCommand;
use super::signals::Signals;
use super::{Common, Failure, folder, show};
use client::{Cache, Client, Error, Snapshot};
use mirror::Mirror;

/// Changes have settled when none has arrived for this long.
const QUIET: Duration = Duration::from_millis(200);
/// The longest delay of an update, if changes keep arriving.
const SETTLE_MAX: Duration = Duration::from_secs(2);
/// How often local changes are undone, and a failed command is retried.
const RECHECK: Duration = Duration::from_secs(10);
/// The pause after an error.
const RECONNECT: Duration = Duration::from_secs(1);
/// How often a running command is reported.
const SLOW: Duration = Duration::from_secs(30);

/// Keep a directory equal to a prefix.
#[derive(Args, Debug)]
pub struct SyncDirectory {
    /// The folder of keys, such as config/; a missing final slash is added.
    #[arg(value_name = "PREFIX", required_unless_present = "prefix_option")]
    first_argument: Option<OsString>,
    /// The directory; it is created if it is missing.
    #[arg(required_unless_present = "prefix_option")]
    dir: Option<PathBuf>,
    /// The folder of keys; the directory is then the only argument.
    #[arg(long = "prefix", value_name = "PREFIX")]
    prefix_option: Option<OsString>,
    /// The folder of keys, from either place.
    #[arg(skip)]
    prefix: Bytes,
    /// Run this shell command after the files have changed.
    #[arg(long, value_name = "COMMAND")]
    exec: Option<OsString>,
    /// Run this shell command on the new files in `$MMAPD_SYNC_DIR`; if it fails, change no file.
    #[arg(long, value_name = "COMMAND")]
    validate: Option<OsString>,
    /// Delete the files even if the empty prefix is in another cluster than they came from.
    #[arg(long)]
    allow_empty: bool,
    /// Update the directory once, and exit.
    #[arg(long)]
    once: bool,
    /// The files' permissions in octal, such as 644 [default: 600, or those of the replaced file].
    #[arg(long, value_parser = parse_mode)]
    mode: Option<u32>,
}

/// How an attempt to update the directory ended.
enum Update {
    Done {
        skipped: usize,
    },
    /// No file was changed. `--once` exits with `code`.
    Withheld {
        code: u8,
        why: String,
    },
    Interrupted,
}

fn parse_mode(text: &str) -> Result<u32, &'static str> {
    let mode = u32::from_str_radix(text, 8).ok().filter(|mode| (0o400..=0o777).contains(mode));
    mode.ok_or("expected an octal mode that lets the owner read, such as 644")
}

impl SyncDirectory {
    pub(super) async fn run(mut self, common: &Common) -> Result<(), Failure> {
        let (prefix, dir) = match (&self.prefix_option, &self.first_argument, &self.dir) {
            (None, Some(prefix), Some(dir)) => (prefix, dir.clone()),
            (Some(prefix), Some(dir), None) if !dir.is_empty() => (prefix, dir.into()),
            _ => return Err(Failure::usage("give one prefix and one directory")),
        };
        show::warn_if_final_wildcard(prefix.as_encoded_bytes());
        self.prefix = folder::parse_prefix(prefix.clone()).map_err(Failure::usage)?;
        let client = common.client()?;
        let mut signals = Signals::new()?;
        let mut mirror = Mirror::open(&dir, &self.prefix, self.mode, self.exec.is_some())?;
        if self.once {
            return self.run_once(common, &client, &mut mirror, &mut signals).await;
        }
        let (sender, mut keys) = watch::channel(None);
        let follower = tokio::spawn(follow(client, self.prefix.clone(), sender));
        let mut is_following = tokio::select! {
            listed = keys.changed() => listed.is_ok(),
            _ = signals.next() => return Ok(()),
        };
        let mut last_warning = String::new();
        while is_following {
            let Some(cache) = keys.borrow_and_update().clone() else { break };
            mirror.reopen()?;
            match self.update(common, &cache.snapshot(), &mut mirror, &mut signals).await {
                Ok(Update::Done { .. }) => last_warning.clear(),
                Ok(Update::Withheld { why, .. }) => {
                    if why != last_warning {
                        show::aside(&why);
                    }
                    last_warning = why;
                }
                Ok(Update::Interrupted) => return Ok(()),
                Err(failure) => {
                    // A recursive removal reaches the directory itself last.
                    sleep(QUIET).await;
                    if mirror.is_displaced() {
                        continue;
                    }
                    return Err(failure);
                }
            }
            match self.run_command(&mut mirror, &mut signals).await? {
                None => return Ok(()),
                Some(0) => {}
                Some(code) => show::aside(&format!("the command exited with {code}; will retry")),
            }
            is_following = tokio::select! {
                is_following = settle(&mut keys) => is_following,
                _ = signals.next() => return Ok(()),
            };
        }
        Err(follower.await.unwrap_or_else(|error| Failure::other(error.to_string())))
    }

    async fn run_once(
        &self,
        common: &Common,
        client: &Client,
        mirror: &mut Mirror,
        signals: &mut Signals,
    ) -> Result<(), Failure> {
        let interrupted = || Failure::other("interrupted");
        let keys = tokio::select! {
            cache = client.cache(&self.prefix) => cache.map_err(Failure::of_read)?.snapshot(),
            _ = signals.next() => return Err(interrupted()),
        };
        let skipped = match self.update(common, &keys, mirror, signals).await? {
            Update::Done { skipped } => skipped,
            Update::Withheld { code, why } => return Err(Failure::of_program(code, why)),
            Update::Interrupted => return Err(interrupted()),
        };
        match self.run_command(mirror, signals).await?.ok_or_else(interrupted)? {
            0 if skipped > 0 => Err(Failure::other("not all keys were written")),
            0 => Ok(()),
            code => Err(Failure::of_program(code, format!("the command exited with {code}"))),
        }
    }

    /// Updates the directory, unless the keys are another cluster's empty prefix or fail validation.
    async fn update(
        &self,
        common: &Common,
        keys: &Snapshot,
        mirror: &mut Mirror,
        signals: &mut Signals,
    ) -> Result<Update, Failure> {
        let layout = mirror.layout(keys);
        if layout.files.is_empty() && !self.allow_empty && mirror.is_from_other_cluster(keys) {
            let why = format!(
                "keeping the files: they may be from another cluster, and this one has nothing \
                 under \"{}\"; check the endpoints, store the keys again with `apply`, or pass \
                 --allow-empty to delete the files",
                show::text(&self.prefix)
            );
            return Ok(Update::Withheld { code: 1, why });
        }
        if let Some(command) = &self.validate
            && let Some(preview) = mirror.preview(&layout).transpose()
        {
            let preview = match preview {
                Ok(preview) => preview,
                Err(error) => {
                    let why = format!("keeping the files: cannot write a temporary copy: {error}");
                    return Ok(Update::Withheld { code: 1, why });
                }
            };
            let variable = ("MMAPD_SYNC_DIR", preview.path().as_os_str());
            let (code, is_stopping) = self.run_shell(command, Some(variable), signals).await?;
            if is_stopping {
                return Ok(Update::Interrupted);
            }
            if code != 0 {
                let revision = keys.revision();
                let why = format!(
                    "keeping the files: --validate exited with {code} at revision {revision}"
                );
                return Ok(Update::Withheld { code, why });
            }
        }
        Ok(Update::Done { skipped: mirror.update(layout, common.output)? })
    }

    /// Runs the command if it is due, and returns its exit code. `None`: a signal asked to stop.
    async fn run_command(
        &self,
        mirror: &mut Mirror,
        signals: &mut Signals,
    ) -> Result<Option<u8>, Failure> {
        let Some(command) = self.exec.as_ref().filter(|_| mirror.is_command_due()) else {
            return Ok(Some(0));
        };
        let (code, is_stopping) = self.run_shell(command, None, signals).await?;
        if code == 0 {
            mirror.command_succeeded()?;
        }
        Ok((!is_stopping).then_some(code))
    }

    /// Returns the command's exit code, and whether a signal asked to stop.
    async fn run_shell(
        &self,
        command: &OsStr,
        variable: Option<(&str, &OsStr)>,
        signals: &mut Signals,
    ) -> Result<(u8, bool), Failure> {
        let shell = ["/bin/sh".into(), "-c".into(), command.into()];
        let mut job = RunningCommand::start(&shell, variable)?;
        let mut is_stopping = false;
        let mut slow = interval_at(Instant::now() + SLOW, SLOW);
        let code = loop {
            tokio::select! {
                code = job.exit_code() => break code?,
                _ = slow.tick(), if !self.once => {
                    show::aside("the command is still running; no file is updated until it exits");
                }
                signal = signals.next() => {
                    job.forward(signal);
                    is_stopping = true;
                }
            }
        };
        Ok((code, is_stopping))
    }
}

/// Publishes a cache of the prefix at each change. It waits out an outage, and returns only if a retry
/// cannot help.
async fn follow(client: Client, prefix: Bytes, keys: Sender<Option<Cache>>) -> Failure {
    let mut cache: Option<Cache> = None;
    let mut has_warned = false;
    loop {
        let error = match &mut cache {
            Some(cache) => {
                cache.changed().await;
                cache.error().as_deref().cloned()
            }
            None => client.cache(&prefix).await.map(|listed| cache = Some(listed)).err(),
        };
        let Some(error) = error else {
            if std::mem::take(&mut has_warned) {
                show::aside("the cluster responds again");
            }
            keys.send_replace(cache.clone());
            continue;
        };
        if !error.is("compacted") {
            // A proxy's error page is an unexpected response.
            if !error.is_retryable() && !matches!(error, Error::Unexpected(_)) {
                return Failure::of_read(error);
            }
            if !std::mem::replace(&mut has_warned, true) {
                show::aside(&format!("{error}; keeping the files, and retrying"));
            }
        }
        sleep(RECONNECT).await;
        // A stopped cache never recovers.
        cache.take_if(|it| it.has_stopped());
    }
}

/// Returns when changes have settled or a recheck is due. `false`: no more changes will come.
async fn settle(keys: &mut Receiver<Option<Cache>>) -> bool {
    match timeout(RECHECK, keys.changed()).await {
        Ok(Ok(())) => {}
        Ok(Err(_)) => return false,
        Err(_) => return true,
    }
    let quiet = async { while let Ok(Ok(())) = timeout(QUIET, keys.changed()).await {} };
    let _ = timeout(SETTLE_MAX, quiet).await;
    true
}

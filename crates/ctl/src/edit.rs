//! `mmapctl edit`: changes a value in the user's editor.
//!
//! The write is conditional on the revision that was opened. The temporary file is deleted only if
//! it is unchanged or the write is confirmed.

use std::ffi::{OsStr, OsString};
use std::fs;
use std::io::{self, IsTerminal, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use clap::Args;
use rustix::process::Signal;
use serde_json::json;
use tokio::process::Command;

use super::fence::Fence;
use super::signals::Signals;
use super::{Common, Failure, show};
use api::document::{Kind, Value};
use client::{Client, Entry, Problem};

/// Details for `--help`.
const HELP: &str = "\
The editor is $EDITOR, $VISUAL or vi, and must not exit before the file is closed (code --wait). A
missing key is created. The key keeps its content type, TTL and lease, and gains no final newline.
If its type is JSON, an edit that makes valid JSON invalid is refused.

If the key changes meanwhile, nothing is written, and the exit code is 4. After any failure, the
message names the file that holds your edit.";

/// Change a value in your editor.
#[derive(Args, Debug)]
#[command(after_help = HELP)]
pub struct Edit {
    /// The key.
    key: OsString,
}

impl Edit {
    pub(super) async fn run(&self, common: &Common) -> Result<(), Failure> {
        let editor = editor()?;
        let client = Fence::default().client(common).await?;
        let opened = client.get(self.key.as_bytes()).await.map_err(Failure::of_read)?;
        let original = opened.as_ref().map_or(&[][..], |it| &it.value);
        if str::from_utf8(original).is_err() {
            return Err(Failure::other("the value is binary; use `get -o raw` and `put --file`"));
        }
        let mut signals = Signals::new()?;
        let path = self
            .temporary_file(original)
            .map_err(|error| Failure::other(format!("cannot create a temporary file: {error}")))?;
        let kept = |failure: Failure| failure.more(&format!("your edit is in {}", path.display()));

        let exit = tokio::select! {
            exit = run_editor(&editor, &path) => exit,
            // The editor may still be running, and save the file later.
            failure = terminated(&mut signals) => return Err(kept(failure)),
        };
        let saved = fs::read(&path).map_err(|error| {
            Failure::other(format!("{}: {error}; nothing was written", path.display()))
        })?;
        let value = without_added_newline(original, &saved);
        if value == original {
            let _ = fs::remove_file(&path);
            exit?;
            return show::either(common.output, &json!({"unchanged": true}), || "unchanged".into());
        }
        exit.map_err(kept)?;
        if let Some(Entry { content_type, .. }) = &opened
            && Kind::of(content_type) == Kind::Json
            && Value::read(original, content_type).is_ok()
            && let Err(why) = Value::read(value, content_type)
        {
            return Err(kept(Failure::other(format!("the key was not written: {why}"))));
        }
        // A new receiver has none of the signals that were meant for the editor.
        let mut signals = Signals::new().map_err(kept)?;
        let written = tokio::select! {
            written = self.write(common, &client, opened.as_ref(), value) => written,
            _ = signals.next() => Err(Failure::other("interrupted; the key may have been written")),
        };
        written.map_err(kept)?;
        let _ = fs::remove_file(&path);
        Ok(())
    }

    /// Creates a file with mode 0600. It has the key's extension, for syntax highlighting.
    fn temporary_file(&self, content: &[u8]) -> io::Result<PathBuf> {
        let extension = Path::new(&self.key).extension().and_then(OsStr::to_str);
        let is_plain =
            |it: &&str| it.len() <= 16 && it.bytes().all(|it| it.is_ascii_alphanumeric());
        let suffix = format!(".{}", extension.filter(is_plain).unwrap_or("txt"));
        let mut file =
            tempfile::Builder::new().prefix("mmapctl-edit-").suffix(&suffix).tempfile()?;
        file.write_all(content)?;
        Ok(file.into_temp_path().keep()?)
    }

    async fn write(
        &self,
        common: &Common,
        client: &Client,
        opened: Option<&Entry>,
        value: &[u8],
    ) -> Result<(), Failure> {
        let conflict =
            || Failure::precondition("the key changed while you edited it, so nothing was written");
        let key = self.key.as_bytes();
        let mut put = client.put(key, value.to_vec());
        if let Some(opened) = opened {
            // The TTL has run down since the key was opened, or `touch` has changed it.
            let now = client.get(key).await.map_err(Failure::of_read)?.ok_or_else(conflict)?;
            put = put.if_revision(opened.mod_revision);
            if !now.content_type.is_empty() {
                put = put.content_type(now.content_type);
            }
            put = match (now.lease, now.ttl) {
                (Some(lease), _) => put.lease(lease),
                (None, Some(ttl)) => put.ttl(ttl),
                (None, None) => put,
            };
        } else {
            put = put.only_if_absent();
        }
        let done = put.await.map_err(|error| {
            if error.is("precondition-failed") && !error.problem().is_some_and(Problem::is_fenced) {
                conflict()
            } else {
                error.into()
            }
        })?;
        let what = if done.created { "created" } else { "written" };
        show::either(common.output, &done, || format!("{what} at revision {}", done.revision))
    }
}

fn editor() -> Result<OsString, Failure> {
    let variables = ["EDITOR", "VISUAL"].into_iter().filter_map(std::env::var_os);
    let mut editors = variables.filter(|it| !it.as_bytes().trim_ascii().is_empty());
    let editor = editors.next().or_else(|| io::stdin().is_terminal().then(|| "vi".into()));
    editor.ok_or_else(|| Failure::usage("there is no terminal and EDITOR is not set; use `put`"))
}

/// `editor` is a shell command, so it may have arguments and quotes.
async fn run_editor(editor: &OsStr, path: &Path) -> Result<(), Failure> {
    // Ctrl-C reaches the whole process group, and only the editor may act on it.
    let script = [b"trap : INT QUIT; ", editor.as_bytes().trim_ascii(), b" \"$@\""].concat();
    let mut shell = Command::new("/bin/sh");
    let why =
        match shell.arg("-c").arg(OsStr::from_bytes(&script)).arg("sh").arg(path).status().await {
            Ok(status) if status.success() => return Ok(()),
            Ok(status) => status.to_string(),
            Err(error) => error.to_string(),
        };
    Err(Failure::other(format!("the editor {editor:?} failed ({why}), so nothing was written")))
}

/// Waits for a signal other than those of the editor's keyboard.
async fn terminated(signals: &mut Signals) -> Failure {
    while [Signal::INT, Signal::QUIT].contains(&signals.next().await) {}
    Failure::other("terminated, so nothing was written")
}

/// Most editors end a file with a newline. It is dropped, unless the value had one, or is new and
/// has several lines.
fn without_added_newline<'a>(original: &[u8], saved: &'a [u8]) -> &'a [u8] {
    let Some(text) = saved.strip_suffix(b"\r\n").or(saved.strip_suffix(b"\n")) else {
        return saved;
    };
    let keeps = original.ends_with(b"\n") || (original.is_empty() && text.contains(&b'\n'));
    if keeps { saved } else { text }
}

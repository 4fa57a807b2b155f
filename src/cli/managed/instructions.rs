//! What `mmapd init` tells the operator, and where its secrets go.

use std::io::Write;
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::setup::Setup;
use super::systemd;
use crate::cli::offline::rollback::Rollback;
use crate::cli::output::print;
use crate::exit::Fatal;
use files::{Output, shell_word};

/// A new cluster and its secrets.
#[derive(Deserialize, Serialize)]
pub(super) struct Created {
    pub(super) cluster: String,
    pub(super) url: String,
    pub(super) pin: String,
    pub(super) admin_token: String,
    pub(super) join_tokens: Vec<String>,
    pub(super) has_systemd: bool,
}

/// The file of `--admin-token-file`. It is opened before anything else changes.
pub(super) struct TokenFile<'a> {
    path: &'a Path,
    output: Output,
}

impl<'a> TokenFile<'a> {
    pub(super) fn open(path: &'a Path, rollback: &mut Rollback) -> Result<Self, Fatal> {
        let output = Output::create(path).map_err(|error| unwritable(path, &error))?;
        rollback.add(path);
        Ok(Self { path, output })
    }

    pub(super) fn write(mut self, token: &str) -> Result<(), Fatal> {
        writeln!(self.output, "{token}")
            .and_then(|()| self.output.finish())
            .map_err(|error| unwritable(self.path, &error))
    }
}

fn unwritable(path: &Path, error: &std::io::Error) -> Fatal {
    Fatal::failure(format!("--admin-token-file: cannot write {}: {error}", path.display()))
}

impl Created {
    /// Prints the next commands. They contain no secret if the admin token goes to a file.
    pub(super) fn print(&self, token_file: Option<&Path>) -> Result<(), Fatal> {
        let Self { cluster, url, pin, admin_token, .. } = self;
        let options = join_options(self.has_systemd);
        let login = format!("mmapctl login --endpoint {url} --ca-pin {pin}");
        let steps = if let Some(path) = token_file.map(shell_word) {
            format!(
                "The admin token is in {path}. Log in:\n  \
                 MMAPD_TOKEN=$(cat {path}) {login}\n\
                 Then, for each of two other machines, create a join token and use it there:\n  \
                 (umask 077; mmapctl join-token create >join.token)\n  \
                 mmapd join --token-file join.token {options} HOST\n"
            )
        } else {
            let joins = join_commands(&self.join_tokens, self.has_systemd);
            format!(
                "{joins}Then log in. The admin token is shown only once:\n  \
                 {login} --token {admin_token}\n"
            )
        };
        print(&format!("Created cluster {cluster}.\n{steps}"))
    }
}

/// Says on standard error that the directory's `keys` were kept, if it had any.
pub(super) fn explain_kept_keys(setup: &Setup<'_>, keys: u64) {
    if keys > 0 {
        let dir = shell_word(&setup.dir);
        ctl::show::aside(&format!("the cluster keeps the existing keys in {dir} ({keys} in all)"));
    }
}

/// Says on standard error how to restart the node.
pub(super) fn explain_restart(setup: &Setup<'_>) {
    let command = if systemd::is_state_directory(&setup.dir) {
        "systemctl restart mmapd".to_owned()
    } else {
        format!("mmapd --config {}", shell_word(setup.config_path()))
    };
    ctl::show::aside(&format!("to restart this node later, run: {command}"));
}

fn join_options(has_systemd: bool) -> &'static str {
    if has_systemd { "--systemd --advertise" } else { "--advertise" }
}

pub(super) fn join_commands(tokens: &[String], has_systemd: bool) -> String {
    let options = join_options(has_systemd);
    let joins: String =
        tokens.iter().map(|it| format!("  mmapd join {it} {options} HOST\n")).collect();
    format!(
        "Within an hour, run one of these on each of two other machines, or on one if you will use a witness:\n{joins}"
    )
}

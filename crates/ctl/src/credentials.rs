//! The token, CA and client certificate of a command. The client reloads their files.

use std::io::{IsTerminal, stderr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::{Common, Failure, plain, show};
use api::text::bare;
use client::{Builder, Client, TokenCommand, parse_token_file};

const TOKEN_FILE: &str = "MMAPD_TOKEN_FILE";
const TOKEN_COMMAND: &str = "MMAPD_TOKEN_COMMAND";
/// The default timeout of a token command that may wait for a person to sign in.
const SIGN_IN_TIMEOUT: Duration = Duration::from_mins(3);

/// Takes the token from `MMAPD_TOKEN_FILE`, unless `--token` or `MMAPD_TOKEN` is given.
pub(super) fn read_token_file(common: &mut Common) -> Result<(), Failure> {
    let name = std::env::var_os(TOKEN_FILE).unwrap_or_default();
    let path: PathBuf = match name.to_str() {
        Some(name) => plain(name)?.into(),
        None => name.into(),
    };
    if common.token.is_some() || path.as_os_str().is_empty() {
        return Ok(());
    }
    // The variable may hold a token by mistake, so the message omits its value.
    let contents =
        std::fs::read(&path).map_err(|error| Failure::usage(format!("{TOKEN_FILE}: {error}")))?;
    let token =
        parse_token_file(&contents).map_err(|error| Failure::from(error).about(TOKEN_FILE))?;
    common.token = Some(token);
    // A pipe can be read only once.
    common.token_file = path.is_file().then_some(path);
    Ok(())
}

/// Uses `MMAPD_TOKEN_COMMAND`, unless there is a token.
pub(super) fn read_token_command(common: &mut Common) {
    let command = std::env::var(TOKEN_COMMAND).unwrap_or_default();
    if common.token.as_deref().is_none_or(str::is_empty) && !command.trim().is_empty() {
        use_command(common, &command, stderr().is_terminal());
    }
}

/// Uses a context's token or command, unless another was given. An empty `MMAPD_TOKEN_COMMAND`
/// disables the command, so that it can call `mmapctl` itself.
pub(super) fn use_saved(common: &mut Common, token: Option<String>, command: Option<String>) {
    if common.token.is_some() || common.token_command.is_some() {
        return;
    }
    common.token = token;
    if let Some(command) = command.filter(|_| std::env::var_os(TOKEN_COMMAND).is_none()) {
        use_command(common, &command, stderr().is_terminal());
    }
}

/// Replaces any other source of the token. The command first runs when a client is created.
pub(super) fn use_command(common: &mut Common, command: &str, is_interactive: bool) {
    common.token = None;
    common.token_file = None;
    let timeout =
        if is_interactive { common.timeout.unwrap_or(SIGN_IN_TIMEOUT) } else { common.timeout() };
    common.token_command = Some(TokenCommand::new(command.trim(), timeout));
}

/// Why the first run of the token command has failed. Waits for that run.
pub(super) fn command_failure(common: &Common) -> Option<client::Error> {
    Client::builder(common.endpoints.clone()).token_command(common.token_command.clone()?).err()
}

/// The token that was given, or that the token command printed last.
pub(super) fn token(common: &Common) -> Option<String> {
    common.token.clone().or_else(|| common.token_command.as_ref()?.last_token())
}

/// Whether requests will carry a token or a client certificate.
pub(super) fn is_given(common: &Common) -> bool {
    common.token.as_deref().is_some_and(|it| !bare(it).is_empty())
        || common.token_command.is_some()
        || common.cert.is_some()
}

/// Adds the credentials of the options.
pub(super) fn add(common: &Common, mut builder: Builder) -> Result<Builder, Failure> {
    if log::set_logger(&ClientLogger).is_ok() {
        log::set_max_level(log::LevelFilter::Info);
    }
    // Scripts set an empty variable to mean "no token".
    let token = common.token.as_deref().map(bare).filter(|it| !it.is_empty());
    if let Some(file) = &common.token_file {
        builder = builder.token_file(file)?;
    } else if let Some(token) = token {
        builder = builder.token(token);
    } else if let Some(command) = &common.token_command {
        builder = builder.token_command(command.clone())?;
    }
    let builder = match &common.cacert {
        Some(file) => builder.authority_file(file)?,
        None => builder.authority(common.context_ca.as_bytes())?,
    };
    match (&common.cert, &common.cert_key) {
        (Some(cert), Some(key)) => builder
            .certificate_files(cert, key)
            .map_err(|error| Failure::from(error).about("--cert and --key")),
        (None, None) => Ok(builder),
        (Some(_), None) | (None, Some(_)) => {
            Err(Failure::usage("--cert and --key (or --cert-key) must be given together"))
        }
    }
}

pub(super) fn read_pem_file(file: &Path) -> Result<Vec<u8>, Failure> {
    let wrong = |why: String| Failure::usage(format!("{}: {why}", file.display()));
    let pem = std::fs::read(file).map_err(|error| wrong(error.to_string()))?;
    if pem.is_empty() {
        return Err(wrong("the certificate file is empty".into()));
    }
    Ok(pem)
}

/// Prints the client's messages about its files, registrations and long retries. Commands report the rest.
struct ClientLogger;

impl log::Log for ClientLogger {
    fn enabled(&self, metadata: &log::Metadata<'_>) -> bool {
        let module = metadata.target().strip_prefix("mmapd_client::");
        matches!(module, Some("reload" | "registration" | "retries"))
    }

    fn log(&self, record: &log::Record<'_>) {
        if self.enabled(record.metadata()) {
            let label = if record.level() <= log::Level::Warn { "warning: " } else { "" };
            show::aside(&format!("{label}{}", record.args()));
        }
    }

    fn flush(&self) {}
}

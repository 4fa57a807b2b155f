//! The exit codes of `mmapctl`.

use std::ffi::OsString;
use std::io::{self, Write};
use std::process::ExitCode;
use std::sync::OnceLock;

use client::{ConnectFailure, Error, Outcome, Problem};

const FAILURE: u8 = 1;
/// The command line is invalid.
pub const USAGE: u8 = 2;
const NOT_FOUND: u8 = 3;
const PRECONDITION: u8 = 4;
const UNAVAILABLE: u8 = 5;
const UNKNOWN: u8 = 6;

/// The exit codes, for `--help`.
pub const HELP: &str = "\
Exit codes: 0 success, 1 failure, 2 usage, 3 not found, 4 precondition failed, 5 unavailable,
6 outcome unknown (the write may have been applied, or may be applied later).";

/// The name of this program. `mmapd` has the same commands as `mmapctl`.
static PROGRAM: OnceLock<&str> = OnceLock::new();

/// Sets the name of this program for its messages. Only the first call counts.
pub fn set_program(name: &'static str) {
    // It is set once, when the process starts.
    let _ = PROGRAM.set(name);
}

/// The name of this program.
pub fn program() -> &'static str {
    PROGRAM.get().copied().unwrap_or("mmapctl")
}

/// Why a command failed: an exit code and a message.
#[derive(Debug)]
pub struct Failure {
    code: u8,
    text: String,
    advice: Option<Advice>,
    /// The oldest revision in the history, if the command needed an earlier one.
    oldest_revision: Option<u64>,
}

impl Failure {
    fn new(code: u8, text: impl Into<String>) -> Self {
        Self { code, text: text.into(), advice: None, oldest_revision: None }
    }

    /// Exit code 1, for failures without a code of their own.
    pub fn other(text: impl Into<String>) -> Self {
        Self::new(FAILURE, text)
    }

    /// Exit code 2: the command is invalid.
    pub fn usage(text: impl Into<String>) -> Self {
        Self::new(USAGE, text)
    }

    /// Exit code 3: the key, lease or lock does not exist.
    pub fn not_found(text: impl Into<String>) -> Self {
        Self::new(NOT_FOUND, text)
    }

    /// Exit code 4: a condition does not hold.
    pub fn precondition(text: impl Into<String>) -> Self {
        Self::new(PRECONDITION, text)
    }

    /// Exit code 5: the same command may succeed later.
    pub fn unavailable(text: impl Into<String>) -> Self {
        Self::new(UNAVAILABLE, text)
    }

    /// The exit code of another program, which has printed its own message. `more` is printed in
    /// addition.
    pub fn of_program(code: u8, more: impl Into<String>) -> Self {
        Self::new(code, more)
    }

    /// The failure of a read. A read has no unknown outcome, so this never returns exit code 6.
    pub fn of_read(error: Error) -> Self {
        // A retry would get the same response.
        let code = if matches!(error, Error::Unexpected(_)) { FAILURE } else { UNAVAILABLE };
        let failure = Self::from(error);
        if failure.code == UNKNOWN { Self { code, ..failure } } else { failure }
    }

    /// Replaces `from` with `to` in the message, to name a command-line option instead of an API
    /// field.
    pub fn reworded(self, from: &str, to: &str) -> Self {
        Self { text: self.text.replace(from, to), ..self }
    }

    /// Prefixes the message with its subject.
    pub(crate) fn about(self, what: &str) -> Self {
        Self { text: format!("{what}: {}", self.text), ..self }
    }

    /// Appends further detail to the message.
    pub(crate) fn more(self, what: &str) -> Self {
        Self { text: format!("{}; {what}", self.text), ..self }
    }

    /// The failure of a read from one node. If other nodes are up, it does not advise starting one.
    pub(crate) fn of_node(url: &str, error: Error, others_are_up: bool) -> Self {
        let text = match &error {
            Error::Unreachable(why) | Error::Broken(why) => why.clone(),
            Error::Refused(_) | Error::Unexpected(_) | Error::Invalid(_) => {
                format!("{url}: {error}")
            }
        };
        let failure = Self::of_read(error);
        let failure = Self { text, ..failure };
        if others_are_up { failure.without_advice(Advice::StartNode) } else { failure }
    }

    /// Drops this advice, and keeps any other.
    pub(crate) fn without_advice(self, advice: Advice) -> Self {
        Self { advice: self.advice.filter(|it| *it != advice), ..self }
    }

    /// The oldest revision in the history, if the command failed because it needed an earlier one.
    pub(crate) fn oldest_revision(&self) -> Option<u64> {
        self.oldest_revision
    }

    pub(crate) fn code(&self) -> u8 {
        self.code
    }

    /// The message and its advice on one line.
    pub(crate) fn to_sentences(&self) -> String {
        let advice = self.advice.map(|it| format!(" {}", it.text())).unwrap_or_default();
        format!("{}.{advice}", self.text.trim_end_matches('.'))
    }

    /// Prints the message and returns the exit code.
    pub fn report(&self) -> ExitCode {
        if !self.text.is_empty() {
            let advice = self.advice.map(|it| format!("\n  {}", it.text())).unwrap_or_default();
            // If standard error is closed, the exit code is enough.
            let _ = writeln!(io::stderr(), "{}: {}{advice}", program(), self.text);
        }
        self.code.into()
    }
}

/// The failure of a write. For reads use [`Failure::of_read`].
impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let code = match &error {
            Error::Invalid(_) => USAGE,
            Error::Unreachable(_) => UNAVAILABLE,
            error if error.outcome() == Outcome::Unknown => UNKNOWN,
            Error::Refused(problem) => match problem.status {
                404 if error.is("not-found") => NOT_FOUND,
                409 | 412 => PRECONDITION,
                429 | 503 => UNAVAILABLE,
                _ if problem.retryable => UNAVAILABLE,
                _ => FAILURE,
            },
            Error::Broken(_) | Error::Unexpected(_) => FAILURE,
        };
        let oldest_revision = error.problem().and_then(|it| it.oldest_revision);
        Self { code, text: error.to_string(), advice: Advice::of(&error), oldest_revision }
    }
}

/// `lock run` sets it for its command.
pub(crate) const FENCE_VARIABLE: &str = "MMAPD_FENCE";

/// The value of [`FENCE_VARIABLE`], unless it is empty.
pub(crate) fn inherited_fence() -> Option<OsString> {
    std::env::var_os(FENCE_VARIABLE).filter(|it| !it.is_empty())
}

/// The option or command that helps with an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Advice {
    PassCa,
    PassCertificate,
    WriteHttp,
    ClearFence,
    StartNode,
    StartCluster,
    PassToken,
    RunHealth,
    RunWhoami,
}

impl Advice {
    fn of(error: &Error) -> Option<Self> {
        let (urls, failures): (Vec<_>, Vec<_>) = error.connect_failures().into_iter().unzip();
        if failures.contains(&ConnectFailure::UnknownCa) {
            Some(Self::PassCa)
        } else if failures.contains(&ConnectFailure::ClientCertificate) {
            Some(Self::PassCertificate)
        } else if failures.contains(&ConnectFailure::ServerLacksTls) {
            Some(Self::WriteHttp)
        } else if !failures.is_empty() && failures.iter().all(|it| *it == ConnectFailure::Refused) {
            // Without options, `mmapd` starts an empty node that has no TLS.
            let uses_tls = urls.iter().any(|url| url.starts_with("https://"));
            Some(if uses_tls { Self::StartCluster } else { Self::StartNode })
        } else if error.is("unauthenticated") {
            Some(Self::PassToken)
        } else if error.is("no-leader") {
            Some(Self::RunHealth)
        } else if error.is("forbidden") {
            Some(Self::RunWhoami)
        } else if error.problem().is_some_and(Problem::is_fenced) {
            inherited_fence().is_some().then_some(Self::ClearFence)
        } else {
            None
        }
    }

    fn text(self) -> &'static str {
        match self {
            Self::PassCa => "Pass the cluster's CA certificate with --cacert FILE or MMAPD_CACERT.",
            Self::PassCertificate => {
                "Pass a certificate signed by the cluster's CA with --cert FILE and --key FILE."
            }
            Self::WriteHttp => {
                "To connect without encryption, write the endpoint as http://HOST:PORT."
            }
            Self::ClearFence => {
                "Writes below `lock run` need its lock. To write without it, set MMAPD_FENCE to the \
                 empty string."
            }
            Self::StartNode => {
                "If no node is running, `mmapd` starts one. \
                Use --endpoint URL or MMAPD_ENDPOINTS for another address, or a longer --timeout to wait."
            }
            Self::StartCluster => {
                "Check that the nodes are running. \
                Use --endpoint URL or MMAPD_ENDPOINTS for another address, or a longer --timeout to wait."
            }
            Self::PassToken => {
                "Pass a valid token with --token or MMAPD_TOKEN, or with --cert and --key."
            }
            Self::RunHealth => "`mmapctl health` shows the cause and the remedy.",
            Self::RunWhoami => "`mmapctl whoami` lists the token's permissions.",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_node_is_not_suggested_for_a_cluster_with_tls() {
        let refused = |url| Advice::of(&Error::Unreachable(format!("{url}: Connection refused")));
        assert_eq!(refused("http://127.0.0.1:3001"), Some(Advice::StartNode));
        assert_eq!(refused("https://127.0.0.1:3001"), Some(Advice::StartCluster));
    }

    #[test]
    fn an_unexpected_response_is_a_failure() {
        let odd = || Error::Unexpected("<html>".into());
        assert_eq!(Failure::of_read(odd()).code, FAILURE);
        assert_eq!(Failure::from(odd()).code, UNKNOWN, "the write may have happened");
        let broken = || Error::Broken("it broke".into());
        assert_eq!(Failure::of_read(broken()).code, UNAVAILABLE);
        assert_eq!(Failure::from(broken()).code, UNKNOWN);
    }
}

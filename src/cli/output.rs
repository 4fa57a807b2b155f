//! Prints the results and warnings of commands.

use std::io::Write;

use crate::exit::Fatal;
use telemetry::logs::stderr;

pub(super) fn print(text: &str) -> Result<(), Fatal> {
    let mut out = std::io::stdout().lock();
    out.write_all(text.as_bytes())
        .and_then(|()| out.flush())
        .map_err(|error| Fatal::failure(format!("standard output: {error}")))
}

pub(super) fn print_warnings(warnings: &[String]) {
    for warning in warnings {
        // This writer never fails.
        let _ = stderr().write_all(format!("mmapd: warning: {warning}\n").as_bytes());
    }
}

//! Runs `mmapctl` on a pseudoterminal, which util-linux's `script` provides.

use std::process::Command;

use super::{Ctl, text};
use crate::support::programs::{MMAPCTL, isolated};

/// A Bash command line, in which `$MMAPCTL` is the binary.
pub(super) fn terminal_command(ctl: &Ctl, line: &str) -> Command {
    // A background job of a script would otherwise inherit an ignored SIGINT.
    let mut script = isolated("env");
    script.args(["--default-signal", "script", "-qec", line, "/dev/null"]);
    script.envs([
        ("MMAPCTL", MMAPCTL),
        ("MMAPD_ENDPOINTS", &ctl.endpoints.join(",")),
        ("SHELL", "/bin/bash"),
        ("TERM", "xterm"),
        ("NO_COLOR", "1"),
    ]);
    script
}

/// What `mmapctl` prints with these arguments.
pub(super) fn on_terminal(ctl: &Ctl, args: &str) -> String {
    let output = terminal_command(ctl, &format!("\"$MMAPCTL\" {args}")).output();
    text(&output.expect("script is installed").stdout)
}

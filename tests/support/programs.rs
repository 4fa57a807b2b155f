//! The only way in which tests start a program. `tests/tidy` enforces it.
//!
//! A developer's variables can name a real cluster, bucket or proxy, and `HOME` leads to the saved
//! contexts of `mmapctl`. A program therefore gets only the variables in [`INHERITED`], a `PATH`
//! that begins with the binaries under test, and those that its test sets.
#![allow(dead_code, reason = "each test binary uses its own part")]

use std::env;
use std::ffi::OsStr;
use std::fmt::Display;
use std::path::Path;
use std::process::{Command, Stdio};

pub(crate) const MMAPD: &str = env!("CARGO_BIN_EXE_mmapd");
pub(crate) const MMAPCTL: &str = env!("CARGO_BIN_EXE_mmapctl");

const INHERITED: [&str; 3] = ["TMPDIR", "RUST_BACKTRACE", "LLVM_PROFILE_FILE"];

/// Any program, without the developer's variables. Its standard input is empty.
pub(crate) fn isolated(program: impl AsRef<OsStr>) -> Command {
    let binaries = Path::new(MMAPD).parent().expect("a directory");
    let path = format!("{}:{}", binaries.display(), env::var("PATH").expect("a PATH"));
    let inherited = INHERITED.into_iter().filter_map(|name| Some((name, env::var_os(name)?)));
    let mut command = Command::new(program);
    command.env_clear().envs(inherited).env("PATH", path).stdin(Stdio::null());
    command
}

/// `mmapd`, with `dir` as its working directory.
pub(crate) fn mmapd(dir: impl AsRef<Path>) -> Command {
    let mut command = isolated(MMAPD);
    command.current_dir(dir);
    command
}

/// `mmapctl` for a URL or an address, or for several with commas between them.
pub(crate) fn mmapctl(endpoints: impl Display) -> Command {
    let mut command = isolated(MMAPCTL);
    command.env("MMAPD_ENDPOINTS", endpoints.to_string());
    command
}

/// A shell script that runs in `dir`, and ends at its first error.
pub(crate) fn shell(dir: impl AsRef<Path>, script: &str) -> Command {
    let mut command = isolated("sh");
    command.args(["-ec", script]).current_dir(dir);
    command
}

/// Runs a command. Returns its exit code, and its standard output followed by its standard error.
pub(crate) fn code_and_text(command: &mut Command) -> (Option<i32>, String) {
    let output = command.output().expect("the program starts");
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    (output.status.code(), text)
}

/// Copies the contents of a directory, with their permissions and times. Needs GNU's `cp`.
pub(crate) fn copy_dir(from: &Path, to: &Path) {
    assert!(isolated("cp").arg("-aT").args([from, to]).status().expect("cp").success());
}

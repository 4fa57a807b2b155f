//! Tests that need something of the machine, such as root. Without it they fail, unless the variable
//! `ALLOW_SKIP` lists it. `.ci/stages.sh` has the same rule for whole stages.

use std::fs::File;
use std::io::Write as _;

/// Returns the value if the test has what it needs, and `None` if it may be skipped.
///
/// The test harness cannot mark a running test as skipped. So a skip is printed past the harness's
/// capture, and appended to the file in `SKIP_LOG`, from which CI writes its summary.
pub(crate) fn require<T>(prerequisite: &str, outcome: Result<T, String>) -> Option<T> {
    let why = match outcome {
        Ok(value) => return Some(value),
        Err(why) => why.split_whitespace().collect::<Vec<_>>().join(" "),
    };
    let allowed = std::env::var("ALLOW_SKIP").unwrap_or_default();
    assert!(
        allowed.split(',').any(|name| name.trim() == prerequisite),
        "this test cannot run here: {why}. To skip it, add `{prerequisite}` to ALLOW_SKIP"
    );
    let test = std::thread::current().name().unwrap_or("a test").to_owned();
    let line = format!("{test} ({prerequisite}: {why})\n");
    write!(std::io::stderr(), "SKIPPED {line}").expect("standard error is open");
    if let Some(path) = std::env::var_os("SKIP_LOG") {
        let log = File::options().create(true).append(true).open(path);
        log.and_then(|mut log| log.write_all(line.as_bytes())).expect("SKIP_LOG is writable");
    }
    None
}

//! `--systemd`: sets up a node for `deploy/systemd/mmapd.service`, and starts that service.

use std::fs;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};

use super::files::io_failure;
use super::setup::SetupArgs;
use crate::cli::exit::Fatal;

const USER: &str = "mmapd";
const STATE: &str = "/var/lib/mmapd";
/// The operator's settings. They are loaded first, and never modified.
const CONFIG: &str = "/etc/mmapd/mmapd.toml";
const DROP_INS: &str = "/etc/systemd/system/mmapd.service.d";

pub(super) fn is_state_directory(dir: &Path) -> bool {
    dir == Path::new(STATE)
}

/// Runs `mmapd COMMAND` as the service user, so that root never writes into that user's directory.
pub(super) fn install(command: &[String], args: &SetupArgs) -> Result<(), Fatal> {
    if !rustix::process::geteuid().is_root() {
        return Err(Fatal::failure("--systemd needs root"));
    }
    let missing = || Fatal::failure("the mmapd service is not installed; see docs/install.md");
    run("systemctl", &["cat", "mmapd.service"]).map_err(|_| missing())?;
    let id = |flag| run("id", &[flag, USER])?.trim().parse::<u32>().map_err(|_| missing());
    let (user, group) = (id("-u")?, id("-g")?);
    run("install", &["-d", "-m", "0700", "-o", USER, "-g", USER, STATE])?;

    let binary = std::env::current_exe().map_err(io_failure("mmapd".as_ref()))?;
    let status = Command::new(&binary)
        .args(command)
        .args(["--no-start", "--dir", STATE, "--config", CONFIG, "--advertise", &args.advertise])
        .args(args.listen.map(|listen| format!("--listen={listen}")))
        .env_clear()
        .current_dir(STATE)
        .uid(user)
        .gid(group)
        .status();
    if !status.map_err(io_failure(&binary))?.success() {
        return Err(Fatal::failure("setup failed, so the service was not started"));
    }

    let drop_in = Path::new(DROP_INS).join("10-member.conf");
    let text = format!(
        "# Written by `mmapd init` or `mmapd join`. Override it in another drop-in.\n\
         [Service]\n\
         ExecStart=\n\
         ExecStart={binary:?} --config {CONFIG} --config {STATE}/mmapd.toml\n\
         IPAddressAllow=any\n"
    );
    fs::create_dir_all(DROP_INS)
        .and_then(|()| fs::write(&drop_in, text))
        .map_err(io_failure(&drop_in))?;
    run("systemctl", &["daemon-reload"])?;
    run("systemctl", &["enable", "--now", "mmapd.service"]).map(drop)
}

/// Returns the program's standard output.
fn run(program: &str, args: &[&str]) -> Result<String, Fatal> {
    let output = Command::new(program).args(args).stderr(Stdio::inherit()).output();
    let output = output.map_err(io_failure(program.as_ref()))?;
    if !output.status.success() {
        return Err(Fatal::failure(format!("`{program} {}` failed", args.join(" "))));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

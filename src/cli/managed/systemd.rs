//! `--systemd`: sets up a node for `deploy/systemd/mmapd.service`, and starts that service.

use std::fs;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use rustix::fs::{Access, access};

use crate::cli::offline::rollback::Rollback;
use crate::exit::Fatal;
use crate::server::managed::files::io_failure;

const USER: &str = "mmapd";
const STATE: &str = "/var/lib/mmapd";
/// The operator's settings. They are loaded first, and never modified.
const CONFIG: &str = "/etc/mmapd/mmapd.toml";
const DROP_INS: &str = "/etc/systemd/system/mmapd.service.d";
/// The directories that the unit's `ProtectHome=` and `PrivateTmp=` hide from the service.
const HIDDEN: [&str; 5] = ["/home", "/root", "/run/user", "/tmp", "/var/tmp"];

pub(super) fn is_state_directory(dir: &Path) -> bool {
    dir == Path::new(STATE)
}

/// An installed service that can run this binary.
pub(super) struct Service {
    binary: PathBuf,
    user: u32,
    group: u32,
}

impl Service {
    /// Changes nothing.
    pub(super) fn check() -> Result<Self, Fatal> {
        if !rustix::process::geteuid().is_root() {
            return Err(Fatal::failure("--systemd needs root"));
        }
        let missing = || {
            Fatal::failure(
                "the mmapd service is not installed, or systemd is not running; see docs/install.md",
            )
        };
        run("systemctl", &["cat", "mmapd.service"]).map_err(|_| missing())?;
        let id = |flag| run("id", &[flag, USER])?.trim().parse::<u32>().map_err(|_| missing());
        let binary = std::env::current_exe().map_err(io_failure("mmapd".as_ref()))?;
        let service = Self { binary, user: id("-u")?, group: id("-g")? };
        let Some(why) = service.binary_problem() else { return Ok(service) };
        Err(Fatal::failure(format!(
            "the service cannot run {}: {why}; copy it with `install -m 0755 {} /usr/local/bin/mmapd`, \
             and run the copy",
            service.binary.display(),
            files::shell_word(&service.binary)
        )))
    }

    fn binary_problem(&self) -> Option<String> {
        // The binary's path has no symbolic links, but /home may be one.
        let contains_binary =
            |dir: &&str| fs::canonicalize(dir).is_ok_and(|dir| self.binary.starts_with(dir));
        if let Some(dir) = HIDDEN.into_iter().find(contains_binary) {
            return Some(format!("the unit's sandbox hides {dir}"));
        }
        let is_special = |it: char| it.is_control() || "\"'\\%$".contains(it);
        if self.binary.to_str().is_none_or(|path| path.contains(is_special)) {
            return Some("its path has a character that is special in a unit file".into());
        }
        match self.command().arg("--version").current_dir("/").output() {
            Ok(output) if output.status.success() => None,
            Ok(output) => Some(format!("it fails for the user {USER} ({})", output.status)),
            Err(error) => Some(format!("the user {USER} cannot execute it ({error})")),
        }
    }

    fn command(&self) -> Command {
        let mut command = Command::new(&self.binary);
        command.env_clear().uid(self.user).gid(self.group);
        command
    }

    /// Sets up the node, and starts the service. `set_up` runs the command as the service user,
    /// so that root never writes into that user's directory.
    pub(super) fn install(
        &self,
        set_up: impl FnOnce(Child) -> Result<(), Fatal>,
    ) -> Result<(), Fatal> {
        let mut rollback = Rollback::default();
        rollback.add(DROP_INS.as_ref());
        fs::create_dir_all(DROP_INS)
            .and_then(|()| Ok(access(DROP_INS, Access::WRITE_OK)?))
            .map_err(io_failure(DROP_INS.as_ref()))?;
        set_up(self.child(&mut rollback)?)?;
        rollback.cancel();
        self.start().map_err(|Fatal { exit, message }| Fatal {
            exit,
            message: format!(
                "{message}; the node is set up, so repeat this command to start the service"
            ),
        })
    }

    /// Like [`Self::install`], for a command that changes nothing. The service stays stopped.
    pub(super) fn preview(
        &self,
        run: impl FnOnce(Child) -> Result<(), Fatal>,
    ) -> Result<(), Fatal> {
        let mut rollback = Rollback::default();
        run(self.child(&mut rollback)?)
    }

    fn child(&self, rollback: &mut Rollback) -> Result<Child, Fatal> {
        rollback.add(STATE.as_ref());
        run("install", &["-d", "-m", "0700", "-o", USER, "-g", USER, STATE])?;
        Ok(Child { command: self.command() })
    }

    fn start(&self) -> Result<(), Fatal> {
        let drop_in = Path::new(DROP_INS).join("10-member.conf");
        let text = format!(
            "# Written by `mmapd init` or `mmapd join`. Override it in another drop-in.\n\
             [Service]\n\
             ExecStart=\n\
             ExecStart={:?} --config {CONFIG} --config {STATE}/mmapd.toml\n\
             IPAddressAllow=any\n",
            self.binary
        );
        fs::write(&drop_in, text).map_err(io_failure(&drop_in))?;
        run("systemctl", &["daemon-reload"])?;
        run("systemctl", &["enable", "--now", "mmapd.service"]).map(drop)
    }
}

/// The process that sets up the node.
pub(super) struct Child {
    command: Command,
}

impl Child {
    /// Passes a secret, which `ps` would show among the arguments.
    pub(super) fn env(mut self, name: &str, value: &str) -> Self {
        self.command.env(name, value);
        self
    }

    pub(super) fn stdin(mut self, input: Stdio) -> Self {
        self.command.stdin(input);
        self
    }

    /// Runs `mmapd COMMAND`. Returns its output, if `stdout` is a pipe.
    pub(super) fn run(mut self, command: &[String], stdout: Stdio) -> Result<String, Fatal> {
        let output = self
            .command
            .args(command)
            .args(["--no-start", "--dir", STATE, "--config", CONFIG])
            .current_dir(STATE)
            .stdout(stdout)
            .stderr(Stdio::inherit())
            .output()
            .map_err(io_failure("mmapd".as_ref()))?;
        if !output.status.success() {
            return Err(Fatal::failure("setup failed, so the service was not started"));
        }
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }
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

//! The exit codes of the process, for supervisors.

use std::io;
use std::process::ExitCode;

use rustix::process::{Resource, getegid, geteuid, getrlimit};

use files::shell_word;
use replica::node;
use replica::node::bootstrap::StartupError;
use settings::{ConfigError, show_size};
use store::StoreError;

/// Exit codes. Most are those of `sysexits.h`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Exit {
    /// A signal stopped the process.
    Normal = 0,
    /// The start or the operation failed, for example because the port is in use.
    Failure = 1,
    /// The command line is invalid.
    Usage = 2,
    /// Data is corrupt and cannot be repaired here. Restarting does not help.
    Corrupt = 65,
    /// The disk failed; a failed sync is fatal. A restart recovers everything that was
    /// acknowledged.
    Io = 74,
    /// Another process uses the data.
    InUse = 77,
    /// A setting is invalid or does not match the data. Restarting does not help.
    Config = 78,
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(exit as u8)
    }
}

/// Why the process ends on its own.
#[derive(Debug)]
pub(crate) struct Fatal {
    /// The exit code, for the supervisor.
    pub(crate) exit: Exit,
    /// The message, for the operator.
    pub(crate) message: String,
}

impl Fatal {
    /// A failure of the environment, with its remedy.
    pub(crate) fn failure(message: impl Into<String>) -> Self {
        Self { exit: Exit::Failure, message: message.into() }
    }
}

impl From<ConfigError> for Fatal {
    fn from(error: ConfigError) -> Self {
        Self { exit: Exit::Config, message: error.to_string() }
    }
}

/// The pseudo path in store errors about entries that the leader sent.
const FROM_LEADER: &str = "entries from the leader";

/// Advice for an I/O error that the user running the node can follow.
fn remedy_of_io(action: &str, file: &str, source: &io::Error) -> String {
    let kind = source.kind();
    if kind == io::ErrorKind::NotFound {
        return "correct storage.db and storage.log, or --db and --log, or mount the volume with \
                the files"
            .into();
    }
    if kind == io::ErrorKind::PermissionDenied {
        let (user, group) = (geteuid().as_raw(), getegid().as_raw());
        if action == "mkdir" {
            let folder = std::path::absolute(file).unwrap_or_else(|_| file.into());
            return format!(
                "this process runs as user {user}, who may not create this directory: create \
                 it with `install -d -o {user} -g {group} -m 0700 {}`, then start again",
                shell_word(&folder)
            );
        }
        return format!(
            "this process runs as user {user}: make it the owner of the data directory with \
             `chown -R {user}:{group} DIRECTORY`, then start again"
        );
    }
    if kind == io::ErrorKind::OutOfMemory && action == "mmap" {
        let most = largest_map().map(|most| format!(" to at most {}", show_size(most)));
        return format!(
            "the address space of this process is limited, and storage.map_max does not fit: lift \
             the limit (`ulimit -v unlimited`, or LimitAS=infinity for systemd), or lower \
             storage.map_max and storage.quota{}, then start again",
            most.unwrap_or_default()
        );
    }
    if kind == io::ErrorKind::ReadOnlyFilesystem {
        return "the file system is read-only: remount it read-write, and check in the kernel log \
         (`dmesg`) whether its disk failed, then start again"
            .into();
    }
    if matches!(kind, io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) {
        return "free disk space or raise the disk quota, then start again".into();
    }
    "check the disk and its free space, then start again".into()
}

/// The largest `storage.map_max` that fits into the limited address space. A node that compacts its
/// database, or receives another one, maps both for a while.
fn largest_map() -> Option<u64> {
    const STEP: u64 = 16 << 20;
    let limit = getrlimit(Resource::As).current?;
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let size = status.lines().find_map(|line| line.strip_prefix("VmSize:"))?;
    let used = size.trim().trim_end_matches(" kB").parse::<u64>().ok()? << 10;
    Some(limit.saturating_sub(used) / 2 / STEP * STEP).filter(|most| *most > 0)
}

/// The remedy if a node's log contradicts its leader's.
const ROLLED_BACK: &str = "do not empty the directory of any node: some disks were rolled back to an \
    older state, and acknowledged writes may be on one node only; see \
    \"Committed entries were replaced\" in docs/recovery.md";

impl From<StoreError> for Fatal {
    fn from(error: StoreError) -> Self {
        let of_io;
        let (exit, remedy) = match &error {
            StoreError::Full { .. } => {
                (Exit::Failure, "raise storage.map_max, or storage.quota if that is the limit")
            }
            StoreError::Corrupt { file, .. } if file == FROM_LEADER => (Exit::Corrupt, ROLLED_BACK),
            StoreError::Corrupt { .. } => (
                Exit::Corrupt,
                "keep the files; `mmapd check` says what is lost, and what can be done",
            ),
            // Changing cluster.id instead would create a second cluster that serves clients.
            StoreError::Foreign { from_cluster_id: true, .. } => (
                Exit::Config,
                "mount its volume, or correct storage.db and storage.log; change cluster.id only if \
                 `mmapctl cluster id` prints another one for the other nodes",
            ),
            StoreError::Foreign { .. } => {
                (Exit::Config, "mount its volume, or correct storage.db, storage.log and node.id")
            }
            StoreError::Replaced { .. } => (Exit::Corrupt, ROLLED_BACK),
            StoreError::Duplicate { .. } => (
                Exit::Config,
                "it cannot start again: join with an empty directory, or see \
                 \"MmapdDuplicateMember\" in docs/runbook.md",
            ),
            StoreError::Outdated { .. } => (
                Exit::Config,
                "start the version that the other nodes run, or that was used here last; nothing \
                 was changed",
            ),
            StoreError::Locked { .. } => (
                Exit::InUse,
                "stop the other process, or give this one its own storage.db and storage.log",
            ),
            StoreError::BeingRead { .. } => (Exit::InUse, "wait for it, then start again"),
            StoreError::Invalid { .. } => (Exit::Config, "correct storage.db or storage.log"),
            StoreError::Ended | StoreError::OverBudget => (Exit::Failure, "start it again"),
            StoreError::Io { action, file, source } => {
                of_io = remedy_of_io(action, file, source);
                (Exit::Io, of_io.as_str())
            }
        };
        Self { exit, message: format!("{error}; {remedy}") }
    }
}

impl From<StartupError> for Fatal {
    fn from(why: StartupError) -> Self {
        match why {
            StartupError::Store(error) => error.into(),
            StartupError::Settings(_) | StartupError::Refused(_) => {
                Self { exit: Exit::Config, message: why.to_string() }
            }
        }
    }
}

impl From<node::Fatal> for Fatal {
    fn from(fatal: node::Fatal) -> Self {
        match fatal {
            node::Fatal::Store(error) => error.into(),
            node::Fatal::Panicked(_) => {
                Self::failure(format!("{fatal}; keep the log lines above, which show the location"))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_of_storage_failure_has_its_code() {
        let file = || "data/log".to_owned();
        let io = StoreError::io("msync", file())(io::Error::other("EIO"));
        let foreign = StoreError::Foreign {
            file: file(),
            found: "node 2".into(),
            wanted: "node 1".into(),
            from_cluster_id: false,
        };
        for (error, exit) in [
            (io, Exit::Io),
            (foreign, Exit::Config),
            (StoreError::Locked { file: file(), holder: "pid 7".into() }, Exit::InUse),
            (StoreError::BeingRead { file: file() }, Exit::InUse),
            (StoreError::Invalid { file: file(), why: "is a plain file".into() }, Exit::Config),
            (
                StoreError::Corrupt { file: file(), what: "frame", offset: 9, why: "crc".into() },
                Exit::Corrupt,
            ),
        ] {
            let fatal = Fatal::from(error);
            assert_eq!(fatal.exit, exit, "{}", fatal.message);
            assert!(fatal.message.contains("data/log"), "{}", fatal.message);
        }
    }
}

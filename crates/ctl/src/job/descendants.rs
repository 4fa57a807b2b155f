//! Lists this process's descendants from Linux's `/proc`.
//!
//! The files `task/*/children` would be cheaper, but some kernels lack them, and they skip processes
//! while others exit.

use std::collections::{HashMap, HashSet};
use std::fmt;
use std::fs;
use std::os::unix::fs::DirEntryExt;

use rustix::process::{Pid, Signal, getpid};

use crate::notice;
use crate::signals::is_in_mask;

/// The names of shells, without version numbers.
const SHELLS: [&str; 13] = [
    "sh", "ash", "bash", "busybox", "csh", "dash", "fish", "ksh", "lksh", "mksh", "tcsh", "yash",
    "zsh",
];

#[derive(Debug)]
pub(super) struct Process {
    pub(super) pid: Pid,
    /// This and the other IDs are `None` if they are outside of our PID namespace.
    pub(super) parent: Option<Pid>,
    pub(super) group: Option<Pid>,
    pub(super) session: Option<Pid>,
    /// All its threads have exited.
    pub(super) is_zombie: bool,
    pub(super) is_suspended: bool,
    name: String,
}

impl Process {
    /// Parses `/proc/PID/stat`. The name may contain any byte.
    fn parse(stat: &[u8]) -> Option<Self> {
        let stat = String::from_utf8_lossy(stat);
        let (pid, rest) = stat.split_once(" (")?;
        let (name, rest) = rest.rsplit_once(") ")?;
        let fields: Vec<&str> = rest.split(' ').collect();
        let id = |text: &str| Pid::from_raw(text.parse::<i32>().ok()?.max(0));
        let [state, parent, group, session, ..] = fields[..] else { return None };
        Some(Self {
            pid: id(pid)?,
            parent: id(parent),
            group: id(group),
            session: id(session),
            is_zombie: state == "Z" && fields.get(17) == Some(&"1"),
            is_suspended: state == "T",
            name: notice::text(name.as_bytes()),
        })
    }

    pub(super) fn is_child(&self) -> bool {
        self.parent == Some(getpid())
    }

    /// Whether it catches the signal, or blocks it to read it from a `signalfd`.
    pub(super) fn handles(&self, signal: Signal) -> bool {
        self.has_in_mask(&["SigCgt:", "SigBlk:"], signal)
    }

    pub(super) fn survives(&self, signal: Signal) -> bool {
        self.has_in_mask(&["SigCgt:", "SigBlk:", "SigIgn:"], signal)
    }

    fn has_in_mask(&self, fields: &[&str], signal: Signal) -> bool {
        let status = fs::read(format!("/proc/{}/status", self.pid)).unwrap_or_default();
        let status = String::from_utf8_lossy(&status);
        fields.iter().any(|field| is_in_mask(&status, field, signal))
    }

    /// Whether it decides itself which of its children hear a signal. A shell does not pass signals
    /// on, and runs a trap only after the foreground process has exited.
    pub(super) fn controls_delivery_of(&self, signal: Signal) -> bool {
        self.handles(signal) && !self.may_be_shell()
    }

    /// A script has its own name, so this looks at the executable.
    fn may_be_shell(&self) -> bool {
        let Ok(path) = fs::read_link(format!("/proc/{}/exe", self.pid)) else { return true };
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        name.split(|it: char| !it.is_ascii_alphabetic())
            .next()
            .is_some_and(|it| SHELLS.contains(&it))
    }
}

impl fmt::Display for Process {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "process {} ({})", self.pid, self.name)
    }
}

/// A subreaper's view of the process tree.
#[derive(Default)]
pub(super) struct Descendants {
    /// Other processes never become descendants, so each is read only once. The value is the inode
    /// of its directory, which changes if the process ID is reused.
    unrelated: HashMap<Pid, u64>,
}

impl Descendants {
    /// False on macOS, and if `/proc` is missing or belongs to another PID namespace.
    pub(super) fn can_be_listed() -> bool {
        fs::read_link("/proc/self").is_ok_and(|it| it.as_os_str() == &*getpid().to_string())
    }

    /// All descendants except the `excluded` processes and theirs, with parents before their children.
    pub(super) fn list(&mut self, excluded: &HashSet<Pid>) -> Vec<Process> {
        let directory = Self::can_be_listed().then(|| fs::read_dir("/proc").ok()).flatten();
        let known = std::mem::take(&mut self.unrelated);
        let mut inodes = HashMap::new();
        let mut children: HashMap<Option<Pid>, Vec<Process>> = HashMap::new();
        for entry in directory.into_iter().flatten().flatten() {
            let pid = entry.file_name().to_str().and_then(|it| Pid::from_raw(it.parse().ok()?));
            let Some(pid) = pid.filter(|it| *it != getpid()) else { continue };
            if known.get(&pid) == Some(&entry.ino()) {
                self.unrelated.insert(pid, entry.ino());
            } else if let Some(process) =
                fs::read(entry.path().join("stat")).ok().and_then(|it| Process::parse(&it))
            {
                inodes.insert(pid, entry.ino());
                children.entry(process.parent).or_default().push(process);
            }
        }
        // A process whose parent has exited during the scan is in neither tree.
        let roots = self.unrelated.keys().copied().map(Some).chain([None]);
        let unrelated = take_below(&mut children, roots, &HashSet::new());
        self.unrelated.extend(unrelated.iter().map(|it| (it.pid, inodes[&it.pid])));
        take_below(&mut children, [Some(getpid())], excluded)
    }
}

fn take_below(
    children: &mut HashMap<Option<Pid>, Vec<Process>>,
    roots: impl IntoIterator<Item = Option<Pid>>,
    excluded: &HashSet<Pid>,
) -> Vec<Process> {
    let mut parents: Vec<_> = roots.into_iter().collect();
    let mut found = Vec::new();
    while let Some(parent) = parents.pop() {
        for child in children.remove(&parent).unwrap_or_default() {
            if !excluded.contains(&child.pid) {
                parents.push(Some(child.pid));
                found.push(child);
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_cannot_forge_the_fields_after_it() {
        let stat = b"7 (a) Z 1 1 1 (\n\xff) S 6 5 0 0 -1 0 0 0 0 0 0 0 0 0 20 0 1 0";
        let process = Process::parse(stat).unwrap();
        let ids = [process.parent, process.group, process.session].map(Pid::as_raw);
        assert_eq!((ids, process.is_zombie), ([6, 5, 0], false));
        assert_eq!(process.to_string(), "process 7 (a) Z 1 1 1 (\\n\u{fffd})");
    }
}

//! What differs between Linux and macOS.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use rustix::process::Pid;

/// This binary. On Linux, the path stays valid when an upgrade replaces the file.
pub(crate) fn own_binary() -> PathBuf {
    let link = Path::new("/proc/self/exe");
    if link.exists() {
        return link.into();
    }
    std::env::current_exe()
        .unwrap_or_else(|_| std::env::args_os().next().unwrap_or_default().into())
}

/// The arguments that [`own_binary`] needs if it is the dynamic loader, as after
/// `ld.so --library-path DIR mmapctl`. The loader hides them from the program, but not from `/proc`.
pub(crate) fn loader_arguments() -> Vec<OsString> {
    let binary = std::env::current_exe().unwrap_or_default();
    if !binary.file_name().is_some_and(|name| name.as_bytes().starts_with(b"ld")) {
        return Vec::new();
    }
    let line = std::fs::read("/proc/self/cmdline").unwrap_or_default();
    let all = line.strip_suffix(b"\0").unwrap_or_default().split(|byte| *byte == 0);
    let hidden = all.clone().count().saturating_sub(std::env::args_os().len());
    all.skip(1).take(hidden).map(|it| OsStr::from_bytes(it).into()).collect()
}

/// The address of a Unix socket. On Linux it is abstract, and needs no writable directory.
pub(crate) fn socket_address(name: &str) -> PathBuf {
    if cfg!(target_os = "linux") {
        format!("\0{name}").into()
    } else {
        Path::new("/tmp").join(name)
    }
}

/// Makes this process the parent of its orphaned descendants, which a container's first process may
/// never reap. On macOS, launchd reaps them.
pub(crate) fn adopt_orphans() {
    #[cfg(target_os = "linux")]
    let _ = rustix::process::set_child_subreaper(Some(rustix::process::getpid()));
}

/// Whether a process group has members, all of which have exited. False without `/proc`.
pub(crate) fn has_only_zombies(group: Pid) -> bool {
    let group = group.as_raw_nonzero().to_string();
    let is_zombie = |process: std::fs::DirEntry| {
        let stat = std::fs::read(process.path().join("stat")).ok()?;
        let stat = String::from_utf8_lossy(&stat);
        let fields: Vec<&str> = stat.rsplit_once(") ")?.1.split(' ').collect();
        let (state, member_of, threads) = (*fields.first()?, *fields.get(2)?, *fields.get(17)?);
        (member_of == group).then_some(state == "Z" && threads == "1")
    };
    let processes = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    let mut members = processes.filter_map(is_zombie).peekable();
    members.peek().is_some() && members.all(|is_zombie| is_zombie)
}

//! What differs between Linux and macOS.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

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

/// Makes this process the parent of its orphaned descendants, which a container's first process may
/// never reap. On macOS, launchd reaps them.
pub(crate) fn adopt_orphans() {
    #[cfg(target_os = "linux")]
    let _ = rustix::process::set_child_subreaper(Some(rustix::process::getpid()));
}

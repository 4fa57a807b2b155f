//! What differs between Linux and macOS for a process.

pub(super) use os::{abstract_address, most_open_files, total_memory};

#[cfg(target_os = "linux")]
mod os {
    use std::io;
    use std::os::linux::net::SocketAddrExt;
    use std::os::unix::net::SocketAddr;

    use rustix::process::Rlimit;

    pub(crate) fn abstract_address(name: &[u8]) -> io::Result<SocketAddr> {
        SocketAddr::from_abstract_name(name)
    }

    /// The value to which the soft limit of open files can be raised. `None`: unlimited.
    pub(crate) fn most_open_files(limit: Rlimit) -> Option<u64> {
        limit.maximum
    }

    /// The machine's memory in bytes.
    pub(crate) fn total_memory() -> u64 {
        let machine = rustix::system::sysinfo();
        let total = u128::from(machine.totalram) * u128::from(machine.mem_unit);
        u64::try_from(total).unwrap_or(u64::MAX)
    }
}

#[cfg(target_os = "macos")]
mod os {
    use std::io;
    use std::os::unix::net::SocketAddr;

    use rustix::process::Rlimit;

    /// From `<sys/syslimits.h>`.
    const OPEN_MAX: u64 = 10_240;

    pub(crate) fn abstract_address(_: &[u8]) -> io::Result<SocketAddr> {
        Err(io::Error::new(io::ErrorKind::Unsupported, "only Linux has abstract sockets"))
    }

    /// The hard limit is usually reported as unlimited, although the kernel has one. setrlimit(2)
    /// recommends `OPEN_MAX` instead. A higher soft limit is kept.
    pub(crate) fn most_open_files(limit: Rlimit) -> Option<u64> {
        let hard = limit.maximum.unwrap_or(u64::MAX);
        Some(limit.current.unwrap_or(0).max(OPEN_MAX).min(hard))
    }

    /// sysctl(3) would need `unsafe`. If the command fails, this assumes the smallest Apple silicon.
    pub(crate) fn total_memory() -> u64 {
        let output =
            std::process::Command::new("/usr/sbin/sysctl").args(["-n", "hw.memsize"]).output();
        let text = output.ok().and_then(|output| String::from_utf8(output.stdout).ok());
        text.and_then(|text| text.trim().parse().ok()).unwrap_or(8 << 30)
    }
}

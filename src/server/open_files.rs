//! The file descriptor budget. Client connections get what remains of the system's limit after the
//! log, the database, peers and probes.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::platform::most_open_files;
use crate::exit::{Exit, Fatal};
use mmapd_http::connection::BEYOND_LIMIT;
use settings::{Config, Storage};

/// Files besides those that are counted below: standard streams, listeners, event queues, locks,
/// the database and its copies, and connections to the other nodes and of probes.
const OTHER: u64 = 128;
/// Log segments that are preallocated or not yet removed.
const SPARE_SEGMENTS: u64 = 4;
/// Each segment is also a memory map, of which Linux allows 65,530 by default.
const SEGMENTS_MAX: u64 = 16_384;
/// A node that cannot have this many connections does not start.
const CONNECTIONS_MIN: u64 = 32;

/// Raises the limit of open files as far as the system allows, and lowers `limits.connections` to
/// what fits into it. Without files for the next segment of the log, the node could not go on. The
/// log may use the files that remain.
///
/// # Errors
/// Too few connections would be left to serve clients.
pub(super) fn limit_connections(config: &mut Config) -> Result<(), Fatal> {
    let files = raise_limit();
    let most = most_connections(files, config)?;
    let wanted = config.limits.connections;
    if u64::from(wanted) > most {
        config.limits.connections = u32::try_from(most).unwrap_or(wanted);
        tracing::warn!(
            files,
            wanted,
            connections = most,
            "limits.connections is lowered to what the limit of open files allows; raise that limit \
             (`ulimit -Hn`, LimitNOFILE of systemd)"
        );
    }
    config.storage.extra_segments = spare_segments(files, config);
    Ok(())
}

/// Log segments that fit in the files which no connection can take.
fn spare_segments(files: u64, config: &Config) -> u64 {
    let connections = u64::from(config.limits.connections);
    let forwarding = connections.min(config.limits.in_flight.into());
    files.saturating_sub(reserved(&config.storage) + connections + forwarding).min(SEGMENTS_MAX)
}

/// Checks that the hard limit leaves enough connections.
pub(super) fn check(config: &Config) -> Result<(), Fatal> {
    let files = most_open_files(getrlimit(Resource::Nofile));
    most_connections(files.unwrap_or(u64::MAX), config).map(drop)
}

fn most_connections(files: u64, config: &Config) -> Result<u64, Fatal> {
    let most = connections(files, reserved(&config.storage), config.limits.in_flight.into());
    let wanted = config.limits.connections;
    if most < CONNECTIONS_MIN.min(wanted.into()) {
        let reserved = reserved(&config.storage);
        let message = format!(
            "the limit of {files} open files leaves none for clients: the node needs \
             {reserved} itself, one for each segment of the longest log. Raise the limit \
             (`ulimit -Hn`, LimitNOFILE of systemd) to at least {}, raise storage.segment, \
             or lower storage.log_retain",
            reserved + 2 * CONNECTIONS_MIN
        );
        return Err(Fatal { exit: Exit::Config, message });
    }
    Ok(most)
}

/// Raises the soft limit to the hard one, and returns the limit that is then in force.
fn raise_limit() -> u64 {
    let limit = getrlimit(Resource::Nofile);
    let most = most_open_files(limit);
    let raised = setrlimit(Resource::Nofile, Rlimit { current: most, ..limit });
    if let Err(error) = &raised {
        tracing::warn!(%error, "the limit of open files cannot be raised");
    }
    (if raised.is_ok() { most } else { limit.current }).unwrap_or(u64::MAX)
}

/// File descriptors that client connections may not use.
fn reserved(storage: &Storage) -> u64 {
    let log = storage.checkpoint_log.saturating_add(storage.log_retain);
    let segments = log.div_ceil(storage.segment) + SPARE_SEGMENTS;
    OTHER + u64::from(BEYOND_LIMIT) + segments
}

/// The most connections of clients. A follower may need a second connection, to the leader, for
/// each request in flight.
fn connections(files: u64, reserved: u64, in_flight: u64) -> u64 {
    let free = files.saturating_sub(reserved);
    (free / 2).max(free.saturating_sub(in_flight)).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_log_takes_no_files_from_clients() {
        let mut config = Config::default();
        (config.limits.connections, config.limits.in_flight) = (1000, 100);
        let used = reserved(&config.storage) + 1100;
        let spare = [used - 1, used + 7, u64::MAX].map(|files| spare_segments(files, &config));
        assert_eq!(spare, [0, 7, SEGMENTS_MAX]);
    }

    #[test]
    fn clients_leave_files_for_everything_else() {
        let reserved = reserved(&Storage::default());
        assert!((200..400).contains(&reserved), "{reserved}");
        for (files, in_flight) in [(1024, 4096), (1024, 10), (16384, 4096), (u64::MAX, 4096)] {
            let most = connections(files, reserved, in_flight);
            let used = reserved + most + most.min(in_flight);
            assert!(used <= files && files - used <= 1, "{most} of {files}");
        }
        assert!(connections(16384, reserved, 4096) > 10_000, "the defaults fit");
        assert_eq!(connections(100, reserved, 4096), 1);
    }
}

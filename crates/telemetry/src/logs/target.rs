//! The target of a log line: the path of its module below `mmapd`, whichever crate has it.
//! Only the prefix `mmapd` and the documented targets must stay the same when a module moves.

/// Crates whose modules are not directly below `mmapd`, and the target of their root module. The
/// names are without [`CRATE_PREFIX`].
const ROOTS: [(&str, &str); 6] = [
    ("archive_engine", "mmapd::archiver"),
    ("engine", "mmapd::node"),
    ("service", "mmapd::service"),
    ("http", "mmapd::http"),
    ("rest", "mmapd::http"),
    ("etcd_api", "mmapd::http::etcd"),
];

const CRATE_PREFIX: &str = "mmapd_";

/// The target for the Raft protocol. The crate `raft` is pure, so the node logs on its behalf.
pub const RAFT: &str = "mmapd::raft";

/// Writes a log line, like `tracing::event!`: `log!(WARN, peer, "it does not answer")`.
#[macro_export]
macro_rules! log {
    (target: $target:expr, $level:ident, $($line:tt)+) => {{
        use $crate::logs::target::tracing;
        tracing::event!(target: $target, tracing::Level::$level, $($line)+)
    }};
    (parent: $parent:expr, $level:ident, $($line:tt)+) => {{
        use $crate::logs::target::{length, rooted, text, tracing};
        const TARGET: &str = text(&rooted::<{ length(module_path!()) }>(module_path!()));
        tracing::event!(target: TARGET, parent: $parent, tracing::Level::$level, $($line)+)
    }};
    ($level:ident, $($line:tt)+) => {{
        use $crate::logs::target::{length, rooted, text, tracing};
        const TARGET: &str = text(&rooted::<{ length(module_path!()) }>(module_path!()));
        tracing::event!(target: TARGET, tracing::Level::$level, $($line)+)
    }};
}

pub use tracing;

/// The two parts of a module's target: the root of its crate, and the path below the crate.
const fn parts(path: &str) -> (&[u8], &[u8]) {
    let path = path.as_bytes();
    let mut end = 0;
    while end < path.len() && path[end] != b':' {
        end += 1;
    }
    let (name, below) = path.split_at(end);
    let Some((_, name)) = name.split_at_checked(CRATE_PREFIX.len()) else {
        return (b"mmapd", below);
    };
    let mut roots = ROOTS.as_slice();
    while let [(other, root), rest @ ..] = roots {
        if name.eq_ignore_ascii_case(other.as_bytes()) {
            return (root.as_bytes(), below);
        }
        roots = rest;
    }
    (b"mmapd", below)
}

/// The length of the target of a module.
#[must_use]
pub const fn length(path: &str) -> usize {
    let (root, below) = parts(path);
    root.len() + below.len()
}

/// The target of a module. `N` is its [`length`].
#[must_use]
pub const fn rooted<const N: usize>(path: &str) -> [u8; N] {
    let (root, below) = parts(path);
    let mut target = [0; N];
    let (start, end) = target.split_at_mut(root.len());
    start.copy_from_slice(root);
    end.copy_from_slice(below);
    target
}

/// The result of [`rooted`] as a string.
#[must_use]
pub const fn text(target: &[u8]) -> &str {
    match str::from_utf8(target) {
        Ok(target) => target,
        Err(_) => panic!("a path is cut at a colon"),
    }
}

#[cfg(test)]
mod tests {
    use super::parts;

    #[test]
    fn a_target_does_not_depend_on_the_crate() {
        for (path, target) in [
            ("mmapd::server::serve", "mmapd::server::serve"),
            ("mmapd_replica::peers::lane", "mmapd::peers::lane"),
            ("mmapd_engine::core::repair", "mmapd::node::core::repair"),
            ("mmapd_service", "mmapd::service"),
            ("mmapd_rest::routes::watch", "mmapd::http::routes::watch"),
            ("mmapd_etcd_api::watch", "mmapd::http::etcd::watch"),
            ("mmapd_etcd_proto::codec", "mmapd::codec"),
        ] {
            let (root, below) = parts(path);
            assert_eq!([root, below].concat(), target.as_bytes());
        }
    }
}

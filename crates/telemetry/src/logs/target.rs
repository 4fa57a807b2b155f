//! The target of a log line: the path of its module below `mmapd`, whichever crate has it.
//! Operators filter by these paths, so a module that moves to another crate must keep its own.

const ROOT: &[u8] = b"mmapd";

/// The target for the Raft protocol. The crate `raft` is pure, so the node logs on its behalf.
pub const RAFT: &str = "mmapd::raft";

/// Writes a log line, like `tracing::event!`: `log!(WARN, peer, "it does not answer")`.
#[macro_export]
macro_rules! log {
    (target: $target:expr, $level:ident, $($line:tt)+) => {{
        use $crate::logs::target::tracing;
        tracing::event!(target: $target, tracing::Level::$level, $($line)+)
    }};
    ($level:ident, $($line:tt)+) => {{
        use $crate::logs::target::{length, rooted, text, tracing};
        const TARGET: &str = text(&rooted::<{ length(module_path!()) }>(module_path!()));
        tracing::event!(target: TARGET, tracing::Level::$level, $($line)+)
    }};
}

pub use tracing;

/// What follows the name of the crate in the path of a module.
const fn below_crate(path: &str) -> &[u8] {
    let mut rest = path.as_bytes();
    while let [first, others @ ..] = rest
        && *first != b':'
    {
        rest = others;
    }
    rest
}

/// The length of the target of a module.
#[must_use]
pub const fn length(path: &str) -> usize {
    ROOT.len() + below_crate(path).len()
}

/// The target of a module. `N` is its [`length`].
#[must_use]
pub const fn rooted<const N: usize>(path: &str) -> [u8; N] {
    let mut target = [0; N];
    let (root, rest) = target.split_at_mut(ROOT.len());
    root.copy_from_slice(ROOT);
    rest.copy_from_slice(below_crate(path));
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

//! What shows that a write is fenced: the variables of `lock run`, and the error of a lost lock.

use std::ffi::OsString;

use client::Problem;

pub(super) const VARIABLE: &str = "MMAPD_FENCE";
/// The ID of the cluster that has the lock of [`VARIABLE`].
pub(super) const CLUSTER_VARIABLE: &str = "MMAPD_FENCE_CLUSTER";

/// The value of [`VARIABLE`], unless it is empty.
pub(super) fn inherited() -> Option<OsString> {
    std::env::var_os(VARIABLE).filter(|it| !it.is_empty())
}

/// Whether a write failed because of its fence, and not because of its own conditions.
pub(super) fn has_rejected(problem: &Problem) -> bool {
    problem.status == 412 && problem.detail.contains("the lock is")
}

//! Stores that released versions have written, from `tests/released`.
#![allow(dead_code, reason = "each test binary uses its own part")]

use std::fs;
use std::path::{Path, PathBuf};

use super::process::Cluster;
use super::programs::mmapd;

pub(crate) fn recorded() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released")
}

/// Gives a node a store of this feature version, which `cluster.hold_upgrade` then keeps. Version 6
/// is an empty store of a held node of 0.4.0. Version 8 is a store of 0.5.0 with one key.
pub(crate) fn restore_version(version: u8, dir: &Path, args: &[&str]) {
    fs::create_dir_all(dir).expect("a directory");
    let backup = recorded().join(format!("feature-version-{version}.backup"));
    let output = mmapd(dir).arg("restore").arg(backup).args(args).output().expect("mmapd runs");
    assert!(output.status.success(), "{output:?}");
}

/// A cluster that holds this feature version. It is not started yet.
pub(crate) fn held_at(version: u8, size: u64) -> Cluster {
    let cluster = Cluster::new(size, "[cluster]\nhold_upgrade = true\n");
    for node in &cluster.nodes {
        restore_version(version, &node.dir, &["--config", "node.toml"]);
    }
    cluster
}

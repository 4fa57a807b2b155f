//! Stores that released versions have written, from `tests/fixtures/released`.
#![allow(dead_code, reason = "each test binary uses its own part")]

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use flate2::read::GzDecoder;

use super::programs::mmapd;

pub(crate) fn recorded() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/released")
}

/// Gives a node a store of this feature version. Version 6
/// is an empty store of a held node of 0.4.0. Version 8 is a store of 0.5.0 with one key.
pub(crate) fn restore_version(version: u8, dir: &Path, args: &[&str]) {
    fs::create_dir_all(dir).expect("a directory");
    let backup = recorded().join(format!("feature-version-{version}.backup"));
    let output = mmapd(dir).arg("restore").arg(backup).args(args).output().expect("mmapd runs");
    assert!(output.status.success(), "{output:?}");
}

/// Unpacks the stores and the backup of 0.1.0.
pub(crate) fn unpack(to: &Path) {
    let file = File::open(recorded().join("stores.tar.gz")).expect("the stores");
    tar::Archive::new(GzDecoder::new(file)).unpack(to).expect("room for them");
}

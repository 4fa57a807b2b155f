//! A real file system that holds the data of all nodes, and that another program fills.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::PathBuf;

use crate::disks::faults::{Undo, mount_image};
use crate::support::process::Node;

const BYTES: u64 = 900 << 20;

pub(super) struct Volume {
    at: PathBuf,
    // Fields are dropped in order, so it is unmounted before its image is removed.
    _undo: Undo,
    _root: tempfile::TempDir,
}

impl Volume {
    pub(super) fn mount(file_system: &str) -> Result<Self, String> {
        let root = tempfile::tempdir().expect("a temporary directory");
        let (at, mut undo) = (root.path().join("volume"), Undo::default());
        mount_image(file_system, &at, BYTES, &mut undo)?;
        Ok(Self { at, _undo: undo, _root: root })
    }

    fn dir_of(&self, node: &Node) -> PathBuf {
        self.at.join(format!("node{}", node.id))
    }

    /// Makes a node keep its data here. Its log messages stay on another disk.
    pub(super) fn host(&self, node: &mut Node) {
        for (name, file) in [("MMAPD_STORAGE__DB", "db.mmapd"), ("MMAPD_STORAGE__LOG", "log")] {
            let path = self.dir_of(node).join(file);
            node.env.push((name.into(), path.to_str().expect("a plain name").into()));
        }
    }

    pub(super) fn wipe(&self, node: &Node) {
        fs::remove_dir_all(self.dir_of(node)).expect("the node's directory");
    }

    /// Takes all free space. On btrfs a sync returns some that was only reserved, so call it repeatedly.
    pub(super) fn fill(&self) {
        // Even the file's creation may fail.
        let Ok(mut file) = File::options().create(true).append(true).open(self.at.join("filler"))
        else {
            return;
        };
        for size in [1 << 20, 4096] {
            let bytes = vec![0x55; size];
            while file.write_all(&bytes).is_ok() {}
        }
        let _ = rustix::fs::syncfs(&file);
    }

    pub(super) fn empty(&self) {
        fs::remove_file(self.at.join("filler")).expect("the filler");
        rustix::fs::syncfs(File::open(&self.at).expect("the volume")).expect("it has space now");
    }
}

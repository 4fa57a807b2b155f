//! The log reads nothing to append. Only Linux can drop a file from its cache and count the reads.

use std::fs::{self, File};
use std::sync::Arc;

use raft::message::IoToken;
use raft::types::{ClusterId, EntryKind, Index, LogId, NodeId, Term};
use rustix::fs::{Advice, fadvise};
use store::disk::LinuxDisk;
use store::disk::throttle::Unthrottled;
use store::{Identity, Log, LogOptions};

/// Bytes that the disk has read for this thread. `None`: the kernel does not count them.
fn bytes_read() -> Option<u64> {
    let counts = fs::read_to_string("/proc/thread-self/io").ok()?;
    counts.lines().find_map(|line| line.strip_prefix("read_bytes: "))?.parse().ok()
}

#[test]
fn appends_do_not_read_from_the_disk_even_if_the_cache_lost_the_zeros() {
    const SEGMENT: u64 = 1 << 20;
    // The usual place for temporary files may have no disk.
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let options =
        LogOptions { dir: dir.path().to_owned(), segment_bytes: SEGMENT, repairable: false };
    let identity = Identity { cluster: ClusterId(1), node: NodeId(1), incarnation: 1 };
    let disk = Arc::new(LinuxDisk::new(None));
    let (mut log, _) = Log::open(disk, options, identity.node, || identity).unwrap();
    let mut appends_that_read = 0;
    for index in 1..=3 * SEGMENT / 3000 {
        if let Some(job) = log.spare_wanted() {
            log.spare_ready(job.run(&Unthrottled).unwrap());
            for file in fs::read_dir(dir.path()).unwrap() {
                let file = File::open(file.unwrap().path()).unwrap();
                fadvise(file, 0, None, Advice::DontNeed).unwrap();
            }
        }
        let id = LogId { term: Term(1), index: Index(index) };
        log.stage_own(id, EntryKind::Command, &[7; 3000], 0);
        let before = bytes_read();
        let job = log.write(IoToken(index)).unwrap().unwrap();
        appends_that_read += u32::from(bytes_read() > before);
        log.synced(job.run().unwrap());
    }
    // Only a page that was begun before it left the cache is read. The log has 768 pages.
    assert!(appends_that_read < 30, "{appends_that_read}");
}

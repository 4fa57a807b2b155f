//! etcd's snapshots: any file is rejected, or has each key once and no future revision.

use std::collections::BTreeSet;
use std::io::Cursor;

use etcd::bolt;
use etcd::snapshot::Snapshot;

/// One input.
pub fn run(data: &[u8]) {
    let Ok(mut snapshot) = Snapshot::open(Cursor::new(data)) else { return };
    let (revision, mut seen) = (snapshot.revision, BTreeSet::new());
    let Ok(mut keys) = snapshot.keys() else { return };
    while let Ok(Some(pair)) = keys.read() {
        assert!(pair.mod_revision.cast_unsigned() <= revision && seen.insert(pair.key));
    }
}

/// A database with a user, a lease, a branch page and a deleted key.
#[must_use]
pub fn seeds() -> Vec<Vec<u8>> {
    let place = |revision: u8| [&[0; 7][..], &[revision, b'_'], &[0; 8]].concat();
    let mut writer = bolt::Writer::default();
    writer.put(b"u", b"\x0a\x01u\x1a\x04root".to_vec());
    writer.end_bucket("authUsers");
    for revision in 2..120 {
        writer.put(&place(revision), vec![0x0a, 1, revision % 7, 0x10, 2, 0x18, revision, 0x20, 1]);
    }
    writer.put(&[place(120), vec![b't']].concat(), vec![0x0a, 1, 0]);
    writer.end_bucket("key");
    writer.put(&[1; 8], vec![0x08, 1, 0x10, 60]);
    writer.end_bucket("lease");
    writer.put(b"finishedCompactRev", place(2));
    writer.end_bucket("meta");
    vec![[bolt::head(writer.end()), writer.out].concat()]
}

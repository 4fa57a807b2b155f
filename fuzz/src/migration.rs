//! etcd's snapshots: any file is rejected, or has each key once and no future revision. A restored
//! log names its own member.

use std::collections::BTreeSet;
use std::io::Cursor;

use etcd_proto::bolt;
use etcd_proto::snapshot::Snapshot;
use etcd_proto::wal::RestoredCluster;

/// One input.
pub fn run(data: &[u8]) {
    if let Some(RestoredCluster { own_name, members }) = RestoredCluster::read(data.to_vec().into())
    {
        assert!(members.iter().any(|(name, _)| *name == own_name));
    }
    let Ok(mut snapshot) = Snapshot::open(Cursor::new(data)) else { return };
    let (revision, mut seen) = (snapshot.revision, BTreeSet::new());
    let Ok(mut keys) = snapshot.keys() else { return };
    while let Ok(Some(pair)) = keys.read() {
        assert!(pair.mod_revision.cast_unsigned() <= revision && seen.insert(pair.key));
    }
}

/// A database with a user, a lease, a branch page and a deleted key; and a restored log.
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
    vec![[bolt::head(writer.end()), writer.out].concat(), restored_log()]
}

fn restored_log() -> Vec<u8> {
    let nested = |start: &[u8], inner: &[u8]| [start, &[inner.len() as u8], inner].concat();
    let change = nested(b"\x18\x07\x22", br#"{"peerURLs":["http://a:1"],"name":"a"}"#);
    let entry = nested(b"\x10\x01\x22", &change);
    let mut log = Vec::new();
    for (kind, data) in [(1, &b"\x08\x07"[..]), (2, &entry), (3, b"\x08\x01"), (5, b"\x08\x01")] {
        let record = nested(&[0x08, kind, 0x1a], data);
        log.extend((record.len() as u64).to_le_bytes());
        log.extend(record);
    }
    [log, vec![0; 8]].concat()
}

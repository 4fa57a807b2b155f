//! Recognizes the write-ahead log that `etcdutl snapshot restore` creates.
//!
//! That log adds the members in term 1, and records a snapshot after those entries. etcd elects a
//! leader in a later term before it changes anything. So as long as the log has no later term, the
//! database beside it holds all data.

use bytes::{Buf, Bytes};
use serde_json::Value;

use crate::field::Field;
use crate::message::messages;
use crate::snapshot::decode;

/// The records of a restored log end within this many bytes.
pub const RESTORED_MAX: u64 = 1 << 20;

const METADATA: u64 = 1;
const ENTRY: u64 = 2;
const STATE: u64 = 3;
const CHECKSUM: u64 = 4;
const SNAPSHOT: u64 = 5;

messages! { "walpb":
    Record { 1 kind "type": u64, 3 data: Bytes }
    Snapshot { 1 index: u64 }
}

messages! { "etcdserverpb":
    Metadata { 1 node_id "NodeID": u64 }
}

messages! { "raftpb":
    Entry { 2 term "Term": u64, 4 data "Data": Bytes }
    HardState { 1 term: u64 }
    ConfChange { 3 node_id: u64, 4 context: Bytes }
}

/// The cluster that a snapshot was restored for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestoredCluster {
    /// The name of the member that the log belongs to.
    pub own_name: String,
    /// The name and the peer URL of each member. A member with several URLs is repeated.
    pub members: Vec<(String, String)>,
}

impl RestoredCluster {
    /// Reads the start of a log file. `None` if etcd has used the log, or if it is not from a restore.
    #[must_use]
    pub fn read(mut log: Bytes) -> Option<Self> {
        let mut own_id = None;
        let mut own_name = None;
        let mut members = Vec::new();
        let mut has_snapshot = false;
        // The file is preallocated, so zeros follow the last record.
        while let frame @ 1.. = log.try_get_u64_le().ok()? {
            let Record { kind, data } = decode(take_record(&mut log, frame)?).ok()?;
            match kind {
                METADATA => own_id = Some(decode::<Metadata>(data).ok()?.node_id),
                ENTRY => {
                    let entry = decode::<Entry>(data).ok().filter(|it| it.term == 1)?;
                    let change = decode::<ConfChange>(entry.data).ok()?;
                    let member: Value = serde_json::from_slice(&change.context).ok()?;
                    let name = member.get("name")?.as_str()?;
                    for url in member.get("peerURLs")?.as_array()? {
                        members.push((name.to_owned(), url.as_str()?.to_owned()));
                        if own_id == Some(change.node_id) {
                            own_name = Some(name.to_owned());
                        }
                    }
                }
                STATE if decode::<HardState>(data.clone()).ok()?.term == 1 => {}
                CHECKSUM => {}
                SNAPSHOT => has_snapshot = decode::<Snapshot>(data).ok()?.index > 0,
                _ => return None,
            }
        }
        has_snapshot.then_some(Self { own_name: own_name?, members })
    }
}

/// A frame has the record's length in its low 56 bits, and the length of the padding above them.
fn take_record(log: &mut Bytes, frame: u64) -> Option<Bytes> {
    let len = usize::try_from(frame & (u64::MAX >> 8)).ok()?;
    let padded = len.checked_add(usize::try_from(frame >> 56 & 7).ok()?)?;
    (padded <= log.len()).then(|| log.split_to(padded).slice(..len))
}

//! The reader of archives: names, manifests, log segments and a witness's records. A full backup's
//! chunks are covered by `backup` and `snapshot`, and the commands in a segment by `command`.

use archive::layout::{Claim, Manifest, Note, Segment};
use bytes::Bytes;
use engine::witness::{self, Holder, Last, Name, Record};
use raft::types::{EntryKind, Index, LogId, Term};
use store::log::frame;
use xxhash_rust::xxh3::xxh3_64;

const HASH: &str = "00000000000000000000000000000000";

/// A byte that selects blind checksums, a line with an object's name, and the object's content.
pub fn run(data: &[u8]) {
    let Some((mode, data)) = data.split_first() else { return };
    super::set_blind(mode % 2 == 1);
    let mut fields = data.splitn(2, |byte| *byte == b'\n');
    let name = String::from_utf8_lossy(fields.next().unwrap_or_default());
    let content = Bytes::copy_from_slice(fields.next().unwrap_or_default());
    if let Ok(manifest) = Manifest::decode(&name, &content) {
        assert!(manifest.parts.iter().all(|part| part.rfind('/') == Some("parts".len())));
    }
    if let Some(claim) = Claim::parse(&name) {
        assert_eq!(Claim::parse(&claim.encode().0), Some(claim));
    }
    if let Some(position) = Note::Fork.position_in(&name) {
        assert_eq!(Note::Fork.position_in(&Note::Fork.encode(position).0), Some(position));
    }
    if let Some(segment) = Segment::parse(&name, 0)
        && let Ok(entries) = segment.entries_after(&content, segment.first - 1, 0)
    {
        assert!(entries.iter().map(|entry| entry.id.index.0).eq(segment.first..=segment.last));
    }
    if let Some(name) = Name::parse(&name) {
        let object = [&content[..], &xxh3_64(&content).to_le_bytes()].concat().into();
        if let Ok((record, segment)) = Record::decode(name, &object) {
            assert_eq!(Record::decode(name, &record.encode(name, &segment)), Ok((record, segment)));
        }
    }
}

/// A record without its checksum, which [`run`] adds.
fn record_seed() -> Vec<u8> {
    let name = Name { id: 1, number: 2 };
    let last = Last { id: LogId { term: Term(1), index: Index(3) }, chain: 0 };
    let entries = Some((Index(1), Index(3)));
    let record = Record { term: Term(1), last, holder: Holder::Nobody, entries };
    let segment = witness::Segment { name: "log/1".into(), content: Bytes::from_static(b"frames") };
    let object = record.encode(name, &segment);
    [format!("{name}\n").as_bytes(), &object[..object.len() - size_of::<u64>()]].concat()
}

/// One of each kind, with real and with blind checksums.
#[must_use]
pub fn seeds() -> Vec<Vec<u8>> {
    let mut frames = Vec::new();
    (1..=3).fold(0, |chain, index| {
        let id = LogId { term: Term(1), index: Index(index) };
        frame::encode(id, EntryKind::Command, 0, chain, b"command", &mut frames)
    });
    let manifest = format!(
        r#"{{"format":1,"index":3,"chain":0,"time_ms":1,"bytes":9,"parts":["parts/3-0-{HASH}"]}}"#
    );
    let inputs = [
        [format!("log/1-3-0-0-{HASH}\n").into_bytes(), frames].concat(),
        format!("full/3-{HASH}.json\n{manifest}").into_bytes(),
        record_seed(),
    ];
    inputs.iter().flat_map(|input| [0, 1].map(|mode| [&[mode], &input[..]].concat())).collect()
}

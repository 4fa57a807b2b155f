//! A backup without the history: a stream of pairs that was changed, or never was one.

use bytes::Bytes;
use state::backup::WITHOUT_HISTORY;
use store::{PairHeader, PairReceiver, Selection, StoreError};
use testing::SimDisk;

use super::page;
use super::{Files, IDENTITY, Input, disk_of, set_blind};

/// Lets changed pairs pass as intact.
const WITHOUT_DIGEST: Selection = Selection { digest: |_, _, _| 0, ..WITHOUT_HISTORY };

/// The first chunk, and the others concatenated.
fn stream(weak: bool, selection: Selection) -> (Vec<u8>, Vec<u8>) {
    let base = page::base(weak);
    set_blind(weak);
    let disk = disk_of(&Files::from([(page::path(), base.file.clone())]));
    let pinned = page::open(&disk).expect("intact").pin().expect("a checkpoint");
    let mut stream = pinned.stream_pairs(selection, pinned.state().clone());
    let chunks: Vec<Bytes> = std::iter::from_fn(|| stream.next(&pinned).expect("intact")).collect();
    (chunks[0].to_vec(), chunks[1..].concat())
}

/// One input: whether checksums are blind, the size of the chunks, and what happens to the stream.
pub fn run(data: &[u8]) {
    let mut input = Input(data);
    let weak = input.byte() % 2 == 1;
    let selection = if weak { WITHOUT_DIGEST } else { WITHOUT_HISTORY };
    let chunk_len = input.half() + 1;
    let intact = stream(weak, selection);
    let mut header = intact.0.clone();
    let mut pairs = intact.1.clone();
    while !input.0.is_empty() {
        match input.byte() % 4 {
            0 => input.overwrite(&mut header),
            1 => input.overwrite(&mut pairs),
            2 => pairs.truncate(input.half()),
            _ => pairs.extend(input.bytes(200)),
        }
    }
    if let Some(header) = PairHeader::decode(&header) {
        let disk = SimDisk::new(1);
        let received = PairReceiver::create(&disk, &page::options(), selection, header).and_then(
            |mut receiver| {
                pairs.chunks(chunk_len).try_for_each(|chunk| receiver.push(chunk))?;
                receiver.finish(IDENTITY)
            },
        );
        match received {
            Ok(state) => {
                let db = page::open(&disk).expect("what was received opens");
                assert_eq!(*db.state(), state);
                db.check().expect("and is intact");
                page::read(&db, None);
            }
            Err(StoreError::Corrupt { .. } | StoreError::Full { .. }) => assert!(pairs != intact.1),
            Err(error) => panic!("{error}"),
        }
    }
    set_blind(false);
}

/// The intact stream, and one change of each kind.
#[must_use]
pub fn seeds() -> Vec<Vec<u8>> {
    let changes: [&[u8]; 5] =
        [&[], &[0, 232, 0, 0, 0, 1], &[1, 9, 0, 0, 1, 1, 2], &[2, 40, 0], &[3, 255]];
    changes
        .iter()
        .flat_map(|change| [0, 1].map(|mode| [&[mode, 99, 0], *change].concat()))
        .collect()
}

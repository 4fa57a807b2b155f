//! Writes that only a witness's records have, and the records that a recovery must ignore.

use std::fs;
use std::ops::RangeInclusive;
use std::time::Duration;

use crate::files::{Recovered, Site};
use crate::model::{Cluster, Full, Object, Survivor};
use archive::recovery::{Growth, PlanError, RecoverySource, plan};
use archive::{Error, Target, layout};
use engine::witness::{Holder, Last, Name, NamedProcess, Record, Segment};
use raft::types::{Index, NodeId};

const PRIVATE_KEY: &str =
    "AGE-SECRET-KEY-1GQ9778VQXMMJVE8SK7J6VT8UJ4HDQAJUVSFCWCM02D8GEWQ72PVQ2Y5J33";
const PUBLIC_KEY: &str = "age1t7rxyev2z3rw82stdlrrepyc39nvn86l5078zqkf5uasdy86jp6svpy7pa";
const LAST: u64 = 16;

/// A cluster whose archive ends at entry 8, and in which a node took over with entry 11.
struct Pair {
    cluster: Cluster,
    site: Site,
    is_encrypted: bool,
}

/// Entries after `shared` differ from the cluster's.
fn survivor(committed: u64, shared: u64, last: u64) -> Option<Survivor> {
    Some(Survivor { compacted: 3, checkpoint: 3, committed, shared, last, has_log: true })
}

fn process(node: u64) -> NamedProcess {
    NamedProcess { node: NodeId(node), number: node }
}

impl Pair {
    fn new(survivor: Option<Survivor>) -> Self {
        let cluster = Cluster {
            last: LAST,
            elections: vec![11],
            fulls: vec![Full { index: 2, manifest: Object::Intact, part: Object::Intact }],
            segments: [1..=4, 5..=8].map(|it| (it, Object::Intact)).into(),
            survivor,
            ..Cluster::default()
        };
        Self { site: Site::new(&cluster), cluster, is_encrypted: false }
    }

    fn write(&self, name: Name, content: &[u8]) {
        let path = self.site.object(&name.to_string());
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path.with_file_name("0"), b"").unwrap();
        fs::write(path, content).unwrap();
    }

    /// An upload from a log that differs from the cluster's after `shared`.
    fn upload_branch(&self, id: u64, number: u64, shared: u64, entries: RangeInclusive<u64>) {
        let (frames, last) = self.cluster.frames(shared, &entries);
        let stem = layout::Segment::stem(&frames).unwrap();
        let (content, extension) =
            if self.is_encrypted { (encrypt(&frames), layout::ENCRYPTED) } else { (frames, "") };
        let segment =
            Segment { name: layout::name(&stem, &content, extension), content: content.into() };
        let record = Record {
            term: last.id.term,
            last: Last { id: last.id, chain: last.chain },
            holder: Holder::Solo(process(2)),
            entries: Some((Index(*entries.start()), last.id.index)),
        };
        let name = Name { id, number };
        self.write(name, &record.encode(name, &segment));
    }

    /// The cluster's own entries, in records from `first_number` on.
    fn upload(&self, id: u64, first_number: u64, uploads: &[RangeInclusive<u64>]) {
        for (number, entries) in (first_number..).zip(uploads) {
            self.upload_branch(id, number, LAST, entries.clone());
        }
    }

    fn pair(&self, id: u64, number: u64, index: u64) {
        let (_, entry) = self.cluster.frames(LAST, &(index..=index));
        let last = Last { id: entry.id, chain: entry.chain };
        let holder = Holder::Paired([process(1), process(2)]);
        let record = Record { term: entry.id.term, last, holder, entries: None };
        let name = Name { id, number };
        self.write(name, &record.encode(name, &Segment::default()));
    }

    /// Returns the warnings.
    #[track_caller]
    fn assert_reaches(&self, recovered: Recovered, index: u64) -> Vec<String> {
        assert_eq!(recovered.state, self.cluster.own_state_at(index));
        recovered.warnings
    }

    #[track_caller]
    fn assert_recovers(&self, index: u64) -> Vec<String> {
        self.assert_reaches(self.site.recover(Target::Latest).unwrap(), index)
    }

    fn give_key(&mut self) {
        let file = self.site.path("identity");
        fs::write(&file, PRIVATE_KEY).unwrap();
        self.site.config.backup.identity = file;
    }
}

#[expect(deprecated, reason = "older age-keygen creates only X25519 keys")]
fn encrypt(plain: &[u8]) -> Vec<u8> {
    age::encrypt(&PUBLIC_KEY.parse::<age::x25519::Recipient>().unwrap(), plain).unwrap()
}

/// None; behind the archive; at the takeover; with a replaced tail; and the solo node itself.
fn survivors() -> [Option<Survivor>; 5] {
    [None, survivor(5, 6, 6), survivor(9, 10, 10), survivor(7, 8, 10), survivor(14, LAST, LAST)]
}

#[test]
fn solo_writes_are_recovered_with_any_survivor() {
    for survivor in survivors() {
        let pair = Pair::new(survivor);
        pair.upload(1, 1, &[7..=11, 12..=13, 12..=14, 15..=LAST]);
        assert_eq!(pair.assert_recovers(LAST), [""; 0], "{survivor:?}");
    }
}

#[test]
fn a_restore_reaches_each_point_in_the_records() {
    let pair = Pair::new(None);
    pair.upload(1, 1, &[7..=11, 12..=LAST]);
    let time = Target::Time(pair.cluster.time_ms(14));
    for (target, index) in [(Target::Latest, LAST), (Target::Revision(10), 10), (time, 14)] {
        pair.assert_reaches(pair.site.restore(target).unwrap(), index);
        pair.assert_reaches(pair.site.recover(target).unwrap(), index);
    }
}

#[test]
fn records_that_exceed_the_memory_limit_are_read_again() {
    let mut pair = Pair::new(survivor(7, 8, 10));
    pair.site.config.limits.memory = 10_000;
    pair.upload(1, 1, &[7..=11, 12..=13, 14..=14, 15..=LAST]);
    pair.assert_recovers(LAST);
}

#[test]
fn a_survivor_fills_the_gap_before_the_first_upload() {
    let pair = Pair::new(survivor(10, 10, 10));
    pair.upload(1, 1, &[11..=12, 13..=LAST]);
    pair.assert_recovers(LAST);
    let error = pair.site.restore(Target::Latest).unwrap_err();
    assert!(matches!(error, Error::Gap { reached, .. } if reached.index == 8), "{error}");
}

#[test]
fn encrypted_records_need_the_key_unless_the_survivor_has_their_entries() {
    for survivor in survivors() {
        let mut pair = Pair { is_encrypted: true, ..Pair::new(survivor) };
        pair.upload_branch(1, 1, 8, 9..=10);
        pair.upload(1, 70, &[9..=11, 12..=LAST]);
        if survivor.is_some_and(|it| it.last == LAST) {
            pair.assert_recovers(LAST);
        } else {
            let error = pair.site.recover(Target::Latest).unwrap_err().to_string();
            assert!(error.contains("private key with --identity"), "{survivor:?}: {error}");
        }
        pair.give_key();
        pair.assert_recovers(LAST);
        pair.assert_reaches(pair.site.restore(Target::Latest).unwrap(), LAST);
    }
}

#[test]
fn stale_records_of_two_witnesses_are_ignored() {
    for (survivor, [old, new]) in survivors().into_iter().zip([[1, 2], [2, 1]].into_iter().cycle())
    {
        let pair = Pair::new(survivor);
        // A late write to a pruned number, which continues the archive.
        pair.upload_branch(new, 3, 8, 9..=10);
        pair.upload(new, 70, &[12..=14, 15..=LAST]);
        pair.upload(old, 5, &[6..=9, 10..=12]);
        // A copy of the cluster, which has a later term and a longer log.
        pair.upload_branch(3, 1, 6, 7..=12);
        pair.upload_branch(3, 2, 6, 13..=20);
        let warnings = pair.assert_recovers(LAST);
        assert!(warnings[0].starts_with("ignoring 3 of the witness's records"), "{warnings:?}");
        pair.assert_reaches(pair.site.restore(Target::Latest).unwrap(), LAST);
    }
}

#[test]
fn a_survivors_later_term_beats_an_upload_although_it_is_not_known_to_be_committed() {
    let pair = Pair::new(survivor(8, 12, 12));
    pair.upload_branch(1, 1, 8, 9..=10);
    pair.pair(1, 2, 11);
    pair.assert_recovers(12);
}

#[test]
fn uploads_beat_the_later_term_of_a_survivor_that_was_rolled_back() {
    let pair = Pair::new(survivor(8, 12, 12));
    pair.upload_branch(1, 1, 8, 9..=10);
    let plan = plan(pair.site.inputs(Target::Latest), &drop).unwrap();
    assert_eq!((plan.source, plan.latest.index), (RecoverySource::Archive, 10));
    let recovered = pair.site.recover(Target::Latest).unwrap();
    assert_eq!(recovered.state, pair.site.restore(Target::Latest).unwrap().state);
}

#[test]
fn records_that_the_archive_covers_are_not_read() {
    let pair = Pair::new(None);
    (1..=3).for_each(|number| pair.write(Name { id: 1, number }, b"corrupt"));
    pair.pair(1, 4, 8);
    assert_eq!(pair.assert_recovers(8), [""; 0]);
    pair.upload(1, 5, &[9..=11, 12..=LAST]);
    assert_eq!(pair.assert_recovers(LAST), [""; 0]);
}

#[test]
fn a_corrupt_record_is_reported_and_leaves_a_gap() {
    let pair = Pair::new(None);
    pair.upload(1, 1, &[9..=11, 12..=13, 14..=LAST]);
    let name = Name { id: 1, number: 2 };
    pair.write(name, b"corrupt");
    let warnings = pair.assert_recovers(11);
    assert!(warnings[0].starts_with(&format!("object {name} is corrupt")), "{warnings:?}");
    let error = pair.site.restore(Target::Latest).unwrap_err();
    assert!(matches!(error, Error::Gap { reached, .. } if reached.index == 11), "{error}");
}

#[test]
fn new_records_are_growth_of_the_archive() -> Result<(), PlanError> {
    let pair = Pair::new(None);
    pair.upload(1, 1, &[9..=11, 12..=13]);
    let plan = plan(pair.site.inputs(Target::Latest), &drop)?;
    let found = plan.watched_archive().unwrap();
    assert_eq!(found.watch(Duration::ZERO)?, Growth::None);
    pair.upload_branch(1, 3, LAST, 14..=LAST);
    assert_eq!(found.watch(Duration::ZERO)?, Growth::Stopped);
    Ok(())
}

#[test]
fn revoking_reports_a_solo_leader_and_keeps_its_entries() {
    let pair = Pair::new(None);
    pair.pair(1, 1, 8);
    pair.upload(2, 1, &[9..=11, 12..=LAST]);
    let plan = plan(pair.site.inputs(Target::Latest), &drop).unwrap();
    let found = plan.watched_archive().unwrap();
    assert_eq!(found.latest_witness(), Some(2));
    assert_eq!([1, 2].map(|id| found.revoke_witness(id)), [Ok(false), Ok(true)]);
    assert_eq!(found.revoke_witness(3), Err("its objects were deleted".into()));

    let name = Name { id: 2, number: 3 };
    let object = fs::read(pair.site.object(&name.to_string())).unwrap();
    assert_eq!(Record::decode(name, &object.into()).unwrap().0.holder, Holder::Nobody);
    pair.assert_recovers(LAST);
}

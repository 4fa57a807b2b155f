//! A log replayed on a backup without the history leads to the original's state.

use super::model::Model;
use super::random::request;
use super::*;
use crate::backup::{WITHOUT_HISTORY, drop_archive, drop_history, stream};
use crate::rules::COMPACT_BACKUPS;
use store::{DbState, PairHeader, PairReceiver, Pairs, PinnedCheckpoint};
use testing::{Rng, checkpoint};

fn pin(machine: &mut Machine) -> PinnedCheckpoint {
    checkpoint(&mut machine.db);
    machine.db.pin().unwrap()
}

fn chunks(pinned: &PinnedCheckpoint) -> Vec<Bytes> {
    let mut stream = stream(pinned).unwrap();
    std::iter::from_fn(|| stream.next(pinned).unwrap()).collect()
}

fn restore(chunks: &[Bytes]) -> Result<Machine, StoreError> {
    let disk = Arc::new(SimDisk::new(1));
    let header = PairHeader::decode(&chunks[0]).unwrap();
    let mut receiver = PairReceiver::create(&*disk, &options(), WITHOUT_HISTORY, header)?;
    chunks[1..].iter().try_for_each(|chunk| receiver.push(chunk))?;
    receiver.finish(IDENTITY)?;
    Ok(Machine { db: open(&disk), disk, time_ms: 1000, limits: SMALL_LIMITS, steps: 0 })
}

fn row(table: Table, version: u64, name: &'static str, text: &str) -> Command {
    let changes = vec![(name.into(), Some(Bytes::copy_from_slice(text.as_bytes())))];
    Command::Catalog { table, version, changes }
}

/// Adds what the model cannot predict to the random requests: sweeps that trim, and other upkeep.
fn draw(rng: &mut Rng, model: &mut Model, machine: &Machine) -> Request {
    let index = machine.next();
    let revision = index.saturating_sub(rng.below(40));
    let command = match rng.below(40) {
        0..3 => Command::Sweep(Sweep {
            expire: true,
            history_events: rng.below(200),
            history_bytes: rng.below(200_000),
            idempotency_count: rng.below(6),
            ..keep_all()
        }),
        3 => Command::Compact { revision },
        4 => Command::CompactBefore { revision },
        5 => {
            let limit = (rng.below(3) > 0).then(|| Usage::of(b"", 20_000) + Usage::of(b"", 0));
            Command::Quota { prefix: "b".into(), limit }
        }
        6 => {
            let version = machine.view().catalog_version(Table::Members).unwrap();
            row(Table::Members, version, "name", &index.to_string())
        }
        _ => {
            let mut request = request(rng, model, index);
            // As in a cluster, where only the leader proposes sweeps.
            request.idempotency.take_if(|_| matches!(request.command, Command::Sweep(_)));
            model.apply(index, machine.time_ms, &request);
            return request;
        }
    };
    command.into()
}

/// Everything about an applied entry that must not depend on the history.
#[derive(Debug, PartialEq)]
struct Effect {
    /// The outcome and its cost, except for a sweep, which has no budget.
    outcome: Option<(Applied, u64)>,
    trees: Vec<Pairs>,
    state: DbState,
}

fn effect(machine: &mut Machine, entry: &(u64, Request)) -> Effect {
    let outcome = machine.apply_all(std::slice::from_ref(entry)).pop().unwrap();
    let state = machine.db.state().clone();
    Effect {
        outcome: (!matches!(entry.1.command, Command::Sweep(_)))
            .then_some((outcome, machine.steps)),
        trees: WITHOUT_HISTORY.trees.iter().map(|tree| machine.tree(*tree)).collect(),
        state: DbState { digest: 0, compact_revision: 0, history_bytes: 0, ..state },
    }
}

#[test]
fn a_replay_does_not_depend_on_the_backup_that_it_begins_with() {
    let mut rejected = 0;
    let mut amid_deletions = 0;
    for seed in 0..12 {
        let mut rng = Rng::new(seed);
        // With the smaller budgets, many transactions are rejected.
        let limits =
            Limits { steps: 20 + 10 * seed, steps_per_part: 10 + 5 * seed, ..SMALL_LIMITS };
        let mut original = Machine { limits, ..Machine::with_rules(COMPACT_BACKUPS.prev()) };
        let mut model = Model::default();
        model.rules = COMPACT_BACKUPS.prev();
        let mut log = Vec::new();
        let mut backups = Vec::new();
        for nth in 0..400 {
            if nth == 50 {
                assert!(stream(&pin(&mut original)).is_none(), "the previous release needs pages");
                original.begin_rules(RULES);
                model.rules = RULES;
            }
            let deletes = original.db.state().deletions > 0;
            if nth >= 50 && rng.below(if deletes { 12 } else { 100 }) == 0 {
                amid_deletions += u32::from(deletes);
                // It is read at the end, when later checkpoints have replaced its pages.
                backups.push((nth, pin(&mut original)));
            }
            original.time_ms += rng.below(4);
            let entry = (original.time_ms, draw(&mut rng, &mut model, &original));
            let effect = effect(&mut original, &entry);
            let is_rejected =
                matches!(effect.outcome, Some((Applied::TooLarge | Applied::Postponed, _)));
            rejected += u32::from(is_rejected);
            log.push((entry, effect));
        }
        // The original stands for a replay that began with a backup of the previous release.
        drop_history(&mut original.db).unwrap();
        original.assert_consistent();
        for (from, pinned) in backups {
            let mut copy = Machine { limits, ..restore(&chunks(&pinned)).unwrap() };
            copy.assert_consistent();
            for (entry, wanted) in &log[from..] {
                assert!(effect(&mut copy, entry) == *wanted, "seed {seed}, from {from}: {entry:?}");
            }
            copy.assert_consistent();
            drop_history(&mut copy.db).unwrap();
            assert_eq!(copy.db.state(), original.db.state(), "seed {seed}, from {from}");
        }
    }
    assert!(rejected > 20 && amid_deletions > 5, "{rejected}, {amid_deletions}");
}

#[test]
fn pairs_may_span_chunks() {
    let mut machine = Machine::with_rules(RULES);
    for (key, len) in [(b"a", 200_000), (b"b", 900_000), (b"c", 0), (b"d", 300_000)] {
        machine.run(put(key, &vec![key[0]; len], Lifetime::Ttl(5)));
    }
    let chunks = chunks(&pin(&mut machine));
    assert_eq!(chunks.len(), 7);
    let copy = restore(&chunks).unwrap();
    copy.assert_consistent();
    assert!(copy.tree(Tree::Kv) == machine.tree(Tree::Kv));
}

#[test]
fn every_cut_and_every_changed_byte_of_the_pairs_is_noticed() {
    let mut machine = Machine::with_rules(RULES);
    machine.run(put(b"a", b"one", Lifetime::Ttl(5)));
    machine.run(put(b"b", b"two", Lifetime::Endless));
    let [header, pairs] = <[Bytes; 2]>::try_from(chunks(&pin(&mut machine))).unwrap();
    let is_corrupt = |pairs: Vec<u8>| {
        matches!(restore(&[header.clone(), pairs.into()]), Err(StoreError::Corrupt { .. }))
    };
    assert!(!is_corrupt(pairs.to_vec()));
    assert!(is_corrupt([&pairs[..], &[0]].concat()));
    for at in 0..pairs.len() {
        let mut changed = pairs.to_vec();
        changed[at] ^= 1 << (at % 8);
        assert!(is_corrupt(changed) && is_corrupt(pairs[..at].to_vec()), "byte {at}");
    }
}

#[test]
fn a_restored_tree_is_no_larger_than_one_that_was_loaded_in_order() {
    let mut machine = Machine::with_rules(RULES);
    for key in 0..3000_u32 {
        machine.run(put(&key.to_be_bytes(), &[0; 100], Lifetime::Endless));
    }
    let original = pin(&mut machine);
    let restored = pin(&mut restore(&chunks(&original)).unwrap());
    assert!(restored.tree_bytes(Tree::Kv) <= original.tree_bytes(Tree::Kv));
}

#[test]
fn a_restore_drops_the_archive_and_keeps_other_settings() {
    let mut machine = Machine::with_rules(RULES);
    machine.run(row(Table::Settings, 0, "backup.url", "s3://bucket"));
    machine.run(row(Table::Settings, 1, "backup.retention", "1d"));
    machine.run(row(Table::Settings, 2, "backup.endpoint", "https://s3.example.com"));
    machine.run(row(Table::Settings, 3, "backup.encrypt_to", ""));
    machine.run(row(Table::Archive, 0, "record", "x"));
    let stored = machine.view().catalog(Table::Settings).unwrap();
    assert_eq!(stored.rows.len(), 4);
    assert!(drop_archive(&mut machine.db).unwrap());
    machine.assert_consistent();
    assert_eq!(machine.view().catalog(Table::Archive).unwrap(), Catalog::default());
    let settings = machine.view().catalog(Table::Settings).unwrap();
    assert!(settings.rows.keys().eq(["backup.retention"]));
    assert!(!drop_archive(&mut machine.db).unwrap());
}

#[test]
fn the_newest_stamp_covers_recent_writes_and_deletions() {
    let mut machine = Machine::with_rules(RULES);
    let mut stamp_after = |wall_ms, command: Command| {
        machine.ask(Request { wall_ms, ..command.into() });
        machine.view().newest_stamp_ms(machine.db.state().revision).unwrap()
    };
    for key in 1..=6 {
        assert_eq!(stamp_after(10, put(&[key], b"", Lifetime::Endless)), 10);
    }
    assert_eq!(stamp_after(20, delete(&[1])), 20);
    // This deletion is deferred, so it has no events yet.
    assert_eq!(stamp_after(30, Command::DeleteRange { range: KeyRange::ALL }), 30);
    for nth in 1..=256 {
        let wanted = if nth < 256 { 30 } else { 15 };
        assert_eq!(stamp_after(15, put(b"k", b"", Lifetime::Endless)), wanted);
    }
    assert_eq!(machine.view().newest_stamp_ms(6).unwrap(), 10);
}

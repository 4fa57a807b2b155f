//! A watch resumes beyond the history exactly if it has missed nothing.

use super::*;
use crate::rules::{QUIET_RANGES, QUIET_WATCHES};
use testing::Rng;

fn apply_rules(machine: &mut Machine, rules: Rules) {
    let id = LogId { term: Term(1), index: Index(machine.next()) };
    let payload = Bytes::copy_from_slice(&rules.encode());
    let entry = Entry { id, kind: EntryKind::Rules, time_ms: 0, chain: 0, payload };
    let mut txn = machine.db.begin();
    apply(&mut txn, &entry, &machine.limits).unwrap();
    txn.commit().unwrap();
}

/// Returns the revision of the write.
fn write(machine: &mut Machine, key: &[u8]) -> u64 {
    machine.run(put(key, b"", Lifetime::Endless));
    machine.view().revision()
}

fn trim_all(machine: &mut Machine) {
    let sweep = Command::Sweep(Sweep { history_events: 0, ..keep_all() });
    while machine.run(sweep.clone()) == (Applied::Swept { more: true }) {}
}

/// Returns how many watches of ranges or absent keys have resumed, and how many were cancelled.
fn resume_at_random(rules: Rules, trimmed_spans: usize) -> (u32, u32) {
    let (mut resumed, mut cancelled) = (0, 0);
    for seed in 0..20 {
        let (mut rng, mut machine) = (Rng::new(seed), Machine::with_rules(rules));
        machine.limits.trimmed_spans = trimmed_spans;
        let keys: Vec<[u8; 1]> = (0..30).map(|it| [it]).collect();
        // The revision and the key of each change, and whether the key exists afterwards.
        let mut changes: Vec<(u64, &[u8; 1], bool)> = Vec::new();
        for _ in 0..150 {
            let key = keys[rng.index(30)];
            let existed: Vec<_> = keys.iter().map(|it| machine.get(it).is_some()).collect();
            let revision = machine.next();
            machine.run(match rng.below(40) {
                0 => Command::DeleteRange {
                    range: KeyRange { start: key.to_vec().into(), end: None },
                },
                1..4 => Command::Sweep(Sweep { history_events: rng.below(40), ..keep_all() }),
                4 => Command::Compact { revision: revision - rng.below(revision.min(30)) },
                5..15 => delete(&key),
                _ => put(&key, &vec![0; 2000 * usize::from(rng.below(4) == 0)], Lifetime::Endless),
            });
            for (key, existed) in keys.iter().zip(existed) {
                let record = machine.get(key);
                if record.as_ref().map_or(existed, |it| it.mod_revision == revision) {
                    changes.push((revision, key, record.is_some()));
                }
            }
            let view = machine.view();
            for key in &keys {
                let end = Some(vec![key[0] + 3].into());
                let is_single = rng.below(2) == 0;
                let range = if is_single {
                    KeyRange::key(key)
                } else {
                    KeyRange { start: key.to_vec().into(), end }
                };
                let start = rng.below(view.compact_revision() + 1);
                let of_range = changes.iter().filter(|it| range.contains(it.1));
                let (seen, later): (Vec<&(_, _, _)>, Vec<_>) =
                    of_range.partition(|it| it.0 <= start);
                let last = later.first().map_or(view.revision(), |it| it.0 - 1);
                let complete = (last >= view.compact_revision()).then_some(last);
                let found = view.unchanged_until(&range, start).unwrap();
                let context = format!("seed {seed}, {range:?} at {start}");
                if is_single && seen.last().is_some_and(|it| it.2) {
                    assert_eq!(found, complete, "{context}");
                    continue;
                }
                let may_lack_proof = rules < QUIET_RANGES || trimmed_spans < keys.len();
                assert!(
                    found == complete || may_lack_proof && found.is_none(),
                    "{context}: {found:?}"
                );
                *(if found.is_some() { &mut resumed } else { &mut cancelled }) += 1;
            }
        }
        machine.assert_consistent();
    }
    (resumed, cancelled)
}

#[test]
fn a_watch_resumes_if_its_range_has_no_trimmed_change() {
    assert_eq!(resume_at_random(QUIET_WATCHES, 100).0, 0);
    let [exact, merged] = [100, 4].map(|spans| resume_at_random(QUIET_RANGES, spans));
    assert!(exact.0 > merged.0 && merged.0 > 1000 && exact.1 > 1000, "{exact:?} and {merged:?}");
}

#[test]
fn busy_prefixes_do_not_cost_a_quiet_one_its_proof() {
    let (mut rng, mut machine) = (Rng::new(1), Machine::with_rules(QUIET_RANGES));
    write(&mut machine, b"services/web/1");
    write(&mut machine, b"services/web/2");
    machine.run(delete(b"services/web/2"));
    let start = machine.view().revision();
    for nth in 0..600 {
        let tail = "x".repeat(if nth % 7 == 0 { 1000 } else { 0 });
        let key = format!("{}/{tail}{:x}", ["jobs", "sessions"][nth % 2], rng.below(1 << 40));
        write(&mut machine, key.as_bytes());
        machine.run(delete(key.as_bytes()));
        if nth % 20 == 19 {
            trim_all(&mut machine);
        }
    }
    let resumes = |prefix: &[u8]| {
        machine.view().unchanged_until(&KeyRange::prefix(prefix), start).unwrap().is_some()
    };
    assert!(resumes(b"services/") && resumes(b"locks/"));
    assert!(!resumes(b"jobs/") && !resumes(b"sessions/") && !resumes(b"s") && !resumes(b""));
    assert!(machine.tree(Tree::Replaced).len() <= machine.limits.trimmed_spans);
    machine.assert_consistent();
}

#[test]
fn no_range_resumes_from_what_older_rules_have_trimmed() {
    let mut machine = Machine::with_rules(QUIET_RANGES.prev());
    let start = write(&mut machine, b"web/1");
    machine.run(delete(b"web/1"));
    trim_all(&mut machine);
    let kept = machine.view().compact_revision();
    write(&mut machine, b"other");
    apply_rules(&mut machine, QUIET_RANGES);
    trim_all(&mut machine);
    let resumes = |start| {
        machine.view().unchanged_until(&KeyRange::prefix(b"web/"), start).unwrap().is_some()
    };
    assert!(!resumes(start) && resumes(kept));
    machine.assert_consistent();
}

#[test]
fn a_proof_for_too_many_keys_is_given_up() {
    let mut machine = Machine::with_rules(QUIET_RANGES);
    let put = Some(content(b"", Lifetime::Endless));
    let write_of = |nth| Write {
        key: format!("k/{nth:05}").into(),
        put: put.clone(),
        conditions: Conditions::default(),
    };
    machine.run(Command::Batch((0..20_000).map(write_of).collect()));
    let start = machine.view().revision();
    let revision = write(&mut machine, b"other");
    machine.run(Command::Compact { revision });
    let until =
        |prefix: &[u8]| machine.view().unchanged_until(&KeyRange::prefix(prefix), start).unwrap();
    assert_eq!((until(b"k/0"), until(b"k/")), (Some(revision), None));
}

#[test]
fn no_watch_resumes_from_before_an_upgrade_an_import_or_a_compaction() {
    let mut machine = Machine::with_rules(QUIET_WATCHES.prev());
    let written = write(&mut machine, b"leader");
    let resumes = |machine: &mut Machine, start| {
        let revision = write(machine, b"other");
        machine.run(Command::Compact { revision });
        machine.view().unchanged_until(&KeyRange::key(b"leader"), start).unwrap().is_some()
    };
    assert!(!resumes(&mut machine, written));
    let revision = machine.view().revision();
    apply_rules(&mut machine, QUIET_WATCHES);
    assert!(resumes(&mut machine, revision) && !resumes(&mut machine, revision - 1));

    // The end of an import.
    apply_rules(&mut machine, QUIET_WATCHES);
    let revision = write(&mut machine, b"other");
    assert!(!resumes(&mut machine, revision));
    write(&mut machine, b"leader");
    let revision = write(&mut machine, b"other");
    machine.run(Command::CompactBefore { revision });
    assert!(resumes(&mut machine, revision - 1) && !resumes(&mut machine, revision - 2));
    machine.assert_consistent();
}

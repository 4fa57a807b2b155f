//! A leader whose database is not in the page cache. These tests count reads.

use engine::{Event, PagesFor};
use state::{Command, KeyRange, Range, View};
use testing::PageReads;

use super::scripted::{Files, Lab, db_path};

const ALL: [u64; 3] = [1, 2, 3];
const KEYS: usize = 200;
/// The pages of one value.
const PAGES: usize = 2;
/// The ends of the history and the small trees are not predicted, whatever the number of keys.
const FAULTS_MAX: usize = 12;

fn put(lab: &mut Lab, number: usize) -> u64 {
    lab.put(1, &format!("key{number:03}"), &"x".repeat(7000))
}

/// Each key has a value, and an old one in the history.
fn cold() -> Lab {
    let mut lab = Lab::settled(3, |_| Files::Lazy, 1);
    for number in 0..2 * KEYS {
        put(&mut lab, number * 7 % KEYS);
        lab.deliver(&ALL);
    }
    lab.want_checkpoint(1);
    lab.go_on(&ALL, 4);
    lab.crash(1);
    lab.start(1);
    lab.elect(1, &[2, 3]);
    lab.go_on(&ALL, 4);
    lab.nodes[&1].disk.evict(&db_path());
    lab
}

fn view(lab: &Lab) -> View {
    View::new(lab.nodes[&1].core.published().snapshot())
}

/// Runs the newest job, if there is one.
fn run_job(lab: &mut Lab) -> Option<PagesFor> {
    let job = lab.nodes.get_mut(&1)?.page_jobs.pop_back()?;
    let purpose = job.purpose;
    job.run();
    lab.event(1, Event::PagesRead(purpose));
    lab.deliver(&ALL);
    Some(purpose)
}

/// Runs all jobs, which must read these values and little else, and leave the core few faults.
#[track_caller]
fn assert_reads(lab: &mut Lab, values: usize) {
    while run_job(lab).is_some() {}
    lab.go_on(&ALL, 4);
    assert_eq!(lab.nodes[&1].core.db().state(), lab.nodes[&2].core.db().state());
    let PageReads { requested, faulted } = lab.nodes[&1].disk.evict(&db_path());
    let pages = values * PAGES;
    assert!((pages..pages + pages / 4).contains(&requested), "{requested} for {pages} pages");
    assert!(faulted <= FAULTS_MAX, "{faulted} faults");
}

#[test]
fn reads_of_overwrites_overlap_and_entries_are_applied_in_order() {
    let mut lab = cold();
    let term = lab.raft(1).term();
    let writes: Vec<_> = (0..128).map(|number| put(&mut lab, number)).collect();
    lab.go_on(&ALL, 60);
    assert_eq!(lab.nodes[&1].page_jobs.len(), 32);
    assert!(lab.leads(1) && lab.raft(1).term() == term, "heartbeats continue");
    for _ in 1..writes.len() {
        run_job(&mut lab).expect("each has a job");
    }
    assert!(!writes.iter().any(|it| lab.is_written(*it)), "all wait for the first one");
    assert_reads(&mut lab, writes.len());
    assert!(writes.iter().all(|it| lab.is_written(*it)));
}

#[test]
fn a_compaction_reads_its_values_before_any_entry_waits_for_them() {
    let mut lab = cold();
    let revision = view(&lab).revision();
    lab.event(1, Event::Propose(vec![(9000, Command::Compact { revision }.encode())]));
    lab.go_on(&ALL, 4);
    assert_eq!(lab.nodes[&1].core.applied(), lab.raft(1).last().index);
    assert_eq!(run_job(&mut lab), Some(PagesFor::NextSweep));
    assert!(view(&lab).is_swept(revision).unwrap());
    assert_reads(&mut lab, KEYS);
}

#[test]
fn a_range_deletion_reads_only_its_keys() {
    let mut lab = cold();
    let command = Command::DeleteRange { range: KeyRange::prefix(b"key0") };
    lab.event(1, Event::Propose(vec![(9000, command.encode())]));
    lab.deliver(&ALL);
    assert_reads(&mut lab, 100);
    assert_eq!(view(&lab).keys(), 100);
}

#[test]
fn a_scan_requests_only_the_values_of_its_range() {
    let mut lab = cold();
    for (prefix, reverse) in [(b"key01", false), (b"key15", true)] {
        view(&lab).scan(&Range { reverse, ..Range::prefix(prefix) }, |_| true).unwrap();
        assert_reads(&mut lab, 10);
    }
}

#[test]
fn a_lookup_that_would_block_reads_nothing() {
    let lab = cold();
    assert!(view(&lab).would_block(b"key001"));
    assert_eq!(lab.nodes[&1].disk.evict(&db_path()), PageReads::default());
    view(&lab).read_pages(&[b"key001"]);
    assert!(!view(&lab).would_block(b"key001") && view(&lab).would_block(b"key002"));
}

#[test]
fn an_entry_whose_reader_never_returns_is_applied_anyway() {
    let mut lab = cold();
    let write = put(&mut lab, 1);
    lab.go_on(&ALL, 90);
    assert!(!lab.is_written(write));
    lab.go_on(&ALL, 20);
    assert!(lab.is_written(write));
}

//! A voter whose database is lost leads only to pass on the entries in its log.

use std::sync::Arc;

use raft::types::{EntryKind, Index};
use store::Disk;

use super::scripted::{Files, Lab, db_path};

fn start_without_database(lab: &mut Lab, id: u64) {
    let disk: Arc<dyn Disk> = Arc::new(lab.down[&id].clone());
    disk.remove(&db_path()).expect("it was there");
    disk.sync_dir(std::path::Path::new("/")).expect("a folder");
    lab.start(id);
    assert!(lab.nodes[&id].core.is_rebuilding());
}

#[test]
fn a_voter_without_a_database_passes_on_the_entries_that_only_it_has() {
    let mut lab = Lab::settled(3, |_| Files::Tiny, 1);
    lab.write_much(1, &[1, 2, 3]);
    // Nodes 1 and 3 have the last entries, and node 2 does not.
    lab.no_entries.insert((1, 2));
    let put = lab.put(1, "last", "kept");
    lab.go_on(&[1, 2, 3], 3);
    assert!(lab.is_written(put) && lab.get(2, "last").is_none());
    lab.crash(3);
    lab.crash(1);
    lab.no_entries.clear();
    start_without_database(&mut lab, 1);
    lab.go_on(&[1, 2], 600);
    assert!(lab.leads(2), "it has a database, and now the whole log");
    assert_eq!(lab.get(2, "last").as_deref(), Some("kept"));
    assert!(!lab.nodes[&1].core.is_rebuilding(), "it got a database");
    assert_eq!(lab.get(1, "last").as_deref(), Some("kept"));
    let put = lab.put(2, "next", "1");
    lab.go_on(&[1, 2], 3);
    assert!(lab.is_written(put));
}

/// Node 3 has neither a database nor an entry from which it could continue the replicated clock.
#[test]
fn a_voter_with_only_a_lost_snapshot_does_not_restart_the_clock() {
    let mut lab = Lab::settled(3, |_| Files::Tiny, 1);
    lab.ahead_ms.insert(3, 3_600_000);
    lab.put_for(1, "key", "value", 60_000);
    lab.write_much(1, &[1, 2]);
    lab.net.clear();
    lab.go_on(&[1, 2, 3], 40);
    assert!(lab.nodes[&3].core.log().first() > lab.raft(3).last().index, "it got a snapshot");
    lab.crash(1);
    lab.crash(3);
    start_without_database(&mut lab, 3);

    lab.holds_snapshots = true;
    lab.campaigns(3, &[2]);
    lab.holds_snapshots = false;
    lab.net.extend(std::mem::take(&mut lab.late));
    lab.wait_ms(&[2, 3], 15_000);

    let leader = lab.raft(2).leader().expect("one of them leads").0;
    let put = lab.put(leader, "next", "1");
    lab.go_on(&[2, 3], 3);
    assert!(lab.is_written(put));
    assert_eq!([2, 3].map(|id| lab.get(id, "key").is_some()), [true; 2], "the TTL has not ended");
}

/// Without its database, node 1 does not know the active feature version. The state would take a
/// second activation for the end of an import, and let no earlier watch resume.
#[test]
fn a_voter_without_a_database_activates_no_feature_version() {
    let mut lab = Lab::settled(3, |_| Files::Tiny, 1);
    lab.write_much(1, &[1, 2, 3]);
    // Only node 1 has the last entry, and the others cannot elect each other.
    lab.put(1, "last", "kept");
    lab.net.clear();
    lab.cut(2, &[3]);
    lab.crash(1);
    start_without_database(&mut lab, 1);
    lab.go_on(&[1, 2, 3], 600);
    assert_eq!(lab.get(2, "last").as_deref(), Some("kept"), "node 1 has led");

    let log = lab.nodes[&2].core.log();
    let entries = (log.first().0..=log.written().index.0).map(|at| log.reader().entry(Index(at)));
    let kinds: Vec<EntryKind> = entries.map(|it| it.expect("it is in the log").kind).collect();
    assert!(kinds.contains(&EntryKind::Noop) && !kinds.contains(&EntryKind::Rules), "{kinds:?}");
}

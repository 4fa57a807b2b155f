//! A voter whose log is the longest, while its database is lost and the third node is down.

use std::sync::Arc;

use store::Disk;

use super::scripted::{Files, Lab, db_path};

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
    let disk: Arc<dyn Disk> = Arc::new(lab.down[&1].clone());
    disk.remove(&db_path()).expect("it was there");
    disk.sync_dir(std::path::Path::new("/")).expect("a folder");
    lab.start(1);
    assert!(lab.nodes[&1].core.is_rebuilding());
    lab.go_on(&[1, 2], 600);
    assert!(lab.leads(2), "it has a database, and now the whole log");
    assert_eq!(lab.get(2, "last").as_deref(), Some("kept"));
    assert!(!lab.nodes[&1].core.is_rebuilding(), "it got a database");
    assert_eq!(lab.get(1, "last").as_deref(), Some("kept"));
    let put = lab.put(2, "next", "1");
    lab.go_on(&[1, 2], 3);
    assert!(lab.is_written(put));
}

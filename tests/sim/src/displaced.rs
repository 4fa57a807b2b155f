//! Files that are deleted or hidden by a mount while their node runs.

use std::path::Path;

use engine::{Alarm, Answer, DefragError, Event, Unavailable, WriteError};
use store::Disk;
use testing::Rng;

use super::scripted::{Files, Lab};

const ALL: [u64; 3] = [1, 2, 3];

/// The runtime's periodic check.
fn check_paths(lab: &mut Lab, id: u64) {
    lab.event(id, Event::Displaced(lab.nodes[&id].disk.displaced()));
}

fn mount(lab: &mut Lab, id: u64, path: Option<&str>) {
    lab.nodes[&id].disk.mount_over(path.map(Path::new));
    check_paths(lab, id);
}

fn request(lab: &mut Lab, id: u64, event: impl Fn(u64) -> Event<u64>) -> &Answer {
    lab.waiters += 1;
    let waiter = lab.waiters;
    lab.event(id, event(waiter));
    lab.go_on(&ALL, 4);
    &lab.answers[&waiter]
}

#[test]
fn displaced_leader_finds_an_unaffected_voter_and_resumes_after_the_unmount() {
    let all = [1, 2, 3, 4, 5];
    let mut lab = Lab::settled(5, |_| Files::Tiny, 1);
    mount(&mut lab, 1, Some("/"));
    // Among equals, the leader prefers the highest ID.
    mount(&mut lab, 5, Some("/log"));
    lab.go_on(&all, 100);
    assert!(lab.leads(4));
    let put = lab.put(4, "color", "blue");
    lab.write_much(4, &all);
    lab.go_on(&all, 100);
    assert!(lab.is_written(put));
    for id in [1, 5] {
        assert_eq!(lab.nodes[&id].core.unavailable(), Some(Unavailable::FilesDisplaced));
        assert_eq!(lab.get(id, "color"), None);
        mount(&mut lab, id, None);
    }
    lab.go_on(&all, 600);
    for id in all {
        assert_eq!(lab.nodes[&id].core.alarms(), []);
        assert!(lab.get(id, "color").is_some());
    }
}

#[test]
fn displaced_followers_do_not_count_for_a_commit_or_an_election() {
    let mut lab = Lab::settled(3, |_| Files::Lazy, 1);
    mount(&mut lab, 2, Some("/"));
    mount(&mut lab, 3, Some("/"));
    let put = lab.put(1, "color", "blue");
    lab.go_on(&ALL, 100);
    assert!(!lab.is_written(put));
    lab.crash(1);
    lab.start(1);
    lab.go_on(&ALL, 200);
    assert!(!ALL.iter().any(|id| lab.leads(*id)));
}

#[test]
fn cluster_without_any_file_confirms_reads_and_rejects_writes() {
    let mut lab = Lab::settled(3, |_| Files::Lazy, 1);
    lab.nodes.values().for_each(|node| node.disk.delete_externally(Path::new("/")));
    check_paths(&mut lab, 1);
    lab.go_on(&ALL, 200);
    let put = lab.put(1, "color", "blue");
    assert!(matches!(
        lab.answers[&put],
        Answer::Write { result: Err(WriteError::Unavailable(_)), .. }
    ));
    for id in ALL {
        assert!(matches!(request(&mut lab, id, |it| Event::Read(vec![it])), Answer::Readable));
        let compacted = request(&mut lab, id, Event::Defragment);
        assert!(matches!(compacted, Answer::Defragmented(Err(DefragError::Displaced))));
    }
}

/// Until the periodic check, the nodes go on creating, renaming and removing files.
#[test]
fn deletion_under_load_stops_no_node_and_a_backup_has_every_acknowledged_write() {
    let mut noticed_by_the_log = 0;
    for seed in 0..60 {
        let mut rng = Rng::new(seed);
        let mut lab = Lab::settled(3, |_| Files::Tiny, 1);
        // A deleted directory cannot receive a snapshot.
        lab.holds_snapshots = true;
        let path = ["/", "/log", "/db.mmapd"][usize::try_from(seed % 3).expect("it is small")];
        let victims: Vec<u64> = ALL.into_iter().filter(|_| rng.below(3) > 0).collect();
        let deleted_at = rng.below(20);
        let checked_at = deleted_at + rng.below(20);
        let mut puts = Vec::new();
        for round in 0..50 {
            for id in &victims {
                if round == deleted_at {
                    lab.nodes[id].disk.delete_externally(Path::new(path));
                }
                if round == checked_at {
                    noticed_by_the_log += u32::from(lab.has_alarm(*id, Alarm::FilesDisplaced));
                    check_paths(&mut lab, *id);
                }
            }
            let leader = ALL.into_iter().find(|id| lab.leads(*id)).unwrap_or(1);
            puts.push((round, lab.put(leader, &round.to_string(), &"x".repeat(1500))));
            lab.go_on(&ALL, 8);
        }
        puts.retain(|(_, put)| lab.is_written(*put));
        let last = puts.last().map(|(round, _)| *round);
        assert!(
            if victims.len() < 2 { last == Some(49) } else { last < Some(checked_at) },
            "{seed}"
        );

        let applied = ALL.map(|id| (lab.nodes[&id].core.applied(), id));
        let (applied, newest) = applied.into_iter().max().expect("there are nodes");
        assert!(puts.iter().all(|(key, _)| lab.get(newest, &key.to_string()).is_some()), "{seed}");
        let can_back_up = (0..2).any(|_| {
            lab.go_on(&ALL, 2);
            lab.nodes.get_mut(&newest).expect("it runs").core.pin_for_backup(applied).is_some()
        });
        assert!(can_back_up, "{seed}");
    }
    assert!(noticed_by_the_log > 0);
}

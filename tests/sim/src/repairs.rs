//! A node with a damaged log asks its peers for the entries, and for a snapshot if nobody has them.

use engine::Alarm;
use state::View;
use wire::Maintenance;

use super::scripted::{Files, Lab, db_path, maintenance, packet};

const ALL: [u64; 3] = [1, 2, 3];

/// Node 3 starts with damage to an entry in its log, and gets no entries. Its database is empty.
fn damaged() -> Lab {
    let mut lab = Lab::settled(3, |_| Files::Lazy, 1);
    lab.write_needles(1, &ALL);
    lab.crash(3);
    lab.damage(3, "needle-5.");
    lab.no_entries.extend([(1, 3), (2, 3)]);
    lab.holds_snapshots = true;
    lab.start(3);
    lab
}

/// How often node 3 sends such a message to another one.
fn count(lab: &mut Lab, ticks: u64, to: u64, is_such: fn(Maintenance) -> bool) -> usize {
    let heard = lab.overhear(ticks, (3, to));
    heard.iter().filter_map(|(_, bytes)| maintenance(to, bytes)).filter(|it| is_such(*it)).count()
}

fn is_fetch(message: Maintenance) -> bool {
    matches!(message, Maintenance::Fetch { .. })
}

#[test]
fn peers_are_asked_in_turn_with_pauses() {
    let mut lab = damaged();
    for peer in [1, 2] {
        let count = count(&mut lab, 100, peer, is_fetch);
        assert!((4..=6).contains(&count), "{count} requests to node {peer} in 100 ticks");
    }
    lab.no_entries.clear();
    lab.go_on(&ALL, 30);
    assert_eq!(lab.get(3, "k5").as_deref(), Some("needle-5."));
    assert_eq!(lab.nodes[&3].core.applied(), lab.nodes[&1].core.applied());
    assert_eq!(count(&mut lab, 100, 1, is_fetch), 0);
}

#[test]
fn what_no_peer_can_send_comes_in_a_snapshot() {
    let mut lab = damaged();
    lab.go_on(&ALL, 45);
    assert!(lab.late.is_empty(), "each of them was asked twice only");
    let wishes = count(&mut lab, 400, 1, |it| it == Maintenance::NeedState);
    assert!((4..=6).contains(&wishes), "{wishes} in 400 ticks");
    assert_eq!(lab.late.len(), 1, "one is under way, with a checkpoint that was made for it");
    assert!(lab.get(3, "k9").is_none());

    // A follower leaves that to the leader.
    for _ in 0..2 {
        let wish = packet(&lab, (3, 2), Maintenance::NeedState);
        lab.try_packet(2, &wish).unwrap();
        lab.go_on(&ALL, 5);
    }
    assert_eq!(lab.late.len(), 1);

    let snapshot = lab.late.pop().unwrap();
    lab.arrive(snapshot);
    lab.no_entries.clear();
    lab.go_on(&ALL, 60);
    assert_eq!(lab.get(3, "k9").as_deref(), Some("needle-9."));
    assert_eq!(lab.nodes[&3].core.applied(), lab.nodes[&1].core.applied());
}

/// It has asked for a snapshot already, and then a peer does have the entries.
#[test]
fn late_entries_make_a_snapshot_needless() {
    let mut lab = damaged();
    lab.go_on(&ALL, 300);
    assert_eq!(lab.late.len(), 1);
    lab.no_entries.clear();
    lab.go_on(&ALL, 60);
    assert_eq!(lab.nodes[&3].core.applied(), lab.nodes[&1].core.applied());
    assert_eq!(lab.get(3, "k9").as_deref(), Some("needle-9."));
}

/// Nothing may be written over a batch that is on its way to the disk.
#[test]
fn entries_of_a_peer_wait_for_the_disk() {
    let mut lab = damaged();
    lab.go_on(&ALL, 5);
    lab.no_entries.clear();
    lab.nodes.get_mut(&3).unwrap().slow = true;
    lab.put(1, "color", "blue");
    lab.go_on(&ALL, 30);
    assert!(lab.nodes[&3].job.is_some() && lab.nodes[&3].count.repaired == 0);
    lab.finish_sync(3);
    lab.go_on(&ALL, 3);
    assert_eq!(lab.nodes[&3].count.repaired, 1);
    assert_eq!(lab.get(3, "color").as_deref(), Some("blue"));
}

/// Its database has everything, but it could not send the damaged entry to others.
#[test]
fn a_node_with_a_damaged_log_does_not_lead() {
    let mut lab = Lab::settled(3, |_| Files::Lazy, 1);
    lab.write_needles(1, &ALL);
    lab.want_checkpoint(3);
    lab.go_on(&ALL, 2);
    lab.crash(3);
    lab.damage(3, "needle-5.");
    lab.no_entries.extend([(1, 3), (2, 3)]);
    lab.start(3);
    assert_eq!(lab.get(3, "k5").as_deref(), Some("needle-5."));
    lab.cut(1, &[2, 3]);
    assert!(!lab.campaigns(3, &[2]));
    lab.no_entries.clear();
    lab.go_on(&[2, 3], 200);
    assert!(lab.leads(2) || lab.leads(3));
    assert!(!lab.has_alarm(3, Alarm::LogDamaged));
    lab.elect(3, &[2]);
}

/// The scrubber has not come by yet.
#[test]
fn a_reader_that_finds_damage_has_the_database_made_anew() {
    let mut lab = Lab::settled(3, |_| Files::Lazy, 1);
    lab.write_needles(1, &ALL);
    lab.want_checkpoint(3);
    lab.go_on(&ALL, 2);
    lab.crash(3);
    let disk = lab.down[&3].clone();
    let bytes = disk.contents(&db_path());
    let at = bytes.windows(9).position(|window| window == b"needle-5.").unwrap();
    disk.damage(&db_path(), at as u64, b"?");
    lab.start(3);
    let view = View::new(lab.nodes[&3].core.published().snapshot());
    assert!(view.get(b"k5").is_err());
    drop(view);
    lab.go_on(&ALL, 20);
    assert_eq!(lab.nodes[&3].count.lost_databases, 1);
    assert_eq!(lab.get(3, "k5").as_deref(), Some("needle-5."));
}

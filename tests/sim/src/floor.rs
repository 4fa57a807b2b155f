//! Clusters whose feature version is older than that of the previous release.

use engine::{Answer, Event};
use raft::types::Rules;
use state::{EventKind, PREVIOUS_RULES, RULES, View};
use wire::Maintenance;

use super::scripted::{Files, Flight, Lab, maintenance};

const ALL: [u64; 3] = [1, 2, 3];
const OLD: Rules = Rules(PREVIOUS_RULES.0 - 1);

/// A cluster with one key, which node 1 leads.
fn old_cluster(programs: [Rules; 3]) -> Lab {
    let program = |id| ALL.iter().position(|it| *it == id).map_or(RULES, |at| programs[at]);
    let mut lab = Lab::of_programs(3, |_| Files::Lazy, program);
    lab.elect(1, &[2, 3]);
    lab.go_on(&ALL, 20);
    lab.put(1, "old", "1");
    lab.go_on(&ALL, 20);
    assert_eq!(rules(&lab, 1), OLD);
    lab
}

fn restart(lab: &mut Lab, id: u64, program: Rules) {
    lab.crash(id);
    lab.rules.insert(id, program);
    lab.start(id);
}

/// Stops all members, and starts two of them with this release.
fn with_new_majority() -> Lab {
    let mut lab = old_cluster([OLD; 3]);
    lab.crash(3);
    [1, 2].into_iter().for_each(|id| restart(&mut lab, id, RULES));
    lab
}

fn rules(lab: &Lab, id: u64) -> Rules {
    lab.nodes[&id].core.db().state().rules
}

fn upgrade_events(lab: &Lab) -> usize {
    let events =
        View::new(lab.nodes[&1].core.published().snapshot()).events(100, 0).expect("intact pages");
    events.iter().filter(|it| it.event.kind == EventKind::Upgraded).count()
}

fn is_readable(lab: &mut Lab, id: u64, among: &[u64]) -> bool {
    lab.answers.remove(&u64::MAX);
    lab.event(id, Event::Read(vec![u64::MAX]));
    lab.go_on(among, 4);
    matches!(lab.answers.get(&u64::MAX), Some(Answer::Readable))
}

fn is_notice(flight: &Flight) -> bool {
    let Flight::Packet { to, bytes, .. } = flight else { return false };
    matches!(maintenance(*to, bytes), Some(Maintenance::Outdated { .. }))
}

#[test]
fn a_majority_activates_the_floor_and_the_newest_rules_wait_for_the_rest() {
    let mut lab = with_new_majority();
    lab.tick(2, 20);
    lab.elect(1, &[2]);
    let put = lab.put(1, "new", "1");
    lab.go_on(&[1, 2], 100);
    assert!(lab.is_written(put) && is_readable(&mut lab, 2, &[1, 2]));
    assert_eq!([1, 2].map(|id| rules(&lab, id)), [PREVIOUS_RULES; 2]);
    assert!(lab.nodes[&2].core.keeps_up());

    lab.rules.insert(3, RULES);
    lab.start(3);
    lab.go_on(&ALL, 100);
    assert_eq!(ALL.map(|id| rules(&lab, id)), [RULES; 3]);
    assert!(lab.get(3, "old").is_some() && lab.get(3, "new").is_some());
    assert_eq!(upgrade_events(&lab), 2);
}

#[test]
fn the_floor_is_activated_once_whenever_the_power_fails() {
    for packets in 0..12 {
        for next in [1, 2] {
            let mut lab = with_new_majority();
            lab.tick(2, 20);
            lab.elect(1, &[2]);
            for _ in 0..packets {
                lab.net.retain(|flight| flight.ends().1 != 3);
                if let Some(flight) = lab.net.pop_front() {
                    lab.arrive(flight);
                }
            }
            lab.net.clear();
            [1, 2].into_iter().for_each(|id| restart(&mut lab, id, RULES));
            lab.tick(next, 20);
            lab.go_on(&[1, 2], 200);
            assert_eq!([1, 2].map(|id| rules(&lab, id)), [PREVIOUS_RULES; 2], "{packets}");
            let activations = lab.nodes[&1].core.log().rules().values();
            assert_eq!(activations.filter(|it| **it == PREVIOUS_RULES).count(), 1, "{packets}");
            assert!(lab.get(2, "old").is_some());
        }
    }
}

#[test]
fn one_node_beside_older_members_changes_nothing_and_can_go_back() {
    for id in [1, 3] {
        let mut lab = old_cluster([OLD; 3]);
        restart(&mut lab, id, RULES);
        let before = (lab.raft(id).term(), lab.raft(id).last());
        lab.go_on(&ALL, 200);
        let leader = ALL.into_iter().find(|it| lab.leads(*it)).expect("the others go on");
        let put = lab.put(leader, "meanwhile", "1");
        lab.go_on(&ALL, 20);
        assert!(lab.is_written(put) && !is_readable(&mut lab, id, &ALL));
        assert_eq!((lab.raft(id).term(), lab.raft(id).last()), before);
        assert!(!lab.nodes[&id].core.keeps_up());

        restart(&mut lab, id, OLD);
        lab.go_on(&ALL, 60);
        assert!(lab.get(id, "meanwhile").is_some());
    }
}

/// An old member keeps the leader, which is of the previous release, below the floor.
#[test]
fn a_follower_serves_nothing_below_the_floor() {
    let mut lab = old_cluster([PREVIOUS_RULES, RULES, OLD]);
    assert!(lab.get(2, "old").is_some(), "it follows");
    assert!(is_readable(&mut lab, 1, &ALL) && !is_readable(&mut lab, 2, &ALL));
    assert!(!lab.nodes[&2].core.keeps_up());

    restart(&mut lab, 3, PREVIOUS_RULES);
    lab.go_on(&ALL, 100);
    assert!(is_readable(&mut lab, 2, &ALL) && lab.nodes[&2].core.keeps_up());
}

/// A held node of the previous release announces the old version until it gets this notice.
#[test]
fn a_member_that_missed_the_floor_is_told_although_its_packets_are_dropped() {
    let mut lab = with_new_majority();
    lab.tick(2, 20);
    lab.elect(1, &[2]);
    lab.go_on(&[1, 2], 20);
    lab.net.clear();
    lab.start(3);
    lab.tick(1, 4);
    lab.deliver_until(&ALL, |lab| lab.net.iter().any(is_notice));
    assert!(lab.net.iter().any(is_notice));
}

#[test]
fn a_new_cluster_that_activates_in_two_steps_records_no_upgrade() {
    let mut lab = Lab::of_programs(3, |_| Files::Lazy, |_| RULES);
    lab.holds_upgrade.insert(3);
    restart(&mut lab, 3, RULES);
    lab.elect(1, &[3]);
    lab.put(1, "early", "1");
    lab.go_on(&ALL, 20);
    assert_eq!(rules(&lab, 1), PREVIOUS_RULES);
    lab.holds_upgrade.clear();
    restart(&mut lab, 3, RULES);
    lab.go_on(&ALL, 100);
    assert_eq!((rules(&lab, 1), upgrade_events(&lab)), (RULES, 0));
}

//! An upgrade that `cluster.hold_upgrade` holds until an operator finalizes it.

use engine::Event;
use raft::types::Rules;
use state::{PREVIOUS_RULES, RULES};

use super::scripted::{Files, Lab, decode};

const ALL: [u64; 3] = [1, 2, 3];

fn restart(lab: &mut Lab, id: u64, program: Rules) {
    lab.crash(id);
    lab.rules.insert(id, program);
    lab.start(id);
}

/// A cluster of the previous release, upgraded with a hold on the nodes `held`. Node 1 leads.
fn upgraded(held: &[u64]) -> Lab {
    let mut lab = Lab::of_programs(3, |_| Files::Tiny, |_| PREVIOUS_RULES);
    lab.elect(1, &[2, 3]);
    lab.go_on(&ALL, 20);
    lab.holds_upgrade.extend(held);
    ALL.into_iter().for_each(|id| restart(&mut lab, id, RULES));
    lab.elect(1, &[2, 3]);
    lab.go_on(&ALL, 60);
    lab
}

fn rules(lab: &Lab) -> [Rules; 3] {
    ALL.map(|id| state::View::new(lab.nodes[&id].core.published().snapshot()).rules())
}

#[test]
fn one_hold_keeps_the_rules_and_every_node_can_roll_back() {
    assert_eq!(rules(&upgraded(&[])), [RULES; 3]);
    for held in [&[1][..], &[3], &ALL] {
        let mut lab = upgraded(held);
        lab.write_much(1, &ALL);
        let put = lab.put(1, "color", "blue");
        lab.go_on(&ALL, 60);
        assert!(lab.is_written(put));
        assert_eq!(rules(&lab), [PREVIOUS_RULES; 3], "{held:?}");
        lab.holds_upgrade.clear();
        ALL.into_iter().for_each(|id| restart(&mut lab, id, PREVIOUS_RULES));
        lab.elect(2, &[1, 3]);
        lab.go_on(&ALL, 20);
        assert!(ALL.iter().all(|id| lab.get(*id, "color").is_some()), "{held:?}");
    }
}

#[test]
fn a_held_node_announces_the_previous_rules() {
    let heard = upgraded(&ALL).overhear(20, (1, 2));
    assert!(!heard.is_empty());
    assert!(heard.iter().all(|(_, packet)| decode(2, packet).rules == PREVIOUS_RULES));
}

#[test]
fn any_node_finalizes_and_the_setting_then_has_no_effect() {
    for id in [1, 2] {
        let mut lab = upgraded(&ALL);
        lab.event(id, Event::FinalizeUpgrade("ann".into()));
        lab.go_on(&ALL, 100);
        assert_eq!(rules(&lab), [RULES; 3]);
        restart(&mut lab, 3, RULES);
        lab.put(1, "color", "blue");
        lab.go_on(&ALL, 20);
        assert!(lab.get(3, "color").is_some());
        assert!(ALL.iter().all(|id| !lab.nodes[id].core.holds_upgrade()));
    }
}

#[test]
fn a_failed_attempt_to_finalize_leaves_the_hold_in_place() {
    let mut lab = upgraded(&[1, 2]);
    restart(&mut lab, 3, PREVIOUS_RULES);
    lab.go_on(&ALL, 10);
    lab.cut(3, &[1, 2]);
    lab.event(1, Event::FinalizeUpgrade("ann".into()));
    lab.go_on(&ALL, 60);
    lab.cut.clear();
    restart(&mut lab, 3, RULES);
    lab.go_on(&ALL, 100);
    assert_eq!(rules(&lab), [PREVIOUS_RULES; 3]);
}

/// It has not received the entry that begins the rules, and still has the setting.
#[test]
fn a_held_node_that_missed_the_finalization_follows() {
    let mut lab = upgraded(&ALL);
    lab.no_entries.insert((1, 3));
    lab.event(1, Event::FinalizeUpgrade("ann".into()));
    lab.go_on(&ALL, 10);
    assert_eq!(rules(&lab), [RULES, RULES, PREVIOUS_RULES]);
    restart(&mut lab, 3, RULES);
    lab.no_entries.clear();
    lab.go_on(&ALL, 100);
    assert_eq!(rules(&lab), [RULES; 3]);
}

//! Members with older programs, in one cluster with newer ones.

use bytes::BytesMut;
use engine::Channel;
use raft::types::{ClusterId, NodeId};
use raft::types::{Index, Rules};
use state::RULES;
use wire::{Address, Maintenance, WireError};

use super::scripted::{Files, Lab, decode, maintenance};

const ALL: [u64; 3] = [1, 2, 3];

fn with(rules_of_third: Rules) -> Lab {
    let rules = |id| if id == 3 { rules_of_third } else { RULES };
    let mut lab = Lab::of_programs(3, |_| Files::Lazy, rules);
    lab.elect(1, &[2, 3]);
    lab.go_on(&ALL, 20);
    lab
}

/// A follower may have gone back to an older program since its last message.
#[test]
fn entries_say_which_rules_they_need() {
    let mut lab = with(RULES);
    lab.put(1, "color", "blue");
    let heard = lab.overhear(4, (1, 3));
    let old =
        Address { cluster: ClusterId(7), node: NodeId(3), incarnation: 0, rules: RULES.prev() };
    let mut entries = 0;
    for (_, packet) in heard.iter().filter(|(way, _)| *way == Channel::Bulk) {
        let has_entries = !decode(3, packet).frames.is_empty();
        let read = wire::decode(old, &mut BytesMut::from(&packet[..]));
        assert_eq!(matches!(read, Err(WireError::Newer(_))), has_entries, "{read:?}");
        entries += usize::from(has_entries);
    }
    assert!(entries > 0);
}

/// The cluster has begun new rules, and then node 3 returns with an older program. It may have what was
/// written before, and is told why it gets no more.
#[test]
fn a_member_that_went_back_gets_what_it_understands() {
    let (lab, notices, begun) = go_back(RULES.prev());
    assert!((1..=6).contains(&notices), "{notices} notices");
    assert_eq!(lab.raft(3).last().index, begun.prev());
    assert!(lab.get(3, "before").is_some() && lab.get(3, "after").is_none());
}

/// Returns how often the leader says that the program of node 3 is too old, and which entry is too new
/// for it.
fn go_back(rules: Rules) -> (Lab, usize, Index) {
    let mut lab = with(rules);
    lab.no_entries.extend([(1, 3), (2, 3)]);
    lab.put(1, "before", "1");
    lab.crash(3);
    lab.rules.insert(3, RULES);
    lab.start(3);
    lab.go_on(&ALL, 20);
    let begun = lab.nodes[&1].core.log().rules().iter().find(|(_, begun)| **begun > rules);
    let begun = *begun.expect("new ones began").0;
    lab.put(1, "after", "1");
    lab.go_on(&ALL, 4);
    lab.crash(3);
    lab.rules.insert(3, rules);
    lab.start(3);
    lab.no_entries.clear();
    let is_told = |(_, packet): &(Channel, Vec<u8>)| {
        maintenance(3, packet) == Some(Maintenance::Outdated { rules: RULES })
    };
    // The notice would end it.
    let mut told = 0;
    for _ in 0..60 {
        ALL.iter().for_each(|id| lab.tick(*id, 1));
        while let Some(flight) = lab.net.pop_front() {
            let super::scripted::Flight::Packet { to: 3, way, bytes, .. } = &flight else {
                lab.arrive(flight);
                continue;
            };
            if is_told(&(*way, bytes.clone())) {
                told += 1;
            } else {
                lab.arrive(flight);
            }
        }
    }
    (lab, told, begun)
}

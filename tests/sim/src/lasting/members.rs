//! A membership change never depends on a member that answers heartbeats and stores nothing.

use engine::{MemberChange, MembershipError};
use raft::types::NodeId;

use super::each_seed;
use super::stalls::{Fault, LARGE};
use super::world::{MS, SECOND, T, World};

/// An operator takes the votes of random members, the leader included, while some followers store
/// nothing. A change must succeed exactly if a quorum of the resulting voters works.
#[test]
fn no_seed_lets_a_membership_change_stop_writes() {
    each_seed(30, |seed| {
        let mut world = World::new(seed, [2, 3, 3, 4, 5][(seed % 5) as usize]);
        let sync = world.pick(&[MS, MS, 100 * MS, 2 * SECOND]);
        world.set_all(sync, MS);
        let load = world.pick(&[None, Some((300 * MS, LARGE))]);
        world.load = load;
        let mut voters = world.ids();
        let mut stuck = voters.clone();
        stuck.retain(|id| *id != 1 && world.rng.below(3) == 0);
        stuck.truncate(voters.len() / 2);
        for id in &stuck {
            world.pick(&[Fault::LogStalls, Fault::DiskFull]).begin(&mut world, *id);
        }
        let limit = 12 * (T + sync);
        let mut rejected = 0;
        for _ in 0..3 {
            let pause = 2 * T + world.rng.below(2 * SECOND);
            world.wait(pause + 2 * sync);
            let id = NodeId(world.pick(&voters));
            let rest = Vec::from_iter(voters.iter().copied().filter(|other| *other != id.0));
            if rest.is_empty() {
                break;
            }
            let demotion = MemberChange::Set { id, voter: Some(false), url: None };
            let change = [MemberChange::Remove { id }, demotion][world.rng.index(2)].clone();
            let scene = format!("{change:?} of {voters:?}, {stuck:?} stuck, syncs of {sync}");
            let outcome = world.change(change, 2 * SECOND + 3 * sync);
            if 2 * rest.iter().filter(|id| stuck.contains(id)).count() >= rest.len() {
                assert!(matches!(outcome, Some(Err(_))), "{outcome:?} for {scene}");
                rejected += 1;
                continue;
            }
            assert!(matches!(outcome, Some(Ok(_))), "{outcome:?} for {scene}");
            voters = rest;
            world.load = Some((300 * MS, LARGE));
            assert!(world.writes_within(limit), "no write after {scene}");
            world.load = load;
        }
        rejected
    });
}

#[test]
fn an_idle_cluster_writes_one_entry_to_find_a_hung_disk() {
    let mut world = World::new(1, 3);
    world.load = None;
    world.wait(SECOND);
    Fault::LogStalls.begin(&mut world, 3);
    let last = world.lab.raft(1).last().index;
    let removal = world.change(MemberChange::Remove { id: NodeId(2) }, 5 * SECOND);
    assert_eq!(removal, Some(Err(MembershipError::NoEvidence(NodeId(3)))));
    assert_eq!(world.lab.raft(1).last().index, last.next());
}

/// The pending addition would block the removal of the hung voter.
#[test]
fn a_node_joins_two_voters_only_after_the_hung_one_is_removed() {
    let mut world = World::new(1, 2);
    Fault::LogStalls.begin(&mut world, 2);
    world.wait(SECOND);
    let url = "http://new".to_owned();
    let add = MemberChange::Add { id: NodeId(3), url, incarnation: None, promote: true };
    assert!(matches!(world.change(add, SECOND), Some(Err(MembershipError::NotYet(_)))));
    assert!(matches!(world.change(MemberChange::Remove { id: NodeId(2) }, SECOND), Some(Ok(_))));
    assert!(world.writes_within(SECOND));
}

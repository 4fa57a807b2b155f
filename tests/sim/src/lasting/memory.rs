//! No node's memory grows with the length of a stall.

use engine::{Core, Event};
use raft::types::NodeId;

use super::each_seed;
use super::stalls::{Fault, LARGE};
use super::world::{MS, SECOND, World};

/// Longer than any request waits in the core once its client has given up.
const PHASE: u64 = 15 * SECOND;
const ROUND: u64 = 40 * MS;
/// Fewer than the writes of a phase, and far fewer than its reads.
const GROWTH_MAX: usize = 100;

/// A count that grows with the core's queues, and with any collection in Raft.
fn values(core: &Core<u64>) -> usize {
    core.queued() + format!("{:?}", core.raft()).matches(',').count()
}

/// Clients read from every node, and give up after a second. Returns each node's size at the end.
fn serve(world: &mut World) -> Vec<usize> {
    for _ in 0..PHASE / SECOND {
        let older = world.lab.waiters;
        for _ in 0..SECOND / ROUND {
            world.ids().into_iter().for_each(|id| world.read(id));
            world.wait(ROUND);
            world.lab.answers.clear();
        }
        for node in world.lab.nodes.values_mut() {
            node.core.forget_abandoned(|waiter| *waiter <= older);
        }
    }
    world.ids().into_iter().map(|id| values(world.core(id))).collect()
}

#[test]
fn no_seed_fills_memory_during_a_stall() {
    let faults =
        [Fault::LogStalls, Fault::CheckpointHangs, Fault::DiskFull, Fault::ReceivesNoLargePackets];
    let victims: [&[u64]; 4] = [&[3], &[1], &[2, 3], &[1, 2, 3]];
    each_seed(32, |seed| {
        let mut world = World::new(seed, 3);
        let (fault, victims) = (faults[(seed % 4) as usize], victims[(seed / 4 % 4) as usize]);
        // The stall then begins with a vote or a leader's first entry.
        let has_election = seed / 16 % 2 == 1;
        if has_election {
            world.event(1, Event::HandOver(Some(NodeId(2)), u64::MAX));
            let term = world.lab.raft(1).term();
            assert!(world.wait_until(SECOND, |world| world.lab.raft(3).term() > term));
            let delay = world.rng.below(3 * MS);
            world.wait(delay);
        }
        victims.iter().for_each(|id| fault.begin(&mut world, *id));
        // These writes fill the window of a follower, which has a limit.
        world.load = Some((50 * MS, LARGE));
        let before = serve(&mut world);
        world.load = Some((100 * MS, LARGE));
        // Without a quorum, entries pile up until they reach Raft's limit on uncommitted bytes.
        if victims.len() > 1 && fault != Fault::CheckpointHangs {
            world.load = None;
        }
        let after = serve(&mut world);
        let growth = before.iter().zip(&after).map(|(before, after)| after.saturating_sub(*before));
        let growth = growth.max().expect("there are nodes");
        assert!(growth < GROWTH_MAX, "from {before:?} to {after:?} with {fault:?} on {victims:?}");
        growth as u64
    });
}

//! A slow leader hands over to a faster voter, but leadership does not rotate.

use engine::{Bottleneck, Event};
use raft::types::NodeId;

use super::each_seed;
use super::world::{MS, SECOND, World};
use crate::scripted::{Files, Lab};
use crate::search::number;

const MINUTE: u64 = 60 * SECOND;

fn slow_down(world: &mut World, id: u64, bottleneck: Bottleneck) {
    match bottleneck {
        Bottleneck::Disk => world.machine(id).sync = world.pick(&[50, 200, 480, 650]) * MS,
        Bottleneck::Cpu => world.machine(id).suspension = world.pick(&[150, 300]) * MS,
        Bottleneck::Link => {
            let delay = world.pick(&[30, 75, 150]) * MS;
            world.change_links(|from, to| from == id || to == id, |link| link.delay = delay);
        }
    }
}

#[test]
fn no_seed_lets_one_slow_member_slow_down_writes() {
    each_seed(30, |seed| {
        let mut world = World::new(seed, [3, 5][usize::from(seed.is_multiple_of(3))]);
        world.load = Some((world.pick(&[30 * MS, 200 * MS]), 10));
        let healthy = world.median_write(3 * SECOND);
        let id = world.pick(&[1, 1, 1, 2]);
        let bottleneck = world.pick(&[Bottleneck::Disk, Bottleneck::Cpu, Bottleneck::Link]);
        slow_down(&mut world, id, bottleneck);
        world.wait(15 * SECOND);
        let median = world.median_write(3 * SECOND);
        let machine = world.machines[&id];
        assert!(median < 2 * healthy, "{median} with {bottleneck:?} of node {id}: {machine:?}");
        assert_eq!(world.leaders.len(), if id == 1 { 2 } else { 1 }, "{bottleneck:?}");
        100 * median / healthy
    });
}

/// Each seed runs for a quarter of an hour, so only every 50th of a long search does.
#[test]
fn no_seed_rotates_leadership_among_equally_bad_disks() {
    each_seed(4, |seed| {
        if number("SIM_SEEDS").is_some() && !seed.is_multiple_of(50) {
            return 0;
        }
        let mut world = World::new(seed, 3);
        world.load = Some((SECOND / 2, 10));
        let (end, stalls) = (world.now() + 15 * MINUTE, world.rng.below(4) > 0);
        let sync = if stalls { MS } else { world.pick(&[300 * MS, 900 * MS, 2 * SECOND]) };
        world.set_all(sync, MS);
        while world.now() < end {
            let (id, stall) = (world.pick(&[1, 2, 3]), world.rng.below(2500 * MS));
            if stalls {
                world.machine(id).log_stalls_until = world.now() + stall;
            }
            let pause = stall + world.rng.below(2 * SECOND);
            world.wait(pause);
        }
        let handovers = world.leaders.len() as u64 - 1;
        assert!(if stalls { (1..=4).contains(&handovers) } else { handovers == 0 }, "{handovers}");
        handovers
    });
}

#[test]
fn a_load_that_slows_every_leader_moves_it_ever_less_often() {
    let mut world = World::new(1, 3);
    world.load = Some((SECOND / 2, 10));
    for _ in 0..5 * 60 {
        let leader = world.leader();
        for id in world.ids() {
            world.machine(id).sync = if leader == Some(id) { 100 * MS } else { MS };
        }
        world.wait(SECOND);
    }
    assert_eq!(world.leaders.len(), 3, "after ten seconds, and two minutes later");
    assert!(world.core(world.leader().expect("a leader")).slow_leader().is_some());
}

#[test]
fn an_idle_cluster_keeps_its_leader_and_rare_writes_move_it() {
    let mut world = World::new(1, 3);
    world.load = None;
    slow_down(&mut world, 1, Bottleneck::Link);
    world.write(10);
    world.wait(2 * MINUTE);
    assert_eq!((world.leader(), world.core(1).slow_leader()), (Some(1), None));
    world.load = Some((10 * SECOND, 10));
    assert!(world.wait_until(2 * MINUTE, |world| world.leaders.len() == 2));

    world.set_all(MS, MS);
    world.wait(3 * MINUTE);
    assert_eq!(world.leaders.len(), 2, "nothing hands leadership back");
}

#[test]
fn a_leader_that_an_operator_chose_stays_until_it_stalls() {
    for bottleneck in [Bottleneck::Disk, Bottleneck::Cpu, Bottleneck::Link] {
        for chosen in [1, 3] {
            let mut world = World::new(1, 3);
            world.event(1, Event::HandOver(Some(NodeId(chosen)), u64::MAX));
            world.wait(SECOND);
            slow_down(&mut world, chosen, bottleneck);
            world.machine(chosen).sync = world.machines[&chosen].sync.min(200 * MS);
            world.wait(20 * SECOND);
            assert_eq!(world.leader(), Some(chosen), "{bottleneck:?}");
            assert_eq!(world.core(chosen).slow_leader().map(|it| it.bottleneck), Some(bottleneck));

            world.machine(chosen).log_stalls_until = u64::MAX;
            let is_replaced = |world: &World| world.leader().is_some_and(|id| id != chosen);
            assert!(world.wait_until(5 * SECOND, is_replaced), "{bottleneck:?}");
        }
    }
}

#[test]
fn with_leases_a_slow_disk_moves_the_leader_and_distance_does_not() {
    for (bottleneck, leaders) in [(Bottleneck::Link, 1), (Bottleneck::Disk, 2)] {
        let mut lab = Lab::new(3, |_| Files::Lazy);
        lab.lease = Some(427_500);
        for id in 1..=3 {
            lab.kill(id);
            lab.start(id);
        }
        lab.elect(1, &[2, 3]);
        let mut world = World::of(1, lab);
        slow_down(&mut world, 1, bottleneck);
        world.wait(20 * SECOND);
        assert_eq!(world.leaders.len(), leaders, "{bottleneck:?}");
    }
}

#[test]
fn a_voter_that_is_stopping_or_full_is_no_target() {
    for unfit in [2, 3] {
        let mut world = World::new(1, 3);
        world.event(unfit, Event::StepDown);
        world.wait(SECOND);
        world.event(1, Event::StepDown);
        world.wait(SECOND);
        assert_eq!(world.leader(), Some(5 - unfit));

        let mut world = World::new(1, 3);
        world.lab.set_full(unfit, true);
        world.machine(1).sync = 200 * MS;
        world.wait(15 * SECOND);
        assert_eq!(world.leader(), Some(5 - unfit));
    }
}

#[test]
fn a_leader_that_stops_at_its_election_does_not_choose_its_dead_predecessor() {
    for seed in 1..=10 {
        let dead = 1 + seed % 3;
        let mut world = World::of(seed, Lab::settled(3, |_| Files::Lazy, dead));
        world.lab.kill(dead);
        assert!(world.wait_until(10 * SECOND, |world| world.leader().is_some()));
        let elected = world.leader().expect("a leader");
        world.event(elected, Event::StepDown);
        world.wait(100 * MS);
        let third = (1..=3).find(|id| ![dead, elected].contains(id));
        assert_eq!(world.leader(), third, "seed {seed}");
    }
}

#[test]
fn a_voter_that_is_stopping_campaigns_only_as_the_last_resort() {
    for (stopping, winners) in [(&[2][..], &[3][..]), (&[3], &[2]), (&[2, 3], &[2, 3])] {
        for seed in 1..=5 {
            let mut world = World::new(seed, 3);
            for id in stopping {
                world.event(*id, Event::StepDown);
            }
            world.wait(SECOND);
            world.lab.kill(1);
            world.wait(10 * SECOND);
            assert!(
                winners.contains(&world.leader().expect("a leader")),
                "{stopping:?}, seed {seed}"
            );
        }
    }
}

//! Members that cannot do their work stall nobody, and a stall of all members moves nobody.

use engine::{Answer, Event, Resource, Unavailable};
use raft::types::NodeId;
use testing::{Errno, IoFault, Stored, Then};

use super::each_seed;
use super::world::{MS, SECOND, T, World};

/// Larger than a frame of the network, and large enough to cause checkpoints.
pub(super) const LARGE: usize = 3000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    Dead,
    LogStalls,
    CheckpointHangs,
    DiskFull,
    SendsNoLargePackets,
    ReceivesNoLargePackets,
}

impl Fault {
    pub(super) const ALL: [Self; 6] = [
        Self::Dead,
        Self::LogStalls,
        Self::CheckpointHangs,
        Self::DiskFull,
        Self::SendsNoLargePackets,
        Self::ReceivesNoLargePackets,
    ];

    pub(super) fn begin(self, world: &mut World, id: u64) {
        match self {
            Self::Dead => world.lab.kill(id),
            Self::LogStalls => world.machine(id).log_stalls_until = u64::MAX,
            Self::CheckpointHangs => world.machine(id).checkpoint_hangs = true,
            Self::DiskFull => {
                // The checkpoint waits for space.
                world.machine(id).checkpoint_hangs = true;
                let node = world.lab.nodes.get_mut(&id).expect("it runs");
                let (errno, stored, then) = (Errno::NoSpace, Stored::Nothing, Then::WritesFail);
                node.disk.fill(IoFault { errno, stored, then });
                node.core.set_full(true);
            }
            Self::SendsNoLargePackets => {
                world.change_links(|from, _| from == id, |link| link.drops_large = true);
            }
            Self::ReceivesNoLargePackets => {
                world.change_links(|_, to| to == id, |link| link.drops_large = true);
            }
        }
    }

    /// Why a follower with this fault sends its clients away.
    fn symptom(self) -> Option<Unavailable> {
        match self {
            Self::Dead | Self::SendsNoLargePackets => None,
            Self::LogStalls | Self::DiskFull => Some(Unavailable::DiskStalled),
            Self::CheckpointHangs => Some(Unavailable::DatabaseStalled),
            Self::ReceivesNoLargePackets => Some(Unavailable::NoEntries),
        }
    }
}

/// The voters that `mmapctl health` counts: the leader hears them, and knows of no stall.
fn counted_voters(world: &World, leader: u64) -> Vec<u64> {
    let core = world.core(leader);
    let counts = |id: &u64| {
        core.raft().is_heard(NodeId(*id))
            && core.stalled(NodeId(*id)).is_none_or(|it| it.duration_us < 10 * SECOND)
    };
    world.ids().into_iter().filter(counts).collect()
}

/// Each faulty member may lead in turn. The limit for one allows for the time until its fault is
/// noticed, for a failed election, and for the syncs and round trips of an election and a write.
#[test]
fn no_seed_lets_a_stuck_minority_stop_writes() {
    each_seed(40, |seed| {
        let size = [3, 5][usize::from(seed.is_multiple_of(3))];
        let mut world = World::new(seed, size);
        let sync = world.pick(&[MS, MS, 100 * MS, 900 * MS, 2 * SECOND]);
        let round_trip = world.pick(&[MS, MS, 100 * MS, 400 * MS]);
        // A sudden rise would look like a pause of the leader.
        world.set_all(sync, round_trip / 2);
        world.wait(T);
        world.set_all(sync, round_trip);
        world.load = Some((100 * MS, LARGE));
        world.wait(T);
        let (start, mut faults) = (world.now(), Vec::new());
        for _ in 0..=world.rng.below(size / 2) {
            let (id, fault) = (world.pick(&[1, 1, 1, 2, size]), world.pick(&Fault::ALL));
            if faults.iter().all(|(other, _)| *other != id) {
                fault.begin(&mut world, id);
                faults.push((id, fault));
            }
        }
        let scene = format!("{faults:?} of {size}, syncs of {sync}, round trips of {round_trip}");
        let limit = 12 * T + 12 * (sync + round_trip);
        world.wait(25 * SECOND + faults.len() as u64 * limit);
        let pause = world.longest_pause(start);
        assert!(pause < faults.len() as u64 * limit, "no write for {pause} with {scene}");

        let leader = world.leader().expect("writes succeed");
        for id in world.ids().into_iter().filter(|id| *id != leader) {
            let fault = faults.iter().find(|(other, _)| *other == id);
            let symptom = fault.and_then(|(_, fault)| fault.symptom());
            assert_eq!(world.core(id).unavailable(), symptom, "node {id} with {scene}");
        }

        // A follower that sends no large packets works, and nothing shows that it could not lead.
        let mut counted = counted_voters(&world, leader);
        let has_hidden_fault = faults.iter().any(|(_, fault)| *fault == Fault::SendsNoLargePackets);
        while counted.len() as u64 > size / 2 + 1 {
            let id = counted.swap_remove(world.rng.index(counted.len()));
            if id != leader || !has_hidden_fault {
                world.lab.kill(id);
            }
        }
        assert!(world.writes_within(limit), "only {counted:?} are left with {scene}");
        // A leader with a stalled disk may acknowledge a write that it has yet to apply.
        world.load = None;
        world.wait(limit);
        world.assert_has_writes(world.leader().expect("it has written"));
        100 * pause / limit
    });
}

/// The target needs longer to store its own vote than the transfer lasts.
#[test]
fn a_stuck_leader_asks_only_one_voter_to_campaign_on_slow_disks() {
    for seed in 1..=20 {
        let mut world = World::new(seed, 3);
        world.set_all(2 * SECOND, MS);
        world.load = Some((100 * MS, LARGE));
        Fault::CheckpointHangs.begin(&mut world, 1);
        let old_term = world.core(1).raft().term();
        let has_new_term = |world: &World, id| world.core(id).raft().term() > old_term;
        assert!(world.wait_until(60 * SECOND, |it| has_new_term(it, 2) && has_new_term(it, 3)));
        let vote = |id| world.core(id).raft().hard_state().vote;
        assert_eq!(vote(2), vote(3), "seed {seed}");
    }
}

/// The times of the benchmark, on hardware that is otherwise healthy.
#[test]
fn a_stuck_leader_is_replaced_within_five_seconds() {
    for fault in Fault::ALL {
        let mut world = World::new(1, 3);
        world.load = Some((50 * MS, LARGE));
        fault.begin(&mut world, 1);
        let start = world.now();
        world.wait(20 * SECOND);
        assert!(world.longest_pause(start) < 5 * SECOND, "{fault:?}");
        let stays = fault == Fault::ReceivesNoLargePackets;
        assert_eq!(world.leader() == Some(1), stays, "{fault:?}");
        assert_eq!(world.leaders.len(), if stays { 1 } else { 2 }, "{fault:?}");
    }
}

#[test]
fn leadership_does_not_bounce_between_two_voters_with_bad_links() {
    // They reach each other only in the first case, where the leader can tell that they share a fault.
    for (share_a_site, limit) in [(true, 5 * SECOND), (false, 10 * SECOND)] {
        let mut world = World::new(1, 5);
        world.event(1, Event::HandOver(Some(NodeId(5)), u64::MAX));
        world.wait(SECOND);
        world.load = Some((50 * MS, LARGE));
        let is_bad = |from: u64, to: u64| {
            if share_a_site { (from > 3) != (to > 3) } else { from.max(to) > 3 }
        };
        world.change_links(is_bad, |link| link.drops_large = true);
        let start = world.now();
        world.wait(20 * SECOND);
        assert!(world.longest_pause(start) < limit, "{:?}", world.leaders);
    }
}

#[test]
fn the_leader_names_what_a_stuck_follower_waits_for() {
    for (fault, resource) in [
        (Fault::LogStalls, Resource::Log),
        (Fault::CheckpointHangs, Resource::Database),
        (Fault::ReceivesNoLargePackets, Resource::Link),
    ] {
        let mut world = World::new(1, 3);
        world.load = Some((50 * MS, LARGE));
        fault.begin(&mut world, 3);
        let is_stalled = |world: &World| world.core(1).stalled(NodeId(3)).is_some();
        assert!(world.wait_until(20 * SECOND, is_stalled), "{fault:?}");
        assert!(world.wait_until(3 * SECOND, |world| world.core(3).unavailable().is_some()));
        let stalled = [1, 2, 3].map(|id| world.core(1).stalled(NodeId(id)).map(|it| it.resource));
        assert_eq!(stalled, [None, None, Some(Some(resource))]);
        world.wait(SECOND);
        world.event(1, Event::HandOver(Some(NodeId(3)), u64::MAX));
        let answer = &world.lab.answers[&u64::MAX];
        assert!(matches!(answer, Answer::HandingOver(Err(_))), "{fault:?}: {answer:?}");

        *world.machine(3) = world.machines[&2];
        world.change_links(|_, _| true, |link| link.drops_large = false);
        let has_recovered =
            |world: &World| !is_stalled(world) && world.core(3).unavailable().is_none();
        assert!(world.wait_until(5 * SECOND, has_recovered), "{fault:?}");
    }
}

#[test]
fn no_seed_stops_reads_while_all_disks_stall() {
    each_seed(40, |seed| {
        let mut world = World::new(seed, [3, 5][usize::from(seed.is_multiple_of(3))]);
        let (sync, interval) = (world.pick(&[MS, 40 * MS]), world.pick(&[20 * MS, 300 * MS]));
        world.set_all(sync, MS);
        world.load = Some((interval, 10));
        let lead_in = world.rng.below(SECOND);
        world.wait(lead_in);
        let end = world.now() + 20 * SECOND;
        world.machines.values_mut().for_each(|machine| machine.log_stalls_until = end);
        let pause = SECOND + world.rng.below(17 * SECOND);
        world.wait(pause);
        assert_eq!(world.leader(), Some(1), "after {pause}");
        let commit = world.lab.raft(1).commit();
        let mut readers = world.ids();
        readers.retain(|id| world.lab.raft(*id).durable() >= commit);
        assert!(readers.len() > world.ids().len() / 2, "a quorum has each committed entry");
        for id in readers {
            world.event(id, Event::Read(vec![u64::MAX]));
            world.wait(T);
            assert_eq!(world.lab.answers.remove(&u64::MAX), Some(Answer::Readable), "node {id}");
            assert_eq!(world.core(id).unavailable(), None, "node {id}");
        }
        assert!(world.writes_within(21 * SECOND));
        assert_eq!(world.leaders.len(), 1, "nobody has moved");
        0
    });
}

#[test]
fn no_seed_sends_a_follower_on_a_narrow_link_many_copies() {
    each_seed(10, |seed| {
        let mut world = World::new(seed, 3);
        world.load = None;
        world.lab.cut(3, &[1, 2]);
        let (count, bytes) = world.pick(&[(200, 5000), (4, 250_000)]);
        for _ in 0..count {
            world.write(bytes);
            world.wait(10 * MS);
        }
        let (rate, round_trip) = (world.pick(&[40_000, 400_000]), world.pick(&[MS, 200 * MS]));
        world.change_links(
            |_, to| to == 3,
            |link| (link.rate, link.delay) = (Some(rate), round_trip),
        );
        world.wait(12 * SECOND);
        world.lab.cut.clear();
        world.change_links(|_, _| true, |link| link.carried = 0);
        let missing = (count * bytes) as u64;
        let has_caught_up = world.wait_until(2 * missing * SECOND / rate + 4 * T, |world| {
            assert_eq!(world.core(3).unavailable(), None, "it makes progress");
            let stalled = world.core(1).stalled(NodeId(3)).filter(|it| it.resource.is_some());
            assert!(stalled.is_none_or(|it| it.duration_us < 10 * SECOND), "{stalled:?}");
            world.core(3).applied() == world.core(1).applied()
        });
        let carried = world.links[&(1, 3)].carried;
        assert!(has_caught_up && carried < 2 * missing, "{carried} bytes were sent for {missing}");
        100 * carried / missing
    });
}

#[test]
fn a_large_entry_passes_a_narrow_link_without_an_election() {
    let mut world = World::new(1, 3);
    world.load = None;
    world.change_links(|_, _| true, |link| link.rate = Some(20_000));
    world.write(400_000);
    assert!(world.wait_until(25 * SECOND, |world| {
        world.writes.last().is_some_and(|it| it.done - it.sent > 15 * SECOND)
    }));
    assert_eq!(world.leaders.len(), 1);
}

#[test]
fn a_ttl_outlasts_a_stall_of_all_disks_but_expires_on_slow_ones() {
    let mut world = World::new(1, 3);
    let exists = |world: &World| world.lab.get(1, "lease").is_some();
    world.lab.put_for(1, "lease", "1", 5000);
    assert!(world.wait_until(SECOND, exists));
    world.wait(SECOND);
    let end = world.now() + 30 * SECOND;
    world.machines.values_mut().for_each(|machine| machine.log_stalls_until = end);
    world.wait(31 * SECOND);
    assert!(exists(&world), "its owner could not renew it");
    assert!(world.wait_until(3 * SECOND, |world| !exists(world)));

    world.set_all(SECOND, MS);
    world.lab.put_for(1, "lease", "1", 10_000);
    assert!(world.wait_until(3 * SECOND, exists));
    assert!(world.wait_until(12 * SECOND, |world| !exists(world)));
}

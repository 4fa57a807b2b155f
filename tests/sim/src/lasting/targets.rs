//! Each cause of a handover meets a preferred voter in each condition. Writes resume on a fit voter, which
//! then keeps leading.

use engine::{Event, MemberChange};
use raft::types::NodeId;

use super::stalls::{Fault, LARGE};
use super::world::{MS, SECOND, T, World};

/// Enough voters for a quorum without the leader and the preferred voter.
const SIZE: u64 = 5;
/// It is the nearest to all others, so it has the longest log and the shortest delay.
const PREFERRED: u64 = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cause {
    Operator,
    Removed,
    Stopping,
    DiskFull,
    Displaced,
    Stalled(Fault),
    Slow,
}

const CAUSES: [Cause; 9] = [
    Cause::Operator,
    Cause::Removed,
    Cause::Stopping,
    Cause::DiskFull,
    Cause::Displaced,
    Cause::Stalled(Fault::LogStalls),
    Cause::Stalled(Fault::CheckpointHangs),
    Cause::Stalled(Fault::SendsNoLargePackets),
    Cause::Slow,
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Condition {
    Well,
    Full,
    Hung,
    Stopping,
    Dead,
}

const CONDITIONS: [Condition; 5] =
    [Condition::Well, Condition::Full, Condition::Hung, Condition::Stopping, Condition::Dead];

impl Cause {
    fn begin(self, world: &mut World) {
        match self {
            Self::Operator => world.event(1, Event::HandOver(None, u64::MAX)),
            Self::Removed => drop(world.change(MemberChange::Remove { id: NodeId(1) }, SECOND)),
            Self::Stopping => world.event(1, Event::StepDown),
            Self::DiskFull => world.lab.set_full(1, true),
            Self::Displaced => world.event(1, Event::Displaced(Some("db".into()))),
            Self::Stalled(fault) => fault.begin(world, 1),
            Self::Slow => world.machine(1).sync = 200 * MS,
        }
    }

    /// By when another voter must lead. A stopping node waits for that for two seconds.
    fn limit(self) -> u64 {
        match self {
            Self::Operator | Self::Stopping | Self::DiskFull | Self::Displaced => 3 * T,
            Self::Removed => 4 * T,
            Self::Stalled(_) | Self::Slow => 20 * SECOND,
        }
    }
}

impl Condition {
    fn begin(self, world: &mut World, id: u64) {
        match self {
            Self::Well => {}
            Self::Full => world.lab.set_full(id, true),
            Self::Hung => Fault::LogStalls.begin(world, id),
            Self::Stopping => world.event(id, Event::StepDown),
            Self::Dead => Fault::Dead.begin(world, id),
        }
    }
}

fn world(seed: u64) -> World {
    let mut world = World::new(seed, SIZE);
    world.change_links(|from, to| from != PREFERRED && to != PREFERRED, |link| link.delay = 4 * MS);
    world.load = Some((100 * MS, LARGE));
    world.wait(2 * SECOND);
    world
}

/// `notice` is the time that the leader has to learn of the condition.
fn hand_over(seed: u64, cause: Cause, condition: Condition, notice: u64) {
    let scene = format!("{cause:?} meets {condition:?} after {notice}, seed {seed}");
    let mut world = world(seed);
    condition.begin(&mut world, PREFERRED);
    world.wait(notice);
    cause.begin(&mut world);
    let is_fit = |id: u64| id != 1 && (id != PREFERRED || condition == Condition::Well);
    let has_moved = world.wait_until(cause.limit(), |world| world.leader().is_some_and(is_fit));
    // An operator's request gets one attempt, and the leader is fit to continue.
    let may_stay = cause == Cause::Operator && notice == 0 && condition != Condition::Well;
    assert!(has_moved || may_stay, "{scene}: {:?}", world.leaders);
    if condition == Condition::Well && !matches!(cause, Cause::Stalled(_)) {
        assert_eq!(world.leader(), Some(PREFERRED), "{scene}");
    }
    assert!(world.writes_within(2 * T), "{scene}");
    let leaders = world.leaders.clone();
    world.wait(5 * SECOND);
    assert_eq!(world.leaders, leaders, "{scene}");
    world.assert_has_writes(world.leader().expect("it keeps leading"));
}

#[test]
fn writes_resume_on_a_fit_voter_whatever_the_cause_and_the_preferred_voter() {
    let scenes = CAUSES.into_iter().flat_map(|cause| CONDITIONS.map(|it| (cause, it)));
    for (seed, (cause, condition)) in (1..).zip(scenes) {
        hand_over(seed, cause, condition, 0);
        hand_over(seed, cause, condition, 2 * T);
    }
}

#[test]
fn a_full_leader_among_full_voters_stays_until_one_has_space() {
    let mut world = world(1);
    (2..=SIZE).for_each(|id| world.lab.set_full(id, true));
    world.wait(T);
    world.lab.set_full(1, true);
    let start = world.now();
    world.wait(20 * SECOND);
    assert!(world.leaders.len() == 1 && world.core(1).must_lead_although_full());
    assert!(world.longest_pause(start) < T, "no transfer has stopped writes");
    world.lab.set_full(2, false);
    assert!(world.wait_until(T, |world| world.leader() == Some(2)));
}

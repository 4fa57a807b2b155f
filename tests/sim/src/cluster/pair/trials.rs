//! After the chaos, a pair must tolerate a failure again, and then survive one in time.
//!
//! Each request to the bucket takes 50 ms, and the timers have their default settings.

use std::cell::Cell;
use std::rc::Rc;

use engine::witness::{self, Holder, Name, NamedProcess, READ_VALIDITY, Record, Segment};
use engine::{Answer, Event, Unavailable, WriteError};
use raft::Standing;

use super::bucket::SimStore;
use super::faults::BucketDamage::{Emptied, MarkerDeleted, RecordCorrupted};
use crate::cluster::members::SLOTS;
use crate::cluster::{Happening, Sim, Violation, checks, node_of};

pub(super) const SECOND_US: u64 = 1_000_000;
const STEP_US: u64 = 50_000;
/// The longest probation, and the time to catch up and to replace a lost witness.
const RECOVERY_US: u64 = 90 * SECOND_US;

/// It gets the leader and its partner.
pub(super) type Trial = fn(&mut Sim, usize, usize) -> Result<(), Violation>;

pub(super) const TRIALS: &[(&str, Trial)] = &[
    ("killed leaders", |sim, leader, _| sim.kill_and_return(leader, true, SECOND_US)),
    ("killed followers", |sim, _, partner| sim.kill_and_return(partner, true, SECOND_US)),
    ("vanished leaders", |sim, leader, _| sim.kill_and_return(leader, false, 3 * SECOND_US)),
    ("vanished followers", |sim, _, partner| sim.kill_and_return(partner, false, 2 * SECOND_US)),
    ("cut links", Sim::cut_link),
    ("stalled leaders", |sim, leader, _| sim.stall(leader)),
    ("stalled followers", |sim, _, partner| sim.stall(partner)),
    ("stopped solo leaders", Sim::stop_solo_leader),
    ("old images", Sim::return_with_old_image),
    ("lost witnesses", Sim::lose_witness),
    ("read-only followers", Sim::lose_write_permission),
    ("slow buckets", Sim::slow_down_bucket),
    ("copied clusters", Sim::meet_copy),
    ("restarts without the bucket", Sim::restart_without_bucket),
    ("solo leaders without the bucket", Sim::lose_bucket_while_solo),
    ("revoked solo leaders", Sim::revoke_solo_leader),
];

pub(super) fn require(is_true: bool, what: &str) -> Result<(), Violation> {
    if is_true { Ok(()) } else { Err(Violation(what.into())) }
}

impl Sim {
    /// Returns `false` if the pair needs a recovery, which would then find every entry.
    pub(super) fn regains_tolerance(&mut self) -> Result<bool, Violation> {
        self.pair.bucket.outages_us.fill(0);
        let (deadline, mut stuck_us) = (self.now + RECOVERY_US, 0);
        // A healthy pair stays healthy once the faults' last effects have passed.
        let mut tolerant_us = 0;
        while tolerant_us < 3 * SECOND_US {
            self.heal_all()?;
            self.run_until(self.now + 10 * STEP_US)?;
            let is_tolerant = self.may_lose_a_copy() && self.tolerant_leader().is_some();
            tolerant_us = if is_tolerant { tolerant_us + 10 * STEP_US } else { 0 };
            stuck_us = if self.needs_recovery() { stuck_us + 10 * STEP_US } else { 0 };
            if stuck_us >= 15 * SECOND_US {
                self.note_situation("recoveries");
                return self.check_recovery(&Vec::from_iter(0..SLOTS)).map(|()| false);
            }
            if self.now >= deadline {
                let why = format!("a healed pair tolerates nothing: {}", self.picture());
                return Err(Violation(why));
            }
        }
        Ok(true)
    }

    /// Runs a trial on a pair that tolerates a failure.
    pub(super) fn run_trial(&mut self, name: &'static str, trial: Trial) -> Result<(), Violation> {
        let leader = self.tolerant_leader().expect("it has regained its tolerance");
        let mut voters = self.ruling().voters.iter().map(|id| node_of(id.0));
        let partner = voters.find(|node| *node != leader).expect("it has one");
        self.note_situation(name);
        // The chaos's pauses are over, and their timers must not end those of the trial.
        self.queue.retain(|due| !matches!(due.what, Happening::Resume { .. }));
        trial(self, leader, partner)
            .map_err(|Violation(why)| Violation(format!("{name}: {why}: {}", self.picture())))
    }

    /// Clocks run up to 30 % slower.
    fn allowing_for_clocks(&self, limit_us: u64) -> u64 {
        if self.plan.skewed { limit_us * 13 / 10 } else { limit_us }
    }

    fn holds_within(
        &mut self,
        limit_us: u64,
        what: &str,
        mut holds: impl FnMut(&mut Self) -> bool,
    ) -> Result<(), Violation> {
        let deadline = self.now + self.allowing_for_clocks(limit_us);
        while !holds(self) {
            require(self.now < deadline, &format!("{what} takes over {} ms", limit_us / 1000))?;
            self.run_until(self.now + STEP_US)?;
        }
        Ok(())
    }

    fn holds_throughout(
        &mut self,
        length_us: u64,
        violation: &str,
        holds: impl Fn(&Self) -> bool,
    ) -> Result<(), Violation> {
        let end_us = self.now + length_us;
        while self.now < end_us {
            self.run_until(self.now + STEP_US)?;
            require(holds(self), violation)?;
        }
        Ok(())
    }

    fn catches_up(&mut self, node: usize) -> Result<(), Violation> {
        self.holds_within(RECOVERY_US, "catching up", |sim| {
            sim.nodes[node].durable >= sim.committed
        })
    }

    fn tolerates_within(&mut self, limit_us: u64) -> Result<(), Violation> {
        self.holds_within(limit_us, "regaining the tolerance", |sim| {
            let is_intact = sim.sequence().is_some_and(|it| it.intact_record().is_some());
            is_intact && sim.tolerant_leader().is_some()
        })
    }

    /// Requires that a write which is sent from now on succeeds, and then a read.
    pub(super) fn serves_within(&mut self, limit_us: u64) -> Result<(), Violation> {
        let has_served = Rc::new(Cell::new(false));
        self.holds_within(limit_us, "resuming writes", |sim| {
            let result = Rc::clone(&has_served);
            if let Some(leader) = sim.leader() {
                sim.spawn(None, async move |task| {
                    let write = |wait| Event::Propose(vec![(wait, checks::fresh_write())]);
                    if let Some(Answer::Write { result: Ok(_), .. }) = task.ask(leader, write).await
                        && task.read(leader, |_| Some(())).await.is_some()
                    {
                        result.set(true);
                    }
                });
            }
            has_served.get()
        })
    }

    /// The response of `node` to one write, or to one read.
    fn response(&mut self, node: usize, is_write: bool) -> Result<Option<Answer>, Violation> {
        let response = Rc::new(Cell::new(None));
        let sender = Rc::clone(&response);
        self.spawn(None, async move |task| {
            let request = move |wait| {
                if is_write {
                    Event::Propose(vec![(wait, checks::fresh_write())])
                } else {
                    Event::Read(vec![wait])
                }
            };
            sender.set(task.ask(node, request).await);
        });
        self.run_until(self.now + SECOND_US)?;
        Ok(response.take())
    }

    pub(super) fn take_down(&mut self, node: usize, is_noticed: bool) {
        self.pair.vanishes_until_us = self.now + u64::from(!is_noticed);
        self.dead.push(node);
        self.crash_for(node, 0);
    }

    pub(super) fn bring_back(&mut self) -> Result<(), Violation> {
        self.dead.clear();
        self.heal_all()
    }

    fn kill_and_return(
        &mut self,
        node: usize,
        is_noticed: bool,
        limit_us: u64,
    ) -> Result<(), Violation> {
        self.take_down(node, is_noticed);
        self.serves_within(limit_us)?;
        self.bring_back()?;
        self.catches_up(node)?;
        // The probation is longer if the chaos has taken the same process away before.
        let is_first_loss = self.report.pair.0.count("takeovers") == 1;
        self.tolerates_within(if is_first_loss { 3 * SECOND_US } else { RECOVERY_US })
    }

    fn cut_link(&mut self, leader: usize, _: usize) -> Result<(), Violation> {
        self.cut_for(leader, 6 * SECOND_US);
        self.serves_within(2 * SECOND_US)?;
        self.run_until(self.now + 3 * SECOND_US)?;
        require(self.leader() == Some(leader), "the leader has changed")
    }

    fn stall(&mut self, node: usize) -> Result<(), Violation> {
        self.pair.stalled = Some(node);
        // A leader waits longer for its disk if it has handed over recently.
        let is_leader = self.leader() == Some(node);
        self.serves_within(if is_leader && self.plan.io_faults { 7 } else { 4 } * SECOND_US)?;
        self.pair.stalled = None;
        Ok(())
    }

    /// The partner has just returned. It must be able to go on alone once the leader has handed over.
    fn stop_solo_leader(&mut self, leader: usize, partner: usize) -> Result<(), Violation> {
        self.take_down(partner, true);
        self.serves_within(SECOND_US)?;
        self.bring_back()?;
        self.catches_up(partner)?;
        self.run_until(self.now + 5 * STEP_US)?;
        self.event(leader, Event::StepDown)?;
        self.holds_within(2 * SECOND_US, "handing over", |sim| sim.leader() == Some(partner))?;
        self.take_down(leader, true);
        self.serves_within(SECOND_US)?;
        self.bring_back()
    }

    fn return_with_old_image(&mut self, leader: usize, partner: usize) -> Result<(), Violation> {
        let node = if self.rng.below(2) == 0 { leader } else { partner };
        self.take_pair_image(node);
        self.serves_within(SECOND_US)?;
        self.roll_back(node);
        require(self.older.is_some(), "no disk was rolled back")?;
        self.serves_within(3 * SECOND_US)
    }

    fn lose_witness(&mut self, _: usize, _: usize) -> Result<(), Violation> {
        let id = self.ruling().witness;
        let damage = [Emptied, MarkerDeleted, RecordCorrupted][self.rng.index(3)];
        self.damage_bucket(damage);
        self.serves_within(SECOND_US / 2)?;
        self.tolerates_within(22 * SECOND_US)?;
        require(self.ruling().witness != id, "the witness was refilled")
    }

    /// A follower appends nothing, so only its checks show that it could not take over.
    fn lose_write_permission(&mut self, _: usize, partner: usize) -> Result<(), Violation> {
        self.pair.bucket.read_only = Some(partner);
        self.holds_within(11 * SECOND_US, "noticing", |sim| sim.tolerant_leader().is_none())?;
        self.holds_throughout(12 * SECOND_US, "a tolerance is reported", |sim| {
            sim.tolerant_leader().is_none()
        })?;
        self.serves_within(SECOND_US / 2)?;
        self.pair.bucket.read_only = None;
        self.tolerates_within(2 * SECOND_US)
    }

    /// No request fails, although two in a row take longer than a node's patience.
    fn slow_down_bucket(&mut self, leader: usize, partner: usize) -> Result<(), Violation> {
        let has_no_failure =
            |sim: &Self| sim.witness_status(leader).is_some_and(|it| it.failure.is_none());
        // A renewal will take longer than the keepers' leases last.
        self.stop_keepers();
        self.pair.bucket.extra_delay_us = 1_200_000;
        self.holds_throughout(13 * SECOND_US, "a failure is reported", has_no_failure)?;
        self.take_down(partner, true);
        self.holds_within(12 * SECOND_US, "taking over", |sim| {
            sim.witness_status(leader).is_some_and(|it| it.standing == Some(Standing::Solo))
        })?;
        // The clients give up before a write has committed, so only the log shows that it does.
        let committed = self.committed;
        self.holds_throughout(13 * SECOND_US, "a failure is reported", has_no_failure)?;
        require(self.committed > committed, "nothing is committed")?;
        self.pair.bucket.extra_delay_us = 0;
        self.bring_back()
    }

    /// A copy of both machines pairs, in a later term and with entries of its own.
    fn meet_copy(&mut self, _: usize, _: usize) -> Result<(), Violation> {
        let (id, term) = (self.ruling().witness.expect("it has one"), self.leader_term());
        let sequence = self.pair.bucket.sequences.get_mut(&id).expect("it is intact");
        let newest = *sequence.intact_record().expect("it is intact");
        let copy = |at: usize| NamedProcess { number: 0, ..newest.holder.processes()[at] };
        let mut record = Record { holder: Holder::Paired([copy(0), copy(1)]), ..newest };
        record.term = newest.term.next();
        record.last.chain ^= 1;
        // For the original, this witness is lost.
        sequence.is_destroyed = true;
        let name = Name { id, number: sequence.highest + 1 };
        require(
            self.create_object(name, record.encode(name, &Segment::default())).is_ok(),
            "no copy",
        )?;
        self.tolerates_within(22 * SECOND_US)?;
        require(self.leader_term() == term, "the copy has deposed the leader")
    }

    fn restart_without_bucket(&mut self, leader: usize, partner: usize) -> Result<(), Violation> {
        self.pair.bucket.outages_us = [u64::MAX; SLOTS];
        self.take_down(leader, true);
        self.take_down(partner, true);
        self.bring_back()?;
        self.serves_within(6 * SECOND_US)?;
        require(self.tolerant_leader().is_none(), "a tolerance is reported")?;
        self.pair.bucket.outages_us.fill(0);
        Ok(())
    }

    fn lose_bucket_while_solo(&mut self, leader: usize, partner: usize) -> Result<(), Violation> {
        self.take_down(partner, true);
        self.serves_within(SECOND_US)?;
        self.pair.bucket.outages_us = [u64::MAX; SLOTS];
        self.run_until(self.now + 2 * STEP_US)?;
        require(!self.acknowledges_write(leader)?, "a write has one copy")?;
        self.run_until(self.now + 2 * SECOND_US)?;
        let rejection = Answer::failed_write(WriteError::Unavailable(Unavailable::WitnessFailing));
        require(self.response(leader, true)? == Some(rejection), "new writes are not rejected")?;
        require(self.response(leader, false)? == Some(Answer::Readable), "reads stop early")?;
        self.check_reads_end(leader)?;
        self.pair.bucket.outages_us.fill(0);
        self.serves_within(5 * SECOND_US)?;
        self.bring_back()
    }

    fn acknowledges_write(&mut self, node: usize) -> Result<bool, Violation> {
        Ok(matches!(self.response(node, true)?, Some(Answer::Write { result: Ok(_), .. })))
    }

    /// The leader is paused meanwhile, so that its ticks cannot tell it the time.
    fn check_reads_end(&mut self, leader: usize) -> Result<(), Violation> {
        let validity_us = u64::try_from(READ_VALIDITY.as_micros()).expect("a few seconds");
        self.nodes[leader].paused = true;
        self.run_until(self.now + self.allowing_for_clocks(validity_us))?;
        self.nodes[leader].paused = false;
        let response = self.response(leader, false)?;
        self.nodes[leader].paused = true;
        self.resume(leader)?;
        require(response != Some(Answer::Readable), "the solo leader still confirms reads")
    }

    /// A recovery takes the solo node for dead, which is only paused.
    fn revoke_solo_leader(&mut self, leader: usize, partner: usize) -> Result<(), Violation> {
        self.take_down(partner, true);
        self.serves_within(SECOND_US)?;
        self.run_until(self.now + SECOND_US)?;
        self.nodes[leader].paused = true;
        let (id, result) = (self.ruling().witness.expect("it has one"), Rc::new(Cell::new(None)));
        let sender = Rc::clone(&result);
        self.spawn(None, async move |task| {
            sender.set(Some(witness::revoke(&SimStore { task, node: None }, id).await));
        });
        self.run_until(self.now + SECOND_US)?;
        require(result.take() == Some(Ok(true)), "the recovery finds no solo leader")?;
        self.check_reads_end(leader)?;
        self.run_until(self.now + 5 * SECOND_US)?;
        require(!self.acknowledges_write(leader)?, "the solo leader still commits")?;
        self.bring_back()?;
        self.check_recovery(&[partner])
    }
}

//! Trials with a second failure at the worst moment, which chance rarely finds. A pair may stop after
//! these, but the oracle must hold throughout.

use engine::Event;
use engine::witness::{Holder, Name};

use super::faults::BucketDamage;
use super::trials::{SECOND_US, Trial, require};
use crate::cluster::{Sim, Violation, Wait, id_of};

pub(super) const RACES: &[(&str, Trial)] = &[
    ("links cut during a probation", Sim::cut_during_probation),
    ("handovers to a stalled partner", Sim::hand_over_too_early),
    ("old images without a partner", Sim::roll_back_alone),
    ("forgotten commits", |sim, leader, partner| sim.forget_takeover(leader, partner, true)),
    ("forgotten votes", |sim, leader, partner| sim.forget_takeover(leader, partner, false)),
    ("buckets emptied during a vote", Sim::empty_during_vote),
    ("votes delayed beyond pruning", Sim::delay_vote),
];

impl Sim {
    /// Looks often enough to act between two requests to the bucket.
    fn wait_for(&mut self, what: &str, holds: impl Fn(&Self) -> bool) -> Result<(), Violation> {
        let deadline = self.now + 60 * SECOND_US;
        while !holds(self) {
            require(self.now < deadline, &format!("{what} does not happen"))?;
            self.run_until(self.now + 2_000)?;
        }
        Ok(())
    }

    fn wait_for_campaign(&mut self, node: usize) -> Result<(), Violation> {
        self.wait_for("a campaign", |sim| {
            sim.nodes[node].core.as_ref().is_some_and(|core| core.raft().awaits_witness())
        })
    }

    /// The partner has all that the witness has, but the solo leader still confirms reads alone.
    fn cut_during_probation(&mut self, leader: usize, partner: usize) -> Result<(), Violation> {
        self.take_down(partner, true);
        self.serves_within(SECOND_US)?;
        self.pair.bucket.outages_us[leader] = self.now + 5 * SECOND_US;
        self.bring_back()?;
        self.wait_for("catching up", |sim| {
            let record = sim.sequence().and_then(|it| it.intact_record());
            record.is_some_and(|it| sim.nodes[partner].durable >= it.last.id.index.0)
        })?;
        self.cut_for(leader, 5 * SECOND_US);
        self.run_until(self.now + 5 * SECOND_US)
    }

    /// A handover makes the solo leader pair at once, but its partner has stopped catching up.
    fn hand_over_too_early(&mut self, leader: usize, partner: usize) -> Result<(), Violation> {
        self.take_down(partner, true);
        self.serves_within(SECOND_US)?;
        self.bring_back()?;
        self.wait_for("catching up", |sim| sim.nodes[partner].durable >= sim.committed)?;
        self.run_until(self.now + SECOND_US / 10)?;
        self.pair.stalled = Some(partner);
        self.serves_within(SECOND_US)?;
        self.event(leader, Event::HandOver(Some(id_of(partner)), Wait::Maintenance))?;
        self.serves_within(4 * SECOND_US)?;
        self.pair.stalled = None;
        Ok(())
    }

    /// The image has the paired record's last entry, but not the commits after it.
    fn roll_back_alone(&mut self, leader: usize, partner: usize) -> Result<(), Violation> {
        self.take_pair_image(partner);
        self.serves_within(SECOND_US)?;
        self.take_down(leader, false);
        self.roll_back(partner);
        self.run_until(self.now + 5 * SECOND_US)?;
        require(self.leader().is_none(), "a restarted node leads alone")?;
        self.bring_back()?;
        self.serves_within(5 * SECOND_US)
    }

    /// The leader sleeps through a takeover, and wakes up to a partner that has forgotten it too.
    fn forget_takeover(
        &mut self,
        leader: usize,
        partner: usize,
        has_committed: bool,
    ) -> Result<(), Violation> {
        self.take_pair_image(partner);
        self.nodes[leader].paused = true;
        self.cut_for(leader, 60 * SECOND_US);
        self.wait_for("a takeover", |sim| {
            let record = sim.sequence().and_then(|it| it.intact_record());
            record.is_some_and(|it| matches!(it.holder, Holder::Solo(_)))
        })?;
        if has_committed {
            self.serves_within(SECOND_US)?;
        }
        self.pair.vanishes_until_us = self.now + 1;
        self.roll_back(partner);
        require(self.older.is_some(), "no disk was rolled back")?;
        self.run_until(self.now + 4 * SECOND_US)?;
        self.uncut();
        self.resume(leader)
    }

    fn empty_during_vote(&mut self, leader: usize, partner: usize) -> Result<(), Violation> {
        self.take_down(leader, true);
        self.wait_for_campaign(partner)?;
        self.damage_bucket(BucketDamage::Emptied);
        self.run_until(self.now + 3 * SECOND_US)?;
        require(self.leader().is_none(), "a lost witness has voted")?;
        self.bring_back()?;
        self.serves_within(5 * SECOND_US)
    }

    /// The partner has read a paired record. Its vote arrives when that record's successor is pruned.
    fn delay_vote(&mut self, leader: usize, partner: usize) -> Result<(), Violation> {
        self.cut_for(leader, 120 * SECOND_US);
        self.event(partner, Event::PeerGone(id_of(leader)))?;
        self.wait_for_campaign(partner)?;
        self.nodes[partner].paused = true;
        let id = self.ruling().witness.expect("it has one");
        let vote = Name { id, number: self.pair.bucket.sequences[&id].highest + 1 };
        let is_pruned = |sim: &Self| {
            sim.pair.bucket.sequences[&id].highest > vote.number
                && !sim.pair.bucket.objects.contains_key(&vote)
        };
        self.wait_for("pruning", is_pruned)?;
        self.resume(partner)?;
        self.run_until(self.now + SECOND_US)?;
        require(self.leader() == Some(leader), "a pruned number has elected a node")
    }
}

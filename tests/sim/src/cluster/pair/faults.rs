//! The faults that matter only to a pair, and its operator.

use std::rc::Rc;

use engine::witness::{Holder, Name};
use engine::{Event, MemberChange};
use raft::Standing;
use testing::{SimDisk, Survival};

use crate::cluster::members::SLOTS;
use crate::cluster::set_back::Older;
use crate::cluster::tasks::Task;
use crate::cluster::{Happening, Sim, Violation, Wait, node_of};
use crate::scripted::PATIENCE;
use BucketDamage::{Emptied, MarkerDeleted, RecordCorrupted, RolledBack};

/// An older state of each node's disk, and the number of committed configurations at that time.
pub(super) type Images = [Option<(SimDisk, usize)>; SLOTS];

#[derive(Clone, Copy)]
pub(super) enum BucketDamage {
    Emptied,
    MarkerDeleted,
    RecordCorrupted,
    RolledBack,
}

/// Brings the cluster to two voters with a witness, again and again.
pub(super) async fn operate(task: Task) {
    loop {
        task.sleep(300_000).await;
        task.with(|sim| sim.attempt(Sim::steer_members)).await;
    }
}

pub(super) async fn cause_faults(task: Task) {
    let every_us = task.with(|sim| sim.pair_plan().every_us).await;
    task.sleep(2_000_000).await;
    while task.is_chaos() {
        task.with(|sim| sim.attempt(Sim::pair_fault)).await;
        task.sleep(every_us / 4 + task.below(every_us)).await;
    }
}

/// Only some moments allow it, so without retries few seeds would have this fault.
async fn roll_back_bucket_soon(task: Task) {
    for _ in 0..20 {
        task.sleep(100_000).await;
        if task.with(|sim| !sim.chaos || sim.damage_bucket(RolledBack)).await {
            return;
        }
    }
}

impl Sim {
    pub(in crate::cluster) fn draw_voter(&mut self) -> usize {
        let voters = self.ruling().voters.clone();
        node_of(voters[self.rng.index(voters.len())].0)
    }

    fn steer_members(&mut self) -> Result<(), Violation> {
        let Some(leader) = self.leader().filter(|leader| self.is_running(*leader)) else {
            return Ok(());
        };
        let raft = self.nodes[leader].core.as_ref().expect("it leads").raft();
        let (members, id) = (raft.membership().clone(), raft.id());
        let other = members.voters.iter().copied().find(|voter| *voter != id);
        let is_solo = raft.standing() == Some(Standing::Solo);
        let is_fickle = self.plan.members && self.chaos;
        let (change, joins) = match (members.voters.len(), other) {
            (1, _) if !members.learners.is_empty() => {
                let id = members.learners[self.rng.index(members.learners.len())];
                (MemberChange::Set { id, voter: Some(true), url: None }, None)
            }
            (1, _) => match self.draw_addition(&members.members())? {
                Some(addition) => addition,
                None => return Ok(()),
            },
            (2, _) if members.witness.is_none() => {
                (MemberChange::SetWitness(Some(self.rng.below(u64::MAX))), None)
            }
            (2, Some(id)) if is_fickle && is_solo && self.rng.below(4) == 0 => {
                (MemberChange::Remove { id }, None)
            }
            (2, _) if is_fickle && self.rng.below(6) == 0 => (MemberChange::SetWitness(None), None),
            (3.., Some(id)) => (MemberChange::Remove { id }, None),
            _ => return Ok(()),
        };
        let wait = Wait::Change { joins };
        self.event(leader, Event::ChangeMembers(wait, change, "ann".into(), PATIENCE))
    }

    fn pair_fault(&mut self) -> Result<(), Violation> {
        let (node, plan) = (self.draw_voter(), self.pair_plan().clone());
        if plan.rollbacks && (self.pair.images[node].is_none() || self.rng.below(2) == 0) {
            self.take_pair_image(node);
        }
        // Long enough for a takeover.
        let length_us = 1_000_000 + self.rng.below(4_000_000);
        match self.rng.below(12) {
            0 if self.nodes[node].core.is_some() => {
                self.crash_for(node, length_us);
            }
            1 | 2 => self.pause_for(node, length_us),
            3 | 4 => self.cut_for(node, length_us),
            5 if plan.outages => {
                let is_for_all = self.rng.below(2) == 0;
                for other in (0..SLOTS).filter(|other| is_for_all || *other == node) {
                    self.pair.bucket.outages_us[other] = self.now + length_us;
                }
            }
            6 | 7 if plan.losses => {
                let damage =
                    [Emptied, MarkerDeleted, RecordCorrupted, RolledBack][self.rng.index(4)];
                if !self.damage_bucket(damage) && matches!(damage, RolledBack) {
                    self.spawn(None, roll_back_bucket_soon);
                }
            }
            8 | 9 if plan.rollbacks => self.roll_back(node),
            // The other node misses both a takeover and the rollback that follows it.
            10 if plan.rollbacks => {
                let other = 1 - node;
                self.take_pair_image(node);
                if self.rng.below(2) == 0 {
                    self.pause_for(other, 4_000_000);
                } else {
                    self.cut_for(other, 7_000_000);
                }
                let delay_us = if self.rng.below(2) == 0 { 3_500_000 } else { 1_000 };
                self.spawn(None, async move |task| {
                    task.sleep(delay_us).await;
                    task.with(move |sim| {
                        if sim.chaos {
                            sim.roll_back(node)
                        }
                    })
                    .await;
                });
            }
            _ => {}
        }
        Ok(())
    }

    pub(super) fn crash_for(&mut self, node: usize, length_us: u64) {
        self.nodes[node].disk = self.nodes[node].disk.crash(&mut self.rng);
        self.stop(node);
        let lifetime = self.nodes[node].lifetime;
        self.later(length_us, Happening::Restart { node, lifetime });
    }

    pub(super) fn take_pair_image(&mut self, node: usize) {
        let it = &self.nodes[node];
        let is_current = it.core.as_ref().is_some_and(|it| it.raft().membership() == self.ruling());
        if is_current && self.may_lose_a_copy() {
            self.pair.images[node] =
                Some((self.nodes[node].disk.image(Survival::None), self.configs.len()));
        }
    }

    /// Whether each committed entry still has two copies.
    pub(in crate::cluster) fn may_lose_a_copy(&mut self) -> bool {
        self.forget_rotten();
        self.older.is_none()
            && self.rotten.is_none()
            && self.sequence().is_some_and(|it| it.intact_record().is_some())
    }

    /// Ends a node's process, and starts it again on its older image.
    pub(super) fn roll_back(&mut self, node: usize) {
        let Some((disk, configs)) = self.pair.images[node].take() else { return };
        let mut voters = self.ruling().voters.iter().map(|id| &self.nodes[node_of(id.0)]);
        let has_new_config = voters.any(|it| it.config.as_ref() != Some(self.ruling()));
        let it = &self.nodes[node];
        if it.core.is_none()
            || configs != self.configs.len()
            || has_new_config
            || !self.may_lose_a_copy()
        {
            return;
        }
        let off_us = 100_000 + self.rng.below(500_000);
        self.crash_for(node, off_us);
        let it = &mut self.nodes[node];
        self.older = Some(Older::new(node, self.committed.max(it.durable)));
        it.disk = disk;
        it.acked = None;
        it.durable = 0;
        let id = it.id;
        self.votes.retain(|(voter, ..), _| *voter != id);
        self.note_situation("rolled-back disks");
    }

    /// Returns `false` if the pair could not survive this damage now.
    pub(super) fn damage_bucket(&mut self, damage: BucketDamage) -> bool {
        let (Some(id), true) = (self.ruling().witness, self.may_lose_a_copy()) else {
            return false;
        };
        let bucket = &mut self.pair.bucket;
        let sequence = bucket.sequences.get_mut(&id).expect("it is intact");
        let newest = Name { id, number: sequence.highest };
        let situation = match damage {
            Emptied => {
                bucket.objects.clear();
                bucket.sequences.values_mut().for_each(|it| it.is_destroyed = true);
                "emptied buckets"
            }
            MarkerDeleted => {
                bucket.objects.remove(&Name::marker(id));
                sequence.is_destroyed = true;
                "deleted markers"
            }
            RecordCorrupted => {
                bucket.objects.insert(newest, "corrupt".into());
                sequence.damaged_at_us = Some(self.now);
                "corrupt records"
            }
            RolledBack => {
                // A node that has not seen a takeover must not find the bucket without it.
                let [.., (previous, _), (last, _)] = &sequence.appended[..] else { return false };
                let is_takeover =
                    matches!(last.holder, Holder::Solo(_)) && last.term != previous.term;
                let has_previous =
                    bucket.objects.contains_key(&Name { number: newest.number - 1, id });
                if is_takeover || !has_previous || Rc::strong_count(&bucket.in_flight) > 1 {
                    return false;
                }
                bucket.objects.remove(&newest);
                sequence.highest -= 1;
                sequence.damaged_at_us = Some(self.now);
                "rolled-back buckets"
            }
        };
        self.note_situation(situation);
        true
    }
}

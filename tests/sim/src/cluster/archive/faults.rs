//! What goes wrong with destinations and mounts, and orderly stops.

use super::{ArchivePlan, COPY, SHARED};
use crate::cluster::Sim;
use crate::cluster::tasks::Task;

pub(super) async fn inject(task: Task, plan: ArchivePlan) {
    loop {
        task.sleep(task.below(1_500_000)).await;
        if !task.is_chaos() {
            break;
        }
        let draws = task.clone();
        task.with(move |sim| sim.archive_fault(&draws, plan)).await;
    }
    task.with(|sim| (0..=COPY).for_each(|machine| sim.mount(machine, SHARED))).await;
}

impl Sim {
    fn archive_fault(&mut self, task: &Task, plan: ArchivePlan) {
        let any = task.choose(&(0..self.nodes.len()).collect::<Vec<_>>()).expect("there are nodes");
        let node = self.leader().filter(|_| task.below(2) == 0).unwrap_or(any);
        match task.below(20) {
            0 => self.archive.outage_until_us = self.now + task.below(2_500_000),
            1 => self.archive.locked_until_us = self.now + task.below(4_000_000),
            2 => self.begin_orderly_stop(node),
            3 if task.below(2) == 0 => (0..COPY).for_each(|node| self.begin_orderly_stop(node)),
            4..=11 if plan.losses => self.damage_archive(task),
            // An empty mount point, or a volume that an earlier mistake may have filled.
            12..=14 if plan.wrong_mounts => {
                self.count("wrong mounts");
                self.mount(node, 1 + task.choose(&[0, node]).expect("two volumes"));
            }
            15..=17 => (0..COPY).for_each(|node| self.mount(node, SHARED)),
            _ => {}
        }
    }

    pub(super) fn mount(&mut self, machine: usize, volume: usize) {
        let machine = &mut self.archive.machines[machine];
        if machine.mount != volume {
            machine.mount = volume;
            machine.mounted_us = self.now;
        }
    }

    fn damage_archive(&mut self, task: &Task) {
        let now = self.now;
        let newest =
            |volume: &&mut super::Volume| volume.existing().map(|(_, it)| it.stored_us).max();
        let Some(volume) = self.archive.volumes.values_mut().max_by_key(newest) else { return };
        let names: Vec<_> = volume.existing().map(|(name, _)| name.clone()).collect();
        let mut lose = |name: &str| {
            volume.remove(name, now);
            if let Some(copy) = &mut self.archive.copy {
                copy.has_lost_claim |= name.starts_with("claims");
            }
        };
        if task.below(12) == 0 {
            names.iter().for_each(|name| lose(name));
            volume.is_created &= task.below(2) == 0;
            return self.count("emptied archives");
        }
        let directory = task.choose(&["claims", "full", "parts", "parts", "log", "log", "log"]);
        let candidates =
            names.iter().filter(|name| directory.is_some_and(|it| name.starts_with(it)));
        let Some(name) = task.choose(&candidates.collect::<Vec<_>>()) else { return };
        if task.below(2) == 0 {
            lose(name);
            self.count("lost objects");
        } else {
            volume.objects.get_mut(name).expect("it exists").corrupted_us.get_or_insert(now);
            self.count("corrupted objects");
        }
    }

    pub(super) fn begin_orderly_stop(&mut self, node: usize) {
        if let Some(host) = self.host(node) {
            host.process.is_stopping.set(true);
        }
    }

    /// The node has uploaded the rest of its log. After the last stop of a run it stays down.
    pub(super) fn end_orderly_stop(&mut self, node: usize) {
        self.count("orderly stops");
        if self.quiet {
            self.stop(node);
        } else {
            self.wrong = self.kill(node).err().map(|violation| violation.0);
        }
    }
}

//! The bucket of a witness, and the nodes' access to it.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use bytes::Bytes;
use engine::Event;
use engine::witness::{self, Holder, Job, Name, Record, Segment, Store};
use raft::types::Index;
use store::log::frame::Frames;

use crate::cluster::Sim;
use crate::cluster::members::SLOTS;
use crate::cluster::tasks::Task;

/// The duration of a request without faults.
const REQUEST_US: u64 = 50_000;
/// After this time, a node gives up on a request.
const TIMEOUT_US: u64 = 2_000_000;

/// What is true of one witness, whatever the nodes have seen.
#[derive(Debug, Default)]
pub(super) struct Sequence {
    /// The highest number that was created, and not removed by a rollback.
    pub(super) highest: u64,
    /// Each record that was the newest when it was created, and that time.
    pub(super) appended: Vec<(Record, u64)>,
    /// Its marker was deleted.
    pub(super) is_destroyed: bool,
    /// When it last lost records, unless the nodes have appended a paired one since.
    pub(super) damaged_at_us: Option<u64>,
}

impl Sequence {
    /// The witness's state, unless it has lost any.
    pub(super) fn intact_record(&self) -> Option<&Record> {
        let (record, _) = self.appended.last()?;
        (!self.is_destroyed && self.damaged_at_us.is_none()).then_some(record)
    }
}

#[derive(Default)]
pub(super) struct Bucket {
    pub(super) objects: BTreeMap<Name, Bytes>,
    pub(super) sequences: BTreeMap<u64, Sequence>,
    /// The index and chain hash of each entry that was ever uploaded.
    pub(super) uploaded: BTreeSet<(u64, u64)>,
    /// The backups can restore the log up to here.
    pub(super) archived: u64,
    /// Until when each node's requests fail.
    pub(super) outages_us: [u64; SLOTS],
    /// How much longer than usual each request takes.
    pub(super) extra_delay_us: u64,
    /// The node that may read, but not write.
    pub(super) read_only: Option<usize>,
    /// Each job and each late write holds a clone.
    pub(super) in_flight: Rc<()>,
}

impl Bucket {
    /// The index and chain hash of the entries in an object.
    pub(super) fn entries(name: Name, object: &Bytes) -> Vec<(u64, u64)> {
        let Ok((_, segment)) = Record::decode(name, object) else { return Vec::new() };
        let frames = Frames::new(&segment.content).map(|frame| frame.expect("it was verified"));
        frames.map(|frame| (frame.id.index.0, frame.chain)).collect()
    }
}

/// How a request goes wrong.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Failure {
    Rejected,
    Unanswered,
    ResponseLost,
    /// It takes effect after its sender has given up.
    Late,
}

/// One process's access. Without a node, that of a recovery.
pub(super) struct SimStore {
    pub(super) task: Task,
    pub(super) node: Option<usize>,
}

impl SimStore {
    async fn draw_failure(&self) -> Option<Failure> {
        use Failure::{Late, Rejected, ResponseLost, Unanswered};
        let node = self.node;
        let (is_out, failures) = (self.task)
            .with(move |sim| {
                let is_out = node.is_some_and(|node| sim.now < sim.pair.bucket.outages_us[node]);
                (is_out, sim.pair_plan().failures)
            })
            .await;
        if is_out {
            return self.task.choose(&[Rejected, Unanswered]);
        }
        if !self.task.is_chaos() || self.task.below(1000) >= failures {
            return None;
        }
        self.task.choose(&[Rejected, Rejected, ResponseLost, ResponseLost, Late, Late, Unanswered])
    }

    async fn travel(&self) {
        let most_us = if self.task.fails(50) { 600_000 } else { REQUEST_US };
        let is_chaos = self.task.is_chaos();
        self.task.sleep(if is_chaos { self.task.below(most_us) } else { REQUEST_US / 2 }).await;
    }

    async fn request<T: 'static>(
        &self,
        effect: impl FnOnce(&mut Sim) -> Result<T, String> + 'static,
    ) -> Result<T, String> {
        let failure = self.draw_failure().await;
        let extra_us = self.task.with(|sim| sim.pair.bucket.extra_delay_us).await;
        if extra_us > 0 {
            self.task.sleep(extra_us).await;
        }
        self.travel().await;
        let result = match failure {
            None => self.task.with(effect).await,
            Some(Failure::Rejected) => Err("rejected".into()),
            Some(Failure::Unanswered) => {
                self.task.sleep(TIMEOUT_US).await;
                Err("no response".into())
            }
            Some(Failure::ResponseLost) => {
                drop(self.task.with(effect).await);
                self.task.with(|sim| sim.note_situation("lost responses")).await;
                Err("the connection broke".into())
            }
            Some(Failure::Late) => {
                let longest_us = if self.task.below(2) == 0 { 500_000 } else { 8_000_000 };
                let delay_us = self.task.below(longest_us);
                self.task.with(move |sim| sim.land_later(delay_us, effect)).await;
                Err("the connection broke".into())
            }
        };
        self.travel().await;
        result
    }
}

impl Store for SimStore {
    async fn create(&self, name: &str, content: Bytes) -> Result<(), String> {
        let (name, node) = (Name::parse(name), self.node);
        self.request(move |sim| {
            if node.is_some() && node == sim.pair.bucket.read_only {
                return Err("access denied".into());
            }
            // Test objects are not kept.
            name.map_or(Ok(()), |name| sim.create_object(name, content))
        })
        .await
    }

    async fn touch(&self, name: &str) -> Result<(), String> {
        assert_eq!(Name::parse(name), None, "only test objects are touched");
        self.create(name, Bytes::new()).await
    }

    async fn get(&self, name: &str) -> Result<Option<Bytes>, String> {
        let name = Name::parse(name).expect("only a witness's objects are read");
        self.request(move |sim| Ok(sim.pair.bucket.objects.get(&name).cloned())).await
    }

    async fn list(&self, id: Option<u64>, limit: usize) -> Result<Vec<Name>, String> {
        self.request(move |sim| {
            let names = sim.pair.bucket.objects.keys().copied();
            Ok(names.filter(|name| id.is_none_or(|id| name.id == id)).take(limit).collect())
        })
        .await
    }

    async fn delete(&self, names: &[String]) -> Result<(), String> {
        let names: Vec<Name> = names.iter().filter_map(|name| Name::parse(name)).collect();
        self.request(move |sim| {
            names.into_iter().for_each(|name| sim.delete_object(name));
            Ok(())
        })
        .await
    }

    fn seal(&self, frames: &[u8]) -> Result<Segment, String> {
        // As with encryption, each attempt gives other bytes.
        let name = format!("log/{}", self.task.below(1 << 30));
        Ok(Segment { name, content: Bytes::copy_from_slice(frames) })
    }
}

impl Sim {
    pub(in crate::cluster) fn run_witness_job(&mut self, node: usize, job: Job) {
        let in_flight = Rc::clone(&self.pair.bucket.in_flight);
        self.spawn(Some(node), async move |task| {
            let done = job.run(&SimStore { task: task.clone(), node: Some(node) }).await;
            let event = Event::Witness(Box::new(done));
            task.with(move |sim| sim.attempt(|sim| sim.event(node, event))).await;
            drop(in_flight);
        });
    }

    fn land_later<T: 'static>(
        &mut self,
        delay_us: u64,
        effect: impl FnOnce(&mut Self) -> T + 'static,
    ) {
        let in_flight = Rc::clone(&self.pair.bucket.in_flight);
        self.spawn(None, async move |task| {
            task.sleep(delay_us).await;
            task.with(move |sim| {
                let before = sim.pair.bucket.objects.len();
                drop(effect(sim));
                sim.count_situation(
                    "late writes",
                    u64::from(sim.pair.bucket.objects.len() > before),
                );
            })
            .await;
            drop(in_flight);
        });
    }

    pub(super) fn create_object(&mut self, name: Name, content: Bytes) -> Result<(), String> {
        let bucket = &mut self.pair.bucket;
        if bucket.objects.contains_key(&name) {
            return Err("it exists".into());
        }
        bucket.objects.insert(name, content.clone());
        let sequence = bucket.sequences.entry(name.id).or_default();
        if name.is_marker() {
            return Ok(());
        }
        bucket.uploaded.extend(Bucket::entries(name, &content));
        if name.number <= sequence.highest {
            self.note_situation("recreated numbers");
            return Ok(());
        }
        sequence.highest = name.number;
        if sequence.is_destroyed {
            return Ok(());
        }
        let (record, _) = Record::decode(name, &content).expect("a node has encoded it");
        let previous = sequence.intact_record().copied();
        sequence.appended.push((record, self.now));
        if matches!(record.holder, Holder::Paired(_)) {
            sequence.damaged_at_us = None;
        }
        self.attempt(|sim| sim.check_appended(previous, record));
        Ok(())
    }

    fn delete_object(&mut self, name: Name) {
        let bucket = &mut self.pair.bucket;
        let Some(object) = bucket.objects.remove(&name) else { return };
        let last = Bucket::entries(name, &object).last().map_or(0, |(index, _)| *index);
        if last > bucket.archived {
            self.wrong = Some(format!("{name} is pruned, but the archive lacks entry {last}"));
        }
        self.note_situation("pruned records");
    }
}

/// Stands in for the backups, which run on the leader and lag behind it.
pub(super) async fn archive_and_prune(task: Task) {
    loop {
        task.sleep(200_000 + task.below(1_000_000)).await;
        task.with(|sim| {
            let Some(leader) = sim.leader() else { return };
            let bucket = &mut sim.pair.bucket;
            if sim.now < bucket.outages_us[leader] {
                return;
            }
            bucket.archived = bucket.archived.max(sim.nodes[leader].applied);
            let (archived, in_flight) = (Index(bucket.archived), Rc::clone(&bucket.in_flight));
            let kept = sim.pair_plan().kept;
            sim.spawn(Some(leader), async move |task| {
                drop(witness::prune(&SimStore { task, node: Some(leader) }, archived, kept).await);
                drop(in_flight);
            });
        })
        .await;
    }
}

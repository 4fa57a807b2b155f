//! Copies of one member's disk, or of all, start beside the originals.
//!
//! - No member accepts a copy while the original responds to it at its address. Otherwise a copy
//!   cannot be told from a member that has moved, so the simulator drops its packets.
//! - A copy that a current leader has refused sends nothing more, also after a restart.
//! - A copied cluster with its own member list never contacts the original.
//! - No original is refused, however it restarts and moves.

use std::collections::VecDeque;

use engine::{Process, Refusal, Verdict};
use testing::Survival;

use super::*;

/// The process that has sent a packet, and the address that it announces.
#[derive(Clone, Debug)]
pub(super) struct Origin {
    process: Process,
    url: String,
    copy: Option<usize>,
}

pub(super) enum CopyEvent {
    /// New copies take the place of the current ones.
    Replace,
    Tick,
    Deliver {
        to: usize,
        bytes: Vec<u8>,
        origin: Origin,
    },
    Refused {
        origin: Origin,
        refusal: Refusal,
    },
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct CopyReport {
    refusals: u64,
    exits: u64,
    denied_starts: u64,
    /// Copies that restarted without their list, after their cluster had stored it.
    separated: u64,
}

impl CopyReport {
    pub(super) fn add(&mut self, other: &Self) {
        self.refusals += other.refusals;
        self.exits += other.exits;
        self.denied_starts += other.denied_starts;
        self.separated += other.separated;
    }

    pub(crate) fn assert_exercised(&self) {
        assert!(self.refusals > 0 && self.exits > 0, "copies were refused: {self:?}");
        assert!(self.denied_starts > 0, "and stayed out: {self:?}");
        assert!(self.separated > 0, "copied clusters stored their addresses: {self:?}");
    }
}

struct Copy {
    /// The original.
    node: usize,
    options: OpenOptions,
    disk: SimDisk,
    core: Option<Core<Wait>>,
    number: u64,
    url: String,
    list: BTreeMap<NodeId, String>,
    /// Where its process reaches others.
    urls: BTreeMap<NodeId, String>,
    is_out: bool,
}

#[derive(Default)]
pub(super) struct Copies {
    all: Vec<Copy>,
    /// They were given a member list that names only copies.
    are_separate: bool,
    /// The last process number. Those of the originals are lower.
    number: u32,
}

fn copy_url(id: NodeId) -> String {
    format!("http://copy-{}", id.0)
}

impl Sim {
    pub(super) fn start_copies(&mut self) {
        if self.plan.copies {
            self.later(1_500_000, Happening::Copy(CopyEvent::Replace));
            self.later(1_500_000, Happening::Copy(CopyEvent::Tick));
        }
    }

    pub(super) fn origin_of(&self, node: usize) -> Option<Origin> {
        let it = &self.nodes[node];
        let process = it.core.as_ref().filter(|_| self.plan.copies)?.process();
        Some(Origin { process, url: self.address(it.id), copy: None })
    }

    /// The original that responds to `node` at this address.
    fn responder(&self, node: usize, url: &str) -> Option<Process> {
        let place = members::place_of(url);
        let is_there = !self.plan.moves || url == self.address(self.nodes[place].id);
        let is_cut = self.cut[node][place] || self.cut[place][node];
        self.origin_of(place)
            .filter(|_| is_there && !is_cut && self.is_running(place))
            .map(|it| it.process)
    }

    /// Whether an original handles a packet. Its probes take no time.
    pub(super) fn admits(&mut self, node: usize, origin: &Origin) -> Result<bool, Violation> {
        let SimNode { id, core: Some(core), .. } = &self.nodes[node] else { return Ok(false) };
        let id = *id;
        let Some(record) = core.member_record(origin.process) else {
            return Ok(origin.copy.is_none());
        };
        let original = self.responder(node, &record.address);
        if origin.copy.is_some() && !original.is_some_and(|it| it.has_identity_of(origin.process)) {
            return Ok(false);
        }
        let mut table = std::mem::take(&mut self.nodes[node].processes);
        let verdict = if table.is_accepted(origin.process) {
            Verdict::Accept
        } else {
            let found = table.begin_check(origin.process, &record).into_iter().find_map(|url| {
                let responder = self.responder(node, &url);
                Some((responder.filter(|it| it.has_identity_of(origin.process))?, url))
            });
            table.end_check(origin.process, &origin.url, &record, found)
        };
        self.nodes[node].processes = table;
        let member = origin.process.node;
        match verdict {
            Verdict::Accept if origin.copy.is_some() => {
                Err(Violation(format!("{id} accepts a copy of {member}, which responds")))
            }
            Verdict::Accept => Ok(true),
            Verdict::Retry => Ok(false),
            Verdict::Refuse(refusal) => {
                let current = self.origin_of(node_of(member.0));
                if current.is_some_and(|it| it.process == origin.process) {
                    return Err(Violation(format!("{id} refuses {member} itself")));
                }
                if self.rng.below(4) > 0 {
                    let refused = CopyEvent::Refused { origin: origin.clone(), refusal };
                    self.later(1_000, Happening::Copy(refused));
                }
                Ok(false)
            }
        }
    }

    pub(super) fn happen_to_copies(&mut self, event: CopyEvent) -> Result<(), Violation> {
        if !self.chaos {
            return Ok(());
        }
        match event {
            CopyEvent::Replace => {
                let has_copied = self.copy_disks();
                let next = if has_copied { 5_000_000 } else { 200_000 };
                self.later(next, Happening::Copy(CopyEvent::Replace));
            }
            CopyEvent::Tick => {
                self.later(TICK_US, Happening::Copy(CopyEvent::Tick));
                for copy in 0..self.copies.all.len() {
                    let ticks = if self.copies.all[copy].core.is_some() { 100 } else { 15 };
                    if self.rng.below(ticks) == 0 {
                        self.restart_copy(copy)?;
                    }
                    self.step_copy(copy, Event::Tick)?;
                }
            }
            CopyEvent::Deliver { to, bytes, origin } => self.deliver_to_copy(to, &bytes, origin)?,
            CopyEvent::Refused { origin, refusal } => {
                let Some(copy) = self.running_copy(&origin) else { return Ok(()) };
                self.report.copies.refusals += 1;
                let it = &mut self.copies.all[copy];
                let core = it.core.as_mut().expect("it runs");
                it.is_out |= refusal.confirmed_in >= Some(core.raft().term());
                if let Err(error) = core.refused(refusal) {
                    self.copy_failed(copy, &error)?;
                }
            }
        }
        Ok(())
    }

    fn running_copy(&self, origin: &Origin) -> Option<usize> {
        let is_it = |it: &Copy| it.core.is_some() && it.number == origin.process.number;
        origin.copy.filter(|copy| self.copies.all.get(*copy).is_some_and(is_it))
    }

    /// Takes images of one voter or of all. Returns `false` if too few are running.
    fn copy_disks(&mut self) -> bool {
        let ruling = self.ruling().clone();
        let is_well =
            |id: &NodeId| self.nodes[node_of(id.0)].core.as_ref().is_some_and(faults::is_well);
        let mut ids: Vec<NodeId> = ruling.voters.iter().copied().filter(is_well).collect();
        if 2 * ids.len() <= ruling.voters.len() {
            return false;
        }
        let kind = self.rng.below(4);
        if kind == 0 {
            ids = vec![ids[pick(&mut self.rng, ids.len() as u64)]];
        }
        let are_separate = kind >= 2;
        let listed = ids.iter().filter(|_| are_separate).map(|id| (*id, copy_url(*id)));
        let list: BTreeMap<_, _> = listed.collect();
        let keeps_config = !are_separate && self.rng.below(3) == 0;
        let copy = |id: &NodeId| {
            let node = node_of(id.0);
            Copy {
                node,
                options: self.open_options(node),
                disk: self.nodes[node].disk.image(Survival::None),
                core: None,
                number: 0,
                url: if keeps_config { self.address(*id) } else { copy_url(*id) },
                list: list.clone(),
                urls: BTreeMap::new(),
                is_out: false,
            }
        };
        self.copies.all = ids.iter().map(copy).collect();
        self.copies.are_separate = are_separate;
        true
    }

    fn restart_copy(&mut self, copy: usize) -> Result<(), Violation> {
        let options = self.core_options();
        self.copies.number += 1;
        let it = &mut self.copies.all[copy];
        it.core = None;
        it.disk = it.disk.image(Survival::None);
        it.number = u64::from(self.copies.number) << 32;
        it.options.raft.seed = it.number;
        it.urls.clear();
        let mut core = match open(Arc::new(it.disk.clone()), it.options.clone()) {
            Ok((parts, _)) => Core::new(parts, options),
            Err(error) => return self.copy_failed(copy, &error),
        };
        let Process { node, incarnation, .. } = core.process();
        if engine::refuse_duplicate(&it.disk, &nodes::db_path(), node, incarnation).is_err() {
            self.report.copies.denied_starts += 1;
            return Ok(());
        }
        // As the manual says, an operator removes the list once the new addresses are stored.
        if !it.list.is_empty() && members::lasting(&core).addresses.get(&node) == Some(&it.url) {
            it.list.clear();
            self.report.copies.separated += 1;
        }
        core.locate(node, incarnation, it.url.clone());
        core.list_members(it.list.clone());
        it.core = Some(core);
        Ok(())
    }

    fn copy_failed(&mut self, copy: usize, error: &StoreError) -> Result<(), Violation> {
        self.copies.all[copy].core = None;
        match error {
            StoreError::Duplicate { .. } => self.report.copies.exits += 1,
            // The image can have damage that its original has not found yet.
            _ if self.plan.rot => {}
            _ => return Err(Violation(format!("a copy stopped: {error}"))),
        }
        Ok(())
    }

    /// Handles an event. The disks of copies take no time, and their snapshots are lost.
    fn step_copy(&mut self, copy: usize, event: Event<Wait>) -> Result<(), Violation> {
        let now = Now { wall_ms: true_wall_ms(self.now), mono_us: self.now };
        let it = &mut self.copies.all[copy];
        let Some(core) = &mut it.core else { return Ok(()) };
        core.set_now(now);
        let mut packets = Vec::new();
        if let Err(error) = run_to_rest(core, event, &mut packets) {
            return self.copy_failed(copy, &error);
        }
        it.urls.extend(core.addresses().map(|(id, url)| (id, url.to_owned())));
        let origin = Origin { process: core.process(), url: it.url.clone(), copy: Some(copy) };
        packets.into_iter().try_for_each(|packet| self.send_from_copy(copy, &origin, packet))
    }

    fn send_from_copy(
        &mut self,
        copy: usize,
        origin: &Origin,
        packet: Outgoing,
    ) -> Result<(), Violation> {
        let it = &self.copies.all[copy];
        let id = origin.process.node;
        if it.is_out {
            return Err(Violation(format!("a copy of {id} sends after it was refused")));
        }
        let Some(url) = it.urls.get(&packet.to).cloned() else { return Ok(()) };
        self.check_separate(id, &url)?;
        let mut bytes = packet.head;
        packet.frames.iter().for_each(|part| bytes.extend_from_slice(part));
        let origin = origin.clone();
        let what = if self.copies.are_separate {
            let Some(to) = self.copy_at(&url) else { return Ok(()) };
            Happening::Copy(CopyEvent::Deliver { to, bytes, origin })
        } else {
            let (node, process) = (members::place_of(&url), Some(origin.process.number));
            Happening::Deliver { node, bytes, process, origin: Some(origin) }
        };
        let delay = 100 + self.rng.below(self.plan.faults.delay_us);
        self.later(delay, what);
        Ok(())
    }

    fn copy_at(&self, url: &str) -> Option<usize> {
        self.copies.all.iter().position(|it| it.url == url)
    }

    fn check_separate(&self, id: NodeId, url: &str) -> Result<(), Violation> {
        if self.copies.are_separate && self.copy_at(url).is_none() {
            return Err(Violation(format!("a copy of {id} with its own list contacts {url}")));
        }
        Ok(())
    }

    fn deliver_to_copy(
        &mut self,
        to: usize,
        bytes: &[u8],
        origin: Origin,
    ) -> Result<(), Violation> {
        if self.running_copy(&origin).is_none() {
            return Ok(());
        }
        let Copy { node, core: Some(core), .. } = &self.copies.all[to] else { return Ok(()) };
        let id = id_of(*node);
        if let Some(record) = core.member_record(origin.process) {
            self.check_separate(id, &record.address)?;
        }
        let packet = crate::scripted::decode(id.0, bytes);
        self.copies.all[to].urls.entry(packet.from).or_insert_with(|| origin.url.clone());
        self.step_copy(to, Event::Located(packet.from, packet.incarnation, origin.url))?;
        self.step_copy(to, Event::Packet(packet))
    }
}

fn run_to_rest(
    core: &mut Core<Wait>,
    event: Event<Wait>,
    packets: &mut Vec<Outgoing>,
) -> Result<(), StoreError> {
    let mut events = VecDeque::from([event]);
    while let Some(event) = events.pop_front() {
        let mut work = Actions::default();
        core.handle(event, &mut work)?;
        core.step(&mut work)?;
        while work.again {
            core.step(&mut work)?;
        }
        if let Some(job) = work.sync {
            events.push_back(Event::Synced(job.run()?));
        }
        if let Some(job) = work.checkpoint {
            events.push_back(Event::Checkpointed(Box::new(job.run()?)));
        }
        if let Some(job) = work.spare {
            events.push_back(Event::SpareMade(job.run(&Unthrottled)?));
        }
        packets.append(&mut work.packets);
    }
    Ok(())
}

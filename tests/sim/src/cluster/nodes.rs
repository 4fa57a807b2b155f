//! Starts and stops nodes, and carries out what they ask for.

use store::log::frame;

use super::*;
use crate::scripted::STEPS_MAX;
use engine::Channel;
use raft::types::ClusterId;

/// How much of a turn is taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Half {
    First,
    Second,
    Both,
}

/// Ends steps after random entries, as page faults do.
#[derive(Debug)]
struct ColdCache(Rng);

impl engine::StepTimer for ColdCache {
    fn is_overdue(&mut self, _: Now) -> bool {
        self.0.below(32) == 0
    }
}

/// A node ends its streams after a while, as in `replica/src/peers/lane.rs`.
const STREAM_US: u64 = 2_000_000;

impl Sim {
    pub(super) fn open_options(&self, node: usize) -> OpenOptions {
        let it = &self.nodes[node];
        let seed = self.plan.seed ^ it.lifetime << 20 ^ it.id.0;
        let mut raft = raft::config::Config::new(it.id, seed);
        if self.plan.seed % 8 == 5 {
            raft.heartbeat_ticks = 2; // early elections then have half the timeout
        }
        raft.max_inflight = self.plan.inflight;
        // As `raft.lease` makes it of the default times: two ticks less, and 5 % less.
        raft.lease = self.plan.lease.then_some(427_500);
        OpenOptions {
            fresh: Identity { cluster: ClusterId(7), node: it.id, incarnation: it.incarnation },
            members: if it.joined.is_some() { BTreeMap::new() } else { self.founding().addresses },
            joined: it.joined.clone(),
            log: LogOptions {
                dir: "/log".into(),
                segment_bytes: self.plan.segment_bytes,
                repairable: true,
            },
            db: db_options(),
            raft,
            rules: it.rules,
        }
    }

    pub(super) fn core_options(&self) -> CoreOptions {
        CoreOptions {
            batch_bytes: self.plan.batch_bytes,
            inflight_bytes: 2 * self.plan.batch_bytes,
            checkpoint_log_bytes: self.plan.checkpoint_log_bytes,
            checkpoint_dirty_bytes: 1 << 20,
            checkpoint_ample_bytes: 0,
            checkpoint_ticks: 80,
            removed_ticks: if self.plan.long_downs { 10 } else { 40 },
            page_read_ticks: if self.plan.long_downs { 100 } else { 400 },
            // Some absent members must need a snapshot.
            absent_ticks: if self.plan.long_downs { 40 } else { 1_000 },
            log_max_bytes: if self.plan.seed.is_multiple_of(3) {
                u64::MAX
            } else {
                self.plan.retain_bytes.saturating_mul(4)
            },
            election_timeout_us: 500_000,
            mark_ticks: 2,
            log_retain_bytes: self.plan.retain_bytes,
            page_readers: 3,
            digest_entries: 64,
            history_age_us: 100_000,
            limits: self.plan.limits,
            sweep: self.plan.sweep(),
        }
    }

    pub(super) fn start(&mut self, node: usize) -> Result<(), Violation> {
        if self.dead.contains(&node) {
            return Ok(());
        }
        if self.plan.moves && self.chaos && self.nodes[node].lifetime > 0 && self.rng.below(4) == 0
        {
            self.nodes[node].place = self.rng.below(3);
            self.report.moved += 1;
        }
        self.nodes[node].lifetime += 1;
        let options = self.open_options(node);
        let core_options = self.core_options();
        let it = &mut self.nodes[node];
        it.has_files = true;
        if self.plan.evictions {
            it.disk.evict(&db_path());
        }
        let disk: Arc<dyn Disk> = Arc::new(it.disk.clone());
        let parts = match open(disk, options) {
            Ok((parts, recovered)) => {
                self.report.cut_tails += u64::from(recovered.cut.is_some());
                self.report.rebuilt += u64::from(parts.lost.is_some());
                // A disk that keeps its promises damages nothing.
                // A leader may tell a new disk what the previous one had acknowledged.
                let replaced = it.before.map_or(0, |(_, durable)| durable);
                let amnesia = parts.log.amnesia().filter(|lost| lost.index.0 > replaced);
                let damage = (&parts.lost, &recovered.damaged, amnesia);
                let is_older = self.older.is_some_and(|older| older.node == node);
                if !self.plan.rot
                    && !is_older
                    && !matches!(damage, (None, damaged, None) if damaged.is_empty())
                {
                    return Err(Violation(format!("{} finds damage: {damage:?}", it.id)));
                }
                if parts.log.amnesia().is_some() {
                    self.report.amnesias += 1;
                    it.acked = None; // it may have to be told anew
                }
                parts
            }
            // A crash point inside recovery: the next start has to cope.
            Err(StoreError::Io { .. }) => return self.crash(node),
            Err(StoreError::Outdated { .. }) if it.rules < NEWEST && self.plan.upgrades => {
                self.refused_files(node)?;
                self.nodes[node].rules = NEWEST;
                return self.start(node);
            }
            Err(error) => {
                return Err(Violation(format!("{} does not start again: {error}", it.id)));
            }
        };
        if let Some((index, chain)) = it.acked
            && index >= parts.log.first().0
            && parts.log.chain_at(Index(index)) != Some(chain)
        {
            return Err(Violation(format!("{} lost entry {index}, which it acknowledged", it.id)));
        }
        self.report.restarts += u64::from(it.lifetime > 1);
        self.report.restarts_in_deletions += u64::from(parts.db.state().deletions > 0);
        it.applied = parts.db.state().applied.index.0;
        (it.term, it.commit) = (0, 0);
        it.durable = parts.raft.durable().0;
        it.urls = parts.raft.membership().addresses.clone();
        it.config = None;
        it.streams.clear();
        it.processes = engine::ProcessTable::default();
        it.space = io_faults::DiskSpace::default();
        let mut core = Core::new(parts, core_options);
        // After a restart, the cache is cold.
        if it.lifetime > 1 {
            core.set_step_timer(Box::new(ColdCache(Rng::new(self.now))));
        }
        if self.plan.moves {
            core.locate(it.id, it.incarnation, members::url(it.id, it.place));
        }
        it.frontend = Some(requests::Frontend::new(&core));
        it.core = Some(core);
        let lifetime = it.lifetime;
        let jitter = self.rng.below(TICK_US);
        self.later(jitter, Happening::Tick { node, lifetime });
        self.start_archiver(node);
        self.event(node, Event::Tick)
    }

    /// Power loss: whatever was not synced may be gone or torn.
    pub(super) fn crash(&mut self, node: usize) -> Result<(), Violation> {
        let disk = self.nodes[node].disk.crash(&mut self.rng);
        self.nodes[node].disk = disk;
        self.kill(node)
    }

    /// The end of a process, for good or until it starts again.
    pub(super) fn kill(&mut self, node: usize) -> Result<(), Violation> {
        self.report.crashes += 1;
        self.stop(node);
        let lifetime = self.nodes[node].lifetime;
        let down = match self.rng.below(4) {
            _ if !self.chaos => 1_000,
            0 => 1_000,
            1 | 2 if self.plan.long_downs => 3_000_000 + self.rng.below(4_000_000),
            _ => 100_000 + self.rng.below(1_500_000),
        };
        self.later(down, Happening::Restart { node, lifetime });
        Ok(())
    }

    /// The end of a process: the page cache stays, with whatever is not on the disk.
    pub(super) fn stop(&mut self, node: usize) {
        let it = &mut self.nodes[node];
        if let Some(core) = &it.core {
            it.lasting = Some(members::lasting(core));
            self.time.note_last(core.raft().last(), self.now);
            // The turn in which a disk fails is not checked.
            it.acked = it.acked.filter(|acked| checks::is_in_log(core, *acked));
        }
        it.disk.stop_after(u64::MAX);
        it.disk.fail_at(u64::MAX);
        it.core = None;
        it.frontend = None;
        let (peer, held) = (it.id, std::mem::take(&mut it.held));
        if self.is_exit_noticed() {
            for other in (0..self.nodes.len()).filter(|other| *other != node) {
                self.later(500, Happening::Gone { node: other, peer });
            }
        }
        // Its connections break, which the senders of snapshots notice.
        for what in held {
            if let Happening::Snapshot { from, from_life: lifetime, transfer, .. } = what {
                let to = transfer.to;
                let sent = Happening::SnapshotSent { node: from, lifetime, to, installed: None };
                self.later(10_000, sent);
            }
        }
        for (from, lifetime) in std::mem::take(&mut self.nodes[node].receiving) {
            let to = self.nodes[node].id;
            let sent = Happening::SnapshotSent { node: from, lifetime, to, installed: None };
            self.later(10_000, sent);
        }
        let it = &mut self.nodes[node];
        it.paused = false;
        for client in 0..self.clients.len() {
            if self.clients[client].node == node && self.clients[client].op.is_some() {
                self.end(client, None);
            }
        }
    }

    /// The store of a node gave up. Only a planned failure of its disk may cause that, and not one
    /// that it could have waited out.
    pub(super) fn failed(&mut self, node: usize, error: &StoreError) -> Result<(), Violation> {
        match error {
            _ if store::is_no_space(error) => {
                Err(Violation(format!("a full disk ends {}: {error}", self.nodes[node].id)))
            }
            // After a failed sync the process must end; sometimes the machine goes on.
            StoreError::Io { .. } if self.rng.below(2) == 0 => self.kill(node),
            StoreError::Io { .. } => self.crash(node),
            StoreError::Outdated { .. } if self.nodes[node].rules < NEWEST => {
                self.report.outdated += 1;
                self.nodes[node].rules = NEWEST;
                self.kill(node)
            }
            _ => Err(Violation(format!("{} stopped: {error}", self.nodes[node].id))),
        }
    }

    /// Lets an event happen, and takes a turn: often as a whole; else its work is carried out
    /// between its halves, or the second half waits for the next event.
    pub(super) fn event(&mut self, node: usize, event: Event<Wait>) -> Result<(), Violation> {
        let parts: &[Half] = match self.rng.below(4) {
            0 => &[Half::First],
            1 => &[Half::First, Half::Second],
            _ => &[Half::Both],
        };
        let mut event = Some(event);
        for part in parts {
            self.take_turn(node, event.take(), *part)?;
        }
        Ok(())
    }

    fn take_turn(
        &mut self,
        node: usize,
        event: Option<Event<Wait>>,
        half: Half,
    ) -> Result<(), Violation> {
        self.report_disk_space(node);
        let mut work = Actions::default();
        let wall_ms = true_wall_ms(self.now).strict_add_signed(self.nodes[node].skew_ms);
        let now = Now { wall_ms, mono_us: self.now * TICK_US / self.nodes[node].tick_us };
        let Some(core) = self.nodes[node].core.as_mut() else { return Ok(()) };
        core.set_now(now);
        let is_quiet = matches!(event, Some(Event::Tick)) && core.quiet_ticks() > 0;
        let before = (core.raft().role(), core.raft().term());
        let mut result = event.map_or(Ok(()), |event| core.handle(event, &mut work));
        let after = (core.raft().role(), core.raft().term());
        // Any tick may read a corrupt page while it looks for expired keys, which no node can predict.
        let has_found_corruption = self.plan.rot && core.is_rebuilding();
        if is_quiet && !has_found_corruption && !(work.packets.is_empty() && before == after) {
            let id = self.nodes[node].id;
            return Err(Violation(format!(
                "{id} called a tick quiet, and {before:?} did something"
            )));
        }
        result = result.and_then(|()| match half {
            Half::First => core.begin_step(&mut work),
            Half::Second => core.end_step(&mut work),
            Half::Both => core.step(&mut work),
        });
        let mut steps = 0;
        while half != Half::First && result.is_ok() && work.again {
            steps += 1;
            if steps > STEPS_MAX {
                return Err(Violation(format!("{} is in a busy loop", self.nodes[node].id)));
            }
            result = core.step(&mut work);
        }
        if let Err(error) = result {
            return self.failed(node, &error);
        }
        if half != Half::First {
            core.assert_invariants();
        }
        self.report.installed += u64::from(work.measured.installed);
        self.report.repaired += work.measured.repaired;
        self.report.rebuilt += work.measured.lost_databases.len() as u64;
        if !self.plan.rot && !self.plan.diverge && !work.measured.lost_databases.is_empty() {
            let lost = &work.measured.lost_databases;
            return Err(Violation(format!("{} gives up: {lost:?}", self.nodes[node].id)));
        }
        if self.diverged == Some(node) && !work.measured.lost_databases.is_empty() {
            self.diverged = None;
        }
        if work.measured.digest_mismatches > 0 && !self.plan.diverge {
            return Err(Violation(format!("{} found another state", self.nodes[node].id)));
        }
        // Before anything of it is sent: what is sent is compared with what was seen.
        self.check(node)?;
        let it = &mut self.nodes[node];
        if let Some(core) = &it.core {
            let is_changed = it.config.as_ref() != Some(core.raft().membership());
            if is_changed || self.plan.moves {
                follow(&mut it.urls, core);
            }
            if is_changed {
                it.config = Some(core.raft().membership().clone());
                if core.raft().is_leader() {
                    self.check_under_way(node)?;
                }
            }
        }
        self.carry_out(node, work);
        self.wrong.take().map_or(Ok(()), |why| Err(Violation(why)))
    }

    pub(super) fn carry_out(&mut self, node: usize, work: Actions<Wait>) {
        let lifetime = self.nodes[node].lifetime;
        let mut voted = false;
        for packet in work.packets {
            voted |= self.watch(node, &packet);
            self.send(node, packet);
        }
        if let Some(job) = work.sync {
            let slow = if self.rng.below(50) == 0 { 50_000 } else { 800 };
            let took = 100 + self.rng.below(slow);
            if self.chaos && self.rng.below(12_000) < self.plan.faults.biased {
                let soon = self.rng.below(took);
                self.later(soon, Happening::Crash { node, lifetime });
            }
            self.later(took, Happening::Sync { node, lifetime, job });
        }
        if let Some(job) = work.checkpoint {
            if self.plan.evictions {
                self.nodes[node].disk.evict(&db_path());
            }
            let took = 1_000 + self.rng.below(30_000);
            self.later(took, Happening::Checkpoint { node, lifetime, job });
        }
        if let Some(job) = work.defrag {
            let took = 1_000 + self.rng.below(400_000);
            self.later(took, Happening::Compaction { node, lifetime, job });
        }
        if let Some(job) = work.spare {
            let took = 500 + self.rng.below(20_000);
            self.later(took, Happening::Spare { node, lifetime, job });
        }
        if let Some(job) = work.witness {
            self.run_witness_job(node, job);
        }
        for job in work.page_jobs {
            let slow = if self.chaos && self.rng.below(20) == 0 { 600_000 } else { 2_000 };
            let took = 100 + self.rng.below(slow);
            self.later(took, Happening::Pages { node, lifetime, job });
        }
        for transfer in work.snapshots {
            let Some(to) = self.reached(node, transfer.to, Channel::Bulk) else {
                let to = transfer.to;
                let what = Happening::SnapshotSent { node, lifetime, to, installed: None };
                self.later(1_000, what);
                continue;
            };
            let what = Happening::Snapshot { node: to, from: node, from_life: lifetime, transfer };
            self.later(20_000, what);
        }
        for (wait, answer) in work.answers {
            self.answered(node, wait, answer);
        }
        // Faults like the moments just after a promise (consensus paper, 4.9).
        if voted && self.chaos && self.rng.below(1000) < self.plan.faults.biased {
            let soon = 1 + self.rng.below(3_000);
            self.later(soon, Happening::Crash { node, lifetime });
        }
    }

    /// A reader ends. Some fail, and leave the pages to the core.
    pub(super) fn read_pages(
        &mut self,
        node: usize,
        job: engine::PageJob,
    ) -> Result<(), Violation> {
        let purpose = job.purpose;
        if self.rng.below(4) == 0 {
            self.report.failed_page_reads += 1;
        } else {
            job.run();
        }
        self.event(node, Event::PagesRead(purpose))
    }

    /// The next sync of this disk is a lie, and the power fails soon after.
    pub(super) fn lie(&mut self, node: usize) {
        let it = &self.nodes[node];
        it.disk.lie_at(it.disk.sync_count());
        let lifetime = it.lifetime;
        let soon = 1_000 + self.rng.below(60_000);
        self.later(soon, Happening::Crash { node, lifetime });
    }

    pub(super) fn send(&mut self, from: usize, packet: Outgoing) {
        let Some(to) = self.reached(from, packet.to, packet.channel) else { return };
        let faults = self.plan.faults.clone();
        if self.cut[from][to] || (self.chaos && self.rng.below(1000) < faults.loss) {
            return;
        }
        let mut bytes = packet.head;
        for part in &packet.frames {
            bytes.extend_from_slice(part);
        }
        let copies = if self.chaos && self.rng.below(1000) < faults.duplicate { 2 } else { 1 };
        let process = self.nodes[from].core.as_ref().map(|core| core.process().number);
        for _ in 0..copies {
            let extra = if self.chaos { faults.delay_us } else { 500 };
            // Rival candidates in one term need requests that take their time.
            let vote = packet.channel == Channel::Vote && self.chaos;
            let extra = if vote { extra.max(15_000) } else { extra };
            let delay = 100 + self.rng.below(extra) + self.congestion_us();
            self.later(
                delay,
                Happening::Deliver {
                    node: to,
                    bytes: bytes.clone(),
                    process,
                    origin: self.origin_of(from),
                },
            );
        }
    }

    /// Who listens where this node believes `to` to be. Where nobody does, it tries the address in
    /// its settings, which an operator has corrected: for each vote, and now and then for a stream.
    pub(super) fn reached(&mut self, node: usize, to: NodeId, channel: Channel) -> Option<usize> {
        let url = self.nodes[node].urls.get(&to)?;
        let place = members::place_of(url);
        let is_there = !self.plan.moves || *url == self.address(to);
        (is_there || channel == Channel::Vote || self.rng.below(4) == 0).then_some(place)
    }

    /// With each stream, and with each message of an election, a node says where it is.
    fn meet(&mut self, node: usize, packet: &wire::Packet) -> Result<(), Violation> {
        let from = packet.from;
        let there = self.address(from);
        let sender = &self.nodes[members::place_of(&there)];
        let stream = (sender.lifetime, self.now / STREAM_US);
        let votes = match &packet.content {
            wire::Content::Protocol(envelope) => matches!(
                envelope.message,
                Message::PreVote { .. } | Message::Vote { .. } | Message::PreVoteReply { .. }
            ),
            wire::Content::Maintenance(_) => false,
        };
        if !self.plan.moves || (!votes && self.nodes[node].streams.get(&from) == Some(&stream)) {
            return Ok(());
        }
        self.nodes[node].streams.insert(from, stream);
        self.event(node, Event::Located(from, packet.incarnation, there))
    }

    pub(super) fn deliver(
        &mut self,
        node: usize,
        bytes: &[u8],
        process: Option<u64>,
    ) -> Result<(), Violation> {
        let SimNode { id, rules, .. } = self.nodes[node];
        let us = Address { cluster: ClusterId(7), node: id, incarnation: 0, rules };
        let mut buffer = BytesMut::from(bytes);
        let packet = match wire::decode(us, &mut buffer) {
            Ok(packet) => {
                packet.ok_or_else(|| Violation("a packet of ours is cut short".into()))?
            }
            Err(WireError::Newer(_)) if rules < NEWEST => {
                self.report.too_new += 1;
                return Ok(());
            }
            Err(error) => return Err(Violation(format!("a packet of ours is not one: {error}"))),
        };
        if self.nodes[node].core.is_some() && !self.roster_admits(node, node_of(packet.from.0))? {
            return Ok(());
        }
        if self.chaos && self.rng.below(2) == 0 && begins_rules(&packet.frames) {
            // Somewhere between the promise of the database and the sync of the log.
            let ops = self.nodes[node].disk.op_count() + self.rng.below(12);
            self.nodes[node].disk.stop_after(ops);
        }
        // Who was reached can reach back, although its configuration may be too old for that.
        let (from, there) = (packet.from, self.address(packet.from));
        self.nodes[node].urls.entry(from).or_insert(there);
        self.meet(node, &packet)?;
        self.event(node, Event::Packet(wire::Packet { process, ..packet }))
    }

    pub(super) fn receive_snapshot(
        &mut self,
        node: usize,
        from: usize,
        from_life: u64,
        transfer: SnapshotTransfer,
    ) -> Result<(), Violation> {
        self.report.snapshots += 1;
        let SnapshotTransfer { to, term, meta, pinned } = transfer;
        let failed =
            Happening::SnapshotSent { node: from, lifetime: from_life, to, installed: None };
        // Its header would say so, and be refused.
        let is_too_new = pinned.state().rules > self.nodes[node].rules;
        // A real node keeps the file locked until the core has responded, which a full disk delays.
        let is_locked = self.plan.io_faults && !self.nodes[node].receiving.is_empty();
        if self.nodes[node].core.is_none()
            || self.cut[from][node]
            || is_locked
            || is_too_new
            || !self.roster_admits(node, from)?
        {
            self.later(10_000, failed);
            return Ok(());
        }
        if self.chaos && self.rng.below(1000) < 2 * self.plan.faults.biased {
            // Somewhere between receiving and the end of the installation.
            let ops = self.nodes[node].disk.op_count() + self.rng.below(40);
            self.nodes[node].disk.stop_after(ops);
        }
        let disk: Arc<dyn Disk> = Arc::new(self.nodes[node].disk.clone());
        let path = store::db::unfinished(&db_path());
        let identity = Identity { cluster: ClusterId(7), node: to, incarnation: 1 };
        let received = (|| {
            let mut receiver = Receiver::create(disk, &path, identity, 32 << 20)?;
            let mut place = 0;
            while let Some(chunk) = pinned.chunk(place)? {
                receiver.push(&chunk)?;
                place += 1;
            }
            receiver.finish()
        })();
        match received {
            Ok(state) => {
                let waiter = Wait::Sender { node: from, lifetime: from_life, to };
                self.nodes[node].receiving.push((from, from_life));
                let from = self.nodes[from].id;
                let chain = state.chain;
                self.event(
                    node,
                    Event::SnapshotArrived(Box::new(Arrived {
                        waiter,
                        from,
                        term,
                        meta,
                        chain,
                        path,
                    })),
                )
            }
            // It came like that: the sender hears of it, and looks at its own disk.
            Err(StoreError::Corrupt { .. }) if self.plan.rot => {
                self.later(10_000, failed);
                if self.nodes[from].lifetime == from_life { self.scrub(from) } else { Ok(()) }
            }
            Err(error) => {
                self.later(10_000, failed);
                if !store::is_no_space(&error) {
                    return self.failed(node, &error);
                }
                self.nodes[node].space.shared.set(engine::Shortage::Snapshot, true);
                Ok(())
            }
        }
    }

    /// A program that does not know the rules of some files must not start with them. The
    /// database has to say so, because `--check-config` reads nothing else.
    fn refused_files(&mut self, node: usize) -> Result<(), Violation> {
        self.report.outdated += 1;
        let it = &self.nodes[node];
        let identity = Identity { cluster: ClusterId(7), node: it.id, incarnation: it.incarnation };
        match Db::open(Arc::new(it.disk.clone()), db_options(), identity) {
            Ok(db) if db.promised() <= it.rules => {
                Err(Violation(format!("{} has newer rules in its log alone", it.id)))
            }
            // Damaged, if its disk rots: then it is made anew, with the promise.
            Ok(_) | Err(_) => Ok(()),
        }
    }

    /// Somebody installs another version of the program, mostly a newer one.
    pub(super) fn change_program(&mut self) -> Result<(), Violation> {
        if !self.chaos {
            return Ok(());
        }
        let next = 50_000 + self.rng.below(1_200_000);
        self.later(next, Happening::Upgrade);
        let node = pick(&mut self.rng, self.nodes.len() as u64);
        let it = &mut self.nodes[node];
        it.rules = if self.rng.below(4) == 0 {
            it.rules.prev().max(OLDEST)
        } else {
            it.rules.next().min(NEWEST)
        };
        self.report.upgrades += 1;
        if it.core.is_some() { self.kill(node) } else { Ok(()) }
    }

    /// A whole pass of the scrubber, at once.
    fn scrub(&mut self, node: usize) -> Result<(), Violation> {
        let Some(core) = self.nodes[node].core.as_mut() else { return Ok(()) };
        let mut work = Actions::default();
        let mut findings = Vec::new();
        let result = core.handle(Event::ScrubWanted, &mut work).and_then(|()| {
            let mut scrub = work.scrub.take().expect("it was asked for");
            loop {
                let progress = scrub.step(u64::MAX)?;
                findings.extend(progress.findings);
                if progress.done {
                    return Ok(());
                }
            }
        });
        if let Err(error) = result {
            return self.failed(node, &error);
        }
        let clean = findings.is_empty();
        for finding in findings {
            self.event(node, Event::Damaged(finding))?;
        }
        self.event(node, Event::Scrubbed { clean })
    }

    pub(super) fn resume(&mut self, node: usize) -> Result<(), Violation> {
        if !self.nodes[node].paused {
            return Ok(());
        }
        self.nodes[node].paused = false;
        // Messages first, then one tick for all that were missed. Other ticks are those of earlier processes.
        let held = std::mem::take(&mut self.nodes[node].held);
        let (ticks, others): (Vec<_>, Vec<_>) =
            held.into_iter().partition(|what| matches!(what, Happening::Tick { .. }));
        for what in others.into_iter().chain(ticks) {
            self.happen(what)?;
        }
        Ok(())
    }
}

fn begins_rules(frames: &[u8]) -> bool {
    let mut entries = frame::Frames::new(frames);
    entries.any(|entry| entry.is_ok_and(|entry| entry.kind == EntryKind::Rules))
}

pub(super) fn db_options() -> DbOptions {
    DbOptions {
        path: db_path(),
        map_max: 32 << 20,
        patch_from: 0,
        grow_step: 256 << 10,
        shrink: Shrink { least: 512 << 10, part: 4 },
    }
}

pub(super) fn db_path() -> PathBuf {
    "/db.mmapd".into()
}

/// Connections follow the core's addresses, as in a real node. Those to former members stay.
fn follow(urls: &mut BTreeMap<NodeId, String>, core: &Core<Wait>) {
    for (id, url) in core.addresses() {
        if urls.get(&id).is_none_or(|known| known != url) {
            urls.insert(id, url.to_owned());
        }
    }
}

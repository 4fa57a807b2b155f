//! Runs a node's witness jobs, and prunes the witness's records while the node leads.
//!
//! This outlasts the archiver's loops, because a node that is stopping still commits entries and
//! hands over. Until the first job, it starts no runtime and no timer.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::time::sleep;

use super::Shared;
use crate::witness::{WitnessStore, runtime};
use archive_engine::{Fault, Host, Observed, Target};
use engine::witness::{Job, KEPT_RECORDS, prune};
use raft::types::{Index, Term};

/// Each append lists the records, which in a directory takes longer the more there are.
const PRUNE_INTERVAL: Duration = Duration::from_secs(10);
/// The interval doubles after each failure, because credentials need not allow deletes.
const PRUNE_INTERVAL_MAX: Duration = Duration::from_secs(3600);

struct Runner<'a> {
    shared: &'a Shared,
    /// The last store, so that its connections are reused.
    opened: RefCell<Option<(Target, Rc<WitnessStore>)>>,
    /// The last term in which [`Self::wait_for_settings`] has waited.
    settled_term: Cell<Option<Term>>,
}

impl Shared {
    /// Returns when the node has stopped.
    pub(super) fn serve_witness(&self) {
        let Some(mut jobs) = self.host.node.take_witness_jobs() else { return };
        let Some(first) = jobs.blocking_recv() else { return };
        let runner =
            Runner { shared: self, opened: RefCell::default(), settled_term: Cell::default() };
        runtime().block_on(async {
            tokio::select! {
                () = runner.run_jobs(first, jobs) => {}
                () = runner.keep_pruning() => {}
            }
        });
    }
}

impl Runner<'_> {
    /// A new job does not wait for those that it supersedes, which may hang.
    async fn run_jobs(&self, first: Job, mut jobs: UnboundedReceiver<Job>) {
        let mut running = FuturesUnordered::new();
        running.push(self.run(first));
        loop {
            tokio::select! {
                job = jobs.recv() => match job {
                    Some(job) => running.push(self.run(job)),
                    None => return,
                },
                Some(()) = running.next() => {}
            }
        }
    }

    async fn run(&self, job: Job) {
        let host = &self.shared.host;
        self.wait_for_settings(&job).await;
        let done = match host.observe().and_then(|seen| self.store(&seen)) {
            Ok(store) => job.run(&*store).await,
            Err(why) => job.fail(format!("cannot open the archive: {why}")),
        };
        host.node.finish_witness_job(done).await;
    }

    /// Once in each term, waits until this node has applied the entries that it knows to be committed. They
    /// may have set the archive's URL or enabled encryption, and a restart replays them. A solo leader
    /// applies each later change before it acknowledges it.
    async fn wait_for_settings(&self, job: &Job) {
        if self.settled_term.get() != Some(job.term) {
            let mut applied = self.shared.host.node.applied();
            // An error means that the node has stopped.
            drop(applied.wait_for(|applied| *applied >= job.commit.0).await);
            self.settled_term.set(Some(job.term));
        }
    }

    /// The store at the archiver's location, which encrypts to the archiver's keys.
    fn store(&self, seen: &Observed) -> Result<Rc<WitnessStore>, Fault> {
        let Shared { host, archiver, .. } = self.shared;
        let target = archiver
            .target(seen)
            .ok_or_else(|| Fault::Config("this node knows no backup.url".into()))?;
        let mut opened = self.opened.borrow_mut();
        if let Some((known, store)) = &*opened
            && *known == target
        {
            return Ok(Rc::clone(store));
        }
        let store = Rc::new(WitnessStore::new(host.bucket(&target)?, &target.recipients)?);
        *opened = Some((target, Rc::clone(&store)));
        Ok(store)
    }

    async fn keep_pruning(&self) {
        let mut interval = PRUNE_INTERVAL;
        let mut pruned = None;
        loop {
            sleep(interval).await;
            let Some((store, restorable)) = self.prunable() else { continue };
            if pruned == Some(restorable) {
                continue;
            }
            match prune(&*store, restorable, KEPT_RECORDS).await {
                Ok(_) => {
                    pruned = Some(restorable);
                    interval = PRUNE_INTERVAL;
                }
                Err(error) => {
                    telemetry::log!(WARN, error, "cannot delete the witness's old records");
                    interval = PRUNE_INTERVAL_MAX.min(2 * interval);
                }
            }
        }
    }

    /// On the leader of a cluster with a witness: the store, and the last entry that the archive can
    /// restore. An archive with a problem may be corrupt or hold another cluster's entries.
    fn prunable(&self) -> Option<(Rc<WitnessStore>, Index)> {
        let Shared { host, archiver, .. } = self.shared;
        let seen = host.observe().ok()?;
        if host.node.status().witness.is_none() || archiver.problem(&seen, host.now_ms()).is_some()
        {
            return None;
        }
        let restorable = Index(archiver.newest_span(&seen)?.last);
        Some((self.store(&seen).ok()?, restorable))
    }
}

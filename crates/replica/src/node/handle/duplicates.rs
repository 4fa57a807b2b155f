//! Checks the processes that send requests as members, as [`ProcessTable`] decides, and keeps the
//! reports of refused ones for the alarm.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use tokio::sync::{mpsc, oneshot};

use super::{Handle, PeerError};
use crate::node::runtime::status::MemberStatus;
use crate::node::runtime::task::Task;
use crate::peers::Sender;
use api::answers::Duplicate;
use engine::{MemberRecord, Process, ProcessTable, Refusal, Verdict};
use raft::types::NodeId;

/// How long the alarm lasts after a report. The refused process has exited by then.
const ALARM: Duration = Duration::from_mins(10);

#[derive(Debug, Default)]
pub(crate) struct Duplicates {
    table: ProcessTable,
    /// Held during a check of the member.
    checks: BTreeMap<NodeId, Arc<tokio::sync::Mutex<()>>>,
    reports: BTreeMap<NodeId, (Instant, Duplicate)>,
}

impl Handle {
    fn duplicates(&self) -> MutexGuard<'_, Duplicates> {
        self.shared.duplicates.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Fails if another process is the member that the sender claims to be. A request that
    /// names no process is not checked.
    pub async fn admit_peer(&self, sender: &Sender) -> Result<(), PeerError> {
        let Some(claimant) = sender.process else { return Ok(()) };
        if self.duplicates().table.is_accepted(claimant) {
            return self.hear(claimant);
        }
        let Some(record) = self.member_record(claimant).await? else {
            self.duplicates().table.forget(claimant);
            return Ok(());
        };
        let turn = Arc::clone(self.duplicates().checks.entry(claimant.node).or_default());
        let turn = turn.lock_owned().await;
        if self.duplicates().table.is_accepted(claimant) {
            return Ok(());
        }
        let announced = sender.url.clone().unwrap_or_else(|| record.address.clone());
        let this = self.clone();
        // A check can outlast the request, and the sender's retry then finds its result.
        let check = tokio::spawn(async move {
            let _turn = turn;
            this.check(claimant, &announced, &record).await
        });
        match check.await {
            Ok(Verdict::Accept) => Ok(()),
            Ok(Verdict::Refuse(refusal)) => Err(PeerError::Duplicate(refusal)),
            Ok(Verdict::Retry) | Err(_) => Err(another_process()),
        }
    }

    /// Fails if another process has displaced one whose request is in progress.
    pub(super) fn hear(&self, process: Process) -> Result<(), PeerError> {
        self.duplicates().table.hear(process).then_some(()).ok_or_else(another_process)
    }

    async fn member_record(&self, claimant: Process) -> Result<Option<MemberRecord>, PeerError> {
        let (reply, record) = oneshot::channel();
        drop(self.shared.inbox.send(Task::MemberRecord(claimant, reply)).await);
        record.await.map_err(|_| PeerError::Unavailable("the node stopped".into()))
    }

    async fn check(&self, claimant: Process, announced: &str, record: &MemberRecord) -> Verdict {
        let addresses = self.duplicates().table.begin_check(claimant, record);
        let mut found = None;
        for address in addresses {
            // A mistake matters less if the responses go to the same address either way.
            let process = self.shared.peers.probe_process(&address, address != announced).await;
            if let Some(process) = process.filter(|it| it.has_identity_of(claimant)) {
                found = Some((process, address));
                break;
            }
        }
        self.duplicates().table.end_check(claimant, announced, record, found)
    }

    /// Handles a probe of `POST /v1/raft/process`. Fails once another process may have the files.
    pub fn process(&self) -> Result<Process, PeerError> {
        if *self.shared.stopping.borrow() {
            return Err(PeerError::Unavailable("the node stopped".into()));
        }
        Ok(self.shared.process)
    }

    /// Handles the report of a refused process, which has connected from `source`.
    pub fn note_duplicate(&self, sender: Sender, refusal: Refusal, source: Option<IpAddr>) {
        let status = self.status();
        let is_member = |it: &Process| {
            it.cluster == self.shared.us.cluster
                && status.members.iter().any(|member| member.id == it.node.0)
        };
        let Some(Process { node, .. }) = sender.process.filter(is_member) else { return };
        let duplicate = Duplicate {
            node: node.0,
            url: refusal.address,
            duplicate_url: sender.url,
            duplicate_ip: source.map(|ip| ip.to_canonical().to_string()),
        };
        let last = self.duplicates().reports.insert(node, (Instant::now(), duplicate.clone()));
        if last.is_none_or(|(at, last)| last != duplicate || at.elapsed() >= ALARM) {
            telemetry::log!(ERROR, "{duplicate}");
        }
    }

    /// The members for which a second process was refused lately.
    #[must_use]
    pub fn duplicate_members(&self) -> Vec<Duplicate> {
        let mut duplicates = self.duplicates();
        duplicates.reports.retain(|_, (at, _)| at.elapsed() < ALARM);
        duplicates.reports.values().map(|(_, duplicate)| duplicate.clone()).collect()
    }

    /// The address at which a member, perhaps this node, responds now. Another process claims to be
    /// that member at `announced`.
    pub async fn responds_at(&self, id: u64, announced: &str) -> Option<String> {
        let status = self.status();
        let MemberStatus { url, is_self, .. } = status.members.iter().find(|it| it.id == id)?;
        let is_member = |it: Process| it.cluster == self.shared.us.cluster && it.node.0 == id;
        let responds = *is_self
            || self.shared.peers.probe_process(url, url != announced).await.is_some_and(is_member);
        responds.then(|| url.clone())
    }

    /// Passes the refusals of this process to the core, and tells the peers if it stays out.
    pub(crate) async fn handle_refusals(self, mut refusals: mpsc::Receiver<Refusal>) {
        let handling = async {
            while let Some(refusal) = refusals.recv().await {
                let (reply, stays_out) = oneshot::channel();
                drop(self.shared.inbox.send(Task::Refused(refusal.clone(), reply)).await);
                if stays_out.await == Ok(true) {
                    self.shared.peers.report_refusal(&refusal).await;
                }
            }
        };
        tokio::select! {
            () = handling => {}
            () = self.stopped() => {}
        }
    }
}

fn another_process() -> PeerError {
    PeerError::Unavailable("another process sends as this member".into())
}

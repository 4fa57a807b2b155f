//! The loop that does everything besides uploading the log, as a leader or as a follower.

use crate::follower::Follower;
use crate::host::{Bucket, Host};
use crate::leader::{Leader, ProcessState, Round};
use crate::status::{Archiver, Job};
use crate::target;

/// The host calls it once per [`crate::Timing::round`].
#[derive(Debug)]
pub struct Maintainer<B> {
    leader: Option<Leader<B>>,
    follower: Follower,
    process: ProcessState,
}

impl<B> Default for Maintainer<B> {
    fn default() -> Self {
        Self { leader: None, follower: Follower::default(), process: ProcessState::default() }
    }
}

impl<B: Bucket> Maintainer<B> {
    pub async fn round(&mut self, host: &impl Host<Bucket = B>, archiver: &Archiver<B>) {
        let Ok(seen) = host.local().await else { return };
        if self.leader.take_if(|leader| !leader.continues(&seen)).is_some() {
            archiver.state().evidence = None;
            archiver.forget(&[Job::Check, Job::Full, Job::Prune]);
        }
        if let Some(permit) = &archiver.state().permit {
            self.process.has_used(&permit.target);
        }
        let Some(target) = target::choose_locally(&seen) else {
            self.leader = None;
            if seen.leads.is_some() {
                crate::leader::record_end(host, &seen).await;
            }
            archiver.forget(&[
                Job::Check,
                Job::Full,
                Job::Log,
                Job::Prune,
                Job::Follow,
                Job::Lookup,
            ]);
            {
                let mut state = archiver.state();
                (state.permit, state.evidence, state.current_at) = (None, None, None);
            }
            return host.retain_log(None).await;
        };
        let was_disabled = archiver.state().current_at.is_none();
        if was_disabled {
            archiver.state().current_at = Some(host.now_ms());
            host.retain_log(Some(0)).await;
        }
        if let Some(term) = seen.leads {
            archiver.forget(&[Job::Follow, Job::Lookup]);
            let leader = self.leader.get_or_insert_with(|| Leader::new(term, &seen, host.now_ms()));
            Round { host, archiver, leader, process: &mut self.process, seen }.run().await;
        } else {
            self.follower.round(host, archiver, &seen, &target).await;
        }
    }
}

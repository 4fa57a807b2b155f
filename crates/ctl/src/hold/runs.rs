//! The record `NAME.runs/PERIOD`, which keeps a scheduled job from starting twice.

use std::cell::RefCell;
use std::io::{self, IsTerminal};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::period::{Period, wall_ms};
use crate::{Failure, show};
use api::moment;
use client::{Client, Entry, Error, LockGuard, Put};

const POLL: Duration = Duration::from_millis(500);
/// How long a machine that has just won the lock may need to write the record.
const CLAIM_TIME: Duration = Duration::from_secs(2);

#[derive(Clone, Deserialize, PartialEq, Serialize)]
struct Record {
    owner: String,
    attempt: u32,
    started: String,
    finished: Option<String>,
    exit_code: Option<u8>,
}

/// A record that this process has written.
pub(super) struct Claim {
    record: Record,
    revision: u64,
}

/// The runs of one period.
pub(super) struct Runs<'a> {
    client: &'a Client,
    /// How long a request waits for the end of an outage.
    retry_timeout: Duration,
    key: Vec<u8>,
    retention: Duration,
    attempts: u32,
    /// The records that this process may have written without starting the command.
    claimed: RefCell<Vec<Record>>,
}

impl<'a> Runs<'a> {
    pub(super) fn new(
        client: &'a Client,
        retry_timeout: Duration,
        lock: &[u8],
        period: &Period,
        attempts: u32,
    ) -> Self {
        let key = [lock, b".runs/", period.name.as_bytes()].concat();
        Self {
            client,
            retry_timeout,
            key,
            retention: period.retention(),
            attempts,
            claimed: RefCell::default(),
        }
    }

    async fn read(&self) -> Result<Option<Entry>, Error> {
        self.client.with_deadline(self.retry_timeout).get(&self.key).await
    }

    /// `None` if no further run may start. That includes a value that somebody wrote by hand.
    fn next_attempt(&self, entry: Option<&Entry>) -> Option<u32> {
        let Some(entry) = entry else { return Some(1) };
        let last: Record = serde_json::from_slice(&entry.value).ok()?;
        if self.claimed.borrow().contains(&last) {
            return Some(last.attempt);
        }
        (last.exit_code != Some(0) && last.attempt < self.attempts).then(|| last.attempt + 1)
    }

    fn is_settled(&self, entry: Option<Entry>) -> bool {
        self.next_attempt(entry.as_ref()).is_none()
    }

    /// Waits for `lock`, or returns `None` as soon as the period needs no run from this machine.
    pub(super) async fn wait_for_turn(
        &self,
        lock: impl Future<Output = Result<LockGuard, Error>>,
    ) -> Result<Option<LockGuard>, Error> {
        if self.is_settled(self.read().await?) {
            return Ok(None);
        }
        let settled = async {
            sleep(POLL).await;
            // The request for the lock reports an outage.
            while !self.client.get(&self.key).await.is_ok_and(|it| self.is_settled(it)) {
                sleep(POLL).await;
            }
        };
        let conflict = tokio::select! {
            () = settled => return Ok(None),
            held = lock => match held {
                Err(error) if error.is("conflict") => error,
                held => return held.map(Some),
            },
        };
        let end = Instant::now() + CLAIM_TIME;
        while self.read().await?.is_none() {
            if Instant::now() >= end {
                return Err(conflict);
            }
            sleep(POLL / 5).await;
        }
        Ok(None)
    }

    /// Records the start of a run, unless none may start.
    pub(super) async fn claim(
        &self,
        guard: &LockGuard,
        owner: String,
    ) -> Result<Option<Claim>, Error> {
        let last = self.read().await?;
        let Some(attempt) = self.next_attempt(last.as_ref()) else { return Ok(None) };
        let started = moment::utc(wall_ms());
        let record = Record { owner, attempt, started, finished: None, exit_code: None };
        self.claimed.borrow_mut().push(record.clone());
        let revision = self.put(guard, &record, self.retry_timeout).await?.revision;
        Ok(Some(Claim { record, revision }))
    }

    /// Adds the result, unless somebody has deleted the record to allow another run.
    pub(super) async fn finish(
        &self,
        guard: &LockGuard,
        claim: Claim,
        code: u8,
        retry_timeout: Duration,
    ) {
        let finished = Some(moment::utc(wall_ms()));
        let record = Record { finished, exit_code: Some(code), ..claim.record };
        if let Err(error) =
            self.put(guard, &record, retry_timeout).if_revision(claim.revision).await
        {
            let why = Failure::from(error).to_sentences();
            show::aside(&format!(
                "warning: cannot record the result in {}: {why}",
                show::text(&self.key)
            ));
        }
    }

    fn put(&self, guard: &LockGuard, record: &Record, retry_timeout: Duration) -> Put {
        let json = serde_json::to_vec(record).expect("plain data");
        let client = guard.fenced().with_deadline(retry_timeout);
        client.put(&self.key, json).content_type("application/json").ttl(self.retention)
    }

    /// Silent without a terminal, because cron mails any output.
    pub(super) fn report_skip(&self) {
        if io::stderr().is_terminal() {
            let key = show::text(&self.key);
            show::aside(&format!(
                "skipped: this period already has a run; delete {key} to allow another"
            ));
        }
    }
}

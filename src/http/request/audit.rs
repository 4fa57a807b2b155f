//! What the audit log says about a request: what it was allowed to do, and how that ended.
//!
//! The node that the caller spoke to writes the lines, since only this node knows the caller. A
//! node that gets the request from another one writes nothing.

use std::borrow::Cow;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use axum::extract::Request;
use axum::http::{HeaderName, Method, StatusCode};
use axum::response::Response;

use super::access_log::RequestLog;
use super::authorize::{Need, Verb, txn_needs};
use super::edge::Edge;
use super::error::ApiError;
use crate::auth::Caller;
use crate::config::Config;
use crate::http::connection::Arrival;
use crate::logs::{Audit, Line};
use crate::node::RELAYED;
use crate::node::wall_ms;
use api::answers::{Outcome, Problem};
use state::{Applied, Command, KeyRange, Op, OpResult, Txn};

/// Marks the response of a write that had been executed before.
pub(crate) const REPLAYED: HeaderName = HeaderName::from_static("idempotency-replayed");

/// How something ended that a request was allowed to do.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Ending {
    outcome: &'static str,
    why: Option<Cow<'static, str>>,
}

impl Ending {
    const DONE: Self = Self { outcome: "done", why: None };

    fn not_done(why: impl Into<Cow<'static, str>>) -> Self {
        Self { outcome: "not_done", why: Some(why.into()) }
    }

    fn unknown(why: impl Into<Cow<'static, str>>) -> Self {
        Self { outcome: "unknown", why: Some(why.into()) }
    }

    fn of_problem(problem: &Problem) -> Self {
        match problem.outcome {
            Outcome::NotApplied => Self::not_done(problem.code.clone()),
            Outcome::Unknown => Self::unknown(problem.code.clone()),
        }
    }

    /// The ending that a response tells. The leader's response to a relayed request has no
    /// [`Problem`] here.
    fn of_response(response: &Response) -> Self {
        let status = response.status();
        if let Some(problem) = response.extensions().get() {
            Self::of_problem(problem)
        } else if status.is_success() || status == StatusCode::NOT_MODIFIED {
            Self::DONE
        } else if status.is_redirection() {
            Self::not_done("redirected")
        } else {
            match status {
                StatusCode::GATEWAY_TIMEOUT => Self::unknown("outcome-unknown"),
                StatusCode::NOT_FOUND => Self::not_done("not-found"),
                StatusCode::CONFLICT => Self::not_done("conflict"),
                StatusCode::UNPROCESSABLE_ENTITY => Self::not_done("unprocessable"),
                _ => Self::not_done("refused"),
            }
        }
    }

    /// The ending of one write of a batch.
    fn of_write(outcome: &Applied) -> Self {
        if matches!(outcome, Applied::Put(_) | Applied::Deleted { .. }) {
            return Self::DONE;
        }
        Self::of_problem(&ApiError::of(outcome.clone()).problem(""))
    }
}

/// The lines about one request. What it was allowed to do is written as soon as the outcome is
/// known.
#[derive(Debug)]
pub(crate) struct Trail {
    audit: Audit,
    /// What all lines have in common.
    line: Line,
    path: String,
    /// Whether the method only reads.
    is_safe: bool,
    /// Another node passes the request on, and writes the lines.
    is_relayed: bool,
    /// Whether reads are written.
    reads: bool,
    /// Whether changes are refused while no line can be written.
    is_required: bool,
    /// What is allowed and has not ended yet.
    pending: Mutex<Vec<Need>>,
}

impl Trail {
    /// `None`: there is no audit log.
    pub(crate) fn begin(
        config: &Config,
        request: &Request,
        log: &RequestLog,
        caller: &Caller,
    ) -> Option<Arc<Self>> {
        if !config.audit.is_on() {
            return None;
        }
        let is_peer =
            || config.access.now().allow(caller, &[Need::all(Verb::Peer)], wall_ms()).is_ok();
        let remote = Arrival::address(request.extensions());
        Some(Arc::new(Self {
            audit: config.audit.clone(),
            line: log.line(caller.name(), remote),
            path: request.uri().path().to_owned(),
            is_safe: matches!(*request.method(), Method::GET | Method::HEAD | Method::OPTIONS),
            is_relayed: request.headers().contains_key(RELAYED) && is_peer(),
            reads: config.log.audit_reads,
            is_required: config.log.audit_required,
            pending: Mutex::default(),
        }))
    }

    fn is_written(&self, need: &Need) -> bool {
        match need.verb {
            Verb::Write | Verb::Lease | Verb::Lock | Verb::Operate => !self.is_relayed,
            Verb::Read => self.reads && !self.is_relayed,
            Verb::Observe | Verb::Peer | Verb::Probe => false,
        }
    }

    /// Refuses changes that could not be written down.
    ///
    /// # Errors
    /// `NotAudited`.
    pub(super) fn check(&self, needs: &[Need]) -> Result<(), ApiError> {
        let is_change = |need: &Need| need.verb != Verb::Read && self.is_written(need);
        if !self.is_required || self.is_safe || !needs.iter().any(is_change) {
            return Ok(());
        }
        self.audit.problem().map_or(Ok(()), |why| Err(ApiError::NotAudited(why)))
    }

    /// The request may do all this. The lines follow when it has ended.
    pub(super) fn allowed(&self, needs: &[Need]) {
        let written = needs.iter().filter(|need| self.is_written(need)).cloned();
        self.pending().extend(written);
    }

    /// The request may not do this.
    pub(super) fn refused(&self, need: &Need) {
        self.audit.refuse(self.line_of(need));
    }

    /// Writes the lines for all that has not ended yet.
    pub(super) fn end(&self, response: &Response) {
        let replayed = response.headers().contains_key(REPLAYED);
        let ending = Ending::of_response(response);
        self.end_all(replayed, |_| ending.clone());
    }

    fn end_all(&self, replayed: bool, mut ending: impl FnMut(&Need) -> Ending) {
        let ended = std::mem::take(&mut *self.pending());
        for need in ended {
            let Ending { outcome, why } = ending(&need);
            let line = self.line_of(&need);
            let outcome = Some(outcome);
            self.audit.write(&Line { allowed: true, outcome, why, replayed, ..line });
        }
    }

    fn line_of(&self, need: &Need) -> Line {
        let KeyRange { start, end } = &need.span;
        let is_about_keys = matches!(need.verb, Verb::Read | Verb::Write | Verb::Lock);
        Line {
            path: (!is_about_keys).then(|| self.path.clone()),
            verb: Some(need.verb.as_str()),
            start: Some(start.escape_ascii().to_string()),
            end: end.as_ref().map(|end| end.escape_ascii().to_string()),
            ..self.line.clone()
        }
    }

    fn pending(&self) -> MutexGuard<'_, Vec<Need>> {
        self.pending.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A request whose client is gone is dropped. A write that it had proposed may still happen.
impl Drop for Trail {
    fn drop(&mut self) {
        self.end_all(false, |_| Ending::unknown("the client went away"));
    }
}

impl Edge {
    /// Writes the lines for one entry of a batch. The response has begun, so it cannot tell the
    /// outcome.
    pub(crate) fn audit_batch(&self, outcomes: &Result<Vec<Applied>, ApiError>) {
        let Some(trail) = &self.origin.trail else { return };
        match outcomes {
            Ok(outcomes) => {
                let mut outcomes = outcomes.iter();
                trail.end_all(false, |need| {
                    if need.verb != Verb::Write {
                        return Ending::DONE;
                    }
                    // `needs` has these in the order of the writes.
                    outcomes.next().map_or(Ending::unknown("outcome-unknown"), Ending::of_write)
                });
            }
            Err(error) => self.audit_step(Some(&error.problem(""))),
        }
    }

    /// Writes the lines for what was allowed so far, in a request that goes on.
    pub(crate) fn audit_step(&self, problem: Option<&Problem>) {
        if let Some(trail) = &self.origin.trail {
            trail.end_all(false, |_| problem.map_or(Ending::DONE, Ending::of_problem));
        }
    }

    /// Writes the refusal of credentials that were in the body.
    pub(crate) fn audit_unknown_credentials(&self) {
        if let Some(trail) = &self.origin.trail {
            trail
                .audit
                .refuse(Line { why: Some("unknown credentials".into()), ..trail.line.clone() });
        }
    }

    /// The transaction of a command, if [`Self::audit_branch`] will need it.
    pub(crate) fn audited_txn(&self, command: &Command) -> Option<Txn> {
        let (Some(_), Command::Txn(txn)) = (&self.origin.trail, command) else { return None };
        Some(txn.clone())
    }

    /// Leaves out the steps of a transaction that were not carried out.
    pub(crate) fn audit_branch(&self, txn: Option<Txn>, applied: &Applied) {
        let Some((trail, mut txn)) = self.origin.trail.as_ref().zip(txn) else { return };
        let Applied::Txn { succeeded, results, .. } = applied else { return };
        keep_done(&mut txn, *succeeded, results);
        trail.pending().clear();
        trail.allowed(&txn_needs(&txn));
    }
}

fn keep_done(txn: &mut Txn, succeeded: bool, results: &[OpResult]) {
    if succeeded { &mut txn.otherwise } else { &mut txn.then }.clear();
    for step in txn.then.iter_mut().chain(&mut txn.otherwise).zip(results) {
        if let (Op::Txn(inner), OpResult::Txn { succeeded, results }) = step {
            keep_done(inner, *succeeded, results);
        }
    }
}

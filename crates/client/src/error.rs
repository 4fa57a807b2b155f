//! The errors of the client, and what they say about the outcome of a write.

use std::time::Duration;

use serde::Deserialize;

use api::answers;

/// The request has a revision, lease or fence of an unrelated cluster.
pub(super) const OTHER_CLUSTER: &str = "other-cluster";
/// The client has seen a cluster that was restored from the responding one.
pub(super) const SUPERSEDED_CLUSTER: &str = "superseded-cluster";
/// How the `detail` of an error with the reason `fence` begins. [`Problem`] has no field for the
/// reason, and a new one would break programs that list its fields.
const FENCED: &str = "the lock is ";

/// Was a write applied?
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// It was not applied and will not be.
    NotApplied,
    /// It may have been applied, or may be applied later.
    Unknown,
    /// It was applied.
    Applied,
}

/// An error response of the service (RFC 9457).
#[derive(Clone, Debug, Deserialize)]
#[serde(from = "answers::Problem")]
pub struct Problem {
    /// The kind of error, such as `precondition-failed`. Programs should compare this field.
    pub code: String,
    /// The HTTP status.
    pub status: u16,
    /// A human-readable description of this error.
    pub detail: String,
    /// Was the write applied?
    pub outcome: Outcome,
    /// Whether a retry can succeed.
    pub retryable: bool,
    /// The id of the request in the logs of the service.
    pub request_id: String,
    /// The limit that the request exceeds.
    pub limit: Option<u64>,
    /// The value that exceeds the limit.
    pub actual: Option<u64>,
    /// The `ETag` of the key, if a condition did not hold.
    pub current_etag: Option<String>,
    /// The oldest revision in the history, if an older one was requested.
    pub oldest_revision: Option<u64>,
    /// How long the node asks the client to wait.
    pub retry_after: Duration,
}

impl From<answers::Problem> for Problem {
    fn from(mut answer: answers::Problem) -> Self {
        if answer.reason.as_deref() == Some("fence") && !answer.detail.starts_with(FENCED) {
            answer.detail = format!("{FENCED}lost: {}", answer.detail);
        }
        Self {
            code: answer.code.into_owned(),
            status: answer.status,
            detail: answer.detail,
            outcome: match answer.outcome {
                answers::Outcome::NotApplied => Outcome::NotApplied,
                answers::Outcome::Unknown => Outcome::Unknown,
            },
            retryable: answer.retryable,
            request_id: answer.request_id,
            limit: answer.limit,
            actual: answer.actual,
            current_etag: answer.current_etag,
            oldest_revision: answer.oldest_revision,
            retry_after: Duration::ZERO,
        }
    }
}

impl Problem {
    /// Derives the error from the status. The response to a `HEAD` request has no body.
    pub(super) fn from_status(status: u16) -> Option<Self> {
        let code = match status {
            400 => "bad-request",
            401 => "unauthenticated",
            403 => "forbidden",
            404 => "not-found",
            410 => "compacted",
            412 => "precondition-failed",
            414 => "too-large",
            422 => "unprocessable",
            429 => "overloaded",
            503 => "no-leader",
            _ => return None,
        };
        Some(Self::new(code, status))
    }

    /// An error that changed nothing.
    pub(super) fn new(code: &str, status: u16) -> Self {
        Self {
            code: code.into(),
            status,
            detail: String::new(),
            outcome: Outcome::NotApplied,
            retryable: matches!(status, 429 | 503),
            request_id: String::new(),
            limit: None,
            actual: None,
            current_etag: None,
            oldest_revision: None,
            retry_after: Duration::ZERO,
        }
    }

    /// Whether the request failed because the lock of its fence is lost, and not because of its own
    /// conditions. Both have the code `precondition-failed`. The server's `reason` is then `fence`.
    #[must_use]
    pub fn is_fenced(&self) -> bool {
        self.status == 412 && self.detail.starts_with(FENCED)
    }

    /// The current revision of the key, if a condition did not hold; `None`: the key does not
    /// exist.
    #[must_use]
    pub fn current_revision(&self) -> Option<u64> {
        self.current_etag.as_ref()?.trim_matches('"').parse().ok()
    }
}

/// Why a request failed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Error {
    /// The service rejected the request.
    #[error("{} ({}): {}", .0.code, .0.status, .0.detail)]
    Refused(Box<Problem>),
    /// No node could be reached in any attempt. Nothing was changed.
    /// [`Error::connect_failures`] returns the causes.
    #[error("no node could be reached: {0}")]
    Unreachable(String),
    /// The request was sent, and no response arrived. A write may have been applied.
    #[error("no response from the cluster: {0}")]
    Broken(String),
    /// The client cannot decode the response.
    #[error("an unexpected response: {0}")]
    Unexpected(String),
    /// The request is invalid and was not sent.
    #[error("{0}")]
    Invalid(String),
}

impl Error {
    /// The error response of the service, if there is one.
    #[must_use]
    pub fn problem(&self) -> Option<&Problem> {
        if let Self::Refused(problem) = self { Some(problem) } else { None }
    }

    /// Whether the service responded with this error `code`.
    ///
    /// The error `other-cluster` also matches the code that calls for the same reaction: `compacted`
    /// for a watch or a read, `not-found` for a lease, and `precondition-failed` for a condition or
    /// fence. Its status is that of this code.
    #[must_use]
    pub fn is(&self, code: &str) -> bool {
        self.problem().is_some_and(|problem| {
            let equivalent =
                || Problem::from_status(problem.status).is_some_and(|it| it.code == code);
            problem.code == code || (problem.code == OTHER_CLUSTER && equivalent())
        })
    }

    /// Whether a retry can succeed.
    #[must_use]
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::Refused(problem) => problem.retryable || problem.outcome == Outcome::Unknown,
            Self::Unreachable(_) | Self::Broken(_) => true,
            Self::Unexpected(_) | Self::Invalid(_) => false,
        }
    }

    /// Was the write applied?
    #[must_use]
    pub fn outcome(&self) -> Outcome {
        match self {
            Self::Refused(problem) => problem.outcome,
            Self::Unreachable(_) | Self::Invalid(_) => Outcome::NotApplied,
            Self::Broken(_) | Self::Unexpected(_) => Outcome::Unknown,
        }
    }
}

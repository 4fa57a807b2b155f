//! What all writes share: idempotency keys, fences and lifetimes.

use std::time::Duration;

use axum::http::{HeaderMap, HeaderName, HeaderValue};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;

use utoipa::PartialSchema;
use utoipa::openapi::path::{Parameter, ParameterBuilder, ParameterIn};

use crate::http::request::extract::percent_decode;
use crate::http::request::{ApiError, ByteShare, Edge, REPLAYED, needs};
use crate::node::{Seen, WriteError};
use api::parse_duration;
use raft::types::Rules;
use state::{
    ANSWER_MAX, Applied, Command, Fence, Idempotency, Item, KeyRange, LOCK_NAME_MAX, Lifetime,
    ONCE_MAX, Op, PREVIOUS_RULES, Request, TTL_MAX_MS, View,
};
use store::{Steps, StoreError};

pub(super) const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");
const FENCE: HeaderName = HeaderName::from_static("mmapd-fence");
/// Says that a repeated answer lacks values, because they were too long to be kept.
const WITHOUT_VALUES: HeaderName = HeaderName::from_static("mmapd-without-values");

/// The result of a write.
pub(crate) struct WriteResult {
    pub(crate) applied: Applied,
    /// The leader's state when it applied the write. The state of this node may be older.
    pub(crate) seen: Seen,
    /// The write happened before, and this is its first result.
    pub(crate) replayed: bool,
    /// That result had values which were too long to store.
    without_values: bool,
    /// Has room for the answer.
    pub(crate) share: ByteShare,
}

impl WriteResult {
    /// The response. If it repeats an earlier result, a header says so; this includes refusals.
    pub(crate) fn answer(self, of: impl FnOnce(Applied) -> Result<Response, ApiError>) -> Response {
        let mut response = of(self.applied).unwrap_or_else(ApiError::into_response);
        if self.replayed {
            response.headers_mut().insert(REPLAYED, HeaderValue::from_static("true"));
        }
        if self.without_values {
            response.headers_mut().insert(WITHOUT_VALUES, HeaderValue::from_static("true"));
        }
        self.share.hold(response)
    }
}

impl Edge {
    /// Proposes a command, with the idempotency key and the fence from the headers.
    pub(crate) async fn write(
        &self,
        headers: &HeaderMap,
        timeout: Duration,
        command: Command,
    ) -> Result<WriteResult, ApiError> {
        self.write_body(headers, timeout, command, self.share()).await
    }

    /// Like [`Self::write`], for a command from a body that is counted in `share`. Room for the
    /// answer is reserved first, because a write that happened cannot be refused any more.
    pub(crate) async fn write_body(
        &self,
        headers: &HeaderMap,
        timeout: Duration,
        command: Command,
        mut share: ByteShare,
    ) -> Result<WriteResult, ApiError> {
        let fence = fence(headers)?;
        let mut request = Request { wall_ms: 0, owner: None, once: None, fence, command };
        request.once = once(headers, &request)?;
        self.allow(&needs(&request))?;
        share.reserve(AnswerSize::of(&request.command, self.handle.stale_view())?)?;
        request.owner = self.owner();
        self.wait_for_rules(request.command.rules(), timeout).await?;
        let txn = self.audited_txn(&request.command);
        let (applied, seen) = self.handle.propose_seen(request, timeout).await?;
        let mut done = WriteResult { applied, seen, replayed: false, without_values: false, share };
        if let Applied::Replayed(first) = done.applied {
            (done.applied, done.replayed) = (*first, true);
        }
        if let Applied::WithoutValues(rest) = done.applied {
            (done.applied, done.without_values) = (*rest, true);
        }
        self.audit_branch(txn, &done.applied);
        Ok(done)
    }

    /// A cluster begins the newest rules a moment after its last member has them.
    async fn wait_for_rules(&self, rules: Rules, timeout: Duration) -> Result<(), ApiError> {
        if rules == Rules::FIRST || self.handle.until(timeout, |view| view.rules() >= rules).await {
            return Ok(());
        }
        let status = self.handle.status();
        status.leader.ok_or(WriteError::NoLeader)?;
        let remedy = if status.upgrade_held && rules > PREVIOUS_RULES {
            "the upgrade is held until `mmapctl cluster upgrade --finalize`"
        } else {
            "upgrade and start all members first"
        };
        Err(ApiError::Unprocessable(format!("this request needs rules {}: {remedy}", rules.0)))
    }
}

/// What a key needs in an answer beside its own bytes and those of its value.
const ITEM_BYTES: u64 = 512;

/// The estimate runs on the thread of a connection. If it takes more steps, the answer is assumed to
/// be as large as it can be.
const ESTIMATE_STEPS: u64 = 50_000;

/// Adds up what the answer to a command will need, as far as this node can tell.
struct AnswerSize {
    view: View,
    stored: u64,
    items: u64,
    steps: Steps,
}

impl AnswerSize {
    fn of(command: &Command, view: View) -> Result<u64, ApiError> {
        let mut size = Self { view, stored: 0, items: 0, steps: Steps::at_most(ESTIMATE_STEPS) };
        match command {
            Command::Put { key, prev: true, .. } | Command::Delete { key, prev: true, .. } => {
                size.add(&KeyRange::key(key), 1)?;
            }
            Command::Txn(txn) => {
                // Only one of the branches is executed.
                let mut otherwise = Self { view: size.view.clone(), ..size };
                size.add_steps(&txn.then)?;
                otherwise.add_steps(&txn.otherwise)?;
                return Ok(size.bytes().max(otherwise.bytes()));
            }
            Command::Put { .. }
            | Command::Delete { .. }
            | Command::DeleteRange { .. }
            | Command::Touch { .. }
            | Command::Grant { .. }
            | Command::KeepAlive { .. }
            | Command::Revoke { .. }
            | Command::Lock { .. }
            | Command::Unlock { .. }
            | Command::Batch(_)
            | Command::Sweep(_)
            | Command::Compact { .. }
            | Command::CompactBefore { .. }
            | Command::Alarm { .. } => {}
        }
        Ok(size.bytes())
    }

    fn bytes(&self) -> u64 {
        self.stored + self.items * ITEM_BYTES
    }

    fn add_steps(&mut self, steps: &[Op]) -> Result<(), ApiError> {
        for step in steps {
            match step {
                Op::Put { key, prev: true, .. } => self.add(&KeyRange::key(key), 1)?,
                Op::Delete { span, prev: true } => self.add(span, u64::MAX)?,
                Op::Get { span, limit } => self.add(span, *limit)?,
                Op::Query(query) => self.add(&query.span, query.limit)?,
                Op::Txn(inner) => {
                    self.add_steps(&inner.then)?;
                    self.add_steps(&inner.otherwise)?;
                }
                Op::Put { .. } | Op::Delete { .. } | Op::Grant { .. } => {}
            }
        }
        Ok(())
    }

    /// Adds the first keys of a range, up to the limit of an answer.
    fn add(&mut self, range: &KeyRange, mut limit: u64) -> Result<(), ApiError> {
        let most = ANSWER_MAX as u64;
        if limit == 0 || self.stored >= most {
            return Ok(());
        }
        let scanned = self.view.scan_within(&mut self.steps, range, |Item { key, record }| {
            self.stored += (key.len() + record.encoded_len()) as u64;
            self.items += 1;
            limit -= 1;
            limit > 0 && self.stored < most
        });
        if let Err(StoreError::OverBudget) = scanned {
            self.stored = most;
            return Ok(());
        }
        Ok(scanned?)
    }
}

/// The headers of a write.
pub(crate) enum WriteHeaders {}

impl utoipa::IntoParams for WriteHeaders {
    fn into_params(of: impl Fn() -> Option<ParameterIn>) -> Vec<Parameter> {
        let once = header(
            "Idempotency-Key",
            "1 to 255 bytes that identify the request: a repetition is not executed, but gets the \
             first response, with `Idempotency-Replayed: true`",
        );
        [vec![once], <FenceHeader as utoipa::IntoParams>::into_params(of)].concat()
    }
}

/// The header of a write that cannot have a name.
pub(crate) enum FenceHeader {}

impl utoipa::IntoParams for FenceHeader {
    fn into_params(_: impl Fn() -> Option<ParameterIn>) -> Vec<Parameter> {
        let about = "`NAME;TOKEN`: execute the request only if this lock is held with this token";
        vec![header("Mmapd-Fence", about)]
    }
}

fn header(name: &str, about: &str) -> Parameter {
    let parameter = ParameterBuilder::new().name(name).parameter_in(ParameterIn::Header);
    parameter.description(Some(about)).schema(Some(String::schema())).build()
}

/// Reads `Idempotency-Key`. The fingerprint covers everything that the request would do, so that
/// the same key with another request is noticed.
fn once(headers: &HeaderMap, request: &Request) -> Result<Option<Idempotency>, ApiError> {
    let Some(value) = single(headers, &IDEMPOTENCY_KEY)? else { return Ok(None) };
    if value.is_empty() || value.len() > ONCE_MAX {
        return Err(ApiError::BadRequest(format!(
            "header idempotency-key: expected 1 to {ONCE_MAX} bytes"
        )));
    }
    let fingerprint = xxhash_rust::xxh3::xxh3_128(&request.encode());
    Ok(Some(Idempotency { key: Bytes::copy_from_slice(value), fingerprint }))
}

/// Reads `Mmapd-Fence: NAME;TOKEN`. The name is percent-encoded as in a path.
pub(crate) fn fence(headers: &HeaderMap) -> Result<Option<Fence>, ApiError> {
    let Some(value) = single(headers, &FENCE)? else { return Ok(None) };
    let wrong = || {
        ApiError::BadRequest(
            "header mmapd-fence: expected the lock's name, a semicolon and its token".into(),
        )
    };
    let text = std::str::from_utf8(value).map_err(|_| wrong())?;
    let (name, token) = text.rsplit_once(';').ok_or_else(wrong)?;
    let name = percent_decode(name.trim(), false)?;
    let token = token.trim().parse().map_err(|_| wrong())?;
    if name.is_empty() || name.len() > LOCK_NAME_MAX {
        return Err(wrong());
    }
    Ok(Some(Fence { name: name.into_owned().into(), token }))
}

fn single<'a>(headers: &'a HeaderMap, name: &HeaderName) -> Result<Option<&'a [u8]>, ApiError> {
    let mut values = headers.get_all(name).iter();
    let first = values.next().map(HeaderValue::as_bytes);
    if values.next().is_some() {
        return Err(ApiError::BadRequest(format!("header {name} is given twice")));
    }
    Ok(first)
}

/// Parses a time to live of at least a millisecond.
pub(crate) fn ttl_ms(text: &str) -> Result<u64, ApiError> {
    let given = parse_duration(text).map(|ttl| u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX));
    given.filter(|ms| (1..=TTL_MAX_MS).contains(ms)).ok_or_else(|| {
        ApiError::BadRequest(format!(
            "a time to live is a duration such as 500ms, 30s or 12h, not {text:?}"
        ))
    })
}

/// Parses the time to live of a lease. A lease shorter than a leader election could not be kept
/// alive.
pub(crate) fn lease_ttl_ms(text: &str) -> Result<u64, ApiError> {
    let ttl_ms = ttl_ms(text)?;
    if ttl_ms < 1000 {
        return Err(ApiError::BadRequest(format!("a lease lasts at least 1s, not {text}")));
    }
    Ok(ttl_ms)
}

/// The lifetime that a request gives: `ttl`, `lease` or neither.
pub(crate) fn lifetime(ttl: Option<&str>, lease: Option<u64>) -> Result<Lifetime, ApiError> {
    match (ttl, lease) {
        (None, None) => Ok(Lifetime::Endless),
        (Some(ttl), None) => ttl_ms(ttl).map(Lifetime::Ttl),
        (None, Some(0)) => Err(ApiError::NotFound("there is no lease 0".into())),
        (None, Some(id)) => Ok(Lifetime::Lease(id)),
        (Some(_), Some(_)) => {
            Err(ApiError::BadRequest("ttl does not go with lease: a key has one end".into()))
        }
    }
}

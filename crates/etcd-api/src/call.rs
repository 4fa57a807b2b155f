//! The context of an etcd call, and its encoded reply.

use std::marker::PhantomData;
use std::ops::Deref;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::http::request::Parts;
use axum::http::{HeaderName, HeaderValue};
use bytes::Bytes;
use tokio::time::{Instant, sleep};

use super::error::{COMPACTED, Code, Error, FUTURE, Result};
use etcd_proto::messages::ResponseHeader;
use etcd_proto::{Codec, Message};
use mmapd_http::connection::{Arrival, DisconnectSignal, InFlightPermit, Streams, Unanswered};
use replica::node::{Consistency, ReadError};
use replica::repoll::when_woken;
use service::admission::{ByteShare, Slice, limit_reached};
use service::reads::{ReadOptions, Reader};
use service::timings::Phase;
use service::{ApiError, Releasing, RequestContext, WriteOptions, admission, rates, reads};
use state::{Cost, Meter, View};

pub(super) const TIMEOUT: HeaderName = HeaderName::from_static("grpc-timeout");
const HAS_LEADER: HeaderName = HeaderName::from_static("hasleader");
const GATEWAY_HAS_LEADER: HeaderName = HeaderName::from_static("grpc-metadata-hasleader");

/// For how many election timeouts a node without a leader serves calls that require one. So an
/// ordinary election rejects none.
const LEADERLESS_MAX: u32 = 3;
/// Responses below this size do not count in `etcd.answer_bytes`. Larger ones reserve it in steps
/// of this size.
pub(super) const SHORT: usize = 64 << 10;

#[derive(Clone, Debug)]
pub(super) struct Call {
    context: RequestContext,
    pub(super) codec: Codec,
    /// How long to wait for the leader, each time.
    pub(super) timeout: Duration,
    /// How long work on this node may take.
    pub(super) local_timeout: Duration,
    /// The client's own timeout, which no setting shortens.
    pub(super) client_timeout: Duration,
    /// The client would rather try another node than wait for an election.
    requires_leader: bool,
    /// See [`Unanswered::read_index`].
    read_index: Option<u64>,
    pub(super) permit: Option<InFlightPermit>,
    disconnect: Option<DisconnectSignal>,
    /// The streams of the call's HTTP/2 connection.
    pub(super) streams: Option<Arc<Streams>>,
}

impl Deref for Call {
    type Target = RequestContext;

    fn deref(&self) -> &RequestContext {
        &self.context
    }
}

/// An encoded response `A`.
pub(super) struct Reply<A> {
    pub(super) bytes: Bytes,
    /// How long the call only waited for other clients.
    pub(super) waited: Duration,
    message: PhantomData<A>,
}

impl<A> Reply<A> {
    /// Counts the reply in `share` until it is sent.
    pub(super) fn held(self, share: ByteShare) -> Self {
        Self { bytes: share.count(self.bytes), ..self }
    }

    pub(super) fn after(self, waited: Duration) -> Self {
        Self { waited, ..self }
    }
}

impl Call {
    pub(super) fn new(context: RequestContext, codec: Codec, head: &mut Parts) -> Result<Self> {
        let limits = &context.config.limits;
        let given = head.headers.get(TIMEOUT).map(|value| {
            let wrong =
                || ApiError::BadRequest("header grpc-timeout: expected a time such as 5S".into());
            parse_timeout(value).ok_or_else(wrong)
        });
        let client_timeout = given.transpose()?.unwrap_or(Duration::MAX);
        let local_timeout = client_timeout.min(limits.max_timeout);
        let name = if codec == Codec::Grpc { HAS_LEADER } else { GATEWAY_HAS_LEADER };
        let requires_leader = head.headers.get(name).is_some_and(|value| value == "true");
        if requires_leader && leaderless_grace(&context).is_zero() {
            return Err(ReadError::NoLeader.into());
        }
        let timeout = local_timeout.min(limits.request_timeout);
        let unanswered = head.extensions.remove().inspect(|_| rates::mark_admitted(&context));
        let Unanswered { waited, read_index } = unanswered.unwrap_or_default();
        context.origin.timings.add(Phase::Raft, waited);
        let arrival = head.extensions.remove::<Arrival>();
        let (signals, streams) =
            arrival.map(|it| ((it.permit, it.disconnect), it.client.streams)).unzip();
        let ((permit, disconnect), streams) = (signals.unzip(), streams.flatten());
        Ok(Self {
            context,
            codec,
            timeout: timeout.saturating_sub(waited),
            local_timeout: local_timeout.saturating_sub(waited),
            client_timeout,
            requires_leader,
            read_index,
            permit,
            disconnect,
            streams,
        })
    }

    pub(super) fn reply<A: Message>(&self, message: &A) -> Reply<A> {
        Reply { bytes: self.codec.encode(message), waited: Duration::ZERO, message: PhantomData }
    }

    pub(super) fn header(&self, revision: u64) -> ResponseHeader {
        ResponseHeader {
            cluster_id: self.node().short_cluster_id(),
            member_id: self.node().id(),
            revision: etcd_revision(revision).cast_signed(),
            raft_term: self.node().term(),
        }
    }

    /// The header of a response that shows no keys.
    pub(super) fn newest_header(&self) -> ResponseHeader {
        self.header(self.node().known_revision())
    }

    pub(super) fn write_options(&self) -> WriteOptions {
        WriteOptions::new(self.timeout)
    }

    pub(super) async fn view(&self, reader: &Reader, serializable: bool) -> Result<View> {
        if serializable {
            return Ok(reader.local_view(self, self.timeout).await?);
        }
        let consistency =
            if self.read_index.is_some() { Consistency::Stale } else { Consistency::Linearizable };
        let options =
            ReadOptions { consistency, min_revision: self.read_index, timeout: self.timeout };
        Ok(reader.view(self, options).await?)
    }

    /// The state of this member, for calls about its own data. It has all acknowledged writes if a
    /// quorum confirms that in time.
    pub(super) async fn own_view(&self, reader: &Reader) -> Result<View> {
        // Leaves time for the call itself.
        reads::try_catch_up(self, self.timeout.min(self.local_timeout / 2)).await;
        self.view(reader, true).await
    }

    /// Runs `read` within the time of the call and `etcd.answer_bytes`, perhaps repeatedly: see
    /// [`Reader::charged_read`]. `finish` gets its result on the same thread, with the share that
    /// counts it.
    pub(super) async fn metered<T, R: Send + 'static>(
        &self,
        reader: &Reader,
        view: View,
        read: impl Fn(&Self, &View, &mut Meter<'_>) -> Result<T> + Send + 'static,
        finish: impl Fn(&Self, T, &mut ByteShare) -> Result<R> + Send + 'static,
    ) -> Result<R> {
        let (call, until) = (self.clone(), Instant::now() + self.local_timeout);
        let run = move |view: &View, share: &mut ByteShare, slice: &mut Slice| {
            let mut fits = Ok(());
            let mut allows = |cost: Cost| {
                fits = call.reserve(share, cost.bytes);
                fits.is_ok() && slice.proceed()
            };
            let found = read(&call, view, &mut Meter::new(&mut allows));
            fits.and_then(|()| finish(&call, found?, share))
        };
        reader.charged_read(self, view, self.answer_share(), until, run).await
    }

    /// Like [`Self::metered`], for a `read` that returns the response.
    pub(super) async fn metered_reply<A: Message>(
        &self,
        reader: &Reader,
        view: View,
        read: impl Fn(&Self, &View, &mut Meter<'_>) -> Result<A> + Send + 'static,
    ) -> Result<Reply<A>> {
        self.metered(reader, view, read, |call, answer, share| {
            Ok(call.reply(&answer).held(share.take()))
        })
        .await
    }

    /// An empty share of `etcd.answer_bytes`.
    pub(super) fn answer_share(&self) -> ByteShare {
        admission::etcd_share(self)
    }

    pub(super) fn reserve(&self, share: &mut ByteShare, bytes: usize) -> Result<()> {
        self.check_size(bytes)?;
        Ok(share.grow_to((bytes - bytes % SHORT) as u64)?)
    }

    /// Rejects a response that would not fit even on an idle node.
    pub(super) fn check_size(&self, bytes: usize) -> Result<()> {
        if bytes as u64 <= admission::etcd_answer_limit(self) {
            return Ok(());
        }
        let (relation, setting) = if bytes as u64 > self.config.etcd.answer_bytes {
            ("larger than", "etcd.answer_bytes")
        } else {
            ("too large for", "limits.memory")
        };
        limit_reached(setting);
        let why = format!("the response is {relation} {setting}: read it in pages, with a limit");
        Err(Error::from(ApiError::Unprocessable(why)).with_code(Code::ResourceExhausted))
    }

    /// Runs open-ended work until the caller's credentials expire, this node becomes unavailable, or its
    /// shutdown reaches `step`.
    pub(super) async fn while_served<T>(
        &self,
        step: Releasing,
        work: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let interruption = pin!(async {
            tokio::select! {
                biased;
                error = self.until_revoked(Vec::new()) => Error::from(error),
                why = self.leaving(step) => why.into(),
                () = self.leaderless(), if self.requires_leader => ReadError::NoLeader.into(),
            }
        });
        let served = tokio::select! {
            biased;
            error = when_woken(interruption) => Err(error),
            done = work => done,
        };
        served.map_err(|error: Error| {
            // etcd's clients resume a watch only after `Unavailable`.
            let can_resume = *error.cause == ApiError::Unauthenticated && self.is_superseded();
            if can_resume { error.with_code(Code::Unavailable) } else { error }
        })
    }

    /// Polls instead of subscribing, because the status changes with each write.
    async fn leaderless(&self) {
        loop {
            match leaderless_grace(self) {
                Duration::ZERO => return,
                left => sleep(left).await,
            }
        }
    }

    /// Returns when the client has given up.
    pub(super) async fn cancelled(&self) {
        match &self.disconnect {
            Some(signal) => signal.disconnected().await,
            None => std::future::pending().await,
        }
    }
}

/// The minimum time for which this node still serves calls that require a leader.
fn leaderless_grace(context: &RequestContext) -> Duration {
    let since = context.node().status().leaderless_since;
    let leaderless = since.map_or(Duration::ZERO, |since| since.elapsed());
    (LEADERLESS_MAX * context.config.raft.election_timeout).saturating_sub(leaderless)
}

/// The revision as etcd reports it: an empty etcd has revision 1. No write here has revision 1,
/// because the first log entry is never a write.
pub(super) fn etcd_revision(revision: u64) -> u64 {
    revision.max(1)
}

/// An optional number. In etcd's messages, zero or less means absent.
pub(super) fn given(number: i64) -> Option<u64> {
    u64::try_from(number).ok().filter(|number| *number > 0)
}

/// etcd's compact revision if the changes up to `gone` were dropped. In etcd, a watch can still
/// start at the compact revision.
pub(super) fn compacted(gone: u64) -> Option<u64> {
    (gone > 0).then_some(gone + 1)
}

/// The revision of the last compaction in etcd's terms, which is the oldest that can be read.
pub(super) fn oldest(view: &View) -> Result<Option<u64>> {
    Ok(Some(view.oldest_revision()?).filter(|oldest| *oldest > 0))
}

/// The revision to read for a request that names this one.
pub(super) fn readable(view: &View, revision: i64) -> Result<u64> {
    let newest = etcd_revision(view.revision());
    match given(revision).unwrap_or(newest) {
        revision if revision > newest => Err(FUTURE.into()),
        revision if revision < newest && Some(revision) < oldest(view)? => Err(COMPACTED.into()),
        revision => Ok(revision),
    }
}

/// Parses `grpc-timeout`: a number and one letter for its unit.
pub(super) fn parse_timeout(value: &HeaderValue) -> Option<Duration> {
    let text = value.to_str().ok()?;
    let (count, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    let unit = match unit {
        "H" => Duration::from_hours(1),
        "M" => Duration::from_mins(1),
        "S" => Duration::from_secs(1),
        "m" => Duration::from_millis(1),
        "u" => Duration::from_micros(1),
        "n" => Duration::from_nanos(1),
        _ => return None,
    };
    unit.checked_mul(count.parse().ok()?)
}

//! Batches single-key gRPC `Range` calls that have the same headers.
//!
//! A batch is authenticated once and waits for one read index. Each call still has its own permit,
//! permission check, charge to a rate quota, request id and metrics.
//!
//! A batch produces only successful responses. Every other call takes the ordinary route, as does
//! each call that must be logged, or whose key is not cached.

use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::body::Body;
use axum::extract::Request;
use axum::http::HeaderValue;
use axum::http::request::Parts;
use bytes::Bytes;
use futures_util::future::BoxFuture;

use super::call::{Call, TIMEOUT, parse_timeout, readable};
use super::rpc::{self, FIELDS_OF_A_STEP, Kind, Rpc};
use super::{grpc_metrics, kv, streams};
use credentials::auth::{Permission, Verb};
use etcd_proto::Codec;
use etcd_proto::messages::RangeRequest;
use mmapd_http::connection::{
    Answered, Arrival, BATCH_MAX, Batch, BatchRoute, Outcome, Unanswered,
};
use mmapd_http::request::layer::batch::BatchExchange;
use mmapd_http::request::layer::{RouteLayer, request_id};
use mmapd_http::request::policy::Audience;
use service::admission::{self, Permit};
use service::{Reader, RequestContext, rates};
use state::{Query, View};
use telemetry::metrics::etcd::GrpcSeries;

/// The longest `grpc-timeout` that the protocol allows: eight digits and a unit.
const TIMEOUT_BYTES: usize = 9;

pub(super) fn route(range: &Rpc, context: &RequestContext) -> Arc<dyn BatchRoute> {
    let path = range.method.path();
    let layer = rpc::layer(context, &path, Codec::Grpc, Kind::Read, Audience::Clients);
    let series = context.config.etcd.metrics.then(|| grpc_metrics::series(&range.method));
    Arc::new(RangeRoute { path, layer, series })
}

struct RangeRoute {
    path: String,
    layer: RouteLayer,
    series: Option<GrpcSeries>,
}

impl BatchRoute for RangeRoute {
    fn path(&self) -> &str {
        &self.path
    }

    fn start(
        self: Arc<Self>,
        head: &Parts,
        body: &Bytes,
        arrival: Arrival,
    ) -> Option<Box<dyn Batch>> {
        let first = PointRead::decode(head, body)?;
        let mut request =
            Some(Request::from_parts(head.clone(), Body::empty())).filter(rpc::is_grpc)?;
        request.extensions_mut().insert(arrival);
        let (exchange, context) = self.layer.begin_batch(&mut request)?;
        let call = Call::new(context, Codec::Grpc, &mut request.into_parts().0).ok()?;
        let mut batch = Box::new(PointReads {
            route: self,
            exchange,
            call,
            serializable: first.serializable,
            reads: Vec::with_capacity(1),
        });
        batch.admit(first).then_some(batch)
    }
}

struct PointRead {
    id: HeaderValue,
    query: Query,
    revision: i64,
    serializable: bool,
    timeout: Duration,
    request_bytes: usize,
}

impl PointRead {
    fn decode(head: &Parts, body: &Bytes) -> Option<Self> {
        let mut request = RangeRequest::default();
        Codec::Grpc.decode(body.clone(), FIELDS_OF_A_STEP, &mut request).ok()?;
        if !request.range_end.is_empty() || body.len() > streams::SHORT_REQUEST {
            return None;
        }
        Some(Self {
            query: kv::query(&request).ok()?,
            timeout: head.headers.get(TIMEOUT).map_or(Some(Duration::MAX), parse_timeout)?,
            id: request_id(&head.headers),
            revision: request.revision,
            serializable: request.serializable,
            request_bytes: body.len(),
        })
    }

    fn is_allowed(&self, call: &Call) -> bool {
        call.has(&Permission::new(Verb::Read, self.query.range.clone()))
    }

    fn respond(&self, call: &Call, view: &View) -> Option<Bytes> {
        // The accounts are at least as new as the view.
        if !self.is_allowed(call) || view.would_block(&self.query.range.start) {
            return None;
        }
        let reply = kv::read_short(call, view, &self.query, readable(view, self.revision).ok()?)?;
        Some(reply.bytes)
    }
}

struct PointReads {
    route: Arc<RangeRoute>,
    exchange: BatchExchange,
    /// Has the shortest timeout of all calls.
    call: Call,
    serializable: bool,
    reads: Vec<(PointRead, Permit)>,
}

impl PointReads {
    fn admit(&mut self, read: PointRead) -> bool {
        if read.serializable != self.serializable || !read.is_allowed(&self.call) {
            return false;
        }
        let Some(permit) = admission::try_request_permit(&self.call) else { return false };
        if !rates::try_admit_read(&self.call) {
            return false;
        }
        self.call.timeout = self.call.timeout.min(read.timeout);
        // Most batches have one call, and most others are full.
        if self.reads.len() == 1 {
            self.reads.reserve_exact(BATCH_MAX - 1);
        }
        self.reads.push((read, permit));
        true
    }

    /// `view` is `None` if waiting for it has failed.
    fn answer(self, view: Option<&View>) -> Vec<Outcome> {
        let responses: Vec<_> =
            self.reads.iter().map(|(read, _)| read.respond(&self.call, view?)).collect();
        let now = Instant::now();
        let waited = now - self.exchange.start();
        let read_index = view.filter(|_| !self.serializable).map(|view| view.applied().0);
        let finish = |((read, permit), response): ((PointRead, Permit), Option<Bytes>)| {
            let message = response
                .filter(|_| !self.exchange.is_slow(waited))
                .ok_or(Unanswered { waited, read_index })?;
            self.exchange.record(now, &read.query.range.start, message.len());
            if let Some(series) = &self.route.series {
                series.started.increment(1);
                series.received_bytes.increment(read.request_bytes as u64);
                series.sent_bytes.increment(message.len() as u64);
                series.end(Some(0), waited);
            }
            Ok(Answered { id: read.id, message, permit })
        };
        self.reads.into_iter().zip(responses).map(finish).collect()
    }
}

impl Batch for PointReads {
    fn add(&mut self, first: &Parts, head: &Parts, body: &Bytes) -> bool {
        is_same_but_for_timeout(first, head)
            && PointRead::decode(head, body).is_some_and(|read| self.admit(read))
    }

    fn run(self: Box<Self>) -> BoxFuture<'static, Vec<Outcome>> {
        Box::pin(async move {
            // `respond` checks the permission of each read.
            let view = match Reader::for_step(&self.call, []) {
                Ok(reader) => self.call.view(&reader, self.serializable).await.ok(),
                Err(_) => None,
            };
            self.answer(view.as_ref())
        })
    }
}

/// Whether `next` would pass every check of the request layer that `first` has passed.
fn is_same_but_for_timeout(first: &Parts, next: &Parts) -> bool {
    first.uri == next.uri
        && first.headers.len() == next.headers.len()
        && first.headers.iter().zip(&next.headers).all(
            |((name, value), (next_name, next_value))| {
                name == next_name
                    && (value == next_value || name == TIMEOUT && next_value.len() <= TIMEOUT_BYTES)
            },
        )
}

//! Answers gRPC calls that arrive together as one batch.
//!
//! A batch is only an optimization, and never produces an error response. A request that it does
//! not accept or cannot answer takes its ordinary route.

use std::sync::Arc;
use std::time::Duration;

use axum::http::HeaderValue;
use axum::http::request::Parts;
use bytes::Bytes;
use futures_util::future::{BoxFuture, FutureExt as _, join_all};
use tokio::sync::OwnedSemaphorePermit;

use super::Arrival;
use super::deadlines::DisconnectSignal;
use super::responder::{Responder, StreamRequest, send_body, send_unary};
use service::admission::Permit;

/// Maximum number of requests in a batch.
pub const BATCH_MAX: usize = 16;

/// Read-only unary gRPC calls that share their work.
pub trait Batch: Send {
    /// Adds a request, unless it does not fit this batch. `first` is the head that started it.
    fn add(&mut self, first: &Parts, head: &Parts, body: &Bytes) -> bool;

    /// Returns an outcome for each request, in order.
    fn run(self: Box<Self>) -> BoxFuture<'static, Vec<Outcome>>;
}

pub type Outcome = Result<Answered, Unanswered>;

/// A successful gRPC response.
#[derive(Debug)]
pub struct Answered {
    pub id: HeaderValue,
    pub message: Bytes,
    /// Held until the response is sent.
    pub permit: Permit,
}

/// Marks a request that a batch has passed on to its ordinary route. The batch has already charged
/// it to its rate quota.
#[derive(Clone, Copy, Debug, Default)]
pub struct Unanswered {
    /// Counts towards the request's timeout and duration.
    pub waited: Duration,
    /// A log index at which the read is linearizable, if a quorum has confirmed one.
    pub read_index: Option<u64>,
}

/// A route whose requests can be batched.
pub trait BatchRoute: Send + Sync {
    fn path(&self) -> &str;

    /// Starts a batch with this request, if it is eligible.
    fn start(
        self: Arc<Self>,
        head: &Parts,
        body: &Bytes,
        arrival: Arrival,
    ) -> Option<Box<dyn Batch>>;
}

struct Member {
    request: Box<StreamRequest>,
    slot: OwnedSemaphorePermit,
}

/// A batch with the streams of its requests.
pub(super) struct OpenBatch {
    batch: Box<dyn Batch>,
    members: Vec<Member>,
}

/// Work that is ready to run.
pub(super) enum Job {
    Single(Box<StreamRequest>),
    Batch(OpenBatch),
}

impl Job {
    /// Sends the responses, and returns their number.
    pub(super) fn run(self, responder: &Responder) -> impl Future<Output = usize> {
        match self {
            Self::Single(request) => responder.answer(request).map(|()| 1).left_future(),
            // Boxed, so that single requests do not pay for its size.
            Self::Batch(batch) => Box::pin(batch.answer(responder)).right_future(),
        }
    }
}

/// Groups the consecutive requests of one connection.
#[derive(Default)]
pub(super) struct Batcher(Option<OpenBatch>);

impl Batcher {
    /// Returns the request itself if it is not eligible, or the previous batch if it starts a new one.
    pub(super) fn push(
        &mut self,
        responder: &Responder,
        mut request: Box<StreamRequest>,
    ) -> Option<Job> {
        let StreamRequest { head, body, overdraft, .. } = &mut *request;
        if let Some(route) = responder.routes.batch_route(head)
            && responder.streams.is_authenticated()
            && overdraft.is_none()
            && responder.cut(head).is_none()
            && let Some(slot) = responder.streams.try_slot()
            && let Some(body) = body.peek_complete()
        {
            if let Some(open) = &mut self.0
                && open.members.len() < BATCH_MAX
                && open.batch.add(&open.members[0].request.head, head, body)
            {
                open.members.push(Member { request, slot });
                return None;
            }
            let arrival = Arrival::new(&responder.client, None, DisconnectSignal::default());
            if let Some(batch) = Arc::clone(route).start(head, body, arrival) {
                let members = vec![Member { request, slot }];
                return self.0.replace(OpenBatch { batch, members }).map(Job::Batch);
            }
        }
        Some(Job::Single(request))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Closes the open batch. Call it as soon as no further request has arrived.
    pub(super) fn take(&mut self) -> Option<Job> {
        self.0.take().map(Job::Batch)
    }
}

impl OpenBatch {
    async fn answer(self, responder: &Responder) -> usize {
        let count = self.members.len();
        let mut pending = Vec::new();
        for (Member { mut request, slot }, outcome) in
            self.members.into_iter().zip(self.batch.run().await)
        {
            match outcome {
                Ok(Answered { id, message, permit }) => {
                    // A stream that is blocked by flow control must not delay the others.
                    if let Some(rest) =
                        send_unary(id, message, &responder.config, &mut request.respond)
                    {
                        let sent = send_body(rest, request.memory, responder);
                        pending.push(sent.map(|()| drop((permit, slot))).boxed());
                    }
                }
                Err(unanswered) => {
                    request.head.extensions.insert(unanswered);
                    pending.push(responder.answer(request).boxed());
                }
            }
        }
        join_all(pending).await;
        count
    }
}

//! Connections: connection limits, TLS, request framing, and a deadline for each step.

mod accept;
mod arrival;
mod batch;
mod buffered;
mod cork;
pub(crate) mod cors;
mod data_frames;
mod deadlines;
mod framing;
mod guard;
mod half_close;
mod handshakes;
mod http2;
mod in_flight;
mod limits;
mod listeners;
mod origin;
mod release;
mod responder;
mod routes;
mod stall;
mod stream;
mod streams;
mod table;
mod unread_body;
mod validity;

use axum::http::{HeaderMap, HeaderName, HeaderValue};

pub use accept::{BEYOND_LIMIT, ConnectionAcceptor, Runtimes, accept};
pub use arrival::Arrival;
pub(crate) use arrival::{Client, head_bytes};
pub use batch::{Answered, BATCH_MAX, Batch, BatchRoute, Outcome, Unanswered};
pub use deadlines::{DisconnectSignal, WriteStall};
pub(crate) use framing::CutHead;
pub use in_flight::InFlightPermit;
pub use listeners::Listeners;
pub use release::{OpenConnections, PendingReleases, WaitingClients};
pub use responder::RefusedStream;
pub use routes::{Endpoint, ResponseFuture, Routes, Shortcuts};
pub use streams::Streams;

/// Forbids cross-origin embedding of any response.
fn forbid_embedding(response: &mut HeaderMap) {
    const POLICY: HeaderName = HeaderName::from_static("cross-origin-resource-policy");
    response.insert(POLICY, HeaderValue::from_static("same-origin"));
}

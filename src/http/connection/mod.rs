//! Connections: connection limits, TLS, request framing, and a deadline for each step.

mod accept;
mod cork;
mod deadlines;
mod framing;
mod http2;
mod in_flight;
mod limits;
mod origin;
mod stream;
mod waiting;

use std::net::SocketAddr;
use std::sync::Arc;

use axum::http::{Extensions, HeaderMap, HeaderName, HeaderValue};

use crate::auth::Certificate;

pub(crate) use accept::{Admission, BEYOND_LIMIT, accept};
pub(crate) use deadlines::{DisconnectSignal, WriteStall};
pub(crate) use framing::CutHead;
pub(crate) use in_flight::InFlightPermit;
pub(crate) use limits::address_group;

/// The other end of the connection that a request came on.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Remote {
    pub(crate) address: SocketAddr,
}

/// What a connection knows about its other end.
struct Client {
    remote: Remote,
    certificate: Option<Arc<Certificate>>,
}

impl Client {
    /// Tells it to the handler of a request.
    fn mark(&self, request: &mut Extensions) {
        request.insert(self.remote);
        if let Some(certificate) = &self.certificate {
            request.insert(Arc::clone(certificate));
        }
    }
}

/// Pages of other origins may not embed anything from here, whoever made the answer.
fn forbid_embedding(response: &mut HeaderMap) {
    const POLICY: HeaderName = HeaderName::from_static("cross-origin-resource-policy");
    response.insert(POLICY, HeaderValue::from_static("same-origin"));
}

//! Gives each handler the context of its request.

use std::convert::Infallible;
use std::sync::Arc;

use axum::extract::{FromRef, FromRequestParts};
use axum::http::request::Parts;

use service::{Origin, RequestContext};

/// The state of a router: the server's context, from which that of each request is derived.
#[derive(Clone, Debug)]
pub struct RouterState(pub RequestContext);

impl FromRef<RouterState> for RequestContext {
    #[inline]
    fn from_ref(state: &RouterState) -> Self {
        state.0.clone()
    }
}

impl FromRequestParts<RouterState> for RequestContext {
    type Rejection = Infallible;

    async fn from_request_parts(
        parts: &mut Parts,
        state: &RouterState,
    ) -> Result<Self, Infallible> {
        let origin = parts.extensions.get::<Arc<Origin>>().cloned().unwrap_or_default();
        Ok(state.0.for_request(origin))
    }
}

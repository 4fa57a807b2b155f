//! Gives each handler the context of its request.

use std::convert::Infallible;
use std::sync::Arc;

use axum::extract::FromRequestParts;
use axum::http::request::Parts;

use crate::service::{Origin, RequestContext};

impl FromRequestParts<Self> for RequestContext {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, server: &Self) -> Result<Self, Infallible> {
        let origin = parts.extensions.get::<Arc<Origin>>().cloned().unwrap_or_default();
        Ok(server.for_request(origin))
    }
}

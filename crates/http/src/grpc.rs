//! The headers and trailers of gRPC responses, for handlers and for batches.

use std::sync::LazyLock;

use axum::http::{HeaderMap, HeaderName, HeaderValue, Response, header};

pub const GRPC: HeaderValue = HeaderValue::from_static("application/grpc");

pub const GRPC_STATUS: HeaderName = HeaderName::from_static("grpc-status");

pub fn response<B>(content_type: HeaderValue, body: B) -> Response<B> {
    let mut response = Response::new(body);
    // Room for the request id too. The default capacity is twice as large.
    *response.headers_mut() = HeaderMap::with_capacity(3);
    response.headers_mut().insert(header::CONTENT_TYPE, content_type);
    response
}

/// The trailers of a successful call.
#[inline]
pub fn ok_trailers() -> HeaderMap {
    static OK: LazyLock<HeaderMap> =
        LazyLock::new(|| HeaderMap::from_iter([(GRPC_STATUS, HeaderValue::from_static("0"))]));
    OK.clone()
}

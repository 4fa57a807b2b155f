//! Parses what the requests of operators share.

use axum::extract::Request;
use bytes::Bytes;

use mmapd_http::request::extract;
use mmapd_http::request::parameters::{Waiting, query};
use replica::node::{AUTHOR, RELAYED};
use service::{ApiError, Operation, RequestContext};

/// The largest body, enough for a hundred members.
const BODY_MAX: u64 = 64 << 10;

/// Authorizes the request, and reads its timeout and body.
pub(super) async fn read_operation(
    context: &RequestContext,
    request: Request,
) -> Result<(Operation<'_>, Bytes), ApiError> {
    read(Operation::authorize(context)?, context, request).await
}

/// Reads the timeout and body of an authorized request.
pub(super) async fn read<'a>(
    operation: Operation<'a>,
    context: &RequestContext,
    request: Request,
) -> Result<(Operation<'a>, Bytes), ApiError> {
    let (head, body) = request.into_parts();
    let author = head.headers.get(AUTHOR).map(AsRef::as_ref);
    let operation = operation.relayed(head.headers.contains_key(RELAYED)).on_behalf_of(author);
    let Waiting { timeout } = query(&head.uri)?;
    Ok((
        operation.with_timeout(timeout)?,
        extract::body(&head.headers, body, BODY_MAX, &context.config.http).await?,
    ))
}

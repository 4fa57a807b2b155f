//! Reads a key for the response to a write, whose stored result cannot hold a large value.

use std::time::Duration;

use axum::Json;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use serde::Serialize;
use tokio::time::Instant;

use super::envelope::entry_json;
use api::answers::Envelope;
use mmapd_http::request::counted_body::counted_response;
use mmapd_http::response::value;
use replica::node::Consistency;
use service::admission::{ByteShare, Slice};
use service::reads::{ReadOptions, pages_of};
use service::{ApiError, Reader, RequestContext, admission};
use state::View;

/// The key to read, and the write that the read must follow.
pub(crate) struct AfterWrite {
    pub(crate) reader: Reader,
    pub(crate) key: Bytes,
    /// The index of the write's entry, if it is known. A replica that has applied it needs no quorum.
    pub(crate) index: Option<u64>,
    pub(crate) timeout: Duration,
}

impl AfterWrite {
    /// Responds with the `body` for the key, or for `None` if the key is gone. The write stays applied if the
    /// read fails, so that error must not promise that nothing has changed.
    pub(crate) async fn respond<T: Serialize>(
        self,
        context: &RequestContext,
        body: impl Fn(Option<Envelope>) -> T + Send + 'static,
    ) -> Result<Response, ApiError> {
        self.read(context, body).await.map_err(|_| {
            ApiError::OutcomeUnknown("the request was applied, but its key could not be read")
        })
    }

    async fn read<T: Serialize>(
        self,
        context: &RequestContext,
        body: impl Fn(Option<Envelope>) -> T + Send + 'static,
    ) -> Result<Response, ApiError> {
        let Self { reader, key, index, timeout } = self;
        let until = Instant::now() + timeout;
        let mut view = reader.newest_view(context)?;
        if index.is_none_or(|index| view.applied().0 < index) {
            drop(view);
            view =
                reader.view(context, ReadOptions::new(Consistency::Linearizable, timeout)).await?;
        }
        if let Some(read) = pages_of(context, &view, &[&key], timeout) {
            read.await?;
        }
        let is_long = view.get(&key)?.is_some_and(|record| record.value.len() > value::COPIED);
        let render = move |view: &View, share: &mut ByteShare| -> Result<Response, ApiError> {
            let record = view.get(&key)?;
            share.reserve(record.map_or(0, |record| record.value.len() as u64))?;
            let entry = record.map(|record| entry_json(&key, &record, view.time_ms(), true));
            Ok(counted_response(share.take(), Json(body(entry)).into_response()))
        };
        if !is_long && let Ok(response) = render(&view, &mut admission::share(context)) {
            return Ok(response);
        }
        let read = move |view: &View, share: &mut ByteShare, _: &mut Slice| render(view, share);
        reader.charged_read(context, view, admission::share(context), until, read).await
    }
}

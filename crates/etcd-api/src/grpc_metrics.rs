//! Measures gRPC calls as etcd does: until the end of the response, and by status code. Routes have
//! this layer only with `etcd.metrics`.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Instant;

use axum::body::{Body, HttpBody};
use axum::extract::Request;
use axum::http::HeaderMap;
use bytes::Bytes;
use hyper::body::{Frame, SizeHint};

use etcd_proto::reflection::Method;
use mmapd_http::connection::{Endpoint, ResponseFuture};
use mmapd_http::grpc::GRPC_STATUS;
use telemetry::metrics::etcd::GrpcSeries;

pub(super) fn series(method: &Method) -> GrpcSeries {
    let kind = match (method.request.1, method.response.1) {
        (true, _) => "bidi_stream",
        (false, true) => "server_stream",
        (false, false) => "unary",
    };
    let path = method.path();
    let (service, name) = path[1..].split_once('/').expect("the path is /service/method");
    GrpcSeries::new(kind, service, name)
}

pub(super) fn measured(endpoint: Endpoint, method: &Method) -> Endpoint {
    let series = Arc::new(series(method));
    Arc::new(move |request| measure(Arc::clone(&series), request, &endpoint))
}

fn measure(series: Arc<GrpcSeries>, request: Request, endpoint: &Endpoint) -> ResponseFuture {
    series.started.increment(1);
    let (received, sent) = (series.received_bytes.clone(), series.sent_bytes.clone());
    let mut call = OpenCall { series, start: Instant::now(), code: None };
    let response =
        endpoint(request.map(|body| Body::new(Counted { body, bytes: received, call: None })));
    Box::pin(async move {
        let response = response.await?;
        call.note_status(response.headers());
        Ok(response.map(|body| Body::new(Counted { body, bytes: sent, call: Some(call) })))
    })
}

/// Counts its call as handled when it is dropped.
struct OpenCall {
    series: Arc<GrpcSeries>,
    start: Instant,
    code: Option<usize>,
}

impl OpenCall {
    fn note_status(&mut self, headers: &HeaderMap) {
        self.code = headers.get(GRPC_STATUS).and_then(|code| code.to_str().ok()?.parse().ok());
    }
}

impl Drop for OpenCall {
    fn drop(&mut self) {
        self.series.end(self.code, self.start.elapsed());
    }
}

struct Counted {
    body: Body,
    bytes: ::metrics::Counter,
    call: Option<OpenCall>,
}

impl HttpBody for Counted {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let next = ready!(Pin::new(&mut self.body).poll_frame(context));
        if let Some(Ok(frame)) = &next {
            self.bytes.increment(frame.data_ref().map_or(0, Bytes::len) as u64);
            if let Some((call, trailers)) = self.call.as_mut().zip(frame.trailers_ref()) {
                call.note_status(trailers);
            }
        }
        Poll::Ready(next)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

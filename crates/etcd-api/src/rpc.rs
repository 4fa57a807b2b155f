//! Adapts a handler to a route: decodes its request and encodes its replies.

use std::future::ready;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::Request;
use axum::http::{HeaderMap, Version, header};
use axum::response::Response;
use axum::routing::{MethodFilter, MethodRouter};

use super::auth::as_bearer;
use super::call::{Call, Reply};
use super::error::{Code, Error, Result, Status, write_grpc, write_json};
use super::streams;
use super::streams::{Replies, Requests, SHORT_REQUEST};
use credentials::auth::Verb;
use etcd_proto::reflection::Method;
use etcd_proto::{Codec, Message};
use mmapd_http::connection::Endpoint;
use mmapd_http::request::counted_body::{read_body_of, wait_to_receive};
use mmapd_http::request::json_body;
use mmapd_http::request::layer::{Protocol, RouteLayer, UNMATCHED, Waited};
use mmapd_http::request::policy::{Audience, Policy};
use mmapd_http::request::routing::method_route;
use service::admission::ByteShare;
use service::{ApiError, RequestContext, admission};
use settings::Limits;

/// The gateway's path prefixes. Older clients use the older ones.
const PREFIXES: [&str; 3] = ["/v3", "/v3beta", "/v3alpha"];
/// No step of a transaction has more fields.
pub(super) const FIELDS_OF_A_STEP: usize = 24;

/// How a call is admitted and counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// A request for data that only reads.
    Read,
    /// A data request that may write. Only these may have large bodies.
    Write,
    /// A write that releases a lease or a lock.
    Release,
    /// Not a data request.
    Other,
}

type Answer = Pin<Box<dyn Future<Output = Result<Response>> + Send>>;
type Paths = &'static [&'static str];

/// One call of a service.
pub(super) struct Rpc {
    pub(super) method: Method,
    pub(super) gateway: Paths,
    kind: Kind,
    audience: Audience,
    answer: Arc<dyn Fn(Call, HeaderMap, Body) -> Answer + Send + Sync>,
}

fn method<Q: Message + Default, A: Message + Default>(
    name: &'static str,
    streams: [bool; 2],
) -> Method {
    let [request, response] = [Q::default().schema(), A::default().schema()];
    Method { name, request: (request, streams[0]), response: (response, streams[1]) }
}

impl Rpc {
    /// One request, one response.
    pub(super) fn unary<Q, A, F>(
        name: &'static str,
        gateway: Paths,
        kind: Kind,
        handler: fn(Call, Q) -> F,
    ) -> Self
    where
        Q: Message + Default,
        A: Message + Default,
        F: Future<Output = Result<Reply<A>>> + Send + 'static,
    {
        let answer = Arc::new(move |call: Call, headers, body| -> Answer {
            Box::pin(async move {
                let (codec, mut request) = (call.codec, Q::default());
                let _share = read(&call, kind, headers, body, &mut request).await?;
                let Reply { bytes, waited, .. } = handler(call, request).await?;
                let mut response = streams::single(codec, bytes);
                if !waited.is_zero() {
                    response.extensions_mut().insert(Waited(waited));
                }
                Ok(response)
            })
        });
        Self {
            method: method::<Q, A>(name, [false, false]),
            gateway,
            kind,
            audience: Audience::Clients,
            answer,
        }
    }

    /// One request, many responses.
    pub(super) fn streaming<Q, A, F>(
        name: &'static str,
        gateway: Paths,
        kind: Kind,
        handler: fn(Call, Q, Replies<A>) -> F,
    ) -> Self
    where
        Q: Message + Default,
        A: Message + Default,
        F: Future<Output = Result<()>> + Send + 'static,
    {
        let answer = Arc::new(move |call: Call, headers, body| -> Answer {
            Box::pin(async move {
                let mut request = Q::default();
                read(&call, kind, headers, body, &mut request).await?;
                streams::many(&call, Duration::MAX, |replies| {
                    handler(call.clone(), request, replies)
                })
                .await
            })
        });
        Self {
            method: method::<Q, A>(name, [false, true]),
            gateway,
            kind,
            audience: Audience::Clients,
            answer,
        }
    }

    /// Many requests, many responses.
    pub(super) fn both_ways<Q, A, F>(
        name: &'static str,
        gateway: Paths,
        handler: fn(Call, Requests<Q>, Replies<A>) -> F,
    ) -> Self
    where
        Q: Message + Default,
        A: Message + Default,
        F: Future<Output = Result<()>> + Send + 'static,
    {
        let answer = Arc::new(move |call: Call, _, body| -> Answer {
            Box::pin(async move {
                let requests = Requests::new(&call, body);
                let limit = call.config.http.body_timeout + call.timeout;
                streams::many(&call, limit, |replies| handler(call.clone(), requests, replies))
                    .await
            })
        });
        Self {
            method: method::<Q, A>(name, [true, true]),
            gateway,
            kind: Kind::Other,
            audience: Audience::Clients,
            answer,
        }
    }

    pub(super) fn serving(self, audience: Audience) -> Self {
        Self { audience, ..self }
    }

    pub(super) fn is_probe(&self) -> bool {
        self.audience == Audience::Probes
    }

    /// Adds the gateway's paths, which share one name in the metrics.
    pub(super) fn route_gateway(&self, mut router: Router, context: &RequestContext) -> Router {
        let Some(first) = self.gateway.first() else { return router };
        let route = post_to(self.over(Codec::Json, &format!("/v3/{first}"), context));
        for path in self.gateway {
            for prefix in PREFIXES {
                router = router.route(&format!("{prefix}/{path}"), route.clone());
            }
        }
        router
    }

    pub(super) fn over_grpc(&self, context: &RequestContext) -> Endpoint {
        let endpoint = self.over(Codec::Grpc, &self.method.path(), context);
        if context.config.etcd.metrics {
            super::grpc_metrics::measured(endpoint, &self.method)
        } else {
            endpoint
        }
    }

    fn over(&self, codec: Codec, name: &str, context: &RequestContext) -> Endpoint {
        let answer = Arc::clone(&self.answer);
        let begin = move |context, request: Request| -> Result<Answer> {
            if codec == Codec::Grpc && !is_grpc(&request) {
                let wanted = "application/grpc over HTTP/2";
                return Err(ApiError::UnsupportedType { wanted, header: "accept-post" }.into());
            }
            let (mut head, body) = request.into_parts();
            Ok(answer(Call::new(context, codec, &mut head)?, head.headers, body))
        };
        layer(context, name, codec, self.kind, self.audience).endpoint(move |context, request| {
            begin(context, request).unwrap_or_else(|error| Box::pin(ready(Err(error))))
        })
    }
}

pub(super) fn post_to(endpoint: Endpoint) -> MethodRouter {
    method_route(MethodFilter::POST, endpoint)
}

pub(super) fn is_grpc(request: &Request) -> bool {
    let kind = request.headers().get(header::CONTENT_TYPE);
    request.version() == Version::HTTP_2
        && kind.is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"))
}

pub(super) fn layer(
    context: &RequestContext,
    name: &str,
    codec: Codec,
    kind: Kind,
    audience: Audience,
) -> RouteLayer {
    let protocol = Protocol {
        prepare: as_bearer,
        reject: if codec == Codec::Grpc { write_grpc } else { write_json },
        only_reads: kind == Kind::Read,
        meets_caches: codec == Codec::Json,
    };
    let liveness = (kind == Kind::Release).then_some(axum::http::Method::POST);
    let policy = Policy { liveness, is_data: kind != Kind::Other, ..Policy::of(audience) };
    RouteLayer::with_protocol(context, name, policy, protocol)
}

/// Answers the calls of etcd that this service does not have.
pub(super) fn refuse_others(mut router: Router, context: &RequestContext) -> Router {
    let refuse = |codec| {
        let why = "this call is not supported; docs/etcd.md lists those that are";
        let handler = move |_, _| ready(Error::from(Status::own(Code::Unimplemented, why)));
        post_to(
            layer(context, UNMATCHED, codec, Kind::Other, Audience::Observers).endpoint(handler),
        )
    };
    for prefix in PREFIXES {
        for service in ["auth", "maintenance"] {
            router = router.route(&format!("{prefix}/{service}/{{*call}}"), refuse(Codec::Json));
        }
    }
    for service in [
        "etcdserverpb.Auth",
        "etcdserverpb.KV",
        "etcdserverpb.Maintenance",
        "grpc.health.v1.Health",
    ] {
        router = router.route(&format!("/{service}/{{call}}"), refuse(Codec::Grpc));
    }
    router
}

/// The most bytes of a request that writes, as protobuf.
pub(super) fn request_max(limits: &Limits) -> u64 {
    limits.txn_bytes.max(limits.value) + SHORT_REQUEST as u64
}

/// Reads a body with one message. Keep the share until the request is answered.
async fn read(
    call: &Call,
    kind: Kind,
    headers: HeaderMap,
    body: Body,
    into: &mut dyn Message,
) -> Result<ByteShare> {
    let (limits, mut most) = (&call.config.limits, SHORT_REQUEST as u64);
    if matches!(kind, Kind::Write | Kind::Release) {
        // The keys are in the body. A caller without any permission need not send it.
        call.precheck_any(&[Verb::Write, Verb::Read, Verb::Lease, Verb::Operate])?;
    }
    if kind == Kind::Write {
        most = request_max(limits) / 3 * if call.codec == Codec::Json { 4 } else { 3 };
    }
    let (streams, mut timeout) = (|| call.streams.as_deref(), call.local_timeout);
    let (mut body, mut share) =
        read_body_of(call, &headers, streams, body, most, &mut timeout).await?;
    let most = usize::try_from(most).unwrap_or(usize::MAX);
    while let Some(plain) = call.codec.decompress(&body, most).map_err(Error::malformed)? {
        if share.receive(plain.len() as u64, true).is_ok() {
            body = plain;
            break;
        }
        drop(plain);
        Box::pin(wait_to_receive(call, &mut share, None, admission::wait_deadline(timeout)))
            .await?;
    }
    if call.codec == Codec::Json
        && let std::borrow::Cow::Owned(text) = json_body::text(&body)?
    {
        body = text.into();
    }
    let parts = FIELDS_OF_A_STEP * (limits.txn_operations as usize + 1);
    call.codec.decode(body, parts, into).map_err(Error::malformed)?;
    Ok(share)
}

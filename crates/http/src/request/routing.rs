//! Puts axum's handlers behind the layer, and into a router.

use std::convert::Infallible;

use axum::Router;
use axum::extract::{FromRequestParts, Request};
use axum::handler::Handler;
use axum::http::request::Parts;
use axum::http::{Method, Uri};
use axum::response::Response;
use axum::routing::{MethodFilter, MethodRouter, any_service, on_service};
use futures_util::future::BoxFuture;
use tower::util::{ServiceFn, service_fn};

use super::layer::{RouteLayer, UNMATCHED, unmatched};
use super::policy::{Audience, Policy};
use super::problem::Advice;
use crate::connection::{Endpoint, ResponseFuture};
use service::{ApiError, RequestContext};

/// The state that a handler is called with: the context of its request.
#[derive(Clone, Debug)]
pub struct RequestState(RequestContext);

impl FromRequestParts<RequestState> for RequestContext {
    type Rejection = Infallible;

    async fn from_request_parts(_: &mut Parts, state: &RequestState) -> Result<Self, Infallible> {
        Ok(state.0.clone())
    }
}

type HandlerFuture = BoxFuture<'static, Response>;

/// A handler with any extractors.
#[expect(missing_debug_implementations, reason = "it is a closure")]
pub struct BoxHandler(Box<dyn Fn(RequestContext, Request) -> HandlerFuture + Send + Sync>);

impl BoxHandler {
    pub fn new<T>(handler: impl Handler<T, RequestState, Future = HandlerFuture>) -> Self {
        Self(Box::new(move |context, request| handler.clone().call(request, RequestState(context))))
    }

    pub fn behind(self, layer: RouteLayer) -> Endpoint {
        layer.endpoint(self.0)
    }
}

/// Adapts an endpoint to axum.
fn as_service(
    endpoint: Endpoint,
) -> ServiceFn<impl Fn(Request) -> ResponseFuture + Clone + Send + Sync> {
    service_fn(move |request| endpoint(request))
}

/// Routes one method to an endpoint.
pub fn method_route(method: MethodFilter, endpoint: Endpoint) -> MethodRouter {
    on_service(method, as_service(endpoint))
}

/// Applies a policy to the methods of a path, and to the rejection of other methods.
pub fn layered(
    methods: impl IntoIterator<Item = (MethodFilter, BoxHandler)>,
    context: &RequestContext,
    name: &str,
    policy: Policy,
) -> MethodRouter {
    layered_with(methods, context, name, policy, |_, _| {})
}

/// Like [`layered`], and shows each method's endpoint to `inspect`.
pub fn layered_with(
    methods: impl IntoIterator<Item = (MethodFilter, BoxHandler)>,
    context: &RequestContext,
    name: &str,
    policy: Policy,
    mut inspect: impl FnMut(MethodFilter, &Endpoint),
) -> MethodRouter {
    let rejected = Policy { is_data: false, liveness: None, ..policy };
    let reject = BoxHandler::new(no_method).behind(RouteLayer::unmeasured(context, name, rejected));
    let layer = RouteLayer::of(context, name, policy);
    let add = |router: MethodRouter, (method, handler): (MethodFilter, BoxHandler)| {
        let endpoint = handler.behind(layer.clone());
        inspect(method, &endpoint);
        router.on_service(method, as_service(endpoint))
    };
    methods.into_iter().fold(MethodRouter::new(), add).fallback_service(as_service(reject))
}

/// Rejects the paths and methods that `router` does not have.
pub fn with_fallbacks(router: Router, context: &RequestContext) -> Router {
    let layer = RouteLayer::unmeasured(context, UNMATCHED, Policy::of(Audience::Observers));
    // `Router::fallback_service` would not remove the body from the response to HEAD.
    let reject = |handler: BoxHandler| any_service(as_service(handler.behind(layer.clone())));
    router
        .fallback(reject(BoxHandler::new(no_route)))
        .method_not_allowed_fallback(reject(BoxHandler::new(no_method)))
}

async fn no_route(method: Method, uri: Uri) -> Response {
    let error = ApiError::NoRoute(format!("there is no route {}", uri.path()));
    let mut response = unmatched(&method, error);
    if let Some(path) = intended_key_path(uri.path()) {
        response.extensions_mut().insert(Advice(format!("for keys, use {path}")));
    }
    response
}

/// Translates the key paths of Consul and etcd v2, and near misses of `/v1/keys`.
fn intended_key_path(path: &str) -> Option<String> {
    let starts = ["/v1/kv", "/v1/key", "/v2/keys", "/kv", "/key", "/keys"];
    let mut rests = starts.into_iter().filter_map(|start| path.strip_prefix(start));
    let rest = rests.find(|rest| rest.is_empty() || rest.starts_with('/'))?;
    Some(format!("/v1/keys{}", if rest == "/" { "" } else { rest }))
}

async fn no_method(method: Method, uri: Uri) -> Response {
    let mut response = unmatched(&method, ApiError::MethodNotAllowed);
    if method == Method::POST && uri.path().starts_with("/v1/keys") {
        response.extensions_mut().insert(Advice("to write a key, use PUT /v1/keys/KEY".into()));
    }
    response
}

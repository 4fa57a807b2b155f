//! What a connection passes its requests to.

use std::convert::Infallible;
use std::sync::Arc;

use axum::Router;
use axum::extract::Request;
use axum::http::request::Parts;
use axum::http::{Method, Version, header};
use axum::response::Response;
use futures_util::future::BoxFuture;
use tower::Service as _;

use super::{BatchRoute, cors};
use credentials::auth::SharedAuthStore;

pub type ResponseFuture = BoxFuture<'static, Result<Response, Infallible>>;

/// A handler with its layers.
pub type Endpoint = Arc<dyn Fn(Request) -> ResponseFuture + Send + Sync>;

/// Endpoints that connections call directly. The router has the same ones, but its matching, boxing
/// and cloning cost up to a seventh of a request.
#[derive(Default)]
#[expect(missing_debug_implementations, reason = "endpoints are closures")]
pub struct Shortcuts {
    /// POST routes of HTTP/2, by path.
    pub grpc: Vec<(String, Endpoint)>,
    /// Routes of HTTP/1, by method and path prefix. hyper adds `Content-Length` as the router would.
    pub rest: Vec<(Method, String, Endpoint)>,
}

impl Shortcuts {
    fn find(&self, request: &Request) -> Option<&Endpoint> {
        let method = request.method();
        let path = request.uri().path();
        if request.version() == Version::HTTP_2 {
            if method != Method::POST {
                return None;
            }
            let (_, endpoint) = self.grpc.iter().find(|(name, _)| name == path)?;
            return Some(endpoint);
        }
        let (_, _, endpoint) =
            self.rest.iter().find(|(own, prefix, _)| own == method && path.starts_with(prefix))?;
        Some(endpoint)
    }
}

#[derive(Clone)]
#[expect(missing_debug_implementations, reason = "endpoints are closures")]
pub struct Routes {
    pub router: Router,
    shortcuts: Arc<Shortcuts>,
    batched: Option<Arc<dyn BatchRoute>>,
    /// The source of `http.origins`.
    access: SharedAuthStore,
}

impl Routes {
    pub fn new(router: Router, shortcuts: Shortcuts, batched: Option<Arc<dyn BatchRoute>>) -> Self {
        Self { router, shortcuts: shortcuts.into(), batched, access: SharedAuthStore::default() }
    }

    /// The same routes, with CORS for the origins that `access` lists.
    pub(super) fn with_cors(&self, access: &SharedAuthStore) -> Self {
        Self { access: access.clone(), ..self.clone() }
    }

    pub(super) fn batch_route(&self, head: &Parts) -> Option<&Arc<dyn BatchRoute>> {
        self.batched
            .as_ref()
            .filter(|route| head.method == Method::POST && head.uri.path() == route.path())
    }

    pub(super) fn call(&self, request: Request) -> ResponseFuture {
        if request.headers().contains_key(header::ORIGIN) {
            return cors::respond(&self.access.current(), request, |request| self.route(request));
        }
        self.route(request)
    }

    #[inline]
    fn route(&self, request: Request) -> ResponseFuture {
        if let Some(endpoint) = self.shortcuts.find(&request) {
            return endpoint(request);
        }
        // A router is always ready, so `poll_ready` is not needed.
        Box::pin(self.router.clone().call(request))
    }
}

impl From<Router> for Routes {
    fn from(router: Router) -> Self {
        Self::new(router, Shortcuts::default(), None)
    }
}

//! What a file of routes declares. The macro `routes!` reads path and method from the attributes of
//! the handlers, so the router and the description cannot differ.

use axum::Router;
use axum::http::Method;
use axum::routing::MethodFilter;
use utoipa::openapi::path::Operation;
use utoipa::openapi::{HttpMethod, OpenApi, PathItem, Paths, RefOr, Schema};
use utoipa_axum::PathItemExt as _;

use super::shared_answers::Rejections;
use mmapd_http::connection::Shortcuts;
use mmapd_http::request::policy::{Audience, PeerPort, Policy};
use mmapd_http::request::routing::{BoxHandler, layered_with};
use service::RequestContext;

/// The parameters of a path that may have any bytes, also a `/`.
const NAMES: [&str; 2] = ["{key}", "{name}"];

/// Declares the handlers of one path.
///
/// It takes only the descriptions from `utoipa_axum`. The whole of that macro also builds a router,
/// which would be compiled for each handler and never used.
macro_rules! routes {
    ($($handler:path),+) => {
        $crate::declared::Operations::default()$(
            .with(
                |mut schemas| (utoipa_axum::routes!(@resolve_types $handler : schemas), schemas),
                mmapd_http::request::routing::BoxHandler::new($handler),
            )
        )+
    };
}
pub(crate) use routes;

type Schemas = Vec<(String, RefOr<Schema>)>;
/// Returns a handler's path, operation and methods, and adds the schemas that they refer to.
type Describe = fn(Schemas) -> ((String, Operation, Vec<HttpMethod>), Schemas);

/// The handlers of one path, and their descriptions.
#[derive(Default)]
pub(crate) struct Operations {
    schemas: Schemas,
    paths: Paths,
    handlers: Vec<(MethodFilter, BoxHandler)>,
}

impl Operations {
    #[inline(never)] // or all descriptions become one function, which takes long to optimise
    pub(crate) fn with(mut self, describe: Describe, handler: BoxHandler) -> Self {
        let ((path, operation, methods), schemas) = describe(self.schemas);
        let filter = methods.iter().map(HttpMethod::to_method_filter).reduce(MethodFilter::or);
        self.handlers.push((filter.expect("a handler has a method"), handler));
        self.schemas = schemas;
        self.paths.add_path_operation(path, methods, operation);
        self
    }
}

fn operations(item: &PathItem) -> impl Iterator<Item = (HttpMethod, &Option<Operation>)> {
    let all = [
        (HttpMethod::Get, &item.get),
        (HttpMethod::Head, &item.head),
        (HttpMethod::Put, &item.put),
        (HttpMethod::Post, &item.post),
        (HttpMethod::Delete, &item.delete),
        (HttpMethod::Patch, &item.patch),
    ];
    all.into_iter()
}

/// One path with its methods.
#[expect(missing_debug_implementations, reason = "it is only passed to a router")]
pub struct Declared {
    routes: Operations,
    policy: Policy,
    rejections: Option<Rejections>,
    shortcuts: &'static [Method],
}

impl Declared {
    /// A path of the data API. Each of its requests needs an in-flight permit.
    pub(crate) fn data(routes: Operations) -> Self {
        let policy = Policy { is_data: true, ..Policy::default() };
        Self { routes, policy, rejections: Some(Rejections::Data), shortcuts: &[] }
    }

    /// Any other path.
    pub(crate) fn other(routes: Operations) -> Self {
        Self { routes, policy: Policy::default(), rejections: None, shortcuts: &[] }
    }

    /// A path below `/v1/auth`.
    pub(crate) fn accounts(routes: Operations) -> Self {
        Self { rejections: Some(Rejections::Accounts), ..Self::other(routes) }
    }

    /// A path below `/v1/cluster`. Members relay such requests to each other.
    pub(crate) fn cluster(routes: Operations) -> Self {
        Self::other(routes).on_peer_port(PeerPort::All)
    }

    /// Documents the responses of a request that needs the leader.
    pub(crate) fn needing_leader(self) -> Self {
        Self { rejections: Some(Rejections::Leader), ..self }
    }

    /// See [`Policy::liveness`].
    pub(crate) fn with_liveness(mut self, method: Method) -> Self {
        self.policy.liveness = Some(method);
        self
    }

    /// These methods bypass the router, so their handlers cannot use its `Path` extractor. The path
    /// must end in one of [`NAMES`].
    pub(crate) fn with_shortcuts(self, shortcuts: &'static [Method]) -> Self {
        Self { shortcuts, ..self }
    }

    pub(crate) fn serving(mut self, audience: Audience) -> Self {
        self.policy.audience = audience;
        self
    }

    pub fn on_peer_port(mut self, requests: PeerPort) -> Self {
        self.policy.peer_port = requests;
        self
    }

    pub fn policy(&self) -> &Policy {
        &self.policy
    }

    pub fn path(&self) -> &str {
        self.routes.paths.paths.keys().next().expect("`routes!` takes a handler")
    }

    /// The tags of its operations.
    pub(crate) fn tags(&self) -> impl Iterator<Item = &str> {
        let all = self.routes.paths.paths.values().flat_map(operations).flat_map(|(_, it)| it);
        all.flat_map(|it| it.tags.iter().flatten()).map(String::as_str)
    }

    /// Adds the path to the description.
    pub(crate) fn describe(self, document: &mut OpenApi) {
        let Operations { schemas, mut paths, .. } = self.routes;
        if let Some(rejections) = self.rejections {
            paths.paths.values_mut().for_each(|item| rejections.add_to(item));
        }
        document.paths.paths.extend(paths.paths);
        document.components.get_or_insert_default().schemas.extend(schemas);
    }

    /// Adds the path to a router. The metrics count its requests under its pattern, never under a key.
    pub fn route(
        self,
        router: Router,
        shortcuts: &mut Shortcuts,
        context: &RequestContext,
    ) -> Router {
        let path = &self.path().to_owned();
        let parent = NAMES.iter().find_map(|name| path.strip_suffix(name));
        let handlers = self.routes.handlers;
        let methods = layered_with(handlers, context, path, self.policy, |filter, endpoint| {
            for method in self.shortcuts {
                if MethodFilter::try_from(method.clone()).is_ok_and(|it| it == filter) {
                    let prefix = parent.expect("the path ends in a name").to_owned();
                    shortcuts.rest.push((method.clone(), prefix, endpoint.clone()));
                }
            }
        });
        let Some(parent) = parent else {
            return router.route(path, methods);
        };
        let name = path[parent.len()..].trim_matches(['{', '}']);
        let router = router.route(&format!("{parent}{{*{name}}}"), methods.clone());
        // On the parent path, the name is a query parameter. Legacy routes do not support that.
        if parent.starts_with("/v1/") { router.route(parent, methods) } else { router }
    }
}

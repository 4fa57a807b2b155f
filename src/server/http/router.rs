//! The table of routes: which handler answers which method and path.

use axum::Router;

use mmapd_http::connection::{Routes, Shortcuts};
use mmapd_http::request::routing::with_fallbacks;
use rest::{docs, routes, ui};
use service::RequestContext;

pub(super) fn router(context: RequestContext) -> Routes {
    let (etcd, grpc) = etcd_api::routes(&context);
    let mut shortcuts = Shortcuts { grpc, rest: Vec::new() };
    let batched = etcd_api::batch_route(&context);
    let router = routes::all()
        .fold(Router::new(), |router, declared| declared.route(router, &mut shortcuts, &context))
        .merge(etcd)
        .merge(ui::slash(&context))
        .merge(docs::router(&context));
    Routes::new(with_fallbacks(router, &context), shortcuts, batched)
}

/// The path patterns that `http.probe_listen` serves.
pub(super) fn monitoring_paths() -> Vec<String> {
    let declared = routes::all().filter(|declared| declared.policy().is_for_monitoring());
    declared.map(|declared| declared.path().to_owned()).chain(etcd_api::probe_paths()).collect()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use axum::body::Body;
    use axum::extract::Request;
    use axum::http::Method;
    use http_body_util::BodyExt as _;
    use serde_json::Value;
    use tower::ServiceExt as _;

    use super::*;
    use mmapd_http::request::policy::{Audience, PeerPort, Policy};
    use replica::node::{Consistency, Node};
    use rest::openapi;
    use service::auth::DENIED;
    use settings::Config;
    use telemetry::metrics;

    /// Requests that reach the permission check. The examples of the description do, except for
    /// routes that are named here.
    fn samples(method: &str, path: &str, description: &Value) -> Vec<(String, String)> {
        let bare = path
            .replace("{key}", "a")
            .replace("{account}", "a")
            .replace("{role}", "a")
            .replace("{name}", "a")
            .replace("{id}", "1");
        let bodies = |bodies: &[&str]| {
            bodies.iter().map(|body| (bare.clone(), (*body).to_owned())).collect()
        };
        match (method, path) {
            ("post", "/v1/txn") => bodies(&[
                r#"{"then":[{"put":{"key":"a","value":"1"}}]}"#,
                r#"{"then":[{"get":{"key":"a"}}]}"#,
            ]),
            ("post", "/v1/batch") => bodies(&[r#"{"put":{"key":"a","value":"1"}}"#]),
            ("post", "/set/{key}") => bodies(&["value=1"]),
            ("delete", "/v1/history") => vec![(bare + "?before=0", String::new())],
            (_, "/v1/quotas/storage") => vec![(bare + "?prefix=a", r#"{"keys":1}"#.into())],
            ("delete", "/v1/keys") => vec![(bare + "?prefix=a", String::new())],
            ("delete", "/v1/locks/{name}") => vec![(bare + "?token=1", String::new())],
            (_, _) => {
                let content = &description["paths"][path][method]["requestBody"]["content"];
                let schemas = content.as_object().into_iter().flat_map(serde_json::Map::values);
                let example =
                    schemas.filter_map(|it| it["schema"]["$ref"].as_str()).find_map(|it| {
                        let schema = description.pointer(it.strip_prefix('#')?)?;
                        schema.get("example").map(Value::to_string)
                    });
                vec![(bare, example.unwrap_or_default())]
            }
        }
    }

    async fn is_denied(router: &Router, method: &str, target: &str, body: String) {
        let method = Method::from_bytes(method.to_uppercase().as_bytes()).expect("a method");
        let mut request =
            Request::builder().method(&method).uri(target).header("host", "localhost");
        if method == Method::PATCH {
            request = request.header("content-type", "application/merge-patch+json");
        }
        let request = request.body(Body::from(body)).expect("a request");
        let response = router.clone().oneshot(request).await.expect("an answer");
        let status = response.status();
        let body = response.into_body().collect().await.expect("a body").to_bytes();
        let text = String::from_utf8_lossy(&body);
        let denied = if method == Method::HEAD { status == 409 } else { text.contains(DENIED) };
        assert!(denied, "{method} {target} is not asked about: {status} {text}");
    }

    #[test]
    fn only_the_listed_routes_deviate_from_the_default_policy() {
        let paths = |wanted: &dyn Fn(&Policy) -> bool| {
            let declared = routes::all().filter(|declared| wanted(declared.policy()));
            let mut paths: Vec<String> = declared.map(|it| it.path().to_owned()).collect();
            paths.sort();
            paths
        };
        let public = [
            "/livez",
            "/openapi.json",
            "/readyz",
            "/ui",
            "/ui/{file}",
            "/v1/auth/login",
            "/v1/cluster/enroll",
            "/v1/cluster/enroll/check",
            "/v1/cluster/roster",
            "/v1/cluster/succession",
            "/v1/openapi-app.json",
            "/v1/openapi.json",
        ];
        assert_eq!(paths(&Policy::is_public), public);
        assert_eq!(paths(&Policy::is_for_monitoring), ["/livez", "/metrics", "/readyz"]);
        assert_eq!(
            paths(&|it| it.peer_port == PeerPort::Reads),
            [
                "/v1/auth",
                "/v1/backups",
                "/v1/backups/archives",
                "/v1/backups/node",
                "/v1/quotas",
                "/v1/settings",
                "/v1/status"
            ]
        );
        for declared in routes::all() {
            let Policy { audience, peer_port, .. } = *declared.policy();
            let path = declared.path();
            assert_eq!(peer_port == PeerPort::All, path.starts_with("/v1/cluster"), "{path}");
            assert_eq!(audience == Audience::Peers, path.starts_with("/v1/raft/"), "{path}");
        }
    }

    /// Finds a route that does not check permissions.
    #[test]
    fn every_route_asks_whether_it_may() {
        let dir = tempfile::tempdir().expect("a directory");
        let mut config = Config::default();
        config.storage.db = dir.path().join("db");
        config.storage.log = dir.path().join("log");
        config.storage.map_max = 1 << 30;
        let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
        runtime.expect("a runtime").block_on(async {
            let resources = service::Resources::new(&config, credentials::Credentials::default());
            let node =
                Node::start(&config, &resources.credentials, metrics::install()).expect("a node");
            let handle = node.handle();
            let timeout = Duration::from_secs(30);
            handle.view(Consistency::Linearizable, timeout).await.expect("it leads");
            let context = RequestContext::denying_all(handle, config, resources);
            let router = router(context).router;
            let description = serde_json::to_value(openapi()).expect("plain data");
            for (path, methods) in description["paths"].as_object().expect("paths") {
                for method in methods.as_object().expect("methods").keys() {
                    for (target, body) in samples(method, path, &description) {
                        is_denied(&router, method, &target, body).await;
                    }
                }
            }
            let fields = r#"{"key":"YQ==","leader":{"key":"YQ=="},"create_request":{},
                "ID":1,"peerURLs":["http://localhost:1"]}"#;
            for path in etcd_api::gateway_paths() {
                is_denied(&router, "post", &path, fields.into()).await;
            }
            for page in ["/version", "/health", "/docs/", "/docs/swagger-ui.css", "/ui/"] {
                is_denied(&router, "get", page, String::new()).await;
            }
            drop(router);
            node.stop().await.expect("an orderly end");
        });
    }
}

//! `/ui`: the dashboard. Its page, style and scripts are part of this program.
//!
//! The dashboard is an ordinary client of the API, and this module only serves its files. The
//! content security policy lets the page load these files and call this node, and keeps data from
//! being run as code.

use axum::Router;
use axum::extract::{Request, State};
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::get;
use utoipa_axum::routes;
use xxhash_rust::xxh3::xxh3_64;

use super::declared::Declared;
use super::request::layer::RouteLayer;
use crate::http::request::parameters::query;
use crate::http::request::{ApiError, Edge, Need, Verb};

/// The content security policy: the page may load its own files and call this node.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; \
    img-src 'self' data:; connect-src 'self'; base-uri 'none'; form-action 'none'; \
    frame-ancestors 'none'; require-trusted-types-for 'script'";
const SCRIPT: &str = "text/javascript; charset=utf-8";

const PAGE: File =
    File { name: "index.html", kind: "text/html; charset=utf-8", text: include_str!("index.html") };

/// The files that the page loads.
const FILES: [File; 14] = [
    File { name: "style.css", kind: "text/css; charset=utf-8", text: include_str!("style.css") },
    File { name: "icon.svg", kind: "image/svg+xml", text: include_str!("icon.svg") },
    script("app.js", include_str!("app.js")),
    script("api.js", include_str!("api.js")),
    script("bytes.js", include_str!("bytes.js")),
    script("chart.js", include_str!("chart.js")),
    script("cluster.js", include_str!("cluster.js")),
    script("dom.js", include_str!("dom.js")),
    script("editor.js", include_str!("editor.js")),
    script("feed.js", include_str!("feed.js")),
    script("keys.js", include_str!("keys.js")),
    script("numbers.js", include_str!("numbers.js")),
    script("value.js", include_str!("value.js")),
    script("watch.js", include_str!("watch.js")),
];

/// A file of the page.
#[derive(Clone, Copy, Debug)]
struct File {
    name: &'static str,
    kind: &'static str,
    text: &'static str,
}

const fn script(name: &'static str, text: &'static str) -> File {
    File { name, kind: SCRIPT, text }
}

impl File {
    /// Answers with the file. Clients have to revalidate it, since the next version of the program
    /// may have another file with this name.
    fn answer(self, request_headers: &HeaderMap) -> Response {
        let tag = format!("\"{:016x}\"", xxh3_64(self.text.as_bytes()));
        let known =
            request_headers.get_all(header::IF_NONE_MATCH).iter().any(|given| is_in(&tag, given));
        let mut response = if known {
            StatusCode::NOT_MODIFIED.into_response()
        } else {
            ([(header::CONTENT_TYPE, self.kind)], self.text).into_response()
        };
        let headers = response.headers_mut();
        let mut set = |name, value| headers.insert(name, HeaderValue::from_static(value));
        set(header::CACHE_CONTROL, "no-cache");
        set(header::CONTENT_SECURITY_POLICY, POLICY);
        set(header::X_CONTENT_TYPE_OPTIONS, "nosniff");
        set(header::REFERRER_POLICY, "no-referrer");
        headers.extend(HeaderValue::try_from(tag).map(|tag| (header::ETAG, tag)));
        response
    }
}

/// Whether `tag` is in the client's list. Weak tags match too (RFC 9110, 13.1.2).
fn is_in(tag: &str, given: &HeaderValue) -> bool {
    let mut tags = given.to_str().unwrap_or_default().split(',').map(str::trim);
    tags.any(|one| one == "*" || one.strip_prefix("W/").unwrap_or(one) == tag)
}

/// Redirects `/ui/` to `/ui`.
pub(crate) fn slash(edge: &Edge) -> Router<Edge> {
    let layer = RouteLayer::of(edge, "/ui", |_| false, false);
    Router::new().route("/ui/", get(page_without_slash).layer(layer))
}

pub(crate) fn routes() -> Vec<Declared> {
    vec![Declared::other(routes!(page)), Declared::other(routes!(file))]
}

async fn page_without_slash(State(edge): State<Edge>) -> Result<Redirect, ApiError> {
    edge.allow(&[Need::all(Verb::Probe)])?;
    Ok(Redirect::to("/ui"))
}

/// The dashboard
///
/// A page for browsers with the members of the cluster, its performance, its keys and their
/// changes. The page needs no credentials. It requests its data with the token that the user
/// enters.
#[utoipa::path(
    get, path = "/ui", operation_id = "dashboard", tag = "operations",
    params(("If-None-Match" = Option<String>, Header, description = "`ETag`s of the versions that the client has")),
    responses(
        (status = 200, body = String, content_type = "text/html", description = "the page", headers(("ETag" = String, description = "identifies this version of the file"))),
        (status = 304, description = "not changed"),
    ),
)]
pub(crate) async fn page(State(edge): State<Edge>, request: Request) -> Result<Response, ApiError> {
    edge.allow(&[Need::all(Verb::Probe)])?;
    query::<()>(request.uri())?;
    Ok(PAGE.answer(request.headers()))
}

/// A file of the dashboard
#[utoipa::path(
    get, path = "/ui/{file}", operation_id = "dashboardFile", tag = "operations",
    params(
        ("file" = String, Path, description = "the name of the file", example = "style.css"),
        ("If-None-Match" = Option<String>, Header, description = "`ETag`s of the versions that the client has"),
    ),
    responses(
        (status = 200, content((String = "text/javascript"), (String = "text/css"), (String = "image/svg+xml")), description = "the file", headers(("ETag" = String, description = "identifies this version of the file"))),
        (status = 304, description = "not changed"),
        (status = 404, description = "`not-found`"),
    ),
)]
pub(crate) async fn file(State(edge): State<Edge>, request: Request) -> Result<Response, ApiError> {
    edge.allow(&[Need::all(Verb::Probe)])?;
    query::<()>(request.uri())?;
    let name = request.uri().path().strip_prefix("/ui/").unwrap_or_default();
    let file = FILES.iter().find(|file| file.name == name);
    let file = file.ok_or_else(|| ApiError::NotFound("the dashboard has no such file".into()))?;
    Ok(file.answer(request.headers()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks that every file named by the page and its scripts is served, and that no script is
    /// inline.
    #[test]
    fn the_page_names_only_its_files() {
        let mut named = 0;
        for file in FILES.iter().chain([&PAGE]) {
            assert!(file.text.is_ascii(), "{} has other letters than ASCII", file.name);
            for (before, after) in [("\"/ui/", '"'), ("from \"./", '"')] {
                for part in file.text.split(before).skip(1) {
                    let name = part.split(after).next().unwrap_or_default();
                    assert!(FILES.iter().any(|one| one.name == name), "{}: {name}", file.name);
                    named += 1;
                }
            }
        }
        assert!(named >= FILES.len(), "every file is named by some other");
        for forbidden in ["<script>", "<style", " style=", " onclick=", "http:", "https:"] {
            assert!(!PAGE.text.contains(forbidden), "{forbidden}");
        }
    }

    #[test]
    fn data_never_becomes_markup() {
        for file in FILES {
            for forbidden in
                ["innerHTML", "outerHTML", "insertAdjacentHTML", "document.write", "eval("]
            {
                assert!(!file.text.contains(forbidden), "{}: {forbidden}", file.name);
            }
        }
    }

    #[test]
    fn tags_are_compared_weakly() {
        let given = HeaderValue::from_static("\"a\", W/\"b\"");
        assert!(is_in("\"a\"", &given) && is_in("\"b\"", &given) && !is_in("\"c\"", &given));
        assert!(is_in("\"c\"", &HeaderValue::from_static("*")));
    }
}

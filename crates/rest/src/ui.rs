//! `/ui`: the dashboard. Its files come from `crates/dashboard` and are part of this program.
//!
//! The dashboard is an ordinary client of the API, and this module only serves its files. The
//! content security policy lets the page load these files and call this node, and keeps data from
//! being run as code.

use axum::Router;
use axum::extract::Request;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::MethodFilter;

use super::declared::{Declared, routes};
use credentials::auth::{Permission, Verb};
use mmapd_http::request::accept;
use mmapd_http::request::extract::has_tag;
use mmapd_http::request::parameters::query;
use mmapd_http::request::policy::{Audience, Policy};
use mmapd_http::request::problem::HttpError;
use mmapd_http::request::routing::{BoxHandler, layered};
use service::{ApiError, RequestContext};
use xxhash_rust::xxh3::xxh3_64;

/// The content security policy: the page may load its own files and call this node.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; \
    img-src 'self' data:; connect-src 'self'; base-uri 'none'; form-action 'none'; \
    frame-ancestors 'none'; require-trusted-types-for 'script'";

fn content_type(name: &str) -> &'static str {
    match name.rsplit('.').next() {
        Some("html") => "text/html; charset=utf-8",
        Some("js") => "text/javascript; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        Some(_) | None => "text/plain; charset=utf-8",
    }
}

/// Serves a file. Clients must revalidate it, because the next version may reuse its name.
pub(crate) fn answer(request: &Request) -> Result<Response, ApiError> {
    query::<()>(request.uri())?;
    let name = request.uri().path().strip_prefix("/ui/").unwrap_or("index.html");
    let asked = request.headers();
    let file = dashboard::FILES.iter().find(|file| file.name == name);
    let file = file.ok_or_else(|| ApiError::NotFound("the dashboard has no such file".into()))?;
    let gzip = file.gzip.filter(|_| accept::takes_gzip(asked));
    let content = gzip.unwrap_or(file.plain);
    let tag = format!("\"{:016x}\"", xxh3_64(content));
    // Weak tags match too (RFC 9110, 13.1.2).
    let is_known = has_tag(asked, &header::IF_NONE_MATCH, |given| {
        given == "*" || given.strip_prefix("W/").unwrap_or(given) == tag
    });
    let mut response = if is_known {
        StatusCode::NOT_MODIFIED.into_response()
    } else {
        let encoding = gzip.map(|_| [(header::CONTENT_ENCODING, "gzip")]);
        ([(header::CONTENT_TYPE, content_type(name))], encoding, content).into_response()
    };
    let headers = response.headers_mut();
    let mut set = |name, value| headers.insert(name, HeaderValue::from_static(value));
    set(header::CACHE_CONTROL, "no-cache");
    set(header::CONTENT_SECURITY_POLICY, POLICY);
    set(header::X_CONTENT_TYPE_OPTIONS, "nosniff");
    set(header::REFERRER_POLICY, "no-referrer");
    if file.gzip.is_some() {
        set(header::VARY, "Accept-Encoding");
    }
    headers.extend(HeaderValue::try_from(tag).map(|tag| (header::ETAG, tag)));
    Ok(response)
}

/// Redirects `/ui/` to `/ui`.
pub fn slash(context: &RequestContext) -> Router {
    let policy = Policy::of(Audience::Everyone);
    let methods = [(MethodFilter::GET, BoxHandler::new(page_without_slash))];
    Router::new().route("/ui/", layered(methods, context, "/ui", policy))
}

pub fn routes() -> Vec<Declared> {
    [routes!(page), routes!(file)].map(|it| Declared::other(it).serving(Audience::Everyone)).into()
}

async fn page_without_slash(context: RequestContext) -> Result<Redirect, HttpError> {
    context.allow(&[Permission::all(Verb::Probe)])?;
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
pub(crate) async fn page(context: RequestContext, request: Request) -> Result<Response, HttpError> {
    context.allow(&[Permission::all(Verb::Probe)])?;
    answer(&request).map_err(HttpError)
}

/// A file of the dashboard
#[utoipa::path(
    get, path = "/ui/{file}", operation_id = "dashboardFile", tag = "operations",
    params(
        ("file" = String, Path, description = "the name of the file", example = "icon.svg"),
        ("If-None-Match" = Option<String>, Header, description = "`ETag`s of the versions that the client has"),
    ),
    responses(
        (status = 200, content((String = "text/javascript"), (String = "text/css"), (String = "image/svg+xml"), (String = "text/plain"), (String = "text/html")), description = "the file", headers(("ETag" = String, description = "identifies this version of the file"))),
        (status = 304, description = "not changed"),
        (status = 404, description = "`not-found`"),
    ),
)]
pub(crate) async fn file(context: RequestContext, request: Request) -> Result<Response, HttpError> {
    context.allow(&[Permission::all(Verb::Probe)])?;
    answer(&request).map_err(HttpError)
}

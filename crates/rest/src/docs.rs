//! Swagger UI at `/docs`. It loads nothing from other servers: there is no validator, and all files
//! are part of this program.
//!
//! The router of `utoipa-swagger-ui` is not used. It would compile a second writer of the whole
//! description, for routes that this service has already.

use std::sync::Arc;

use axum::Router;
use axum::http::{HeaderValue, StatusCode, Uri, header};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::MethodFilter;

use credentials::auth::{Permission, Verb};
use mmapd_http::request::extract::percent_decode;
use mmapd_http::request::layer::RouteLayer;
use mmapd_http::request::policy::{Audience, Policy};
use mmapd_http::request::problem::HttpError;
use mmapd_http::request::routing::{BoxHandler, method_route};
use service::RequestContext;
use utoipa_swagger_ui::Config;

const FOLDER: &str = "/docs/";
pub(crate) const PATHS: [&str; 3] = ["/docs", FOLDER, "/docs/{*rest}"];
/// The pages may load their own files, and inline images and styles.
const POLICY: &str = "default-src 'self'; img-src 'self' data:; \
    style-src 'self' 'unsafe-inline'; frame-ancestors 'none'";

/// The files that replace bundled ones, with their types. `Config` cannot hold a plugin or styles.
const OWN_FILES: [(&str, &str, &str); 2] = [
    ("swagger-initializer.js", "text/javascript", include_str!("docs/swagger-initializer.js")),
    ("index.css", "text/css", include_str!("docs/index.css")),
];

pub fn router(context: &RequestContext) -> Router {
    let layer = RouteLayer::unmeasured(context, "/docs", Policy::of(Audience::Everyone));
    let route = method_route(MethodFilter::GET, BoxHandler::new(public).behind(layer));
    PATHS.iter().fold(Router::new(), |router, path| router.route(path, route.clone()))
}

fn file(uri: &Uri) -> Result<Response, HttpError> {
    let Some(name) = uri.path().strip_prefix(FOLDER) else {
        return Ok(Redirect::to(FOLDER).into_response());
    };
    let name = percent_decode(name, false)?;
    let name = String::from_utf8_lossy(&name);
    if let Some((_, kind, text)) = OWN_FILES.into_iter().find(|(own, ..)| *own == name) {
        return Ok(([(header::CONTENT_TYPE, kind)], text).into_response());
    }
    let found = utoipa_swagger_ui::serve(&name, Arc::new(Config::default()));
    let Some(file) = found.expect("the settings of the page are plain data") else {
        return Ok(StatusCode::NOT_FOUND.into_response());
    };
    let encoding = file.gzpipped.then_some([(header::CONTENT_ENCODING, "gzip")]);
    Ok(([(header::CONTENT_TYPE, file.content_type)], encoding, file.bytes).into_response())
}

async fn public(context: RequestContext, uri: Uri) -> Result<Response, HttpError> {
    context.allow(&[Permission::all(Verb::Probe)])?;
    Ok(answer(&uri))
}

/// Everyone gets the same files. Browsers revalidate them, since the next version may have others.
pub(crate) fn answer(uri: &Uri) -> Response {
    let mut response = file(uri).into_response();
    let headers = response.headers_mut();
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-cache"));
    headers.insert(header::CONTENT_SECURITY_POLICY, HeaderValue::from_static(POLICY));
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

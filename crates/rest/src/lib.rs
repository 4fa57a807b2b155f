//! The REST API, its OpenAPI document, and the pages of the dashboard and of Swagger UI.
//!
//! A handler only parses a request, calls `service` and renders the response. Each route is
//! declared once, for the router and for the document, so the two cannot differ. This crate does
//! not depend on etcd's API.

mod app_openapi;
pub mod declared;
pub mod docs;
mod openapi;
pub mod routes;
mod shared_answers;
pub mod ui;

pub use app_openapi::app_openapi;
pub use openapi::{client_openapi, openapi};
pub use routes::history::reason_json;

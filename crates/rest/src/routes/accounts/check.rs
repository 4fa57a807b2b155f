//! `/v1/auth/check`

use std::collections::BTreeMap;

use axum::Json;
use axum::extract::Request;
use serde::Serialize;

use super::{BODY_MAX, read_body, roles, timeout};
use crate::declared::{Declared, routes};
use api::jwt::{AccessPlan, AccessPreview};
use credentials::auth::{Accounts, Kind, Permission, Verb};
use mmapd_http::request::parameters::Waiting;
use mmapd_http::request::problem::HttpError;
use service::accounts::{self, cannot_set};
use service::{ApiError, RequestContext};

/// The size limit of the accounts.
const PLAN_MAX: u64 = 8 << 20;

pub(super) fn routes() -> Vec<Declared> {
    vec![Declared::accounts(routes!(check))]
}

/// Check changes to roles, issuers and bindings
///
/// Changes nothing and fetches no keys. Fails as the first invalid change would. Needs `operate`.
#[utoipa::path(
    post, path = "/v1/auth/check", operation_id = "checkAccess", tag = "accounts",
    params(Waiting),
    request_body = AccessPlan,
    responses(
        (status = 200, body = AccessPreview, description = "what would change"),
        (status = 404, description = "`not-found`: there is no such role, issuer or binding"),
        (status = 409, description = "`conflict`: a user or token has a binding's name"),
        (status = 422, description = "`unprocessable`: no administrator would remain"),
    ),
)]
async fn check(
    context: RequestContext,
    request: Request,
) -> Result<Json<AccessPreview>, HttpError> {
    context.precheck(&[Permission::all(Verb::Operate)])?;
    let timeout = timeout(&context, request.uri())?;
    let mut plan: AccessPlan = read_body(&context, request, PLAN_MAX).await?;
    Accounts::check_count(plan.roles.len() + plan.bindings.len()).map_err(ApiError::from)?;
    check_sizes(Kind::Role, &plan.roles)?;
    check_sizes(Kind::Issuer, &plan.issuers)?;
    check_sizes(Kind::Binding, &plan.bindings)?;
    let mut parsed = BTreeMap::new();
    for (name, rights) in std::mem::take(&mut plan.roles) {
        let role = roles::parse(&name, rights).map_err(cannot_set(Kind::Role, &name))?;
        parsed.insert(name, role);
    }
    Ok(Json(accounts::preview(&context, timeout, plan, parsed).await?))
}

/// Each entry must fit into a request of its own.
fn check_sizes(kind: Kind, entries: &BTreeMap<String, impl Serialize>) -> Result<(), ApiError> {
    for (name, entry) in entries {
        if serde_json::to_vec(entry).expect("plain data").len() as u64 > BODY_MAX {
            let why = format!("it is larger than {} KiB", BODY_MAX >> 10);
            return Err(cannot_set(kind, name)(ApiError::BadRequest(why)));
        }
    }
    Ok(())
}

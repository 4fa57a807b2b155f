//! Tries changes on a copy of the accounts.

use std::collections::BTreeMap;
use std::time::Duration;

use super::jwt::{parse_binding, parse_issuer};
use super::{Administration, changes, read};
use crate::{ApiError, RequestContext};
use api::jwt::{AccessPlan, AccessPreview};
use credentials::auth::{AccountError, Accounts, Kind, Permission, Role, Verb};
use replica::tasks;

/// Fails as the first invalid step of `plan` would. `roles` are its parsed roles.
pub async fn preview(
    context: &RequestContext,
    timeout: Duration,
    plan: AccessPlan,
    roles: BTreeMap<String, Role>,
) -> Result<AccessPreview, ApiError> {
    // It only checks, so the caller need not have all permissions.
    let admin = Administration { context, timeout };
    let access = read(context, &[Permission::all(Verb::Operate)], timeout).await?;
    let has_later_steps = !(roles.is_empty()
        && plan.issuers.is_empty()
        && plan.bindings.is_empty()
        && plan.delete_roles.is_empty());
    if has_later_steps && access.administers_through(&context.origin.caller, &plan.delete_bindings)
    {
        return Err(ApiError::Conflict(
            "the plan begins by deleting the binding that makes you an administrator; create its \
             replacement first, by applying the file without --prune"
                .into(),
        ));
    }
    let tried = tasks::spawn_blocking(move || {
        let mut after = access.accounts().clone();
        let mut preview = AccessPreview::default();
        preview.warnings = apply(&mut after, plan, roles)?;
        preview.changes = changes::between(access.accounts(), &after);
        Ok::<_, ApiError>((access, after, preview))
    });
    let (access, after, preview) = tried.await.map_err(|_| ApiError::shutting_down())??;
    admin.check::<ApiError>(access.accounts(), &after)?;
    Ok(preview)
}

/// Returns the warnings.
fn apply(
    accounts: &mut Accounts,
    plan: AccessPlan,
    roles: BTreeMap<String, Role>,
) -> Result<Vec<String>, ApiError> {
    for name in &plan.delete_bindings {
        accounts.remove(Kind::Binding, name)?;
    }
    for (name, role) in roles {
        if !accounts.roles.contains_key(&name) {
            accounts.add(Kind::Role, &name).map_err(cannot_set(Kind::Role, &name))?;
        }
        accounts.roles.insert(name, role);
    }
    for (name, spec) in plan.issuers {
        parse_issuer(spec)
            .map_err(AccountError::Invalid)
            .and_then(|issuer| accounts.set_issuer(&name, issuer))
            .map_err(cannot_set(Kind::Issuer, &name))?;
    }
    let names: Vec<_> = plan.bindings.keys().cloned().collect();
    let bindings =
        plan.bindings.into_iter().map(|(name, spec)| (name.clone(), parse_binding(&name, spec)));
    accounts
        .set_bindings(bindings)
        .map_err(|(name, error)| cannot_set(Kind::Binding, &name)(error))?;
    accounts.validate()?;
    accounts.remove_roles(&plan.delete_roles)?;
    Ok(accounts.binding_warnings(&names))
}

/// Names the record in the error of one step.
pub fn cannot_set<E: Into<ApiError>>(kind: Kind, name: &str) -> impl Fn(E) -> ApiError {
    move |error| {
        let mut error = error.into();
        if let ApiError::BadRequest(why) | ApiError::NotFound(why) | ApiError::Conflict(why) =
            &mut error
        {
            *why = format!("cannot set {}: {why}", kind.describe(name));
        }
        error
    }
}

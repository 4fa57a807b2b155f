//! JWT login: authenticates a token that is not cached, and changes issuers and bindings.

use std::net::IpAddr;
use std::sync::Arc;

use futures_util::future::join_all;

use super::issuer_keys::ask_leader;
use super::logins::catch_up;
use super::{Administration, FetchReport, FetchRequest, jwks};
use crate::admission::{self, Class, Tenant};
use crate::{ApiError, RequestContext};
use api::jwt::{BindingSpec, IssuerSpec};
use credentials::auth::jwt::{Jwt, JwtError, parse_keys};
use credentials::auth::{Binding, Caller, Hash, Issuer, KeySource, Kind};
use replica::node::wall_ms;

/// Identifies the holder of a JWT. Before it rejects a token for a reason that depends on the
/// accounts, the node catches up with the cluster.
pub async fn authenticate_jwt(
    context: &RequestContext,
    address: Option<IpAddr>,
    token: &str,
) -> Result<Caller, ApiError> {
    let jwt = Arc::new(Jwt::parse(token, wall_ms())?);
    let tenant = Tenant::at(address);
    let verify = || verify(context, &tenant, &jwt);
    if context.handle.is_initialized() {
        let verified = verify().await?;
        // An open cluster ignores the tokens that were meant for a proxy in front of it.
        let is_ignored = matches!(verified, Err(JwtError::UnknownIssuer))
            && !context.access.current().is_enabled();
        if verified.is_ok() || is_ignored {
            return Ok(verified?);
        }
    }
    let _permit = admission::admit(context, &tenant, Class::Control)?;
    let timeout = context.config.limits.request_timeout;
    catch_up(context, timeout).await?;
    let error = match verify().await? {
        Ok(caller) => return Ok(caller),
        Err(error) => error,
    };
    let requests = fetch_requests(context, &jwt, token, error);
    if requests.is_empty() {
        return Err(error.into());
    }
    let tried = join_all(requests.iter().map(|it| ask_leader(context, it))).await;
    catch_up(context, timeout).await?;
    let verified = verify().await?;
    let lacks_key = matches!(verified, Err(JwtError::UnknownKey));
    // An issuer without a binding may know a rotated key before the one with a binding does.
    let may_lack_key = lacks_key || matches!(verified, Err(JwtError::NoBinding));
    let why = if may_lack_key && tried.iter().any(Option::is_none) {
        "will be fetched soon"
    } else if lacks_key && tried.iter().flatten().any(FetchReport::is_inconclusive) {
        "cannot be fetched; see `mmapctl auth issuer ls`"
    } else {
        return Ok(verified?);
    };
    let detail = format!("the JWT's signing key (kid) is not known yet; the issuer's keys {why}");
    Err(ApiError::KeyPending(detail))
}

/// Checks a token against this node's accounts. Only a token without a cached result has to queue.
async fn verify(
    context: &RequestContext,
    tenant: &Tenant,
    jwt: &Arc<Jwt>,
) -> Result<Result<Caller, JwtError>, ApiError> {
    if let Some(cached) = context.access.current().cached_jwt(jwt, wall_ms()) {
        return Ok(cached);
    }
    let (access, jwt) = (context.access.clone(), Arc::clone(jwt));
    let check = move || access.current().verify_jwt(&jwt, wall_ms());
    admission::verify_signature(context, tenant, check).await
}

/// Empty if no fetched key could resolve `error`, or the request needs no token.
fn fetch_requests(
    context: &RequestContext,
    jwt: &Jwt,
    token: &str,
    error: JwtError,
) -> Vec<FetchRequest> {
    let access = context.access.current();
    let key = Hash::of(jwt.key_id().unwrap_or(token).as_bytes());
    access
        .accounts()
        .issuers_to_fetch(jwt, error)
        .into_iter()
        .filter(|_| access.is_enabled())
        .map(|name| FetchRequest { issuer: name.clone(), key: Some(key.clone()) })
        .collect()
}

impl From<JwtError> for ApiError {
    fn from(error: JwtError) -> Self {
        Self::InvalidJwt(error)
    }
}

impl Administration<'_> {
    /// Creates or replaces an issuer, and waits briefly for its keys. An unreachable issuer is stored
    /// too, because it may depend on this cluster to start.
    pub async fn set_issuer(
        &self,
        name: &str,
        spec: IssuerSpec,
    ) -> Result<(Issuer, Option<FetchReport>), ApiError> {
        let issuer = parse_issuer(spec).map_err(ApiError::BadRequest)?;
        let set = self.change("set", Kind::Issuer.describe(name), |accounts| {
            accounts.set_issuer(name, issuer.clone()).map_err(ApiError::from)
        });
        set.await?;
        let mut report = None;
        if issuer.source.is_some() {
            report =
                ask_leader(self.context, &FetchRequest { issuer: name.into(), key: None }).await;
            // The change is committed, so a failure only leaves the keys out of the response.
            drop(catch_up(self.context, self.timeout).await);
        }
        let stored = self.context.access.current().accounts().issuers.get(name).cloned();
        Ok((stored.unwrap_or(issuer), report))
    }

    /// Returns the stored binding, and warnings about it.
    pub async fn set_binding(
        &self,
        name: &str,
        spec: BindingSpec,
    ) -> Result<(Binding, Vec<String>), ApiError> {
        let binding = parse_binding(name, spec);
        let set = self.change("set", Kind::Binding.describe(name), |accounts| {
            accounts.set_binding(name, binding.clone())?;
            Ok((accounts.bindings[name].clone(), accounts.binding_warnings(&[name.into()])))
        });
        set.await
    }
}

pub(super) fn parse_binding(name: &str, spec: BindingSpec) -> Binding {
    let BindingSpec { issuer, claims, roles, owner, author_claim, .. } = spec;
    let owner = owner.unwrap_or_else(|| name.into());
    Binding {
        issuer,
        claims,
        roles: roles.into_iter().collect(),
        owner,
        author_claim,
        sequence: None,
    }
}

pub(super) fn parse_issuer(spec: IssuerSpec) -> Result<Issuer, String> {
    let IssuerSpec { iss, audience, keys, keys_url, ca, .. } = spec;
    let source = KeySource { url: keys_url, ca };
    let Some(keys) = keys else {
        jwks::check(&iss, &source)?;
        return Ok(Issuer { iss, audience, source: Some(source), ..Issuer::default() });
    };
    if source != KeySource::default() {
        return Err("fixed keys are never fetched; omit the URL and the CA".into());
    }
    let keys = parse_keys(&keys).map_err(|why| format!("the keys are invalid: {why}"))?;
    Ok(Issuer { iss, audience, keys, ..Issuer::default() })
}

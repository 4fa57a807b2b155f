//! JWT login: authenticates a token that is not cached, and changes issuers and bindings.

use std::net::IpAddr;
use std::sync::Arc;

use super::issuer_keys::ask_leader;
use super::logins::catch_up;
use super::{Administration, FetchReport, FetchRequest, jwks};
use crate::admission::{self, Class, Tenant};
use crate::{ApiError, RequestContext};
use api::jwt::{BindingSpec, IssuerSpec};
use credentials::auth::jwt::{Jwt, JwtError, parse_keys};
use credentials::auth::{Binding, Caller, Hash, Issuer, KeySource, Kind};
use replica::node::wall_ms;
use state::rules;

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
    let verified = verify().await?;
    // An issuer may also replace a key without changing its ID.
    let may_lack_key = matches!(verified, Err(JwtError::UnknownKey | JwtError::Signature));
    let Some(request) = fetch_request(context, &jwt, token).filter(|_| may_lack_key) else {
        return Ok(verified?);
    };
    let tried = ask_leader(context, &request).await;
    catch_up(context, timeout).await?;
    let verified = verify().await?;
    let why = match (&verified, tried) {
        (Err(JwtError::UnknownKey), None) => "will be fetched within a minute",
        (Err(JwtError::UnknownKey), Some(FetchReport { error: Some(_), .. })) => {
            "cannot be fetched; see `mmapctl auth issuer ls`"
        }
        _ => return Ok(verified?),
    };
    let detail = format!("the JWT's signing key (kid) is not known yet; the issuer's keys {why}");
    Err(ApiError::Draining(detail))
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

/// `None` if the token's issuer has fixed keys, or the request needs no token.
fn fetch_request(context: &RequestContext, jwt: &Jwt, token: &str) -> Option<FetchRequest> {
    let access = context.access.current();
    let (name, _) = access.accounts().issuer_of(jwt).filter(|(_, it)| it.source.is_some())?;
    let key = Hash::of(jwt.key_id().unwrap_or(token).as_bytes());
    access.is_enabled().then(|| FetchRequest { issuer: name.clone(), key: Some(key) })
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
        self.wait_for(rules::JWT_LOGIN).await?;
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

    pub async fn set_binding(&self, name: &str, spec: BindingSpec) -> Result<Binding, ApiError> {
        let BindingSpec { issuer, claims, roles, owner, .. } = spec;
        let owner = owner.unwrap_or_else(|| name.into());
        let binding = Binding { issuer, claims, roles: roles.into_iter().collect(), owner };
        self.wait_for(rules::JWT_LOGIN).await?;
        let set = self.change("set", Kind::Binding.describe(name), |accounts| {
            accounts.set_binding(name, binding.clone())?;
            Ok(accounts.bindings[name].clone())
        });
        set.await
    }
}

fn parse_issuer(spec: IssuerSpec) -> Result<Issuer, String> {
    let IssuerSpec { iss, audience, keys, keys_url, ca, .. } = spec;
    let source = KeySource { url: keys_url, ca };
    let Some(keys) = keys else {
        jwks::check(&iss, &source)?;
        return Ok(Issuer { iss, audience, source: Some(source), keys: Vec::new() });
    };
    if source != KeySource::default() {
        return Err("fixed keys are never fetched; omit the URL and the CA".into());
    }
    let keys = parse_keys(&keys).map_err(|why| format!("the keys are invalid: {why}"))?;
    Ok(Issuer { iss, audience, source: None, keys })
}

//! Join tokens and the cluster's CA. Each node acts on these records in `server/managed/agent.rs`.

mod enroll;
mod reachability;
mod records;
mod unlisted;

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::reads::{ReadOptions, Reader};
use super::{ApiError, Operation, RequestContext, audit};
use api::enrollment::{ClusterCa, JoinToken};
use credentials::agent::{ClusterMembers, PeerGrant};
use credentials::auth::{Caller, Permission, Verb};
use credentials::enrollment::{Creator, EnrollmentError, Records};
pub use credentials::enrollment::{token_hash, token_id};
use credentials::pki::{PrivateKey, Roster, random};
pub use enroll::{check_enrollment, enroll};
pub use reachability::unreachable_reason;
pub use records::{read_records, store_records, stored_roster, update_records};
use replica::node::{Consistency, NodeId, wall_ms};
use state::View;
pub use unlisted::{admit_offer, note_unlisted, receive_offer};

pub const TOKEN_TTL: Duration = Duration::from_hours(1);
const TOKEN_TTL_MAX: Duration = Duration::from_hours(30 * 24);

/// When a join token that is created now expires, in milliseconds since 1970.
pub fn token_expiry(ttl: Duration) -> Result<u64, ApiError> {
    let ms = u64::try_from(ttl.as_millis()).ok().filter(|ms| *ms > 0 && ttl <= TOKEN_TTL_MAX);
    Ok(wall_ms()
        + ms.ok_or_else(|| {
            ApiError::BadRequest("ttl: expected a duration from 1ms to 30d".into())
        })?)
}

/// Reads the records linearizably.
pub async fn read(context: &RequestContext, reader: &Reader) -> Result<Records, ApiError> {
    Ok(read_with_view(context, reader).await?.0)
}

async fn read_with_view(
    context: &RequestContext,
    reader: &Reader,
) -> Result<(Records, View), ApiError> {
    if !context.config.tls.managed {
        return Err(EnrollmentError::NoCa.into());
    }
    let options = ReadOptions::new(Consistency::Linearizable, context.timeout(None)?);
    let view = reader.view(context, options).await?;
    let mut records = read_records(&context.handle, &view)?;
    records.drop_orphaned_tokens(&context.access.current(), wall_ms());
    Ok((records, view))
}

async fn update<T>(
    operation: &Operation<'_>,
    change: impl FnMut(&mut Records) -> Result<T, ApiError>,
) -> Result<T, ApiError> {
    if !operation.context.config.tls.managed {
        return Err(EnrollmentError::NoCa.into());
    }
    operation.confirm().await?;
    let handle = &operation.context.handle;
    records::update_records_as(operation.author(), handle, operation.time_left(), change).await
}

pub async fn create_token(
    operation: &Operation<'_>,
    expires_ms: u64,
) -> Result<JoinToken, ApiError> {
    let token = update(operation, |records| {
        // A member has full access. This check follows the refresh of the accounts in `update`.
        operation.context.precheck(&Permission::administer()).map_err(|error| {
            let ApiError::Forbidden(why) = error else { return error };
            ApiError::Forbidden(format!("{why}; creating a join token needs all permissions"))
        })?;
        let context = operation.context;
        records.drop_orphaned_tokens(&context.access.current(), wall_ms());
        Ok(records.add_token(
            random()?,
            wall_ms()..expires_ms,
            Creator::of(&context.origin.caller),
        )?)
    })
    .await?;
    audit::describe(operation.context, "create", || {
        format!("join token {}", token_id(&token_hash(&token)))
    });
    Ok(token)
}

pub async fn revoke_token(operation: &Operation<'_>, id: &str) -> Result<(), ApiError> {
    audit::describe(operation.context, "revoke", || format!("join token {}", token_id(id)));
    update(operation, |records| Ok(records.revoke_token(id)?)).await
}

/// Starts a rotation, unless one is in progress. The members carry it out.
pub async fn rotate(operation: &Operation<'_>) -> Result<ClusterCa, ApiError> {
    audit::describe(operation.context, "rotate", || "CA".into());
    update(operation, |records| {
        records.request_rotation();
        Ok(describe(&records.roster))
    })
    .await
}

pub fn describe(roster: &Roster) -> ClusterCa {
    ClusterCa {
        certificates: roster.trusted(),
        pin: roster.ca.key.fingerprint(),
        endpoints: roster.members.values().map(|it| it.url.clone()).collect(),
        rotating: roster.rotation.is_some(),
        waits_for: roster.waits_for(),
    }
}

/// The proofs that this cluster has replaced others. They are public, and never change.
pub fn succession(context: &RequestContext) -> Result<Vec<String>, ApiError> {
    context.allow(&[Permission::all(Verb::Probe)])?;
    let roster = stored_roster(&context.handle.stale_view());
    let own = roster.filter(|it| it.cluster == context.handle.cluster_id());
    Ok(own.map(|it| it.succession).unwrap_or_default())
}

/// The applied membership. `None` if no configuration has been stored yet.
pub fn cluster_members(view: &View) -> Option<ClusterMembers> {
    let membership = view.membership()?;
    let role = |id: NodeId| (id.0, membership.is_voter(id));
    let members: ClusterMembers = membership.members().into_iter().map(role).collect();
    Some(members.with_addresses(membership.addresses.into_iter().map(|(id, url)| (id.0, url))))
}

/// What one member fetches from another.
#[derive(Deserialize, Serialize)]
#[expect(missing_debug_implementations, reason = "it holds the CA's key")]
pub struct PeerCredentials {
    pub roster: Roster,
    /// A new certificate chain for the caller, if the responding node can sign.
    pub certificate: Option<String>,
    /// The CA's private keys in PEM. Empty unless the caller is a voter.
    pub ca_keys: String,
}

/// Uses the local state, because the caller may need the response to restore quorum. That state
/// may be outdated: the caller ignores an older roster, and gets no key of a CA that is newer than
/// the membership that authorized it.
pub async fn for_peer(context: &RequestContext) -> Result<PeerCredentials, ApiError> {
    context.allow(&[Permission::all(Verb::Peer)])?;
    let view = context.handle.view(Consistency::Stale, Duration::ZERO).await?;
    let Records { roster, .. } = read_records(&context.handle, &view)?;
    let Caller::CertifiedPeer(caller) = &context.origin.caller else {
        return Err(ApiError::Unauthenticated);
    };
    let key = caller.key().ok_or(ApiError::Unauthenticated)?;
    let members = cluster_members(&view).ok_or(ApiError::Unauthenticated)?;
    let extra_hosts = context.config.tls.extra_host_names();
    let grant =
        PeerGrant::new(&roster, &members, key, &context.certificates.ca_keys(), &extra_hosts);
    let grant = grant.ok_or(ApiError::Unauthenticated)?;
    let certificate = grant.certificate.map(|request| request.sign(&roster)).transpose()?;
    let ca_keys = grant.ca_keys.iter().map(PrivateKey::pem).collect();
    Ok(PeerCredentials { roster, certificate, ca_keys })
}

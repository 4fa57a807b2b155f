//! Join tokens and the cluster's CA. Each node acts on these records in `cli/managed/agent.rs`.

mod enroll;
mod records;

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::reads::{ReadOptions, Reader};
use super::{ApiError, Operation, RequestContext, audit};
use crate::auth::{Caller, Permission, Verb};
use crate::node::{Consistency, NodeId, wall_ms};
use api::enrollment::{ClusterCa, JoinToken};
pub(crate) use credentials::enrollment::Creator;
use credentials::pki::{Roster, Rotation};
pub(crate) use enroll::enroll;
pub(crate) use records::{Records, stored_roster, token_hash, token_id};
use state::View;

pub(crate) const TOKEN_TTL: Duration = Duration::from_hours(1);
const TOKEN_TTL_MAX: Duration = Duration::from_hours(30 * 24);

/// When a join token that is created now expires, in milliseconds since 1970.
pub(crate) fn token_expiry(ttl: Duration) -> Result<u64, ApiError> {
    let ms = u64::try_from(ttl.as_millis()).ok().filter(|ms| *ms > 0 && ttl <= TOKEN_TTL_MAX);
    Ok(wall_ms()
        + ms.ok_or_else(|| {
            ApiError::BadRequest("ttl: expected a duration from 1ms to 30d".into())
        })?)
}

/// Reads the records linearizably.
pub(crate) async fn read(context: &RequestContext, reader: &Reader) -> Result<Records, ApiError> {
    Ok(read_with_view(context, reader).await?.0)
}

async fn read_with_view(
    context: &RequestContext,
    reader: &Reader,
) -> Result<(Records, View), ApiError> {
    if !context.config.tls.managed {
        return Err(records::no_ca());
    }
    let options = ReadOptions::new(Consistency::Linearizable, context.timeout(None)?);
    let view = reader.view(context, options).await?;
    let mut records = Records::read(&context.handle, &view)?;
    records.drop_orphaned_tokens(&context.access);
    Ok((records, view))
}

async fn update<T>(
    operation: &Operation<'_>,
    change: impl FnMut(&mut Records) -> Result<T, ApiError>,
) -> Result<T, ApiError> {
    if !operation.context.config.tls.managed {
        return Err(records::no_ca());
    }
    operation.confirm().await?;
    Records::update(&operation.context.handle, operation.time_left(), change).await
}

pub(crate) async fn create_token(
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
        records.drop_orphaned_tokens(&context.access);
        records.add_token(expires_ms, Creator::of(&context.origin.caller))
    })
    .await?;
    audit::describe(operation.context, "create", || {
        format!("join token {}", token_id(&token_hash(&token)))
    });
    Ok(token)
}

pub(crate) async fn revoke_token(operation: &Operation<'_>, id: &str) -> Result<(), ApiError> {
    audit::describe(operation.context, "revoke", || format!("join token {}", token_id(id)));
    update(operation, |records| {
        let revoked = records.tokens.extract_if(.., |hash, _| token_id(hash) == id).next();
        revoked
            .map(drop)
            .ok_or_else(|| ApiError::NotFound("no valid join token has this ID".into()))
    })
    .await
}

/// Starts a rotation, unless one is in progress. The members carry it out.
pub(crate) async fn rotate(operation: &Operation<'_>) -> Result<ClusterCa, ApiError> {
    audit::describe(operation.context, "rotate", || "CA".into());
    update(operation, |Records { roster, tokens }| {
        tokens.clear();
        roster.rotation.get_or_insert(Rotation::Requested);
        Ok(describe(roster))
    })
    .await
}

pub(crate) fn describe(roster: &Roster) -> ClusterCa {
    ClusterCa {
        certificates: roster.trusted(),
        pin: roster.ca.key.fingerprint(),
        endpoints: roster.members.values().map(|it| it.url.clone()).collect(),
        rotating: roster.rotation.is_some(),
        waits_for: roster.waits_for(),
    }
}

/// What one member fetches from another.
#[derive(Deserialize, Serialize)]
pub(crate) struct PeerCredentials {
    pub(crate) roster: Roster,
    /// A new certificate chain for the caller, if the responding node can sign.
    pub(crate) certificate: Option<String>,
    /// The CA's private keys in PEM. Empty unless the caller is a voter.
    pub(crate) ca_keys: String,
}

/// Uses the local state, because the caller may need the response to restore quorum. That state
/// may be outdated: the caller ignores an older roster, and gets no key of a CA that is newer than
/// the membership that authorized it.
pub(crate) async fn for_peer(context: &RequestContext) -> Result<PeerCredentials, ApiError> {
    context.allow(&[Permission::all(Verb::Peer)])?;
    let view = context.handle.view(Consistency::Stale, Duration::ZERO).await?;
    let Records { roster, .. } = Records::read(&context.handle, &view)?;
    let Caller::CertifiedPeer(caller) = &context.origin.caller else {
        return Err(ApiError::Unauthenticated);
    };
    let id = caller.key().and_then(|key| roster.id_of(key)).ok_or(ApiError::Unauthenticated)?;
    let membership = view.membership().filter(|it| it.members().contains(&NodeId(id)));
    let is_voter = membership.ok_or(ApiError::Unauthenticated)?.is_voter(NodeId(id));
    let signer = context.certificates.key_of(&roster.ca);
    let member = &roster.members[&id];
    let issue = |signer| roster.issue(&signer, id, &member.url, roster.key_to_certify(member));
    let certificate = signer.map(issue).transpose()?;
    let shared = roster.authorities().filter(|_| is_voter);
    let keys = shared.filter_map(|ca| context.certificates.key_of(ca));
    let ca_keys = keys.map(|key| key.pem()).collect();
    Ok(PeerCredentials { roster, certificate, ca_keys })
}

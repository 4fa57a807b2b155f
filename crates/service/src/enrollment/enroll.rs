//! Redeems a join token, in the steps that [`JoinRequest`] decides.

use std::time::Duration;

use bytes::Bytes;

use super::{cluster_members, reachability, read, read_with_view, update_records};
use crate::{ApiError, Operation, Reader, RequestContext, audit, members};
use api::enrollment::{Enrolled, Enrollment, JoinToken};
use credentials::auth::{Permission, Verb};
use credentials::enrollment::{EnrollmentError, JoinRequest, JoinStep, token_hash, token_id};
use credentials::pki::{PublicKey, Roster};
use replica::node::{MemberChange, NodeId};
use state::View;

/// How long a member that is to be replaced has to show that it is alive.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

fn parse(context: &RequestContext, request: &Enrollment) -> Result<JoinRequest, ApiError> {
    context.allow(&[Permission::all(Verb::Probe)])?;
    let token = JoinToken::parse(&request.token).ok_or(EnrollmentError::InvalidToken)?;
    let key = PublicKey::try_from(request.public_key.clone())
        .map_err(|why| ApiError::BadRequest(format!("public_key: {why}")))?;
    Ok(JoinRequest {
        token_hash: token_hash(&token),
        key,
        url: members::checked_url(context, &request.url)?,
        replace: request.replace,
        member: request.member,
    })
}

/// Rejects what [`enroll`] would reject, and a machine that a member cannot reach. Changes nothing.
/// A request that another member has relayed checks only the connection from this one.
pub async fn check_enrollment(
    context: &RequestContext,
    body: Enrollment,
    is_relayed: bool,
) -> Result<(), ApiError> {
    let request = parse(context, &body)?;
    let (records, view) = read_with_view(context, &Reader::without_permissions()).await?;
    // Only a valid token makes a member connect to an address of the caller's choice.
    let is_registered =
        request.is_registered(&records).inspect_err(|_| audit::unknown_credentials(context))?;
    if is_relayed {
        return reachability::check_own(&context.handle, &request).await;
    }
    context.certificates.key_of(&records.roster.ca).ok_or(EnrollmentError::NoCaKey)?;
    refuse_duplicate(context, &records.roster, &request).await?;
    if !is_registered {
        check(context, &view, &records.roster, &request).await?;
    }
    reachability::check_all(&context.handle, &records.roster, &request, &body).await
}

pub async fn enroll(context: &RequestContext, request: Enrollment) -> Result<Enrolled, ApiError> {
    let request = parse(context, &request)?;
    let (records, view) = read_with_view(context, &Reader::without_permissions()).await?;
    let is_registered =
        request.is_registered(&records).inspect_err(|_| audit::unknown_credentials(context))?;
    context.certificates.key_of(&records.roster.ca).ok_or(EnrollmentError::NoCaKey)?;
    refuse_duplicate(context, &records.roster, &request).await?;
    let operation = Operation::of_join_token(context, &token_id(&request.token_hash))?;
    if !is_registered {
        check(context, &view, &records.roster, &request).await?;
        admit(&operation, view.highest_member_id()?, &request).await?;
    }

    let roster = read(context, &Reader::without_permissions()).await?.roster;
    let id = request.assigned_id(&roster)?;
    audit::describe(context, "enroll", || {
        let replaced =
            request.replace.map(|old| format!(", replacing member {old}")).unwrap_or_default();
        let token = token_id(&request.token_hash);
        format!("member {id} at {} with join token {token}{replaced}", request.url)
    });
    let signer = context.certificates.key_of(&roster.ca).ok_or(EnrollmentError::NoCaKey)?;
    let certificate = roster.issue(&signer, id, &request.url, &request.key)?;
    // The new node's next request comes here, with this certificate.
    let (parsed, mut access) = (credentials::tls::leaf(&certificate), context.access.changes());
    let accepted =
        tokio::time::timeout(operation.time_left(), access.wait_for(|it| it.is_node(&parsed)));
    if accepted.await.is_err() {
        return Err(ApiError::OutcomeUnknown("this node has not loaded the new member's key yet"));
    }
    Ok(Enrolled { id, certificate, roster: roster.encode(), issuer: context.handle.id() })
}

/// Rejects a copy of a member that still responds.
async fn refuse_duplicate(
    context: &RequestContext,
    roster: &Roster,
    request: &JoinRequest,
) -> Result<(), ApiError> {
    if let Some(id) = roster.id_of(&request.key)
        && let Some(url) = context.handle.responds_at(id, &request.url).await
    {
        return Err(EnrollmentError::Duplicate { id, url }.into());
    }
    Ok(())
}

/// Rejects a mistaken request before it uses up the token.
async fn check(
    context: &RequestContext,
    view: &View,
    roster: &Roster,
    request: &JoinRequest,
) -> Result<(), ApiError> {
    let handle = &context.handle;
    let members = cluster_members(view).unwrap_or_default();
    if let Some(old) = request.check(roster, &members, handle.id())?
        && handle.relay(NodeId(old), "GET", "/livez", Bytes::new(), PROBE_TIMEOUT).await.is_ok()
    {
        return Err(EnrollmentError::StillRunning(old).into());
    }
    Ok(())
}

async fn admit(
    operation: &Operation<'_>,
    highest_id: u64,
    request: &JoinRequest,
) -> Result<(), ApiError> {
    let handle = &operation.context.handle;
    let steps = update_records(handle, operation.time_left(), |records| {
        Ok(request.claim(records, highest_id)?)
    })
    .await?;
    for step in steps {
        match step {
            JoinStep::RemoveMember(id) => {
                let remove = MemberChange::Remove { id: NodeId(id) };
                match members::change(operation, remove, false).await {
                    Ok(_) | Err(ApiError::NotFound(_)) => {}
                    Err(error) => return Err(error),
                }
            }
            JoinStep::AddLearner(id) => {
                let add = MemberChange::Add {
                    id: NodeId(id),
                    url: request.url.clone(),
                    incarnation: None,
                    promote: true,
                };
                members::change(operation, add, false).await?;
            }
            JoinStep::Register(id) => {
                update_records(handle, operation.time_left(), |records| {
                    let signer = operation.context.certificates.member_key();
                    Ok(request.register(records, id, signer.as_ref())?)
                })
                .await?;
            }
        }
    }
    Ok(())
}

//! Redeems a join token in three steps: claim the token, add a learner, and register its key.
//!
//! The same machine can repeat the request after any step. Because the key is registered last,
//! a key without a member always belongs to a removed one.

use std::time::Duration;

use bytes::Bytes;

use super::{Records, read, read_with_view, token_hash, token_id};
use crate::{ApiError, Operation, Reader, RequestContext, audit, members};
use api::enrollment::{Enrolled, Enrollment, JoinToken};
use credentials::auth::{Permission, Verb};
use credentials::pki::{Member, PublicKey, Roster, is_certifiable};
use replica::node::{MemberChange, NodeId};
use state::View;

/// How long a member that is to be replaced has to show that it is alive.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

fn invalid_token() -> ApiError {
    ApiError::Forbidden(
        "the join token is expired, revoked or already used, or its creator lost access; create \
         another with `mmapctl join-token create`"
            .into(),
    )
}

pub async fn enroll(context: &RequestContext, request: Enrollment) -> Result<Enrolled, ApiError> {
    context.allow(&[Permission::all(Verb::Probe)])?;
    let hash = token_hash(&JoinToken::parse(&request.token).ok_or_else(invalid_token)?);
    let key = PublicKey::try_from(request.public_key.clone())
        .map_err(|why| ApiError::BadRequest(format!("public_key: {why}")))?;
    let member = Member {
        key,
        url: members::checked_url(context, &request.url)?,
        token: Some(hash.clone()),
        next_key: None,
    };
    let (Records { roster, tokens }, view) =
        read_with_view(context, &Reader::without_permissions()).await?;
    let is_retry =
        roster.members.values().any(|it| Member { next_key: None, ..it.clone() } == member);
    if !is_retry && !tokens.contains_key(&hash) {
        audit::unknown_credentials(context);
        return Err(invalid_token());
    }
    let cannot_sign = || {
        ApiError::Draining(
            "this node does not have the CA's key; if no voter has, run `mmapctl ca rotate`".into(),
        )
    };
    context.certificates.key_of(&roster.ca).ok_or_else(cannot_sign)?;
    let operation = Operation::of_join_token(context)?;
    if !is_retry {
        check(&operation, &view, &roster, &request, &member).await?;
        admit(&operation, view.highest_member_id()?, &hash, &member, request.replace).await?;
    }

    let Records { roster, .. } = read(context, &Reader::without_permissions()).await?;
    let id = roster.id_of(&member.key).ok_or_else(invalid_token)?;
    audit::describe(context, "enroll", || {
        let replaced =
            request.replace.map(|old| format!(", replacing member {old}")).unwrap_or_default();
        format!("member {id} at {} with join token {}{replaced}", member.url, token_id(&hash))
    });
    let signer = context.certificates.key_of(&roster.ca).ok_or_else(cannot_sign)?;
    let certificate = roster.issue(&signer, id, &member.url, &member.key)?;
    // The new node's next request comes here, with this certificate.
    let (parsed, mut access) = (credentials::tls::leaf(&certificate), context.access.changes());
    let accepted =
        tokio::time::timeout(operation.time_left(), access.wait_for(|it| it.is_node(&parsed)));
    if accepted.await.is_err() {
        return Err(ApiError::OutcomeUnknown("this node has not loaded the new member's key yet"));
    }
    Ok(Enrolled { id, certificate, roster: roster.encode(), issuer: context.handle.id() })
}

/// Rejects a mistaken request before it uses up the token.
async fn check(
    operation: &Operation<'_>,
    view: &View,
    roster: &Roster,
    request: &Enrollment,
    member: &Member,
) -> Result<(), ApiError> {
    let (handle, url) = (&operation.context.handle, &member.url);
    if !is_certifiable(url) {
        return Err(ApiError::BadRequest(format!("url: other nodes cannot connect to {url}")));
    }
    let known = roster.id_of(&member.key);
    if let Some(id) = request.member.filter(|id| known != Some(*id)) {
        return Err(ApiError::Conflict(format!(
            "node {id} was removed or belongs to another cluster; join with an empty directory"
        )));
    }
    let current = view.membership().unwrap_or_default().members();
    let is_member = |id| id == handle.id() || current.contains(&NodeId(id));
    let mut others = roster
        .members
        .iter()
        .filter(|(id, _)| is_member(**id) && ![known, request.replace].contains(&Some(**id)));
    if let Some((id, _)) = others.find(|(_, other)| other.url == *url) {
        return Err(ApiError::Conflict(format!(
            "member {id} already has the URL {url}; to take its place, pass --replace {id}"
        )));
    }
    let Some(old) = request.replace else { return Ok(()) };
    if !(1..=roster.last_id).contains(&old) || known == Some(old) {
        return Err(ApiError::NotFound(format!("there is no other member {old} to replace")));
    }
    let probe = handle.relay(NodeId(old), "GET", "/livez", Bytes::new(), PROBE_TIMEOUT);
    if old == handle.id() || (is_member(old) && probe.await.is_ok()) {
        return Err(ApiError::Conflict(format!("member {old} is still running; stop it first")));
    }
    Ok(())
}

async fn admit(
    operation: &Operation<'_>,
    highest_id: u64,
    hash: &str,
    member: &Member,
    replace: Option<u64>,
) -> Result<(), ApiError> {
    let handle = &operation.context.handle;
    let (id, is_new) =
        Records::update(handle, operation.time_left(), |Records { roster, tokens }| {
            let known = roster.id_of(&member.key);
            let highest = highest_id.max(roster.last_id);
            let token = tokens.get_mut(hash).ok_or_else(invalid_token)?;
            let (id, key) = token
                .claim
                .get_or_insert((known.unwrap_or(highest.saturating_add(1)), member.key.clone()));
            roster.last_id = highest.max(*id);
            if *key == member.key { Ok((*id, known.is_none())) } else { Err(invalid_token()) }
        })
        .await?;
    if let Some(old) = replace {
        match members::change(operation, MemberChange::Remove { id: NodeId(old) }, false).await {
            Ok(_) | Err(ApiError::NotFound(_)) => {}
            Err(error) => return Err(error),
        }
    }
    if is_new {
        let add = MemberChange::Add {
            id: NodeId(id),
            url: member.url.clone(),
            incarnation: None,
            promote: true,
        };
        members::change(operation, add, false).await?;
    }
    Records::update(handle, operation.time_left(), |Records { roster, tokens }| {
        if roster.members.get(&id) != Some(member) {
            tokens.remove(hash).ok_or_else(invalid_token)?;
            roster.members.retain(|id, _| Some(*id) != replace);
            roster.members.insert(id, member.clone());
        }
        Ok(())
    })
    .await
}

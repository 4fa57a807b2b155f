//! Automatic membership: answers the nodes that ask for their place, and changes which IDs may.

use serde::{Deserialize, Serialize};

use super::error::ApiError;
use super::operation::Operation;
use super::{audit, catalog, cluster, members};
use api::answers::ClusterBody;
use replica::node::bootstrap::{Applicant, Denial};
use replica::node::{MemberChange, MembershipError, NodeId};
use state::Table;
use state::auto_join::{ADMITTED, REMOVED, row_name};

/// The leader's answer to an [`Applicant`].
#[derive(Debug, Deserialize, Serialize)]
pub struct JoinResponse {
    /// `None` if the applicant is a member now.
    denial: Option<Denial>,
    cluster: ClusterBody,
}

/// Makes the applicant a member, unless the leader denies it.
pub async fn answer(
    operation: &Operation<'_>,
    applicant: Applicant,
) -> Result<JoinResponse, ApiError> {
    let context = operation.context;
    let handle = &context.handle;
    let id = applicant.id;
    let change = MemberChange::Admit(Box::new(applicant));
    loop {
        // A deposed leader must not answer.
        handle.wait_for_members(operation.time_left()).await?;
        let denial = match handle.change_members(change.clone(), "", operation.time_left()).await {
            Ok(true) => {
                telemetry::log!(INFO, node = id, "admitted a node automatically");
                None
            }
            Ok(false) => None,
            Err(MembershipError::Denied(denial)) => Some(denial),
            Err(MembershipError::NotLeader(leader)) => {
                match operation.relay(leader, &members::encode(&change, false)).await? {
                    Some(response) => return Ok(response),
                    None => continue,
                }
            }
            Err(error) => return Err(error.into()),
        };
        return Ok(JoinResponse { denial, cluster: cluster::local(context) });
    }
}

/// Lets nodes with these IDs join automatically. With `only`, removes all other members.
pub async fn admit(
    operation: &Operation<'_>,
    ids: Vec<NodeId>,
    only: bool,
) -> Result<ClusterBody, ApiError> {
    let context = operation.context;
    let handle = &context.handle;
    audit::describe(context, "admit", || {
        ids.iter().map(|id| format!("member {}", id.0)).collect::<Vec<_>>().join(", ")
    });
    operation.confirm().await?;
    if only {
        check_known(operation, &ids).await?;
    }
    catalog::update(handle, Table::Admissions, operation.time_left(), |rows| {
        // A node that was admitted earlier may not have joined yet.
        if only {
            rows.values_mut().for_each(|row| *row = REMOVED);
        }
        rows.extend(ids.iter().map(|id| (row_name(*id), ADMITTED)));
        Ok(())
    })
    .await?;
    if only {
        return members::change(operation, MemberChange::Retain { ids }, false).await;
    }
    Ok(cluster::local(context))
}

/// Rejects a list that drops a member and names an ID that the cluster has never seen. That is more
/// likely a typo than a plan, and would shrink the cluster.
async fn check_known(operation: &Operation<'_>, ids: &[NodeId]) -> Result<(), ApiError> {
    let handle = &operation.context.handle;
    handle.wait_for_members(operation.time_left()).await?;
    let members: Vec<_> = handle.status().members.iter().map(|it| NodeId(it.id)).collect();
    let rows = handle.local_view()?.catalog(Table::Admissions)?.rows;
    let unknown =
        ids.iter().find(|id| !members.contains(id) && !rows.contains_key(&row_name(**id)));
    match unknown.zip(members.iter().find(|id| !ids.contains(id))) {
        Some((NodeId(unknown), NodeId(surplus))) => Err(ApiError::Unprocessable(format!(
            "this would remove member {surplus}, but node {unknown} has never been a member; \
             correct the IDs, or admit node {unknown} on its own first"
        ))),
        None => Ok(()),
    }
}

//! Enables the witness of two nodes. [`members::change`] disables it, like any other voter.
//!
//! The leader runs all checks before the first change, so a rejected request changes nothing. Each
//! later step can be repeated, so the same request completes one that was interrupted.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::context::RequestContext;
use super::error::ApiError;
use super::operation::Operation;
use super::reads::ReadOptions;
use super::{audit, backup_probe, cluster, cluster_settings, health, members};
use api::answers::{ClusterBody, Member};
use replica::node::{Consistency, MemberChange, NodeId, random_u64};
use settings::cluster::{Stored, decode};
use state::Table;
use state::rules::WITNESS;

/// How long a request waits for the first record, and until the follower has read it.
const TOLERANCE_TIMEOUT: Duration = Duration::from_secs(20);
const POLL: Duration = Duration::from_millis(200);

/// A cluster that has a witness.
#[derive(Debug)]
pub struct Enabled {
    pub cluster: ClusterBody,
    /// Whether it was seen to tolerate a failure.
    pub is_tolerant: bool,
}

/// Tests the destination, adds a witness unless there is one, and waits until the cluster tolerates a failure.
pub async fn enable(mut operation: Operation<'_>) -> Result<Enabled, ApiError> {
    let context = operation.context;
    audit::describe(context, "enable", || "witness".into());
    operation.confirm().await?;
    let change = MemberChange::SetWitness(Some(random_u64()));
    let request = members::encode(&change, false).with_preparation(backup_probe::WITNESS_TIMEOUT);
    loop {
        let leader = context.handle.status().leader;
        if leader == Some(context.handle.id()) {
            add(&mut operation, change).await?;
            break;
        }
        if operation.relay::<ClusterBody>(leader.map(NodeId), &request).await?.is_some() {
            break;
        }
    }
    // The node that the client has asked does the waiting.
    let is_tolerant = !operation.is_relayed() && becomes_tolerant(context).await;
    let cluster = cluster::from_leader(context).await;
    // Only a leader's view is current.
    if cluster.witness.is_none() && cluster.leader == Some(cluster.told_by) {
        return Err(ApiError::Conflict("another request has disabled the witness again".into()));
    }
    Ok(Enabled { cluster, is_tolerant })
}

async fn becomes_tolerant(context: &RequestContext) -> bool {
    let tolerant = async {
        loop {
            let health = health::report(context).await;
            if health.tolerates == Some(1) {
                return true;
            }
            if health.members.iter().filter(|it| it.voter && it.responds).count() < 2 {
                return false;
            }
            sleep(POLL).await;
        }
    };
    timeout(TOLERANCE_TIMEOUT, tolerant).await.unwrap_or(false)
}

/// The leader's part.
async fn add(operation: &mut Operation<'_>, change: MemberChange) -> Result<(), ApiError> {
    let (context, handle) = (operation.context, &operation.context.handle);
    // This also confirms that the node still leads, and so knows the members.
    let options = ReadOptions::new(Consistency::Linearizable, operation.time_left());
    let stored =
        decode(&operation.reader().view(context, options).await?.catalog(Table::Settings)?.rows);
    let local = cluster::local(context);
    if local.witness.is_some() {
        return test_again(context, &local, &stored).await;
    }
    let rejected = |why| ApiError::Unprocessable(format!("the witness was not enabled: {why}"));
    if context.config.cluster.automatic {
        return Err(rejected(backup_probe::AUTOMATIC.into()));
    }
    let partner = choose_partner(&local).map_err(rejected)?;
    let url = working_destination(context, operation.time_left()).await.map_err(rejected)?;
    // Store the URL, because the nodes' config files may name different ones.
    let mut next = stored.clone();
    next.entry("backup.url".into()).or_insert(url);
    backup_probe::check_witness(context, &next, partner.id).await.map_err(rejected)?;

    operation.restart_timeout();
    operation.confirm().await?;
    cluster_settings::store_tested(operation, &stored, &next).await?;
    let promotion = MemberChange::Set { id: NodeId(partner.id), voter: Some(true), url: None };
    for change in [promotion, change] {
        handle.change_members(change, operation.author(), operation.time_left()).await?;
    }
    Ok(())
}

/// A repeated request tests the destination, which may have been upgraded or reconfigured.
async fn test_again(
    context: &RequestContext,
    cluster: &ClusterBody,
    stored: &Stored,
) -> Result<(), ApiError> {
    let is_partner = |it: &&Member| it.voter && it.id != cluster.node && it.answers == Some(true);
    let Some(partner) = cluster.members.iter().find(is_partner) else { return Ok(()) };
    backup_probe::check_witness(context, stored, partner.id).await.map_err(|why| {
        ApiError::Unprocessable(format!("the witness stays enabled, but failed its test: {why}"))
    })
}

/// The node that will vote beside the leader, or why there is none. `cluster` is the leader's view.
fn choose_partner(cluster: &ClusterBody) -> Result<&Member, String> {
    if cluster.rules < WITNESS.0 {
        return Err(format!(
            "it needs feature version {WITNESS}; `mmapctl cluster upgrade` shows what is missing"
        ));
    }
    let others = cluster.members.iter().filter(|it| it.id != cluster.node);
    let voting: Vec<_> = others.clone().filter(|it| it.voter || it.waits_for.is_some()).collect();
    let partner = match (&voting[..], others.map(|it| it.id).next()) {
        ([partner], _) => partner,
        ([], None) => return Err("it needs two nodes; let a second one join first".into()),
        ([], Some(id)) => {
            return Err(format!("only one node votes; run `mmapctl member promote {id}` first"));
        }
        (several, _) => {
            let count = several.len() + 1;
            return Err(format!("it is for two voting nodes, and this cluster has {count}"));
        }
    };
    if partner.answers != Some(true) {
        return Err(format!("node {} is unreachable; both nodes must be running", partner.id));
    }
    if partner.waits_for.as_deref() == Some("log") {
        return Err(format!("node {} is still catching up; try again when it has", partner.id));
    }
    Ok(partner)
}

/// The URL of the backups. They must work, because only then can old records be deleted. A new leader
/// needs a moment to find out.
async fn working_destination(
    context: &RequestContext,
    patience: Duration,
) -> Result<String, String> {
    let backups = &context.backup_threads;
    let checked = async {
        loop {
            let Some((target, evidence)) = backups.target().zip(backups.evidence()) else {
                let why = "it is stored with the backups; run `mmapctl backups enable URL` first";
                return Err(why.into());
            };
            match evidence.problem {
                Some(why) => return Err(format!("backups are failing: {why}")),
                None if evidence.restorable => return Ok(target.url),
                None => sleep(POLL).await,
            }
        }
    };
    timeout(patience, checked).await.unwrap_or_else(|_| {
        Err("no backup can be restored yet; try again once `mmapctl backups` shows one".into())
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn partner_among(rules: u8, others: &[Value]) -> Result<u64, String> {
        let member = |(id, differences): (u64, &Value)| {
            let mut member =
                json!({"id": id, "url": "", "role": "follower", "voter": true, "answers": true});
            member.as_object_mut().unwrap().extend(differences.as_object().unwrap().clone());
            member
        };
        let members: Vec<_> =
            (1..).zip([&json!({})].into_iter().chain(others)).map(member).collect();
        let cluster = json!({
            "cluster_id": "c", "node": 1, "told_by": 1, "term": 1, "changing": false, "rules": rules,
            "members": members,
        });
        choose_partner(&serde_json::from_value(cluster).unwrap()).map(|it| it.id)
    }

    #[test]
    fn the_partner_is_the_only_other_node_that_votes_or_waits_to() {
        let learner = |waits_for: Option<&str>| json!({"voter": false, "waits_for": waits_for});
        assert_eq!(partner_among(WITNESS.0, &[json!({})]), Ok(2));
        assert_eq!(
            partner_among(WITNESS.0, &[learner(None), learner(Some("third-member"))]),
            Ok(3)
        );
        for (rules, others, why) in [
            (WITNESS.0 - 1, vec![json!({})], "needs feature version 12"),
            (WITNESS.0, vec![], "let a second one join"),
            (WITNESS.0, vec![learner(None)], "mmapctl member promote 2"),
            (WITNESS.0, vec![json!({}), json!({})], "this cluster has 3"),
            (WITNESS.0, vec![json!({}), learner(Some("log"))], "this cluster has 3"),
            (WITNESS.0, vec![json!({"answers": false})], "node 2 is unreachable"),
            (WITNESS.0, vec![learner(Some("log"))], "node 2 is still catching up"),
        ] {
            let error = partner_among(rules, &others).unwrap_err();
            assert!(error.contains(why), "{error}");
        }
    }
}

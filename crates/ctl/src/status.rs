//! The command `status` of `mmapctl`.

use std::collections::BTreeSet;

use serde_json::json;

use super::cluster::{STATUS_TIMEOUT, role, unreachable, version};
use super::endpoints::{Clusters, node_client, node_clients};
use super::{Common, Failure, Output, show};
use client::{Client, ConnectFailure, Error, Member, Status, url_without_user};

const TLS_ERRORS: [ConnectFailure; 4] = [
    ConnectFailure::ServerLacksTls,
    ConnectFailure::ServerUsesTls,
    ConnectFailure::UnknownCa,
    ConnectFailure::ServerCertificate,
];
const HEAD: [&str; 13] = [
    "ENDPOINT", "ID", "ROLE", "TERM", "LEADER", "REVISION", "APPLIED", "KEYS", "DB", "LOG",
    "VERSION", "RULES", "ALARMS",
];

/// Prints the status of each endpoint, grouped by cluster, and in a table also that of the other
/// members of their cluster.
///
/// # Errors
/// Exit code 5 if an endpoint does not respond; the others are printed anyway. Exit code 1 if one
/// rejects the token, or if they belong to different clusters.
pub(super) async fn status(common: &Common) -> Result<(), Failure> {
    let mut asked = Vec::new();
    for (url, node) in common.endpoints.iter().zip(node_clients(common, STATUS_TIMEOUT)?) {
        let client = node.clone();
        asked.push((url, node, tokio::spawn(async move { client.status().await })));
    }
    let mut rows = Vec::new();
    let mut clusters = Clusters::default();
    let mut replaced = BTreeSet::new();
    let mut duplicates = BTreeSet::new();
    let mut errors = Vec::new();
    let mut answered = None;
    let mut ids = Vec::new();
    for (url, node, answer) in asked {
        let url = &url_without_user(url);
        let answer = answer.await.map_err(|error| Failure::other(error.to_string()))?;
        if common.output == Output::Json {
            show::json(&match &answer {
                Ok(status) => json!({"endpoint": url, "status": status}),
                Err(error) => json!({"endpoint": url, "error": error.to_string()}),
            })?;
        }
        let cluster = answer.as_ref().ok().map(|it| it.cluster_id.clone());
        if let Some(cluster) = &cluster {
            clusters.add(cluster, url);
            answered.get_or_insert(node);
        }
        rows.push((cluster, row(common, url, &answer)));
        let known = answer.iter().flat_map(|status| &status.replaced);
        replaced.extend(known.map(|it| (it.node, it.first_index, it.last_index)));
        duplicates.extend(answer.iter().flat_map(|status| &status.duplicates).cloned());
        match answer {
            Ok(status) => ids.push(status.id),
            Err(error) => errors.push((url.clone(), error)),
        }
    }
    if common.output != Output::Json {
        let mut head = HEAD.to_vec();
        if clusters.is_mixed() {
            // Unreachable endpoints come last.
            rows.sort_by_key(|(cluster, _)| (cluster.is_none(), cluster.clone()));
            head.insert(0, "CLUSTER");
            for (cluster, row) in &mut rows {
                row.insert(0, show::maybe(cluster.as_ref().map(|id| show::text(id.as_bytes()))));
            }
        }
        let mut rows: Vec<_> = rows.into_iter().map(|(_, row)| row).collect();
        if let Some(node) = answered.filter(|_| !clusters.is_mixed()) {
            rows.extend(others(common, &node, &ids).await);
        }
        show::table(&head, &rows)?;
        for (node, first, last) in replaced {
            show::line(&format!(
                "Entries {first} to {last} were committed, and the cluster has replaced \
                 them. Node {node} still has them: do not empty its directory. Keep the other \
                 nodes' too, because either side may have been rolled back."
            ))?;
        }
        for duplicate in duplicates {
            show::line(&show::text(duplicate.to_string().as_bytes()))?;
        }
    }
    let mixed = clusters.check_one(Failure::other, "other commands refuse to work with them");
    let any_is_up = !ids.is_empty() || errors.iter().any(|(_, error)| rejection(error).is_some());
    let failures = errors.into_iter().map(|(url, error)| Failure::of_node(&url, error, any_is_up));
    let mut failures: Vec<Failure> = failures.chain(mixed.err()).collect();
    let last = failures.pop();
    for failure in failures {
        failure.report();
    }
    last.map_or(Ok(()), Err)
}

/// What the table shows in place of the role of an endpoint that is running, but failed.
fn rejection(error: &Error) -> Option<&'static str> {
    if error.connect_failures().iter().any(|(_, failure)| TLS_ERRORS.contains(failure)) {
        return Some("tls-error");
    }
    ["forbidden", "unauthenticated"].into_iter().find(|code| error.is(code))
}

/// Rows for the members that are not among the endpoints. Their addresses may be reachable only
/// from other nodes, so they do not affect the exit code.
async fn others(common: &Common, node: &Client, known: &[u64]) -> Vec<Vec<String>> {
    // Without permission to list the members, show only the endpoints.
    let Ok(all) = node.members().await else { return Vec::new() };
    let is_endpoint = |url: &str| {
        let same = |it: &String| it.trim_end_matches('/') == url.trim_end_matches('/');
        common.endpoints.iter().any(same)
    };
    let mut asked = Vec::new();
    for member in all.members {
        if known.contains(&member.id) || is_endpoint(&member.url) {
            continue;
        }
        // Skip members that the leader reports as unreachable.
        let client = match member.answers {
            Some(false) => None,
            Some(true) | None => node_client(common, &member.url, STATUS_TIMEOUT).ok(),
        };
        let answer = client.map(|it| tokio::spawn(async move { it.status().await }));
        asked.push((member, answer));
    }
    let mut rows = Vec::new();
    for (member, answer) in asked {
        let url = show::text(member.url.as_bytes());
        let answer = match answer {
            Some(answer) => answer.await.ok(),
            None => None,
        };
        // Another node may have taken over the address.
        let is_member = |it: &Status| it.id == member.id && it.cluster_id == all.cluster_id;
        rows.push(match answer {
            Some(Ok(status)) if is_member(&status) => row(common, &url, &Ok(status)),
            _ => from_afar(common, url, &member),
        });
    }
    rows
}

/// The row for a member that is unreachable from here, from the cluster's view of it.
fn from_afar(common: &Common, url: String, member: &Member) -> Vec<String> {
    let state = match member.answers {
        Some(false) => unreachable(common, "silent"),
        Some(true) => role(member.role),
        None => unreachable(common, "unavailable"),
    };
    let mut row = vec!["-".to_owned(); HEAD.len()];
    row[..3].clone_from_slice(&[url, member.id.to_string(), state]);
    row[10] = version(member);
    row
}

fn row(common: &Common, url: &str, answer: &Result<Status, Error>) -> Vec<String> {
    let it = match answer {
        Ok(status) => status,
        Err(error) => {
            let state = rejection(error).map(str::to_owned);
            let state = state.unwrap_or_else(|| unreachable(common, "unavailable"));
            return vec![url.into(), "-".into(), state];
        }
    };
    let alarms = if it.alarms.is_empty() { "-".into() } else { it.alarms.join(",") };
    vec![
        url.into(),
        it.id.to_string(),
        role(it.role),
        it.term.to_string(),
        show::maybe(it.leader),
        it.revision.to_string(),
        format!("{}/{}", it.applied_index, it.commit_index),
        it.keys.to_string(),
        show::size(it.db_size_bytes),
        show::size(it.log_size_bytes),
        show::text(it.version.as_bytes()),
        it.rules.to_string(),
        alarms,
    ]
}

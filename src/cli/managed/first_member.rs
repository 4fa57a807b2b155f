//! What `init` and `recover` share: they run a cluster's first node without a network, and enroll it.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use crate::exit::Fatal;
use crate::server::managed::{conflict, failure, files};
use credentials::Credentials;
use credentials::enrollment::{Creator, Records};
use credentials::pki::{PrivateKey, Roster, random};
use replica::node::bootstrap::{StartupAction, startup_action};
use replica::node::{Handle, Marker, Node, wall_ms};
use service::enrollment::{TOKEN_TTL, store_records, token_expiry};
use settings::{Config, TlsFiles};
use telemetry::metrics;

pub(super) const TIMEOUT: Duration = Duration::from_secs(30);
/// Enough for a cluster of three.
const JOIN_TOKENS: usize = 2;

pub(super) fn has_peers() -> Fatal {
    conflict(
        "the data or the settings belong to an existing cluster; use an empty directory, or \
         `mmapd recover` if that cluster has lost its majority",
    )
}

/// Opens new, restored or single-node data, without listening.
pub(super) async fn start_alone(config: &Config) -> Result<Node, Fatal> {
    let metrics = metrics::install();
    let dir = Node::lock(config, metrics)?;
    match startup_action(&dir, config)? {
        StartupAction::Nothing => {}
        StartupAction::Alone { .. } => dir.remove(Marker::InitialMember)?,
        StartupAction::Join
        | StartupAction::Bootstrap(_)
        | StartupAction::Automatic(_)
        | StartupAction::Data(_) => {
            return Err(has_peers());
        }
    }
    Ok(Node::start_in(&dir, config, &Credentials::default(), metrics)?)
}

/// A starting node's status lists no members yet, so this waits until it leads or shows a peer.
pub(super) async fn check_alone(handle: &Handle) -> Result<(), Fatal> {
    let deadline = Instant::now() + TIMEOUT;
    while Instant::now() < deadline {
        let status = handle.status();
        if status.members.iter().any(|it| !it.is_self) {
            return Err(has_peers());
        }
        if status.leader == Some(handle.id()) {
            return Ok(());
        }
        handle.wait_for_leader_change(deadline).await;
    }
    Err(Fatal::failure("the node did not start in time; check its data with `mmapd check`"))
}

/// Stores the first roster, which lists this node with `key`, and writes the node's credential files.
/// Returns join tokens if they have a `creator`.
pub(super) async fn enroll(
    handle: &Handle,
    tls: &TlsFiles,
    roster: Roster,
    key: &PrivateKey,
    ca_key: &PrivateKey,
    creator: Option<Creator>,
) -> Result<Vec<String>, Fatal> {
    let mut records = Records { roster, tokens: BTreeMap::new() };
    let mut join_tokens = Vec::new();
    for creator in std::iter::repeat_n(creator, JOIN_TOKENS).flatten() {
        let expires_ms = token_expiry(TOKEN_TTL).map_err(failure)?;
        let token = records.add_token(random()?, wall_ms()..expires_ms, creator);
        join_tokens.push(token.map_err(|error| failure(error.into()))?.encode());
    }
    store_records(handle, TIMEOUT, &mut records).await.map_err(failure)?;

    let roster = &records.roster;
    let id = handle.id();
    let certificate = roster.issue(ca_key, id, &roster.members[&id].url, &key.public())?;
    files::remove(&tls.next_key())?;
    files::write(&tls.key, &key.pem())?;
    files::write(&tls.ca_key(), &ca_key.pem())?;
    files::write_identity(tls, roster, &certificate)?;
    Ok(join_tokens)
}

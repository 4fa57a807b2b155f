//! Requests of peers whose keys this node's roster does not list. They have a certificate of the
//! cluster's CA, but so may a removed member.

use std::time::Duration;

use crate::{ApiError, RequestContext, admission};
use credentials::agent::NewerMember;
use credentials::auth::{Permission, Verb};
use credentials::enrollment::EnrollmentError;
use credentials::pki::{PrivateKey, PublicKey, Roster, RosterOffer};
use replica::node::Sender;

/// Records a rejected peer if it has joined after this node's roster. Returns the roster's version,
/// unless the peer belongs to another cluster.
pub fn note_unlisted(context: &RequestContext, roster: &Roster, sender: Sender) -> Option<u64> {
    let process = sender.process.filter(|it| it.cluster == context.handle.cluster())?;
    if let Some(url) = sender.url {
        let member = NewerMember { url, roster_version: sender.roster_version };
        context.unlisted_peers.newer_members().record(roster, process.node.0, member);
    }
    Some(roster.version)
}

/// Rejects an offered roster before its body is read. `key` is that of the caller's certificate, if
/// the cluster's CA has signed it.
pub fn admit_offer(
    context: &RequestContext,
    key: Option<&PublicKey>,
) -> Result<PublicKey, ApiError> {
    context.allow(&[Permission::all(Verb::Probe)])?;
    let access = context.access.current();
    let roster = access.roster().ok_or(EnrollmentError::NoCa)?;
    let key = key.ok_or(ApiError::Unauthenticated)?;
    if roster.id_of(key).is_some() {
        return Err(ApiError::Conflict("this node already accepts the sender".into()));
    }
    if context.handle.status().leader.is_some() {
        return Err(ApiError::Conflict("this node gets its roster from its leader".into()));
    }
    Ok(key.clone())
}

/// Passes a valid offer to the agent, which decides whether to adopt it.
pub fn receive_offer(context: &RequestContext, offer: RosterOffer) -> Result<(), ApiError> {
    // The roster may have changed while the body was read.
    let access = context.access.current();
    let roster = access.roster().ok_or(EnrollmentError::NoCa)?;
    if let Err(error) = roster.verify_offer::<PrivateKey>(context.handle.id(), &offer) {
        context.unlisted_peers.newer_members().record_offer(roster, &offer.roster, |url| {
            context.config.allows_url(&context.certificates, url)
                && settings::url_problem(url).is_none()
        });
        let is_newer = offer.roster.version > roster.version;
        if is_newer && admission::sample("roster offers", Duration::from_mins(1)).is_some() {
            let client = context.origin.address.map(|it| it.to_string());
            telemetry::log!(
                WARN,
                client,
                %error,
                roster = roster.version,
                peer_roster = offer.roster.version,
                "rejected the roster of an unknown peer; if this node is outdated, stop it, replace \
                 its tls/roster.json with a current member's, and start it"
            );
        }
        return Err(ApiError::Conflict(error.to_string()));
    }
    *context.unlisted_peers.offer() = Some(offer);
    Ok(())
}

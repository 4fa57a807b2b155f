//! What a request says about the node that sent it.

use axum::extract::Request;
use axum::http::HeaderMap;

use crate::connection::Arrival;
use credentials::auth::{AuthStore, Port};
use credentials::pki::PublicKey;
use replica::node::Sender;
use service::{RequestContext, enrollment};

/// What a peer says about itself. Its address is ignored if nodes of this cluster cannot have it.
pub fn sender(context: &RequestContext, headers: &HeaderMap) -> Sender {
    Sender::read(headers, |url| context.config.allows_url(&context.certificates, url))
}

/// The key of the caller's certificate, if the nodes' CA has signed that. Client ports have another
/// CA, and the certificate of a token reports no key.
pub fn certified_key(request: &Request) -> Option<&PublicKey> {
    let Arrival { client, .. } = request.extensions().get()?;
    client.certificate.as_ref().filter(|_| client.port != Port::Client)?.key()
}

/// If the roster does not list a peer's key, records the peer and returns the roster's version.
pub(super) fn note_if_unlisted(
    context: &RequestContext,
    access: &AuthStore,
    request: &Request,
) -> Option<u64> {
    let roster = access.roster()?;
    if roster.id_of(certified_key(request)?).is_some() {
        return None;
    }
    enrollment::note_unlisted(context, roster, sender(context, request.headers()))
}

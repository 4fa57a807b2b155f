//! What an API may know about its node without reading the state.

use std::sync::Arc;

use tokio::sync::watch;

use super::context::RequestContext;
use super::error::ApiError;
use crate::auth::{Permission, Verb};
use crate::node::{Handle, ReadError, Status};

/// The part of [`Handle`] that reveals no keys and changes nothing.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NodeInfo<'a>(&'a Handle);

impl RequestContext {
    pub(crate) fn node(&self) -> NodeInfo<'_> {
        NodeInfo(&self.handle)
    }

    /// Authorizes a request of another member, which may use the whole node.
    pub(crate) fn allow_peer(&self) -> Result<&Handle, ApiError> {
        self.allow(&[Permission::all(Verb::Peer)])?;
        Ok(&self.handle)
    }
}

impl NodeInfo<'_> {
    pub(crate) fn id(self) -> u64 {
        self.0.id()
    }

    pub(crate) fn cluster_id(self) -> String {
        self.0.cluster_id()
    }

    pub(crate) fn short_cluster_id(self) -> u64 {
        self.0.short_cluster_id()
    }

    pub(crate) fn term(self) -> u64 {
        self.0.term()
    }

    pub(crate) fn status(self) -> Arc<Status> {
        self.0.status()
    }

    pub(crate) fn leader_url(self) -> Option<String> {
        self.0.leader_url()
    }

    pub(crate) fn known_revision(self) -> u64 {
        self.0.known_revision()
    }

    pub(crate) fn applied(self) -> watch::Receiver<u64> {
        self.0.applied()
    }

    pub(crate) fn is_initialized(self) -> bool {
        self.0.is_initialized()
    }

    /// Whether a stale read would be served at once.
    pub(crate) fn is_readable(self) -> bool {
        self.0.is_initialized() && self.0.local_view().is_ok()
    }

    pub(crate) fn is_draining(self) -> bool {
        self.0.is_draining()
    }

    pub(crate) async fn leaving(self) -> ReadError {
        self.0.leaving().await
    }

    pub(crate) async fn stopped(self) {
        self.0.stopped().await;
    }
}

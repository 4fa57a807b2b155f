//! The names and client URLs of members. Each node publishes its own when it starts.

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{RequestContext, catalog};
use state::Table;

const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// A row of [`Table::Members`], whose name is the member's id in decimal.
#[derive(Debug, Default, Deserialize, Serialize)]
pub struct Published {
    /// Rows that were restored from another cluster's backup are ignored.
    cluster: String,
    pub name: String,
    pub client_urls: Vec<String>,
}

/// `None` if the member has neither a name nor client ports, or has not published them yet.
pub fn of(context: &RequestContext, id: u64) -> Option<Published> {
    if id != context.handle.id() {
        return stored(context, id);
    }
    let (name, client_urls) = (context.config.node.name.clone(), context.config.clients.urls());
    let cluster = context.handle.status().cluster_id.clone();
    (!name.is_empty() || !client_urls.is_empty()).then_some(Published {
        cluster,
        name,
        client_urls,
    })
}

/// The member's first client URL, if that differs from its URL for peers.
pub fn client_url(context: &RequestContext, id: u64) -> Option<String> {
    of(context, id)?.client_urls.into_iter().next()
}

fn stored(context: &RequestContext, id: u64) -> Option<Published> {
    let view = context.handle.stale_view();
    let row = view.catalog_row(Table::Members, id.to_string().as_bytes()).ok()??;
    serde_json::from_slice(row)
        .ok()
        .filter(|it: &Published| it.cluster == context.handle.status().cluster_id)
}

/// Updates this node's row, and retries until there is a quorum.
pub async fn publish(context: RequestContext) {
    let id = context.handle.id();
    let own = of(&context, id).map(|it| Bytes::from(serde_json::to_vec(&it).expect("plain data")));
    // An empty node cannot tell whether its predecessor has published a name.
    if own.is_none() && context.handle.is_initialized() && stored(&context, id).is_none() {
        return;
    }
    let change = |rows: &mut catalog::Rows| {
        rows.remove(id.to_string().as_bytes());
        rows.extend(own.clone().map(|row| (id.to_string().into(), row)));
        Ok(())
    };
    let timeout = context.config.limits.request_timeout;
    while catalog::update(&context.handle, Table::Members, timeout, change).await.is_err() {
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

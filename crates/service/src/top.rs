//! Combines the activity of all members into one ranking.

use std::time::Instant;

use super::activity::{Rows, merge};
use super::context::RequestContext;
use super::error::ApiError;
use super::peer_requests::{TopRequest, ask_selected};
use api::usage::{TopOrder, TopReport, TopRow};
use credentials::auth::{Permission, Verb};
use state::KeyRange;
use telemetry::metrics::lossy;

/// The `limit` busiest callers and readable prefixes of one member, or of all.
pub async fn report(
    context: &RequestContext,
    node: Option<u64>,
    order: TopOrder,
    limit: usize,
) -> Result<TopReport, ApiError> {
    let is_wanted = |id| node.is_none_or(|node| node == id);
    let mut nodes = Vec::from_iter(Some(context.handle.id()).filter(|own| is_wanted(*own)));
    let [mut callers, mut prefixes] =
        if nodes.is_empty() { Default::default() } else { context.activity.rows(Instant::now()) };
    let others = ask_selected(context, node, TopRequest(order)).await;
    let missing = others.missing();
    for other in others.responses {
        other.callers.into_iter().for_each(|row| merge(&mut callers, row));
        other.prefixes.into_iter().for_each(|row| merge(&mut prefixes, row));
        nodes.extend(other.nodes);
    }
    if nodes.is_empty() && missing.is_empty() {
        return Err(ApiError::NotFound("no member has this ID".into()));
    }
    nodes.sort_unstable();
    prefixes.retain(|name, _| {
        context.has(&Permission::new(Verb::Read, KeyRange::prefix(name.as_bytes())))
    });
    let [callers, prefixes] = [callers, prefixes].map(|rows| ranked(rows, order, limit));
    Ok(TopReport { nodes, missing, callers, prefixes })
}

fn ranked(rows: Rows, order: TopOrder, limit: usize) -> Vec<TopRow> {
    let column = |row: &TopRow| match order {
        TopOrder::Requests => row.requests,
        TopOrder::Bytes => row.bytes,
        TopOrder::Watches => lossy(row.watches),
        TopOrder::Rejections => row.rejections,
    };
    let mut rows: Vec<_> = rows.into_values().collect();
    rows.sort_by(|a, b| column(b).total_cmp(&column(a)).then(b.requests.total_cmp(&a.requests)));
    rows.truncate(limit);
    rows
}

//! Combines the activity of all members into one ranking.

use std::collections::BTreeMap;
use std::time::Instant;

use super::{Activity, Counts, Recent, folder};
use crate::auth::{Permission, Verb};
use crate::metrics::lossy;
use crate::service::cluster;
use crate::service::context::RequestContext;
use crate::service::error::ApiError;
use api::usage::{TopOrder, TopReport, TopRow};
use state::KeyRange;

type Rows = BTreeMap<String, TopRow>;

fn merge(rows: &mut Rows, row: TopRow) {
    let Some(sum) = rows.get_mut(&row.name) else {
        rows.insert(row.name.clone(), row);
        return;
    };
    sum.requests += row.requests;
    sum.bytes += row.bytes;
    sum.rejections += row.rejections;
    sum.watches = sum.watches.saturating_add(row.watches);
}

impl Activity {
    /// This node's rows of callers and of prefixes.
    pub(super) fn rows(&self, now: Instant) -> [Rows; 2] {
        self.lock().advance(now);
        let Recent { start, previous, current, watches, .. } = self.lock().clone();
        let rate = |count| lossy(count) / (now - start).as_secs_f64().max(1.0);
        let row = |name, Counts { requests, bytes, rejections }, watches| TopRow {
            name,
            requests: rate(requests),
            bytes: rate(bytes),
            rejections: rate(rejections),
            watches,
        };
        let (mut callers, mut prefixes) = (Rows::new(), Rows::new());
        let mut add_folder = |name: &[u8], counts, watches| {
            // A folder whose name is not UTF-8 counts for its parent.
            let text = name.utf8_chunks().next().map_or("", |chunk| chunk.valid());
            let [parent, own] = [1, 2].map(|depth| &text[..folder(text.as_bytes(), depth).len()]);
            merge(&mut prefixes, row(own.to_owned(), counts, watches));
            if parent != own {
                merge(&mut prefixes, row(parent.to_owned(), counts, watches));
            }
        };
        for window in [previous, current] {
            for (caller, counts) in window.callers.0 {
                merge(&mut callers, row(caller.to_string(), counts, 0));
            }
            for (name, counts) in window.folders.0.into_iter().chain(window.parents.0) {
                add_folder(&name, counts, 0);
            }
        }
        for ((caller, name), open) in watches {
            merge(&mut callers, row(caller.to_string(), Counts::default(), open));
            add_folder(&name, Counts::default(), open);
        }
        [callers, prefixes]
    }
}

/// The `limit` busiest callers and readable prefixes of one member, or of all.
pub(crate) async fn top(
    context: &RequestContext,
    node: Option<u64>,
    order: TopOrder,
    limit: usize,
) -> Result<TopReport, ApiError> {
    let is_wanted = |id| node.is_none_or(|node| node == id);
    let mut nodes = Vec::from_iter(Some(context.handle.id()).filter(|own| is_wanted(*own)));
    let [mut callers, mut prefixes] =
        if nodes.is_empty() { Default::default() } else { context.activity.rows(Instant::now()) };
    let path = format!("/v1/cluster/top?limit=1000&sort={}", order.as_str());
    let (others, missing) =
        cluster::ask_others(context, &path, is_wanted, |it: &TopReport, id| it.nodes == [id]).await;
    for other in others {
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

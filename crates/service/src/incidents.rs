//! Records the incidents of restores and recoveries.

use std::time::Duration;

use tokio::time::sleep;

use super::RequestContext;
use super::catalog::Rows;
use super::events::update;
use api::moment;
use archive::ReportedClusters;
use credentials::auth::RestoredAccess;
use replica::node::restore_note::RestoreNote;
use replica::node::wall_ms;
use state::events::{RECOVER_SETTING, RESTORED, RESTORED_ACCESS, RIVALS};
use state::{ClusterEvent, EventKind, Table};

const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// Like [`RESTORED`], for the event [`EventKind::AccessRestored`].
const ACCESS_RECORDED: &[u8] = b"access-recorded";

/// If this node's data was restored, records that.
pub(crate) async fn record_restore(context: RequestContext) {
    let Some(note) = context.handle.restore_note() else { return };
    let RestoreNote { author, source, revision, point_ms, details, .. } = &note;
    let event = |kind, detail: String| ClusterEvent::new(kind, 0, author, &detail);

    let time = point_ms.map(|ms| format!(" ({})", moment::utc(ms))).unwrap_or_default();
    let detail = format!("restored to revision {revision}{time} of cluster {source}");
    record_once(&context, RESTORED, event(EventKind::Restored, detail), |rows| {
        rows.extend(details.recover_setting.clone().map(|it| (RECOVER_SETTING.into(), it.into())));
    })
    .await;

    let access = &details.access;
    if !access.is_empty() {
        let detail = summary(access);
        record_once(&context, ACCESS_RECORDED, event(EventKind::AccessRestored, detail), |rows| {
            let mut open = RestoredAccess::decode(rows.get(RESTORED_ACCESS).map(|row| &row[..]));
            open.merge(access);
            rows.insert(RESTORED_ACCESS.into(), open.encode().into());
        })
        .await;
    }
    context.handle.delete_restore_note();
}

/// What callers without `operate` learn.
pub(crate) fn summary(access: &RestoredAccess) -> String {
    let known = format!("protections that were undone: {}", access.changes.len());
    match (access.changes.is_empty(), access.is_incomplete) {
        (true, true) => RestoredAccess::INCOMPLETE.into(),
        (false, true) => format!("{known}; {}", RestoredAccess::INCOMPLETE),
        (_, false) => known,
    }
}

/// Records an event as soon as the cluster serves. Every restored node tries, and the
/// cluster's ID in the row `guard` lets only the first one succeed.
async fn record_once(
    context: &RequestContext,
    guard: &'static [u8],
    mut event: ClusterEvent,
    change: impl Fn(&mut Rows),
) {
    let handle = &context.handle;
    let timeout = context.config.limits.request_timeout;
    let cluster = handle.cluster_id();
    let change = |rows: &mut Rows| {
        if rows.insert(guard.into(), cluster.clone().into()).is_none_or(|last| last != cluster) {
            change(rows);
        }
        Ok(())
    };
    loop {
        event.wall_ms = wall_ms();
        if update(handle, timeout, change, event.clone()).await.is_ok() {
            return;
        }
        sleep(RETRY_PAUSE).await;
    }
}

/// Records the conflicting clusters in each of the leader's listings of the archives. The next
/// listing retries a failure.
pub(crate) async fn record_conflicting_clusters(context: RequestContext) {
    let handle = &context.handle;
    let kind = EventKind::SecondCluster;
    while let Some(clusters) = context.backup_threads.next_conflicting_clusters().await {
        // Reading the whole table is rarely necessary.
        let is_new = handle.local_view().is_ok_and(|view| {
            let row = view.catalog_row(Table::Events, RIVALS).unwrap_or_default();
            ReportedClusters::decode(row).add(&clusters)
        });
        if !is_new {
            continue;
        }
        let change = |rows: &mut Rows| {
            let mut reported = ReportedClusters::decode(rows.get(RIVALS).map(|row| &row[..]));
            reported.add(&clusters);
            rows.insert(RIVALS.into(), reported.encode().into());
            Ok(())
        };
        let detail = clusters.iter().map(ToString::to_string).collect::<Vec<_>>().join(", and ");
        telemetry::log!(ERROR, detail, "the archive shows a second cluster");
        let event = ClusterEvent::new(kind, wall_ms(), "", &detail);
        drop(update(handle, context.config.limits.request_timeout, change, event).await);
    }
}

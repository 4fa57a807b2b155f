//! Lists cluster events, acknowledges incidents, and records the event of a restore.

use std::time::Duration;

use bytes::Bytes;

use super::catalog::{self, Rows};
use super::reads::ReadOptions;
use super::{ApiError, Operation, Reader, RequestContext, audit};
use api::events::ClusterEvents;
use api::moment;
use replica::node::restore_note::RestoreNote;
use replica::node::{Consistency, Handle, wall_ms};
use state::events::{ACKNOWLEDGED, EVENTS_MAX, RESTORED, StoredEvent, acknowledged_id};
use state::{ClusterEvent, EventKind, Table, rules};

const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// The newest `limit` events, and older incidents that are still open.
pub async fn list(
    context: &RequestContext,
    reader: &Reader,
    options: ReadOptions,
    limit: u64,
) -> Result<ClusterEvents, ApiError> {
    let events = reader.view(context, options).await?.events(limit, wall_ms())?;
    Ok(events.into_iter().map(render).collect())
}

fn render(StoredEvent { id, event, is_open }: StoredEvent) -> api::events::ClusterEvent {
    let mut body = api::events::ClusterEvent::default();
    body.id = id;
    body.time = moment::utc(event.wall_ms);
    body.kind = event.kind.as_str().into();
    body.by = Some(event.author).filter(|name| !name.is_empty());
    body.detail = event.detail;
    body.open = is_open;
    body
}

/// Closes the open incidents up to the event `through`, or all of them, and returns them.
pub async fn acknowledge(
    operation: &Operation<'_>,
    through: Option<u64>,
) -> Result<ClusterEvents, ApiError> {
    let context = operation.context;
    audit::describe(context, "acknowledge", || "incidents".into());
    let options = ReadOptions::new(Consistency::Linearizable, operation.time_left());
    let mut incidents = {
        let view = operation.reader().view(context, options).await?;
        let last = view.last_event_id()?;
        if let Some(id) = through.filter(|id| !(1..=last).contains(id)) {
            return Err(ApiError::NotFound(format!("no event has the ID {id}")));
        }
        view.events(EVENTS_MAX, wall_ms())?
    };
    incidents.retain(|it| it.is_open && through.is_none_or(|id| it.id <= id));
    if let Some(newest) = incidents.last().map(|it| it.id) {
        let detail = format!("incidents up to event {newest}");
        audit::describe(context, "acknowledge", || detail.clone());
        let change = |rows: &mut Rows| {
            let id = acknowledged_id(rows.get(ACKNOWLEDGED).map(|row| &row[..])).max(newest);
            rows.insert(ACKNOWLEDGED.into(), Bytes::copy_from_slice(&id.to_le_bytes()));
            Ok(())
        };
        let event =
            ClusterEvent::new(EventKind::Acknowledged, wall_ms(), operation.author(), &detail);
        update(&context.handle, operation.time_left(), change, event).await?;
    }
    Ok(incidents.into_iter().map(|it| render(StoredEvent { is_open: false, ..it })).collect())
}

/// Records `event` only if `change` modifies a row.
async fn update(
    handle: &Handle,
    timeout: Duration,
    change: impl FnMut(&mut Rows) -> Result<(), ApiError>,
    event: ClusterEvent,
) -> Result<(), ApiError> {
    catalog::update_with_event(handle, Table::Events, timeout, change, |_, _| Some(event.clone()))
        .await
}

/// If this node's data was restored, records that as soon as the feature version has events. Every
/// restored node tries, and the row [`RESTORED`] lets only the first one succeed.
pub async fn record_restore(context: RequestContext) {
    let handle = &context.handle;
    let timeout = context.config.limits.request_timeout;
    let Some(note) = handle.restore_note() else { return };
    let change = |rows: &mut Rows| {
        rows.insert(RESTORED.into(), handle.cluster_id().into());
        Ok(())
    };
    loop {
        if handle.until(timeout, |view| view.rules() >= rules::EVENTS).await
            && update(handle, timeout, change, restore_event(&note)).await.is_ok()
        {
            return handle.delete_restore_note();
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

fn restore_event(note: &RestoreNote) -> ClusterEvent {
    let time = note.point_ms.map(|ms| format!(" ({})", moment::utc(ms))).unwrap_or_default();
    let detail =
        format!("restored to revision {}{time} of cluster {:032x}", note.revision, note.source);
    ClusterEvent::new(EventKind::Restored, wall_ms(), &note.author, &detail)
}

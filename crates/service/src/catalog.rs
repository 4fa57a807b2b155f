//! Atomic changes to the replicated tables. The caller authorizes and audits them.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::error::ApiError;
use replica::node::{Consistency, Handle};
use state::{Applied, Catalog, ClusterEvent, Command, ROW_NAME_MAX, Request, Table};

/// The size limit of a table, which is read into memory whole.
const TABLE_BYTES: u64 = 8 << 20;

pub(crate) type Rows = BTreeMap<Bytes, Bytes>;

/// Reads a table linearizably, lets `change` modify it, and commits the difference. After a
/// concurrent change, `change` runs again. Waits for this node to apply the result, within `timeout`.
pub(crate) async fn update<T>(
    handle: &Handle,
    table: Table,
    timeout: Duration,
    change: impl FnMut(&mut Rows) -> Result<T, ApiError>,
) -> Result<T, ApiError> {
    update_with_event(handle, table, timeout, change, |_, _| None).await
}

/// Like [`update`]. If any row changes, the same entry records the event that `describe` derives from
/// the old and the new rows.
pub(crate) async fn update_with_event<T>(
    handle: &Handle,
    table: Table,
    timeout: Duration,
    mut change: impl FnMut(&mut Rows) -> Result<T, ApiError>,
    describe: impl Fn(&Rows, &Rows) -> Option<ClusterEvent>,
) -> Result<T, ApiError> {
    let deadline = Instant::now() + timeout;
    let left = || deadline.saturating_duration_since(Instant::now());
    loop {
        let Catalog { version, rows } =
            handle.view(Consistency::Linearizable, left()).await?.catalog(table)?;
        let mut new = rows.clone();
        let result = change(&mut new)?;
        check(&new)?;
        let event = describe(&rows, &new).map(Box::new);
        let removed = rows.keys().filter(|name| !new.contains_key(*name));
        let mut changes: Vec<_> = removed.map(|name| (name.clone(), None)).collect();
        new.retain(|name, row| rows.get(name) != Some(row));
        changes.extend(new.into_iter().map(|(name, row)| (name, Some(row))));
        if changes.is_empty() {
            return Ok(result);
        }
        let request = Request { event, ..Command::Catalog { table, version, changes }.into() };
        let (applied, _) = handle.propose_with_position(request, left()).await?;
        if let Applied::Cataloged { version } = applied {
            handle.reached(version, left()).await;
            return Ok(result);
        }
        if !matches!(applied, Applied::ConditionFailed { .. }) {
            return Err(ApiError::of(applied));
        }
        if left().is_zero() {
            return Err(ApiError::Overloaded);
        }
    }
}

fn check(rows: &Rows) -> Result<(), ApiError> {
    if rows.keys().any(|name| !(1..=ROW_NAME_MAX).contains(&name.len())) {
        return Err(ApiError::Unprocessable("the name is empty or too long".into()));
    }
    let actual = rows.iter().map(|(name, row)| (name.len() + row.len()) as u64).sum();
    if actual > TABLE_BYTES {
        return Err(ApiError::Beyond { what: "bytes of records", limit: TABLE_BYTES, actual });
    }
    Ok(())
}

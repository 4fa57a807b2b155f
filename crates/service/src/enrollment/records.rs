//! Reads and changes the catalog table `Enrollment`.

use std::time::Duration;

use crate::ApiError;
use crate::catalog::{self, Rows};
use credentials::enrollment::{EnrollmentError, Records};
use credentials::pki::{PkiError, Roster};
use replica::node::{Handle, wall_ms};
use state::{ClusterEvent, EventKind, Table, View};

/// The roster in the database of a stopped node.
pub fn stored_roster(view: &View) -> Option<Roster> {
    Records::roster_in(&view.catalog(Table::Enrollment).ok()?.rows)
}

pub fn read_records(handle: &Handle, view: &View) -> Result<Records, ApiError> {
    let rows = view.catalog(Table::Enrollment)?.rows;
    Ok(Records::decode(&rows, &handle.cluster_id(), wall_ms())?)
}

/// Changes the records atomically. `change` may run more than once.
pub async fn update_records<T>(
    handle: &Handle,
    timeout: Duration,
    change: impl FnMut(&mut Records) -> Result<T, ApiError>,
) -> Result<T, ApiError> {
    update_records_as("", handle, timeout, change).await
}

/// Like [`update_records`]. If a CA rotation begins, its event names `author`.
pub(super) async fn update_records_as<T>(
    author: &str,
    handle: &Handle,
    timeout: Duration,
    mut change: impl FnMut(&mut Records) -> Result<T, ApiError>,
) -> Result<T, ApiError> {
    let change =
        |rows: &mut Rows| Records::modify(rows, &handle.cluster_id(), wall_ms(), &mut change);
    catalog::update_with_event(handle, Table::Enrollment, timeout, change, |old, new| {
        let roster = Records::roster_in(new)?;
        let detail = match (Records::roster_in(old)?.rotation, roster.rotation) {
            (None, Some(_)) => "started a CA rotation".into(),
            (Some(_), None) => {
                format!("completed the rotation to CA {}", roster.ca.key.fingerprint())
            }
            (None, None) | (Some(_), Some(_)) => return None,
        };
        Some(ClusterEvent::new(EventKind::CaRotation, wall_ms(), author, &detail))
    })
    .await
}

/// Replaces the stored records, which may be those of a backup.
pub async fn store_records(
    handle: &Handle,
    timeout: Duration,
    records: &mut Records,
) -> Result<(), ApiError> {
    catalog::update(handle, Table::Enrollment, timeout, |rows| {
        records.overwrite(rows);
        Ok(())
    })
    .await
}

impl From<EnrollmentError> for ApiError {
    fn from(error: EnrollmentError) -> Self {
        let message = error.to_string();
        match error {
            EnrollmentError::NoCa => Self::Unprocessable(message),
            EnrollmentError::NoCaKey | EnrollmentError::CannotEndorse(_) => Self::Draining(message),
            EnrollmentError::InvalidToken => Self::Forbidden(message),
            EnrollmentError::UnusableUrl(_) => Self::BadRequest(message),
            EnrollmentError::NoSuchToken
            | EnrollmentError::NothingToReplace(_)
            | EnrollmentError::ReplacesItself(_) => Self::NotFound(message),
            EnrollmentError::NotAMember(_)
            | EnrollmentError::Duplicate { .. }
            | EnrollmentError::UrlInUse { .. }
            | EnrollmentError::StillRunning(_) => Self::Conflict(message),
            EnrollmentError::TooManyTokens { limit, actual } => {
                Self::Beyond { what: "join tokens", limit, actual }
            }
        }
    }
}

impl From<PkiError> for ApiError {
    fn from(error: PkiError) -> Self {
        Self::Unprocessable(error.to_string())
    }
}

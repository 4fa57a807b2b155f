//! Validates new backup settings before the cluster stores them.

use super::context::RequestContext;
use super::error::ApiError;
use settings::Backup;

/// Rejects `next` unless its destination and recipients are valid on this node.
pub(crate) async fn check_change(
    _context: &RequestContext,
    current: &Backup,
    next: &Backup,
) -> Result<(), ApiError> {
    let mut checked = next.clone();
    // Recipients are parsed only together with a destination, which is not accessed.
    if next.url.is_empty() && next.encrypt_to != current.encrypt_to {
        checked.url = "/archive".into();
    }
    let prepared = archive::Prepared::new(&checked);
    prepared.map(drop).map_err(|error| ApiError::Unprocessable(error.to_string()))
}

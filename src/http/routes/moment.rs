//! The query parameter `at`, which selects a revision by wall-clock time.

use tokio::time::Instant;

use crate::http::request::parameters::{FromQuery, Query, Reading};
use crate::service::reads::{self, check_readable, long_read};
use crate::service::{ApiError, RequestContext};
use state::View;

/// A point in time, in Unix milliseconds.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Moment(u64);

impl FromQuery for Option<Moment> {
    fn of(query: &Query<'_>, name: &str) -> Result<Self, ApiError> {
        let Some(text) = Option::<String>::of(query, name)? else { return Ok(None) };
        let ms = archive::moment::parse_zoned(&text)
            .map_err(|why| ApiError::BadRequest(format!("query parameter {name:?}: {why}")))?;
        Ok(Some(Moment(ms)))
    }
}

impl Moment {
    /// The revision before the first change that is stamped later. This is a long read.
    pub(crate) fn revision(self, view: &View) -> Result<u64, ApiError> {
        // Without an earlier change, the time precedes the history, or the cluster's first write.
        let revision = view.changes_around(self.0)?.0.unwrap_or(0);
        check_readable(view, revision).map(|()| revision)
    }

    /// Runs [`Moment::revision`] on the threads for long reads.
    pub(crate) async fn resolve(
        self,
        context: &RequestContext,
        reading: &Reading,
    ) -> Result<u64, ApiError> {
        let options = reading.options(context)?;
        let until = Instant::now() + options.timeout;
        let view = reads::view(context, options).await?;
        long_read(context, until, move || self.revision(&view)).await
    }
}

/// Rejects `at` together with the revision in the parameter `name`.
pub(crate) fn exclude(
    at: Option<Moment>,
    name: &str,
    revision: Option<u64>,
) -> Result<(), ApiError> {
    if at.is_some() && revision.is_some() {
        return Err(ApiError::BadRequest(format!("use either \"at\" or {name:?}, not both")));
    }
    Ok(())
}

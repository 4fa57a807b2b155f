//! The query parameter `at`, which selects a revision by wall-clock time.

use tokio::time::Instant;

use mmapd_http::request::parameters::{FromQuery, OptionalParameter, Query, Reading};
use service::reads::{Reader, check_readable, sliced_read};
use service::{ApiError, RequestContext};

/// A point in time, in Unix milliseconds.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Moment(u64);

impl OptionalParameter for Moment {
    fn of(query: &Query<'_>, name: &str) -> Result<Option<Self>, ApiError> {
        let Some(text) = Option::<String>::of(query, name)? else { return Ok(None) };
        let ms = api::moment::parse_zoned(&text)
            .map_err(|why| ApiError::BadRequest(format!("query parameter {name:?}: {why}")))?;
        Ok(Some(Moment(ms)))
    }
}

impl Moment {
    /// The revision before the first change that is stamped later.
    pub(crate) async fn resolve(
        self,
        context: &RequestContext,
        reader: &Reader,
        reading: &Reading,
    ) -> Result<u64, ApiError> {
        let options = reading.options(context)?;
        let until = Instant::now() + options.timeout;
        let view = reader.view(context, options).await?;
        sliced_read(context, until, move |slice| {
            let (before, _) = view.changes_around(self.0, &mut || slice.proceed())?;
            // Without an earlier change, the time precedes the history or the first write.
            let revision = before.unwrap_or(0);
            check_readable(&view, revision).map(|()| revision)
        })
        .await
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

//! A response body that is read as a stream. It fails if the node stops sending.

use std::time::Duration;

use bytes::Bytes;
use reqwest::Response;
use tokio::time::{Instant, timeout};

use super::connect::root_cause;
use super::error::Error;

/// The unread part of a response body.
#[derive(Debug)]
pub(super) struct Body {
    /// `None` after the end.
    rest: Option<Response>,
    /// How long to wait for the next bytes.
    idle_timeout: Duration,
    /// When the wait for the next bytes began. Cancelling a read does not restart the wait.
    idle_since: Option<Instant>,
}

impl Body {
    pub(super) fn new(rest: Response, idle_timeout: Duration) -> Self {
        Self { rest: Some(rest), idle_timeout, idle_since: None }
    }

    /// Returns the next bytes, or `None` at the end. Cancel safe: dropping the future loses no
    /// bytes.
    ///
    /// # Errors
    /// [`Error::Broken`] if the connection ends early or the idle timeout passes.
    pub(super) async fn next(&mut self) -> Result<Option<Bytes>, Error> {
        let Some(rest) = &mut self.rest else { return Ok(None) };
        let idle = |_| Error::Broken(format!("no data received for {:?}", self.idle_timeout));
        let waited = self.idle_since.get_or_insert_with(Instant::now).elapsed();
        let chunk = timeout(self.idle_timeout.saturating_sub(waited), rest.chunk()).await;
        self.idle_since = None;
        match chunk.map_err(idle)? {
            Ok(Some(bytes)) => Ok(Some(bytes)),
            Ok(None) => {
                self.rest = None;
                Ok(None)
            }
            Err(error) => Err(Error::Broken(root_cause(&error))),
        }
    }
}

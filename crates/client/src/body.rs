//! A response body that is read as a stream. It fails if the node stops sending.

use std::time::Duration;

use bytes::Bytes;
use reqwest::Response;

use super::error::Error;
use super::transport::cause;

/// The unread part of a response body.
#[derive(Debug)]
pub(super) struct Body {
    /// `None` after the end.
    rest: Option<Response>,
    /// How long to wait for the next bytes.
    idle_timeout: Duration,
}

impl Body {
    pub(super) fn new(rest: Response, idle_timeout: Duration) -> Self {
        Self { rest: Some(rest), idle_timeout }
    }

    /// Returns the next bytes, or `None` at the end. Cancel safe: dropping the future loses no
    /// bytes.
    ///
    /// # Errors
    /// [`Error::Broken`] if the connection ends early or the idle timeout passes.
    pub(super) async fn next(&mut self) -> Result<Option<Bytes>, Error> {
        let Some(rest) = &mut self.rest else { return Ok(None) };
        let idle = |_| Error::Broken(format!("no data received for {:?}", self.idle_timeout));
        match tokio::time::timeout(self.idle_timeout, rest.chunk()).await.map_err(idle)? {
            Ok(Some(bytes)) => Ok(Some(bytes)),
            Ok(None) => {
                self.rest = None;
                Ok(None)
            }
            Err(error) => Err(Error::Broken(cause(&error))),
        }
    }
}

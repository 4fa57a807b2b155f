//! Lets a watch or a waiting request continue when its token is replaced only after it has expired.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::error::Error;
use super::transport::Client;

const PAUSE: Duration = Duration::from_millis(250);

/// A series of rejections of the credentials, which may last for the client's deadline.
#[derive(Debug, Default)]
pub(super) struct Grace {
    since: Option<Instant>,
    rejections: u32,
}

impl Grace {
    pub(super) fn has_begun(&self) -> bool {
        self.since.is_some()
    }

    /// Pauses before a retry, or returns the error if no newer credentials can be expected.
    pub(super) async fn pause(&mut self, client: &Client, error: Error) -> Result<(), Error> {
        let settings = &client.inner.settings;
        self.rejections += 1;
        let is_over = self.since.get_or_insert_with(Instant::now).elapsed() >= settings.deadline
            || self.rejections >= settings.attempts;
        if is_over || !error.is("unauthenticated") || !client.reloads_credentials() {
            return Err(error);
        }
        sleep(PAUSE).await;
        Ok(())
    }
}

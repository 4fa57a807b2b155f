//! Cluster settings.

use std::time::Duration;

use reqwest::Method;

use super::call::{Call, Kind};
use super::error::Error;
use super::transport::Client;
use api::settings::{SettingChanges, Settings};

/// How long the members may take to test a new backup destination.
const DESTINATION_TEST: Duration = Duration::from_secs(45);

impl Client {
    /// Lists the settings that must agree on all members, and where each value comes from.
    pub async fn settings(&self) -> Result<Settings, Error> {
        self.json(Call::new(Method::GET, "/v1/settings", Kind::Read)).await
    }

    /// Stores or removes the values of cluster settings, all or none. Returns the new listing.
    pub async fn change_settings(&self, changes: &SettingChanges) -> Result<Settings, Error> {
        let call = Call::new(Method::PATCH, "/v1/settings", Kind::Repeatable);
        let is_for_backups = changes.keys().any(|name| name.starts_with("backup."));
        let wait = if is_for_backups { DESTINATION_TEST } else { Duration::ZERO };
        self.json(Call { fenced: false, wait, ..call }.json(changes)).await
    }
}

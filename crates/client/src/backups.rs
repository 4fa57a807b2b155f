//! Continuous backups.

use reqwest::Method;

use super::call::{Call, Kind};
use super::error::Error;
use super::transport::Client;
use api::answers::{Archives, BackupRequested, BackupsBody};

impl Client {
    /// Reads what the cluster's continuous backups can restore, and how current they are.
    pub async fn backups(&self) -> Result<BackupsBody, Error> {
        self.json(Call::of_node(Method::GET, "/v1/backups", Kind::Read)).await
    }

    /// Lists the archives of all clusters at the backup URL, such as this cluster's predecessors.
    pub async fn archives(&self) -> Result<Archives, Error> {
        self.json(Call::of_node(Method::GET, "/v1/backups/archives", Kind::Read)).await
    }

    /// Makes the leader take a full backup. [`Client::backups`] lists it once it is complete.
    pub async fn request_backup(&self) -> Result<BackupRequested, Error> {
        let call = Call::new(Method::POST, "/v1/backups", Kind::Repeatable);
        self.json(Call { fenced: false, ..call }).await
    }
}

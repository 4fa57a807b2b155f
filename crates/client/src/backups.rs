//! The status of continuous backups.

use reqwest::Method;

use super::error::Error;
use super::transport::{Call, Client, Kind};
use api::answers::BackupsBody;

impl Client {
    /// Reads what the cluster's continuous backups can restore, and how current they are.
    pub async fn backups(&self) -> Result<BackupsBody, Error> {
        self.json(Call::of_node(Method::GET, "/v1/backups", Kind::Read)).await
    }
}

//! The cluster's health.

use reqwest::Method;

use super::call::{Call, Kind};
use super::error::Error;
use super::transport::Client;
use api::health::Health;

impl Client {
    /// Runs the health checks on one node. They need no quorum. An unhealthy cluster is no error.
    pub async fn health(&self) -> Result<Health, Error> {
        self.json(Call::of_node(Method::GET, "/v1/cluster/health", Kind::Read)).await
    }
}

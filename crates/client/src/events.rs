//! Cluster events.

use reqwest::Method;

use super::call::{Call, Kind};
use super::error::Error;
use super::transport::Client;
use super::types::Consistency;
use api::events::{Acknowledgement, ClusterEvents};

impl Client {
    /// Lists the cluster's last 1,000 events, such as restores and membership changes.
    pub async fn cluster_events(&self, consistency: Consistency) -> Result<ClusterEvents, Error> {
        let call = Call::new(Method::GET, "/v1/cluster/events", Kind::Read);
        self.json(call.query("consistency", consistency.as_str())).await
    }

    /// Acknowledges the open incidents up to the event `through`, or all of them, and returns them.
    pub async fn acknowledge_events(&self, through: Option<u64>) -> Result<ClusterEvents, Error> {
        let call = Call::new(Method::POST, "/v1/cluster/events/acknowledge", Kind::Repeatable);
        self.json(Call { fenced: false, ..call }.json(&Acknowledgement { through })).await
    }
}

//! The witness of two nodes.

use std::time::Duration;

use reqwest::{Method, StatusCode};

use super::call::{Call, Kind};
use super::cluster::Members;
use super::error::Error;
use super::transport::Client;

const PATH: &str = "/v1/cluster/witness";
/// How long the nodes may take to test the destination, and to begin using it.
const PREPARATION: Duration = Duration::from_secs(130);

impl Client {
    /// Makes the backup destination the third voter of two nodes. Returns the members, and whether the
    /// cluster already tolerates a failure. If it does not, [`Client::health`] says why.
    ///
    /// # Errors
    /// See [`Error`]; `unprocessable` if the nodes, the backups or the destination are not suitable.
    pub async fn enable_witness(&self) -> Result<(Members, bool), Error> {
        let call = Call::new(Method::PUT, PATH, Kind::Repeatable);
        let answer = self.answer(Call { fenced: false, wait: PREPARATION, ..call }).await?;
        Ok((answer.read()?, answer.status == StatusCode::OK))
    }

    /// Removes the witness. Both nodes stay voters.
    ///
    /// # Errors
    /// See [`Error`]; `unprocessable` if the leader serves without the other voter.
    pub async fn disable_witness(&self) -> Result<Members, Error> {
        let call = Call::new(Method::DELETE, PATH, Kind::Repeatable);
        self.json(Call { fenced: false, ..call }).await
    }
}

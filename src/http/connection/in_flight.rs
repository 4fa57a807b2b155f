//! The permit that a request of the data API needs while it is in flight.

use std::sync::{Arc, Mutex, PoisonError};

use axum::http::Extensions;
use tokio::sync::OwnedSemaphorePermit;

use super::Arrival;

/// The place for one of the `limits.in_flight` permits. The request holds it until the client has
/// the response. Routes whose response has no end, or is produced while it is sent, release it
/// earlier, so that they do not block others.
#[derive(Clone, Debug, Default)]
pub(crate) struct InFlightPermit(Arc<Mutex<Option<OwnedSemaphorePermit>>>);

impl InFlightPermit {
    pub(crate) fn hold(&self, permit: OwnedSemaphorePermit) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(permit);
    }

    pub(crate) fn give_away(&self) {
        drop(self.0.lock().unwrap_or_else(PoisonError::into_inner).take());
    }

    /// Releases the permit of a request, if it has one.
    pub(crate) fn free(request: &Extensions) {
        if let Some(arrival) = request.get::<Arrival>() {
            arrival.permit.give_away();
        }
    }
}

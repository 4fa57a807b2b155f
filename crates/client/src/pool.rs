//! Connection pools, one for each tokio runtime.
//!
//! A connection is driven by the runtime that opened it, so a request from another runtime would hang
//! while that one is idle. A pool is replaced when a TLS file changes, because open connections and
//! resumed TLS sessions would keep the old certificate. It is also replaced when the client moves to
//! a node that needs another connect timeout.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use reqwest::redirect::Policy;
use tokio::runtime::{Handle, Id};
use tokio::sync::oneshot;

use super::builder::Builder;
use super::endpoints::Endpoints;
use super::error::Error;
use super::names::Names;
use super::task::locked;
use super::tls::TlsFiles;

/// An unreachable node must fail fast, even if the client's timeouts are long.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(super) struct Pools(Mutex<HashMap<Id, Pool>>);

#[derive(Debug)]
struct Pool {
    http: reqwest::Client,
    files: TlsFiles,
    connect_timeout: Duration,
    /// The current node at its last use.
    node: usize,
    /// Closed when the runtime has stopped.
    runtime: oneshot::Sender<()>,
}

impl Pools {
    /// The pool for the current runtime and the current TLS files.
    pub(super) fn get(
        &self,
        settings: &Builder,
        endpoints: &Endpoints,
    ) -> Result<reqwest::Client, Error> {
        let id = Handle::current().id();
        let mut pools = locked(&self.0);
        let files = settings.tls.files();
        let node = endpoints.current();
        let connect_timeout = settings
            .within_deadline(settings.timeout.min(CONNECT_TIMEOUT * endpoints.backoff(node)));
        if let Some(pool) = pools.get_mut(&id).filter(|pool| pool.files == files)
            && (pool.node == node || pool.connect_timeout == connect_timeout)
        {
            pool.node = node;
            return Ok(pool.http.clone());
        }
        let http = reqwest::Client::builder()
            .no_proxy()
            .tls_backend_preconfigured(settings.tls.config(&files)?)
            .https_only(settings.tls.pin.is_some())
            .redirect(Policy::none())
            .dns_resolver(Arc::new(Names::shared()))
            .connect_timeout(connect_timeout)
            .build()
            .map_err(|error| Error::Invalid(error.to_string()))?;
        let (runtime, pool_dropped) = oneshot::channel();
        tokio::spawn(pool_dropped);
        pools.retain(|_, pool| !pool.runtime.is_closed());
        pools.insert(id, Pool { http: http.clone(), files, connect_timeout, node, runtime });
        Ok(http)
    }

    /// Closes all connections once their requests have ended.
    pub(super) fn clear(&self) {
        locked(&self.0).clear();
    }
}

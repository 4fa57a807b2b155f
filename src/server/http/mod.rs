//! Joins the REST API and etcd's API into one router, and serves it on a node's listeners.

mod probes;
mod router;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join;
use tokio::sync::watch;

use credentials::Credentials;
use mmapd_http::connection::{ConnectionAcceptor, Listeners, OpenConnections, Runtimes, accept};
use replica::node::Handle;
use replica::node::bootstrap::Waiting;
use rest::routes::waiting;
use router::router;
use service::admission::Memory;
use service::background::start_background;
use service::{Releasing, RequestContext, Resources};
use settings::Config;

pub use probes::Probes;

/// For this long after `/readyz` has begun to fail, a load balancer's connection may still start requests.
/// With `deploy/haproxy/tls.cfg`, HAProxy cuts all connections after two to four seconds. That must hit only
/// streams, which clients resume.
const REQUESTS_TIME: Duration = Duration::from_secs(1);

/// Serves connections until `stopping` turns true, then lets the requests in flight finish. The
/// caller limits how long that may take.
///
/// With `runtimes`, the caller's runtime only accepts connections.
pub async fn serve(
    listeners: Listeners,
    handle: Handle,
    config: Config,
    resources: Resources,
    stopping: watch::Receiver<bool>,
    runtimes: Option<&Runtimes>,
) {
    if let Some(identity) = resources.credentials.certificates.now() {
        identity.warn_of_plain();
    }
    resources.credentials.access.current().warn();
    let context = RequestContext::new(handle.clone(), config, resources.clone());
    let mut acceptor = ConnectionAcceptor::new(
        &context.config,
        router(context.clone()),
        Arc::clone(&resources.memory),
    );
    acceptor.report_to(context.connections.clone());
    acceptor.pacer = context.pacer.clone();
    acceptor.availability = handle.availability();
    let background = {
        // Background tasks may run a step of the core, which must not block the accept loop.
        let _runtime = runtimes.map(|it| it.nodes.enter());
        let mut background = start_background(&context, &resources);
        background.spawn(acceptor.members.clone().refresh_forever(handle.clone()));
        background
    };
    let connections =
        accept(listeners, &context.config, &resources.credentials, &acceptor, stopping, runtimes)
            .await;
    drop(background);
    release_clients(&connections, &context, &handle).await;
    handle.finish_drain().await;
    // Streams from peers never end by themselves, and requests in flight may wait for what they
    // deliver. So they are closed once the requests are finished.
    let drained = async {
        service::admission::drain(&context).await;
        handle.end_streams();
    };
    tokio::join!(connections.close(), drained);
}

/// Sends the clients of a draining node away gradually, for as long as the node can serve the others.
async fn release_clients(connections: &OpenConnections, context: &RequestContext, handle: &Handle) {
    let Some(start) = handle.draining_since() else { return };
    // The other half is for the requests that are still running then.
    let budget = context.config.http.drain_timeout / 2;
    let clients = connections.begin_release();
    let requests = clients.balanced.release(Releasing::Requests, start + budget.min(REQUESTS_TIME));
    let streams = clients.all.release(Releasing::Streams, start + budget);
    tokio::select! {
        biased;
        _ = join(requests, streams) => {}
        () = handle.until_outdated() => {
            tracing::info!("no other node keeps this one up to date; releasing all clients");
        }
    }
}

/// Answers requests on a node that has not joined a cluster yet, until `stopping` turns true.
pub async fn serve_waiting(
    listeners: Listeners,
    waiting: Arc<Waiting>,
    config: Config,
    credentials: Credentials,
    stopping: watch::Receiver<bool>,
) {
    let router = waiting::router(waiting, &config, credentials.access.clone());
    let acceptor = ConnectionAcceptor::new(&config, router, Memory::new(&config));
    accept(listeners, &config, &credentials, &acceptor, stopping, None).await.close().await;
}

//! Joins the REST API and etcd's API into one router, and serves it on a node's listeners.

mod probes;
mod router;

use std::sync::Arc;

use tokio::runtime;
use tokio::sync::watch;

use credentials::Credentials;
use mmapd_http::connection::{ConnectionAcceptor, Listeners, accept};
use replica::node::Handle;
use replica::node::bootstrap::Waiting;
use rest::routes::waiting;
use router::router;
use service::admission::Memory;
use service::background::start_background;
use service::{RequestContext, Resources};
use settings::Config;

pub use probes::Probes;

/// Serves connections until `stopping` turns true, then lets the requests in flight finish. The
/// caller limits how long that may take.
///
/// Clients' connections run on the runtime `clients`, and those of nodes on the caller's.
pub async fn serve(
    listeners: Listeners,
    handle: Handle,
    config: Config,
    resources: Resources,
    stopping: watch::Receiver<bool>,
    clients: Option<&runtime::Handle>,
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
    let node = handle.clone();
    acceptor.members_use_alpn = Box::new(move || node.status().rules >= state::rules::NODE_ALPN.0);
    let mut background = start_background(&context, &resources);
    background.spawn(acceptor.members.clone().refresh_forever(handle.clone()));
    let connections =
        accept(listeners, &context.config, &resources.credentials, &acceptor, stopping, clients)
            .await;
    drop(background);
    // Streams from peers never end by themselves, and requests in flight may wait for what they
    // deliver. So they are closed once the requests are finished.
    let drained = async {
        service::admission::drain(&context).await;
        handle.end_streams();
    };
    tokio::join!(connections.closed(), drained);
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
    accept(listeners, &config, &credentials, &acceptor, stopping, None).await.closed().await;
}

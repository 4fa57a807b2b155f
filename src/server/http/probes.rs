//! `http.probe_listen`: an address for `/livez`, `/readyz` and `/metrics` alone. One thread with a
//! runtime of its own serves it from the start of the process to its end. So a probe is answered
//! whatever clients do on the main port.

use std::io;
use std::sync::{Arc, PoisonError, RwLock};

use axum::Router;
use axum::extract::Request;
use axum::http::Uri;
use axum::middleware::{Next, from_fn};
use axum::response::Response;
use axum::routing::{any, get};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tower::ServiceExt;

use super::router::{monitoring_paths, router};
use credentials::Credentials;
use credentials::auth::{Port, SharedAuthStore};
use credentials::tls::Tls;
use mmapd_http::connection::{ConnectionAcceptor, Listeners, accept};
use mmapd_http::request::layer::{REQUEST_ID, request_id};
use mmapd_http::request::problem::{HttpError, ToProblem, write_problem};
use replica::node::Handle;
use replica::node::bootstrap::Waiting;
use rest::routes::waiting;
use service::admission::Memory;
use service::{ApiError, RequestContext, Resources};
use settings::{Config, ProbeMetrics};

/// The connection limit. Probes and scrapes are served beyond it too.
const CONNECTIONS: u32 = 8;

/// The thread that answers probes. It ends when this is dropped.
#[derive(Debug)]
pub struct Probes {
    /// The routes for the current phase of the process.
    current: Arc<RwLock<Router>>,
    _stop: watch::Sender<bool>,
}

fn access(config: &Config, credentials: &Credentials) -> SharedAuthStore {
    let is_public = config.policies().probe_metrics == ProbeMetrics::Public;
    if is_public { SharedAuthStore::default() } else { credentials.access.clone() }
}

impl Probes {
    /// Starts the thread. Until the node runs or waits, it reports that the node is starting.
    ///
    /// # Errors
    /// The thread or its runtime cannot be started.
    pub fn start(sockets: Vec<std::net::TcpListener>, config: &Config) -> io::Result<Self> {
        let mut config = config.clone();
        config.limits.connections = CONNECTIONS;
        config.limits.connections_per_address = 0;
        let starting =
            async || HttpError(ApiError::Draining("not ready: the node is starting".into()));
        let starting = Router::new().route("/livez", get(async || "ok\n")).fallback(starting);
        let current = Arc::new(RwLock::new(starting));
        let shown = Arc::clone(&current);
        let answer = async move |request: Request| {
            let router = shown.read().unwrap_or_else(PoisonError::into_inner).clone();
            router.oneshot(request).await
        };
        let router = monitoring_paths()
            .iter()
            .fold(Router::new(), |router, path| router.route(path, any(answer.clone())))
            .fallback(no_route)
            .layer(from_fn(with_problem));
        let (stop, stopping) = watch::channel(false);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let mut listeners = Listeners::default();
        for socket in sockets {
            let _context = runtime.enter();
            socket.set_nonblocking(true)?;
            listeners.add(TcpListener::from_std(socket)?, Port::Shared, &Tls::default());
        }
        std::thread::Builder::new().name("probes".into()).spawn(move || {
            let acceptor = ConnectionAcceptor::new(&config, router, Memory::new(&config));
            runtime.block_on(accept(
                listeners,
                &config,
                &Credentials::default(),
                &acceptor,
                stopping,
                None,
            ));
        })?;
        Ok(Self { current, _stop: stop })
    }

    /// From now on, probes show a node that waits for its cluster.
    pub fn show_waiting(&self, waiting: Arc<Waiting>, config: &Config, credentials: &Credentials) {
        self.show(waiting::router(waiting, config, access(config, credentials)));
    }

    /// From now on, probes show a node that runs.
    pub fn show_node(&self, handle: Handle, config: Config, mut resources: Resources) {
        resources.credentials.access = access(&config, &resources.credentials);
        self.show(router(RequestContext::new(handle, config, resources)).router);
    }

    fn show(&self, router: Router) {
        *self.current.write().unwrap_or_else(PoisonError::into_inner) = router;
    }
}

async fn no_route(uri: Uri) -> HttpError {
    HttpError(ApiError::NoRoute(format!(
        "there is no route {} here, but only /livez, /readyz, /health and /metrics",
        uri.path()
    )))
}

/// Writes the body of a rejection that has passed no route's layer.
async fn with_problem(request: Request, next: Next) -> Response {
    let id = request_id(request.headers());
    let mut response = next.run(request).await;
    if let Some(error) = response.extensions_mut().remove::<ApiError>() {
        write_problem(&error.problem(id.to_str().unwrap_or_default()), &mut response);
    }
    response.headers_mut().entry(REQUEST_ID).or_insert(id);
    response
}

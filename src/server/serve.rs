//! Runs a node: binds the port, starts, serves and shuts down.
//!
//! The port is bound first, so that a second daemon on the same port fails before it touches any
//! data. systemd gets READY once the log is recovered and requests are answered.
//!
//! On SIGTERM or SIGINT, `/readyz` begins to fail, leadership is transferred, no more connections
//! are accepted, clients are released, and requests in flight finish. All of this takes at most
//! `http.drain_timeout`.
//! Then the rest of the log is archived, and the files are synced. A second signal ends the process at once, which is as safe as any
//! crash.
//!
//! On SIGHUP, the settings are loaded again (`reload.rs`). `log.level`, tokens, peer secrets and
//! certificates take effect, and a log filter that an operator had set is dropped. If the new
//! settings would turn TLS on or off, or let other machines connect without credentials, nothing
//! changes. Other changed settings are named in the log, because they need a restart.

use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use socket2::SockRef;
use tokio::net::{TcpListener, TcpSocket};
use tokio::runtime::{Handle, Runtime};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::watch;

use super::http::{self, Probes};
use super::notify::notify;
use super::relief::{Standby, relieve, start_with_standby};
use super::reload::Reloader;
use super::startup::{Started, Starter};
use super::{open_files, pid_one, preflight, private, trim};
use crate::exit::Fatal;
use credentials::Credentials;
use credentials::auth::Port;
use credentials::tls::Tls;
use mmapd_http::connection::{Listeners, Runtimes};
use replica::node::bootstrap::{until_recovery, until_replaced};
use replica::tasks;
use service::Resources;
use settings::{Config, Format, Loaded, Sources};
use telemetry::metrics;

/// Connections that the kernel keeps until they are accepted; `net.core.somaxconn` may allow fewer. If
/// there are more, some clients wait for seconds for their connection.
const BACKLOG: u32 = 4096;

/// Threads for traffic between nodes, which needs little CPU but low latency. One of them may be
/// blocked in a step of the core.
const NODE_WORKERS: usize = 2;

/// Why a node has stopped without an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stop {
    Signal,
    /// Its data directory has changed or is about to, so it begins its startup again.
    Restart,
}

/// Runs a node until a signal stops it.
pub(crate) fn serve(loaded: Loaded, sources: &Sources) -> Result<(), Fatal> {
    loaded.check_safe()?;
    let origins = loaded.cluster_origins();
    let (mut config, memory_warnings) = super::memory::limit(&loaded);
    let Loaded { config: as_loaded, credentials, admin_secrets, warnings, .. } = loaded;
    let resources = Resources { origins, ..Resources::new(&config, credentials) };
    resources.admin_secrets.send_replace(admin_secrets);
    super::audit::start(&config, &resources.audit)?;
    telemetry::logs::subscribe(&resources.log_filter, config.log.format == Format::Json);
    warn_of_settings(&warnings);
    warn_of_settings(&memory_warnings);
    super::memory::log_lowered(&as_loaded, &config, &resources.memory);
    open_files::limit_connections(&mut config)?;
    let workers = match config.http.workers {
        0 => super::workers::within(config.available_memory()),
        workers => workers,
    };
    let (runtime, standby) = start_with_standby("clients", workers)?;
    let nodes = start_threads("nodes", NODE_WORKERS)?;
    let listener = start_threads("listener", 1)?;
    let running =
        run(config, as_loaded, &resources, sources, nodes.handle(), listener.handle(), standby);
    let outcome = runtime.block_on(running);
    // All other tasks had time to finish.
    for runtime in [listener, runtime, nodes] {
        runtime.shutdown_timeout(Duration::from_millis(100));
    }
    resources.audit.finish();
    match outcome? {
        Stop::Signal => Ok(()),
        Stop::Restart if pid_one::has_signal() => Ok(()),
        Stop::Restart => Err(restart()),
    }
}

/// Replaces this process with a new one. It returns only if that fails.
fn restart() -> Fatal {
    telemetry::logs::finish();
    let mut args = std::env::args_os();
    let name = args.next().unwrap_or_default();
    // Entering the working directory again reaches a volume that was mounted over it.
    let directory = std::env::current_dir().unwrap_or_else(|_| ".".into());
    let error = match std::env::current_exe() {
        Ok(binary) => Command::new(binary).current_dir(directory).arg0(name).args(args).exec(),
        Err(error) => error,
    };
    Fatal::failure(format!("cannot restart the node: {error}; start it again"))
}

pub(crate) fn warn_of_settings(warnings: &[String]) {
    for warning in warnings {
        tracing::warn!("{warning}");
    }
}

/// How long an idle thread for blocking work lives. The allocator keeps a thread's freed responses
/// for that thread until it ends, so many idle ones would exceed `limits.memory`.
const BLOCKING_KEEP_ALIVE: Duration = Duration::from_millis(2);

pub(crate) fn start_threads(name: &str, workers: usize) -> Result<Runtime, Fatal> {
    tokio::runtime::Builder::new_multi_thread()
        .thread_name(name)
        .worker_threads(workers)
        .thread_keep_alive(BLOCKING_KEEP_ALIVE)
        .enable_all()
        .build()
        .map_err(|error| Fatal::failure(format!("threads cannot be started: {error}")))
}

/// Runs a node. Its traffic with other nodes is on the runtime `nodes`, and `listener` accepts connections.
async fn run(
    mut config: Config,
    as_loaded: Config,
    resources: &Resources,
    sources: &Sources,
    nodes: &Handle,
    listener: &Handle,
    standby: Standby,
) -> Result<Stop, Fatal> {
    let credentials = &resources.credentials;
    let mut signals = Signals::new(as_loaded, resources)?;
    warn_of_settings(&preflight::check(&config)?);
    let bound = bind(&mut config, credentials)?;
    let numbers = metrics::install();
    numbers.settings.memory.set(metrics::lossy(config.limits.memory));
    numbers.settings.client_memory.set(metrics::lossy(resources.memory.limit()));
    let probes = start_probes(&config)?;
    private::warn_of_readable(&config);
    private::close_folders(&config);
    tasks::spawn(run_upkeep(resources.clone()));
    let starter = Starter::new(&config, credentials, &bound, probes.as_ref());
    let started = tokio::select! {
        started = starter.start(numbers, nodes) => started?,
        () = signals.stop(sources, &config) => return Ok(Stop::Signal),
    };
    let Some(Started { mut node, is_new }) = started else { return Ok(Stop::Restart) };
    let listeners = {
        let _context = listener.enter();
        bound.try_clone().map_err(port_failure)?
    };
    drop(bound);
    let dir = node.dir().clone();
    let handle = node.handle();
    if let Some(dir) = &config.etcd.data_dir {
        tasks::spawn(super::etcd_member::announce(handle.clone(), dir.clone()));
    }
    let started = resources.backup_threads.start(&config, handle.clone());
    started.map_err(|error| Fatal::failure(format!("cannot start backups: {error}")))?;
    let workers = [
        (Handle::current(), standby.serving),
        (nodes.clone(), NODE_WORKERS),
        (listener.clone(), 1),
    ];
    tasks::spawn(trim::when_idle(metrics::UPKEEP_INTERVAL, handle.clone(), workers));
    let runtimes = [Handle::current(), nodes.clone()];
    handle.on_delayed_step(move || relieve(&runtimes, &standby));
    if let Some(probes) = &probes {
        probes.show_node(handle.clone(), config.clone(), resources.clone());
    }
    if is_new && !config.cluster.automatic && config.cluster.id.is_empty() {
        let id = handle.cluster_id();
        tracing::info!("cluster ready; add this to the config file: cluster.id = \"{id}\"");
    }
    let (stop, stopping) = watch::channel(false);
    let server = tasks::spawn_on(listener, {
        let (handle, config, resources) = (handle.clone(), config.clone(), resources.clone());
        let runtimes = Runtimes { nodes: nodes.clone(), clients: Handle::current() };
        async move { http::serve(listeners, handle, config, resources, stopping, Some(&runtimes)).await }
    });
    let client_urls = config.clients.urls();
    let url = client_urls.first().unwrap_or(&config.node.advertise);
    let absolute = |path: &Path| std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    tracing::info!(
        dashboard = %format_args!("{url}/ui"),
        api = %format_args!("{url}/docs"),
        db = %absolute(&config.storage.db).display(),
        log = %absolute(&config.storage.log).display(),
        "endpoints and data paths"
    );
    tracing::info!(
        node = config.node.id,
        listen = %config.node.listen,
        advertise = config.node.advertise,
        members = config.members().len(),
        memory = %settings::show_size(config.limits.memory),
        version = metrics::VERSION,
        "serving"
    );
    pid_one::end_startup();
    notify("READY=1");
    let cause = tokio::select! {
        () = signals.stop(sources, &config) => Stop::Signal,
        replaced = until_replaced(&dir, &handle, &config, credentials, |why| resources.admission_obstacle.set(why)) => {
            replaced?;
            tracing::warn!("this node's data is that of a replaced member; restarting without it");
            Stop::Restart
        }
        frozen = until_recovery(&dir, &handle, &config, credentials) => {
            frozen?;
            tracing::warn!("restarting for cluster.recover");
            Stop::Restart
        }
        fatal = node.failed() => return Err(fatal.into()),
        // On the same task as reloads, so that those never read a half-updated set of files.
        fatal = super::managed::agent::maintain(&handle, &config, credentials) => return Err(fatal),
    };
    tracing::info!(timeout = ?config.http.drain_timeout, "draining");
    if cause == Stop::Signal {
        notify("STOPPING=1");
    }
    let shutdown = async {
        resources.backup_threads.prepare_stop().await;
        let drained = tokio::time::timeout(config.http.drain_timeout, async {
            handle.drain().await;
            // This fails only if the HTTP server has already ended.
            let _ = stop.send(true);
            let _ = server.await;
        });
        if drained.await.is_err() {
            tracing::warn!("requests were still in flight at the deadline");
        }
        resources.backup_threads.stop().await;
        node.stop().await
    };
    tokio::select! {
        stopped = shutdown => stopped?,
        () = signals.stop(sources, &config) => {
            return Err(Fatal::failure("stopped at once by a second signal"));
        }
    }
    tracing::info!("stopped");
    Ok(cause)
}

fn port_failure(error: std::io::Error) -> Fatal {
    Fatal::failure(format!("the port: {error}"))
}

fn bind(config: &mut Config, credentials: &Credentials) -> Result<Listeners, Fatal> {
    let address = config.node.listen;
    let problem = |error| cannot_listen(address, &error, "node.listen");
    let listener = listen(address, config).map_err(problem)?;
    config.bound_to(listener.local_addr().map_err(problem)?);
    let port = if config.clients.listen.is_empty() { Port::Shared } else { Port::Peer };
    let mut listeners = Listeners::default();
    listeners.add(listener, port, &credentials.certificates);
    for address in &config.node.also_listen {
        if let Some(listener) = listen_also(*address, "node.also_listen", config)? {
            listeners.add(listener, port, &credentials.certificates);
        }
    }
    for url in &config.clients.listen {
        let tls = if url.is_tls { &credentials.client_certificates } else { &Tls::default() };
        if let Some(listener) = listen_also(url.address, "clients.listen", config)? {
            listeners.add(listener, Port::Client, tls);
        }
    }
    Ok(listeners)
}

/// Listens on a further address. Returns `None` if the address is unavailable and only implied by
/// etcd's `0.0.0.0`.
fn listen_also(
    address: SocketAddr,
    setting: &str,
    config: &Config,
) -> Result<Option<TcpListener>, Fatal> {
    let listener = listen(address, config);
    if !config.etcd.implied_ipv6.contains(&address) {
        return listener.map(Some).map_err(|error| cannot_listen(address, &error, setting));
    }
    match &listener {
        Ok(_) => tracing::warn!(
            %address,
            "0.0.0.0 also opens IPv6, as in etcd; check the firewall's IPv6 rules, or listen on \
             specific addresses"
        ),
        Err(error) => tracing::warn!(%address, %error, "cannot listen on IPv6; using only IPv4"),
    }
    Ok(listener.ok())
}

/// Listens with a large backlog.
fn listen(address: SocketAddr, config: &Config) -> std::io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    socket.set_reuseaddr(true)?;
    // `[::]` includes IPv4, unless the node listens on `0.0.0.0` separately.
    let ipv4 = SocketAddr::from((Ipv4Addr::UNSPECIFIED, address.port()));
    let others = preflight::other_addresses(config);
    if address.is_ipv6() && (config.node.listen == ipv4 || others.iter().any(|it| it.1 == ipv4)) {
        SockRef::from(&socket).set_only_v6(true)?;
    }
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

/// Answers probes on `http.probe_listen`, if it is set.
fn start_probes(config: &Config) -> Result<Option<Probes>, Fatal> {
    let Some(address) = config.http.probe_listen else { return Ok(None) };
    let setting = "http.probe_listen";
    let first = listen(address, config).map_err(|error| cannot_listen(address, &error, setting))?;
    let mut listeners = vec![first];
    for address in &config.http.probe_also_listen {
        listeners.extend(listen_also(*address, "http.probe_also_listen", config)?);
    }
    let sockets: Result<_, _> = listeners.into_iter().map(TcpListener::into_std).collect();
    sockets.and_then(|sockets| Probes::start(sockets, config)).map(Some).map_err(port_failure)
}

fn cannot_listen(address: SocketAddr, error: &std::io::Error, setting: &str) -> Fatal {
    let port = if setting == "node.listen" { "--port or node.listen" } else { setting };
    let remedy = if error.kind() == ErrorKind::AddrInUse {
        format!("stop the process that uses the port, or choose another with {port}")
    } else if error.kind() == ErrorKind::PermissionDenied {
        format!("choose a port of 1024 or above with {port}")
    } else {
        format!("correct the address in {setting}")
    };
    Fatal::failure(format!("cannot listen on {address}: {error}; {remedy}"))
}

async fn run_upkeep(resources: Resources) {
    let mut ticks = tokio::time::interval(metrics::UPKEEP_INTERVAL);
    loop {
        ticks.tick().await;
        metrics::upkeep();
        resources.audit.upkeep();
        resources.backup_threads.publish_metrics();
    }
}

/// `SIGXFSZ`: a write exceeded the limit on file sizes.
const FILE_SIZE_SIGNAL: i32 = 25;

struct Signals {
    /// Caught and ignored. The write itself returns an error, which is handled like any failure of
    /// the disk.
    _file_size: Signal,
    terminate: Signal,
    interrupt: Signal,
    hang_up: Signal,
    reloader: Reloader,
}

impl Signals {
    fn new(config: Config, resources: &Resources) -> Result<Self, Fatal> {
        let listen = |kind| {
            signal(kind)
                .map_err(|error| Fatal::failure(format!("cannot install signal handlers: {error}")))
        };
        Ok(Self {
            _file_size: listen(SignalKind::from_raw(FILE_SIZE_SIGNAL))?,
            terminate: listen(SignalKind::terminate())?,
            interrupt: listen(SignalKind::interrupt())?,
            hang_up: listen(SignalKind::hangup())?,
            reloader: Reloader::new(config, resources.clone()),
        })
    }

    /// Waits for a signal to stop. Handles SIGHUP and renewed certificates meanwhile.
    async fn stop(&mut self, sources: &Sources, config: &Config) {
        loop {
            tokio::select! {
                () = pid_one::next_signal() => return,
                _ = self.terminate.recv(), if !pid_one::is_this_process() => return,
                _ = self.interrupt.recv(), if !pid_one::is_this_process() => return,
                _ = self.hang_up.recv() => self.reloader.reload(sources, config),
                () = self.reloader.due() => self.reloader.look(sources, config),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_remedy_fits_the_reason_why_a_node_cannot_listen() {
        let address = SocketAddr::from(([10, 0, 0, 1], 80));
        let said = |kind: ErrorKind, setting| cannot_listen(address, &kind.into(), setting).message;
        for (kind, setting, remedy) in [
            (ErrorKind::AddrInUse, "node.listen", "another with --port or node.listen"),
            (ErrorKind::AddrInUse, "http.probe_listen", "another with http.probe_listen"),
            (ErrorKind::AddrNotAvailable, "node.listen", "; correct the address in node.listen"),
            (ErrorKind::PermissionDenied, "node.listen", "; choose a port of 1024 or above with"),
        ] {
            let said = said(kind, setting);
            assert!(said.contains(remedy), "{said}");
        }
    }
}

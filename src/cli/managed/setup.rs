//! What `init`, `join` and `recover` share: their options, and the node's directory and config file.
//!
//! The config file is written last. A directory without one is set up again from the start. If a
//! command fails before that, the files and directories that it has created are removed.

use std::cell::{RefCell, RefMut};
use std::fs::{DirBuilder, File};
use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use serde::de::DeserializeOwned;
use toml::{Table, Value};

use crate::cli::offline::node_files::in_directory;
use crate::cli::offline::rollback::Rollback;
use crate::cli::output::print;
use crate::exit::{Exit, Fatal};
use crate::server::managed::files::{self, io_failure};
use crate::server::managed::integrity::{with_checksum, with_includes};
use crate::server::managed::{CONFIG_FILE, conflict};
use crate::server::preflight;
use ::files::{Draft, shell_word};
use credentials::auth::without_quotes;
use credentials::pki::{host_of, is_certifiable};
use credentials::stored::Credential;
use replica::node::offline::Files;
use settings::{Config, Flag, Loaded, Sources, TlsFiles, environment, includes, load, url_problem};
use store::StoreError;

const DEFAULT_PORT: u16 = 3001;

#[derive(Debug, clap::Args)]
pub(super) struct SetupArgs {
    /// The name or address at which other nodes and clients reach this machine; the default port
    /// is 3001
    #[arg(long, value_name = "HOST[:PORT]", value_parser = parse_advertise)]
    pub(super) advertise: String,
    /// Address and port to bind [default: the advertised port on all interfaces, or on loopback if
    /// that is advertised]
    #[arg(long, value_name = "ADDR:PORT")]
    pub(super) listen: Option<SocketAddr>,
    /// The directory for the node's data, certificates and config file
    #[arg(long, value_name = "DIR", default_value = "data")]
    pub(super) dir: String,
    /// A file with further settings; the generated config file includes it, and takes precedence
    #[arg(long, value_name = "FILE")]
    pub(super) config: Vec<PathBuf>,
    /// Write the files without starting the node
    #[arg(long)]
    pub(super) no_start: bool,
    /// Set up /var/lib/mmapd and start the systemd service instead of running in the foreground
    #[arg(long, conflicts_with_all = ["dir", "config", "no_start"])]
    pub(super) systemd: bool,
}

impl SetupArgs {
    /// The addresses, for the child process of `--systemd`.
    pub(super) fn flags(&self) -> impl Iterator<Item = String> {
        let listen = self.listen.map(|listen| format!("--listen={listen}"));
        std::iter::once(format!("--advertise={}", self.advertise)).chain(listen)
    }
}

pub(super) fn parse_advertise(text: &str) -> Result<String, &'static str> {
    let text = text.trim().to_ascii_lowercase();
    let host = text.trim_start_matches("https://").trim_end_matches('/');
    let url = match host.parse::<IpAddr>() {
        Ok(ip) => format!("https://{}", SocketAddr::new(ip, DEFAULT_PORT)),
        Err(_) if host.ends_with(']') || !host.contains(':') => {
            format!("https://{host}:{DEFAULT_PORT}")
        }
        Err(_) => format!("https://{host}"),
    };
    let is_valid = url_problem(&url).is_none() && is_certifiable(&url);
    is_valid
        .then_some(url)
        .ok_or("expected an address that others can reach, such as db1.example or 10.0.0.1:3001")
}

pub(super) fn default_listen(url: &str) -> SocketAddr {
    let port = url.rsplit(':').next().and_then(|port| port.parse().ok());
    let ip = match host_of(url).parse::<IpAddr>() {
        Ok(ip) if ip.is_loopback() => ip,
        Ok(IpAddr::V6(_)) => Ipv6Addr::UNSPECIFIED.into(),
        Err(_) if host_of(url) == "localhost" => Ipv4Addr::LOCALHOST.into(),
        Ok(IpAddr::V4(_)) | Err(_) => Ipv4Addr::UNSPECIFIED.into(),
    };
    SocketAddr::new(ip, port.unwrap_or(DEFAULT_PORT))
}

pub(super) fn parse_config<T: DeserializeOwned>(path: &Path, text: &str) -> Result<T, Fatal> {
    toml::from_str(text)
        .map_err(|error| conflict(format!("{}: {}", path.display(), without_quotes(text, &error))))
}

/// A node's directory, locked against a concurrent `init` or `join`.
pub(super) struct Setup<'a> {
    args: &'a SetupArgs,
    pub(super) dir: PathBuf,
    pub(super) tls: TlsFiles,
    /// The config file of an earlier, completed run.
    pub(super) existing: Option<Config>,
    /// Declared before the lock, so that it runs while the lock is held.
    rollback: RefCell<Rollback>,
    _lock: File,
}

impl<'a> Setup<'a> {
    pub(super) fn open(args: &'a SetupArgs) -> Result<Self, Fatal> {
        let dir = std::path::absolute(&args.dir).map_err(io_failure("--dir".as_ref()))?;
        if dir.to_str().is_none() {
            return Err(conflict("the directory's path is not UTF-8; choose another with --dir"));
        }
        let keys = dir.join("tls");
        let mut rollback = Rollback::default();
        rollback.add(&keys);
        create_directory(&keys)?;
        let lock = File::open(&keys).map_err(io_failure(&keys))?;
        if lock.try_lock().is_err() {
            rollback.cancel();
            let message = format!("another process is setting up {}", dir.display());
            return Err(Fatal { exit: Exit::InUse, message });
        }
        let [cert, key, ca] = ["node.pem", "node.key", "ca.pem"].map(|name| keys.join(name));
        let tls = TlsFiles { cert, key, ca, ..TlsFiles::default() };
        let rollback = RefCell::new(rollback);
        let mut setup = Self { args, dir, tls, existing: None, rollback, _lock: lock };
        if setup.config_path().exists() {
            let config: Config = setup.read_config()?;
            if !config.tls.managed {
                let path = setup.config_path();
                return Err(conflict(format!(
                    "{} was not written by init or join; move it, or choose another --dir",
                    path.display()
                )));
            }
            replica::node::offline::refuse_duplicate(&config.storage.db, &config.storage.log)?;
            (setup.tls, setup.existing) = (config.tls.clone(), Some(config));
        } else {
            use Credential::{Ca, CaKeys, Certificate, Key, Roster};
            for file in [Key, CaKeys, Ca, Certificate, Roster] {
                setup.rollback().add(&files::path_of(&setup.tls, file));
            }
        }
        Ok(setup)
    }

    /// What is removed unless the config file gets written.
    pub(super) fn rollback(&self) -> RefMut<'_, Rollback> {
        self.rollback.borrow_mut()
    }

    /// Fails if the directory's node is running. Otherwise returns its files, if it has any, and
    /// the node cannot start until they are dropped.
    pub(super) fn lock_store(&self, config: &Config) -> Result<Option<Files>, Fatal> {
        let in_use = |evidence: String| Fatal {
            exit: Exit::InUse,
            message: format!(
                "a node is running in {} ({evidence}); stop it, or choose another --dir",
                self.dir.display()
            ),
        };
        self.rollback().add_locks(&config.storage);
        match Files::open(&config.storage.db, &config.storage.log) {
            Ok(files) => Ok(Some(files)),
            Err(StoreError::Locked { holder, .. }) => Err(in_use(holder)),
            Err(StoreError::Io { source, .. }) if source.kind() == ErrorKind::NotFound => {
                // A node that waits for its cluster has no store to lock yet.
                let is_bound = |listen: &SocketAddr| {
                    TcpListener::bind(listen).is_err_and(|it| it.kind() == ErrorKind::AddrInUse)
                };
                match self.existing.as_ref().map(|it| it.node.listen).filter(is_bound) {
                    Some(listen) => Err(in_use(format!("{listen} is in use"))),
                    None => Ok(None),
                }
            }
            Err(error) => Err(error.into()),
        }
    }

    pub(super) fn config_path(&self) -> PathBuf {
        self.dir.join(CONFIG_FILE)
    }

    /// Whether `path` is the config file, or in the directory of the keys.
    pub(super) fn is_own_file(&self, path: &Path) -> bool {
        let real = |path: &Path| path.canonicalize().ok();
        let parent = real(&store::disk::parent(path));
        parent == real(&self.dir.join("tls"))
            || (parent == real(&self.dir) && path.ends_with(CONFIG_FILE))
    }

    fn read_config<T: DeserializeOwned>(&self) -> Result<T, Fatal> {
        let path = self.config_path();
        parse_config(&path, &files::read(&path)?)
    }

    pub(super) fn listen(&self) -> SocketAddr {
        let unmoved = self.existing.as_ref().filter(|it| it.node.advertise == self.args.advertise);
        let chosen = self.args.listen.or(unmoved.map(|it| it.node.listen));
        chosen.unwrap_or_else(|| default_listen(&self.args.advertise))
    }

    /// Checks the port and the other settings before anything is changed. Returns settings for
    /// opening the node's data without a network.
    pub(super) fn preflight(&self) -> Result<Config, Fatal> {
        let loaded = load_alone(self.args.config.clone())?;
        let mut config = in_directory(&loaded, &self.dir);
        if config.names_others() || !config.cluster.peers.is_empty() || config.tls.is_on() {
            return Err(conflict(
                "init and join configure the members and TLS; remove cluster.peers, cluster.join and [tls] from the settings",
            ));
        }
        for path in [&mut config.storage.db, &mut config.storage.log] {
            *path = std::path::absolute(&*path).map_err(io_failure(path))?;
        }
        let unused = self.dir.join("db.mmapd");
        if self.existing.is_none() && unused.exists() && !config.storage.db.exists() {
            return Err(conflict(format!(
                "{} exists, but storage.db names {}; restore with the same --config",
                unused.display(),
                config.storage.db.display()
            )));
        }
        config.node.advertise.clone_from(&self.args.advertise);
        self.check_start(&config)?;
        self.includes()?;
        for path in [&self.config_path(), &self.tls.cert] {
            Draft::create(path).map_err(io_failure(path))?;
        }
        Ok(config)
    }

    /// Binds the node's port.
    pub(super) fn bind(&self) -> Result<TcpListener, Fatal> {
        bind(self.listen(), "--advertise or --listen")
    }

    /// Finds what would prevent the node's start after the setup.
    fn check_start(&self, config: &Config) -> Result<(), Fatal> {
        let stored = self.existing.as_ref().unwrap_or(config);
        self.lock_store(stored)?;
        let mut ports = vec![self.bind()?];
        // A service manager may start the node with other permissions and variables.
        if self.args.no_start {
            return Ok(());
        }
        for (key, address) in preflight::other_addresses(config) {
            ports.push(bind(address, key)?);
        }
        preflight::check(&Config { storage: stored.storage.clone(), ..config.clone() })?;
        if self.existing.is_none() {
            create_directory(&store::disk::parent(&config.storage.db))?;
            create_directory(&config.storage.log)?;
        }
        Ok(())
    }

    /// Writes the config file. In an existing one, only the addresses and the cluster change.
    pub(super) fn write_config(&self, config: &Config) -> Result<(), Fatal> {
        let path = |path: &PathBuf| Value::from(&*path.to_string_lossy());
        let mut settings = vec![
            ("node", "advertise", self.args.advertise.as_str().into()),
            ("node", "listen", self.listen().to_string().into()),
            ("cluster", "join", config.cluster.join.as_str().into()),
        ];
        let is_new_cluster =
            self.existing.as_ref().is_none_or(|it| it.cluster.id != config.cluster.id);
        if is_new_cluster {
            settings.push(("cluster", "id", config.cluster.id.as_str().into()));
        }
        if self.existing.is_none() {
            settings.extend([
                ("node", "id", config.node.id.cast_signed().into()),
                ("storage", "db", path(&config.storage.db)),
                ("storage", "log", path(&config.storage.log)),
                ("auth", "required", true.into()),
                ("tls", "managed", true.into()),
                ("tls", "cert", path(&self.tls.cert)),
                ("tls", "key", path(&self.tls.key)),
                ("tls", "ca", path(&self.tls.ca)),
            ]);
        }
        let mut file: Table = self.read_config()?;
        for (section, key, value) in settings {
            if let Value::Table(section) = file.entry(section).or_insert(Table::new().into()) {
                section.insert(key.into(), value);
            }
        }
        // `mmapd move` may have listed the members, which excludes `cluster.join`.
        if let Some(Value::Table(cluster)) = file.get_mut("cluster")
            && (is_new_cluster || !config.cluster.join.is_empty())
        {
            cluster.remove("peers");
        }
        self.write_with_includes(&with_checksum(&file.to_string()))
    }

    /// The files of `--config` that the generated config file includes.
    fn includes(&self) -> Result<Vec<PathBuf>, Fatal> {
        let own = self.config_path().canonicalize().ok();
        let is_other = |path: &&PathBuf| own.is_none() || path.canonicalize().ok() != own;
        let absolute = |path: &PathBuf| {
            if is_transient(path) {
                return Err(conflict(format!(
                    "each start reads --config again, which {} does not allow; save the settings in a file",
                    path.display()
                )));
            }
            let path = std::path::absolute(path).map_err(io_failure(path))?;
            match path.to_str() {
                Some(_) => Ok(path),
                None => Err(conflict("the path of --config is not UTF-8; rename the file")),
            }
        };
        self.args.config.iter().filter(is_other).map(absolute).collect()
    }

    /// Writes the config file so that it includes those of `--config`, or else the same as before.
    fn write_with_includes(&self, text: &str) -> Result<(), Fatal> {
        let mut paths = self.includes()?;
        if paths.is_empty() {
            paths = includes::list(&files::read(&self.config_path())?);
        }
        files::write(&self.config_path(), &with_includes(text, &paths))?;
        self.rollback().cancel();
        Ok(())
    }

    /// Finishes a repeated command, which must not silently ignore a new address.
    pub(super) fn resume(&self, existing: &Config) -> Result<Option<Sources>, Fatal> {
        let (dir, id, url) = (self.dir.display(), existing.node.id, &existing.node.advertise);
        if *url != self.args.advertise {
            return Err(conflict(format!(
                "{dir} belongs to node {id} at {url}; to move it, run `mmapd move`"
            )));
        }
        // A mistake in a new file must not replace the working includes.
        let is_changed = !self.args.config.is_empty() || self.listen() != existing.node.listen;
        if is_changed {
            let config = load_alone(self.args.config.clone())?.config;
            if !self.args.no_start {
                self.check_start(&config)?;
            }
        }
        if self.listen() != existing.node.listen {
            self.write_config(existing)?;
        } else if !self.args.config.is_empty() {
            self.write_with_includes(&files::read(&self.config_path())?)?;
        }
        print(&format!("Node {id} is already set up in {}.\n", shell_word(&self.dir)))?;
        Ok(self.sources())
    }

    /// The settings to start the node with, unless `--no-start` was given.
    pub(super) fn sources(&self) -> Option<Sources> {
        let files = [&self.args.config[..], &[self.config_path()]].concat();
        (!self.args.no_start).then(|| Sources { files, env: environment(), flags: Vec::new() })
    }
}

pub(super) fn bind(address: SocketAddr, setting: &str) -> Result<TcpListener, Fatal> {
    TcpListener::bind(address).map_err(|error| {
        Fatal::failure(format!(
            "cannot listen on {address}: {error}; free the port, or change {setting}"
        ))
    })
}

pub(super) fn create_directory(path: &Path) -> Result<(), Fatal> {
    let missing: Vec<_> = path.ancestors().take_while(|it| !it.exists()).collect();
    DirBuilder::new().recursive(true).mode(0o700).create(path).map_err(io_failure(path))?;
    missing.into_iter().rev().for_each(store::disk::give_to_folder);
    Ok(())
}

/// Loads the operator's files without the generated one.
fn load_alone(files: Vec<PathBuf>) -> Result<Loaded, Fatal> {
    let flags = vec![
        Flag::key("--listen", "node.listen", "127.0.0.1:0"),
        Flag::key("init", "auth.required", "true"),
    ];
    let loaded = load(&Sources { files, env: environment(), flags })?;
    loaded.check_safe()?;
    Ok(loaded)
}

/// Whether a path is a pipe, or names a file descriptor of this process.
fn is_transient(path: &Path) -> bool {
    let is_descriptor = ["/dev/stdin", "/dev/fd", "/proc"].iter().any(|it| path.starts_with(it));
    is_descriptor || (path.exists() && !path.is_file())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_advertised_host_implies_the_url_and_the_listen_address() {
        for (text, url, listen) in [
            ("DB1.example", "https://db1.example:3001", "0.0.0.0:3001"),
            ("https://10.0.0.1:4000/", "https://10.0.0.1:4000", "0.0.0.0:4000"),
            ("localhost", "https://localhost:3001", "127.0.0.1:3001"),
            ("::1", "https://[::1]:3001", "[::1]:3001"),
            ("[fd00::1]", "https://[fd00::1]:3001", "[::]:3001"),
        ] {
            assert_eq!(parse_advertise(text).as_deref(), Ok(url));
            assert_eq!(default_listen(url).to_string(), listen);
        }
        for text in
            ["", "0.0.0.0", "::", ":3001", "a:0", "a:99999", "http://a:1", "*.a", "a/b", "a..b"]
        {
            assert!(parse_advertise(text).is_err(), "{text}");
        }
    }
}

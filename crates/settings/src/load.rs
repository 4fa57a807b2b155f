//! Merges the layers of the settings, which are defaults, files, environment and flags, and records
//! the origin of each value.
//!
//! Each layer is first parsed strictly on its own. So a mistake is reported where it was made, even
//! if a later layer overrides the value. The crate `config` then merges the layers.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

use serde::Deserialize;
use toml::{Table, Value};

use super::check::{check, check_change, check_paths, complete};
use super::paths::{Settled, settle};
use super::spelling::{bare_word, flag, with_small_flags};
use super::{Auth, Config, ConfigError, Peer, includes};
use api::text::{NO_BREAK_SPACE, bare, read_text};
use credentials::Credentials;
use credentials::auth::{
    AdminSecrets, AuthStore, Certificate, SECRET_MIN, SharedAuthStore, is_secret, read_secrets,
    without_quotes,
};
use credentials::stored::StoredRoster;
use credentials::tls::{Files, Tls, TlsError, TlsIdentity};

use super::hazards;

const DEFAULT: &str = "default";

/// The sources of all settings. The caller collects them.
#[derive(Clone, Debug, Default)]
pub struct Sources {
    /// Configuration files. Later ones override earlier ones.
    pub files: Vec<PathBuf>,
    /// The environment variables.
    pub env: Vec<(String, String)>,
    /// Flags of the command line. Later ones override earlier ones.
    pub flags: Vec<Flag>,
}

/// The environment. Invalid UTF-8 becomes replacement characters, which [`load()`] rejects in
/// settings.
#[must_use]
pub fn environment() -> Vec<(String, String)> {
    let text = |text: OsString| text.to_string_lossy().into_owned();
    std::env::vars_os().map(|(name, value)| (text(name), text(value))).collect()
}

/// A setting from the command line.
#[derive(Clone, Debug)]
pub struct Flag {
    /// The flag as the operator wrote it, for messages.
    pub name: &'static str,
    /// The setting that it changes.
    pub kind: FlagKind,
}

/// The setting that a flag changes.
#[derive(Clone, Debug)]
pub enum FlagKind {
    /// A key, and its value as text.
    Key(&'static str, String),
    /// The port of `node.listen`. The address stays as it is.
    Port(String),
    /// The list `cluster.peers`, with entries `ID=URL`.
    Peers(Vec<String>),
}

impl Flag {
    /// A flag that sets one key.
    #[must_use]
    pub fn key(name: &'static str, key: &'static str, text: impl Into<String>) -> Self {
        Self { name, kind: FlagKind::Key(key, text.into()) }
    }
}

/// The settings, and the origin of each.
#[derive(Clone, Debug)]
pub struct Loaded {
    pub config: Config,
    /// The contents of the files that `auth` and `tls` name.
    pub credentials: Credentials,
    pub admin_secrets: AdminSecrets,
    /// What the operator should correct, although the settings can be used.
    pub warnings: Vec<String>,
    /// See [`Loaded::check_safe`].
    hazard: Option<String>,
    origins: BTreeMap<String, String>,
}

/// Parses, merges and checks the settings.
///
/// An empty variable clears the value from a file. If that makes the configuration invalid, the
/// variable is treated as unset, because many tools cannot omit one.
///
/// # Errors
/// The first mistake, as a message for the operator.
pub fn load(sources: &Sources) -> Result<Loaded, ConfigError> {
    load_with(sources, &mut |_| true)
}

/// Like [`load`]. With `tls.managed`, it calls `prepare` before it reads the TLS files, so that the
/// caller can repair them. If `prepare` returns `false`, they are not read.
///
/// # Errors
/// As for [`load`].
pub fn load_with(
    sources: &Sources,
    prepare: &mut dyn FnMut(&Config) -> bool,
) -> Result<Loaded, ConfigError> {
    let mut sources = sources.clone();
    loop {
        let loaded = load_once(&sources, prepare);
        let Err(ConfigError(why)) = &loaded else { return loaded };
        let is_mistake = |(name, text): &(String, String)| {
            bare(text).is_empty() && why.starts_with(&format!("{}: ", describe(name)))
        };
        let Some(at) = sources.env.iter().position(is_mistake) else { return loaded };
        sources.env.remove(at);
    }
}

fn load_once(
    sources: &Sources,
    prepare: &mut dyn FnMut(&Config) -> bool,
) -> Result<Loaded, ConfigError> {
    let mut layers = Layers::new();
    for (path, text) in read_files(&sources.files)? {
        layers.add_file(&path, &text)?;
    }
    layers.add_environment(&sources.env)?;
    layers.warnings.extend(super::etcd::flags::ignored_variables(&sources.env));
    for flag in &sources.flags {
        layers.add(flag.name, &flag.kind)?;
    }
    let Layers { builder, origins, warnings, .. } = layers;
    let mut config = builder
        .build()
        .and_then(config::Config::try_deserialize::<Config>)
        .map_err(|error| ConfigError(format!("invalid configuration: {error}")))?;
    complete(&mut config);
    let mut loaded = Loaded { warnings, origins, ..Loaded::unchecked(config) };
    check_paths(&loaded)?;
    loaded.hazard = hazards::find(&loaded, sources);
    let Settled { warnings, wrong } = settle(&mut loaded.config);
    loaded.warnings.extend(warnings);
    if let Some((key, why)) = wrong {
        return Err(ConfigError(format!("{}: {key}: {why}", describe(loaded.origin(key)))));
    }
    check(&loaded)?;
    loaded.admin_secrets = read_admin_secrets(&loaded)?;
    let warning = loaded.admin_secrets.password_warning();
    loaded.warnings.extend(warning.map(|why| format!("auth.root_password: {why}")));
    let mut access = read_access(&loaded)?;
    loaded.warnings.extend(access.warnings().iter().map(|why| format!("auth.tokens: {why}")));
    if let Some(why) = access.hazard() {
        loaded.hazard.get_or_insert(format!("auth.tokens: {why}"));
    }
    if (!loaded.config.tls.managed || prepare(&loaded.config))
        && let Some(identity) = read_certificates(&loaded)?
    {
        if let Some(problem) = identity.client_problem() {
            if loaded.config.names_others() || !loaded.config.cluster.id.is_empty() {
                return Err(blame(&loaded, "tls.cert", &loaded.config.tls.cert, problem));
            }
            loaded.warnings.push(format!("tls.cert: {problem}"));
        }
        if loaded.config.tls.managed {
            let (key, path) = ("tls.managed", loaded.config.tls.roster());
            let roster = StoredRoster::decode(&read(&loaded, key, &path)?).map(|file| file.roster);
            let why = "the file is corrupt; `mmapd check` says how to repair it";
            access.set_members(&roster.ok_or_else(|| blame(&loaded, key, &path, why))?);
        } else if identity.knows_nodes() {
            let names = loaded.config.tls.node_names();
            access = access.with_certificates(names, identity.also_plain());
            check_own_name(&loaded, &access, &Certificate::read(identity.certificate()))?;
        }
        // A managed node gets a certificate for a new address once it runs.
        if !loaded.config.tls.managed
            && let Some(problem) = host_problem(&loaded.config, &identity)
        {
            // A node that was bootstrapped alone may have been joined by others since.
            if loaded.config.names_others() {
                return Err(blame(&loaded, "tls.cert", &loaded.config.tls.cert, &problem));
            }
            loaded.warnings.push(format!("tls.cert: {problem}"));
        }
        loaded.credentials.certificates = Tls::new(identity);
    }
    loaded.credentials.client_certificates = super::listeners::read_certificates(&loaded)?;
    if loaded.config.policies().peer_port == super::PeerPort::Trusted {
        access.trust_peer_port();
    }
    let clients = &loaded.config.clients;
    access.set_certificate_login(clients.cert_login && !clients.ca.as_os_str().is_empty());
    let hosts = loaded.config.http.host_names();
    let access = access.with_origins(loaded.config.http.listed_origins());
    loaded.credentials.access =
        SharedAuthStore::new(access.with_hosts(hosts, loaded.config.auth.open));
    Ok(loaded)
}

/// The config files with their text. Included files come first, unless they are given themselves.
fn read_files(paths: &[PathBuf]) -> Result<Vec<(PathBuf, String)>, ConfigError> {
    let read = |path: &Path, remedy: &str| {
        let name = path.display();
        let bytes = std::fs::read(path)
            .map_err(|error| ConfigError(format!("{name}: cannot be read: {error}; {remedy}")))?;
        let text = read_text(&bytes).map_err(|why| ConfigError(format!("{name}: {why}")))?;
        Ok((path.to_owned(), text.into_owned()))
    };
    let given = paths.iter().map(|path| read(path, "correct --config or the file's permissions"));
    let given = given.collect::<Result<Vec<_>, ConfigError>>()?;
    let real_paths: Vec<_> = paths.iter().filter_map(|path| path.canonicalize().ok()).collect();
    let is_given = |path: &Path| path.canonicalize().is_ok_and(|real| real_paths.contains(&real));
    let mut files = Vec::new();
    for (path, text) in &given {
        for included in includes::list(text).iter().filter(|included| !is_given(included)) {
            let line = includes::MARKER.trim_end();
            let remedy = format!("restore it, or correct the `{line}` line in {}", path.display());
            files.push(read(included, &remedy)?);
        }
    }
    files.extend(given);
    Ok(files)
}

/// Checks that other nodes with the same settings would accept this certificate as a node's.
fn check_own_name(
    loaded: &Loaded,
    access: &AuthStore,
    own: &Certificate,
) -> Result<(), ConfigError> {
    if access.is_node(own) {
        return Ok(());
    }
    Err(ConfigError(format!(
        "{}: tls.names: the certificate of this node has none of these names, but {:?}; add one of \
         its names, or give it another certificate",
        describe(loaded.origin("tls.names")),
        own.names()
    )))
}

/// Says why the other nodes cannot connect to this one, if they cannot: they compare its certificate
/// with its URL.
pub(super) fn host_problem(config: &Config, identity: &TlsIdentity) -> Option<String> {
    let url = &config.node.advertise;
    (!identity.is_for(url)).then(|| {
        let names = Certificate::read(identity.certificate()).names().join(", ");
        format!(
            "the certificate names {names}, so the other nodes cannot connect to {url}; get one that \
             names this host too, or write its name into node.advertise"
        )
    })
}

/// An error that names a setting and its file.
pub(super) fn blame(loaded: &Loaded, key: &str, path: &Path, why: &str) -> ConfigError {
    // The value may be a secret given instead of a path. Show it only if it exists or is too short
    // for one.
    let is_path = path.exists() || path.as_os_str().len() < SECRET_MIN;
    let name = if is_path { format!("{}: ", path.display()) } else { String::new() };
    ConfigError(format!("{}: {key}: {name}{why}", describe(loaded.origin(key))))
}

/// Reads the file that a setting names.
pub(super) fn read(loaded: &Loaded, key: &str, path: &Path) -> Result<Vec<u8>, ConfigError> {
    std::fs::read(path).map_err(|error| {
        let why = format!("the file cannot be read: {error}; correct the path or its permissions");
        blame(loaded, key, path, &why)
    })
}

fn read_string(loaded: &Loaded, key: &str, path: &Path) -> Result<String, ConfigError> {
    let bytes = read(loaded, key, path)?;
    let text = read_text(&bytes).map_err(|why| blame(loaded, key, path, &why.to_string()))?;
    Ok(text.into_owned())
}

fn read_admin_secrets(loaded: &Loaded) -> Result<AdminSecrets, ConfigError> {
    let Auth { admin_token, root_password, .. } = &loaded.config.auth;
    let mut secrets = AdminSecrets::default();
    for (key, path, parse) in [
        ("auth.admin_token", admin_token, AdminSecrets::read_token as fn(&mut _, &str) -> _),
        ("auth.root_password", root_password, AdminSecrets::read_password),
    ] {
        if path.as_os_str().is_empty() {
            continue;
        }
        // The value may be the secret itself, so no message shows it.
        let failed = |why| ConfigError(format!("{}: {key}: {why}", describe(loaded.origin(key))));
        if !path.exists() {
            return Err(failed(
                "there is no such file; give the path of a file with the secret".into(),
            ));
        }
        parse(&mut secrets, &read_string(loaded, key, path)?).map_err(failed)?;
    }
    Ok(secrets)
}

/// Loads the tokens file and the peer secrets.
fn read_access(loaded: &Loaded) -> Result<AuthStore, ConfigError> {
    let auth @ Auth { tokens, peer_secret, .. } = &loaded.config.auth;
    let text = |key, path| read_string(loaded, key, path);
    let mut directory = if auth.is_required() {
        AuthStore::required()
    } else if auth.optional {
        AuthStore::optional()
    } else {
        AuthStore::default()
    };
    if !tokens.as_os_str().is_empty() {
        let key = "auth.tokens";
        directory = AuthStore::parse(&text(key, tokens)?)
            .map_err(|error| blame(loaded, key, tokens, &error.to_string()))?;
    }
    if !peer_secret.as_os_str().is_empty() {
        let key = "auth.peer_secret";
        let secrets = read_secrets(&text(key, peer_secret)?)
            .map_err(|error| blame(loaded, key, peer_secret, &error.to_string()))?;
        directory = directory.with_secrets(secrets);
    }
    Ok(directory)
}

/// Loads the files of `tls`.
fn read_certificates(loaded: &Loaded) -> Result<Option<TlsIdentity>, ConfigError> {
    let tls = &loaded.config.tls;
    if !tls.is_on() {
        return Ok(None);
    }
    let has_ca = !tls.ca.as_os_str().is_empty();
    let files = Files {
        cert: read(loaded, "tls.cert", &tls.cert)?,
        key: read(loaded, "tls.key", &tls.key)?,
        ca: has_ca.then(|| read(loaded, "tls.ca", &tls.ca)).transpose()?,
        also_plain: tls.also_plain,
        require_client_cert: tls.require_client_cert,
        require_tls13: tls.require_tls13,
        cipher_suites: tls.suite_names(),
        managed: tls.managed,
    };
    TlsIdentity::read(&files).map(Some).map_err(|TlsError { setting, why }| {
        let paths = loaded.config.paths();
        let path = paths.into_iter().find(|(key, _)| *key == setting).map(|(_, path)| path);
        let why = format!("{why}; correct the file or its path");
        blame(loaded, setting, path.unwrap_or(Path::new("")), &why)
    })
}

impl Loaded {
    /// Unchecked settings, whose mistakes are blamed on the `changed` ones.
    pub(super) fn with_changes<'a>(
        config: Config,
        changed: impl Iterator<Item = &'a String>,
    ) -> Self {
        let origins = changed.map(|name| (name.clone(), "cluster".to_owned())).collect();
        Self { origins, ..Self::unchecked(config) }
    }

    fn unchecked(config: Config) -> Self {
        Self {
            config,
            credentials: Credentials::default(),
            admin_secrets: AdminSecrets::default(),
            warnings: Vec::new(),
            hazard: None,
            origins: BTreeMap::new(),
        }
    }

    /// Rejects settings with which a node would lose or expose data. Offline tools accept them, so
    /// that the data of such a node can still be saved.
    ///
    /// # Errors
    /// The mistake, as a message for the operator.
    pub fn check_safe(&self) -> Result<(), ConfigError> {
        self.hazard.clone().map_or(Ok(()), |why| Err(ConfigError(why)))
    }

    /// Checks that a running process with the settings `running` can switch to these.
    ///
    /// # Errors
    /// The reason: TLS would be turned on or off, or other machines could connect without
    /// credentials.
    pub fn may_replace(
        &self,
        running: &Config,
        credentials: &Credentials,
    ) -> Result<(), ConfigError> {
        check_change(self, running, credentials)
    }

    /// The origin of a value: a file, a variable, a flag or `default`.
    #[must_use]
    pub fn origin(&self, key: &str) -> &str {
        self.origins.get(key).map_or(DEFAULT, String::as_str)
    }

    /// Whether a file, variable or flag sets this key.
    #[must_use]
    pub fn is_explicit(&self, key: &str) -> bool {
        self.origin(key) != DEFAULT
    }

    /// The origin for display. For a derived default it names the source.
    fn display_origin(&self, key: &str) -> &str {
        match (key, self.origin(key)) {
            ("node.advertise", DEFAULT) if self.config.cluster.peers.is_empty() => {
                "default, from node.listen"
            }
            ("node.advertise", DEFAULT) => "default, from cluster.peers",
            (_, origin) => origin,
        }
    }

    /// The settings in effect as TOML, with the origin of each in a comment.
    ///
    /// # Panics
    /// Never: settings that were parsed can be written.
    #[must_use]
    pub fn print(&self) -> String {
        let text = toml::to_string(&self.config).expect("settings are plain tables");
        let mut section = String::new();
        let mut out = String::new();
        for line in text.lines() {
            out.push_str(line);
            if line == "[[cluster.peers]]" {
                section.clear();
                out.push_str(&format!(" # {}", self.origin("cluster.peers")));
            } else if let Some(name) = line.strip_prefix('[') {
                section = name.trim_end_matches(']').to_owned();
            } else if let Some((key, _)) = line.split_once(" = ")
                && !section.is_empty()
            {
                out.push_str(&format!(" # {}", self.display_origin(&format!("{section}.{key}"))));
            }
            out.push('\n');
        }
        out
    }
}

/// The layers so far. `listen` is kept up to date, since `PORT` and `--port` change a part of it.
struct Layers {
    builder: config::ConfigBuilder<config::builder::DefaultState>,
    origins: BTreeMap<String, String>,
    defaults: Table,
    listen: String,
    warnings: Vec<String>,
}

impl Layers {
    fn new() -> Self {
        let defaults = Table::try_from(Config::default()).expect("settings are plain tables");
        let mut layers = Self {
            builder: config::Config::builder(),
            origins: BTreeMap::new(),
            listen: Config::default().node.listen.to_string(),
            defaults: defaults.clone(),
            warnings: Vec::new(),
        };
        layers.push(DEFAULT, defaults);
        layers
    }

    /// Adds a layer that was parsed strictly.
    fn push(&mut self, origin: &str, table: Table) {
        let mut source = Source { values: config::Map::new() };
        for (section, keys) in table {
            let Value::Table(keys) = keys else { continue };
            for (key, value) in keys {
                let key = format!("{section}.{key}");
                if let ("node.listen", Value::String(listen)) = (key.as_str(), &value) {
                    self.listen.clone_from(listen);
                }
                source.values.insert(key.clone(), convert(origin, value));
                self.origins.insert(key, origin.to_owned());
            }
        }
        let builder = std::mem::take(&mut self.builder);
        self.builder = builder.add_source(source);
    }

    fn add_file(&mut self, path: &Path, text: &str) -> Result<(), ConfigError> {
        let name = path.display();
        let text = with_small_flags(text);
        // The strict parser reports the line, the column and an excerpt.
        toml::from_str::<Config>(&text).map_err(|error| {
            let start = error.span().map(|span| span.start);
            let at = start.and_then(|start| key_at(&text, start));
            // The parser quotes the line. If the line may contain a secret, report only its number.
            let is_harmless = at.as_deref().is_some_and(|key| self.is_harmless(key));
            let word = start.filter(|_| is_harmless).and_then(|start| bare_word(&text, start));
            let unknown = error.message().strip_prefix("unknown field `");
            let unknown = unknown.and_then(|it| it.split('`').next());
            let line = start.and_then(|start| {
                let begin = text.get(..start)?.rfind('\n').map_or(0, |end| end + 1);
                text[begin..].lines().next()
            });
            let remedy = if line.is_some_and(|line| line.contains(NO_BREAK_SPACE)) {
                "the line has a no-break space, as web pages do; replace it with a space".to_owned()
            } else if let Some("port" | "host" | "bind" | "address" | "listen" | "server") = unknown
            {
                "set node.listen instead, as in `listen = \"127.0.0.1:3001\"` below `[node]`"
                    .to_owned()
            } else if unknown.is_some() {
                "remove the key or correct its spelling".to_owned()
            } else if let Some(word) = word {
                format!("a string needs quotes: write {word:?}")
            } else {
                let example = at.as_deref().and_then(|key| self.example(key));
                format!("correct it{}", example.unwrap_or_default())
            };
            let why = if is_harmless { error.to_string() } else { without_quotes(&text, &error) };
            let key = at.filter(|key| !is_secret(key));
            let key = key.map(|key| format!("{key}: ")).unwrap_or_default();
            ConfigError(format!(
                "{name}: {key}{}\n{remedy}; config.toml in the repository explains every key",
                why.trim_end()
            ))
        })?;
        let table = toml::from_str(&text).expect("it was read a moment ago");
        self.push(&name.to_string(), table);
        Ok(())
    }

    /// Reads `MMAPD_SECTION__KEY`, `MMAPD_PEERS` and `PORT`. A name that is one underscore away from a
    /// key is an error. Other names that look like settings cause a warning.
    fn add_environment(&mut self, env: &[(String, String)]) -> Result<(), ConfigError> {
        let get = |name: &str| env.iter().find(|(n, _)| n == name).map(|(_, text)| text.clone());
        if let Some(port) = get("PORT") {
            self.add("PORT", &FlagKind::Port(port))?;
        }
        if let Some(peers) = get("MMAPD_PEERS") {
            let peers = bare(&peers).split(',').map(str::trim).filter(|peer| !peer.is_empty());
            self.add("MMAPD_PEERS", &FlagKind::Peers(peers.map(str::to_owned).collect()))?;
        }
        for (name, text) in env.iter().filter(|(name, _)| !hazards::checks(name)) {
            let Some(rest) = name.strip_prefix("MMAPD_") else {
                if name.to_uppercase().starts_with("MMAPD_") {
                    let right = name.to_uppercase();
                    self.warnings.push(format!("{name} has no effect; write {right}"));
                }
                continue;
            };
            if text.contains(char::REPLACEMENT_CHARACTER) {
                let why = "the value is not in UTF-8; save the file that sets it as UTF-8";
                return Err(ConfigError(format!("{}: {why}", describe(name))));
            }
            if let Some((section, key)) = rest.split_once("__") {
                let key = format!("{section}.{key}").to_lowercase();
                self.add_text(name, &key, text)?;
            } else if let Some((section, key)) = rest.split_once('_')
                && self.default_of(&section.to_lowercase(), &key.to_lowercase()).is_some()
            {
                return Err(ConfigError(format!(
                    "environment variable {name}: sections end with two underscores; \
                     rename it to MMAPD_{section}__{key}"
                )));
            } else if !is_of_others(rest, text) {
                let key = rest.to_lowercase();
                // Nodes and clusters have an id. Most people mean that of the node.
                let mut sections = ["node"].into_iter().chain(self.defaults.keys().map(|it| &**it));
                let meant = sections.find(|section| self.default_of(section, &key).is_some());
                let meant = match (rest, meant) {
                    ("PORT", _) => "write PORT".to_owned(),
                    // Scripts use these for the server's address and release, not for a backup or etcd.
                    ("URL" | "VERSION", _) => continue,
                    (_, Some(section)) => format!("write MMAPD_{}__{rest}", section.to_uppercase()),
                    (_, None) => "config.toml lists every setting".to_owned(),
                };
                self.warnings.push(format!("environment variable {name} has no effect; {meant}"));
            }
        }
        Ok(())
    }

    fn add(&mut self, origin: &str, kind: &FlagKind) -> Result<(), ConfigError> {
        match kind {
            FlagKind::Key(key, text) => self.add_text(origin, key, text),
            FlagKind::Port(port) => {
                let number: u16 = bare(port).parse().map_err(|_| {
                    ConfigError(format!(
                        "{}: node.listen: the port {port:?} is not a number; \
                         give one from 0 to 65535",
                        describe(origin)
                    ))
                })?;
                let host = self.listen.rsplit_once(':').map_or("127.0.0.1", |(host, _)| host);
                let listen = format!("{host}:{number}");
                self.add_text(origin, "node.listen", &listen)
            }
            FlagKind::Peers(peers) => {
                let peers = peers.iter().map(|peer| parse_peer(origin, peer));
                let peers = Value::Array(peers.collect::<Result<_, _>>()?);
                self.push(origin, table("cluster", "peers", peers));
                Ok(())
            }
        }
    }

    /// Adds one key from text, which is parsed as the type of the default.
    fn add_text(&mut self, origin: &str, key: &str, text: &str) -> Result<(), ConfigError> {
        let who = describe(origin);
        let known = key.split_once('.').and_then(|(section, name)| {
            self.default_of(section, name).map(|value| (section, name, value))
        });
        let Some((section, name, default)) = known else {
            return Err(ConfigError(format!(
                "{who}: there is no setting {key}; remove it or correct its spelling \
                 (config.toml in the repository lists every key)"
            )));
        };
        // Paths are normalized later, depending on which files exist.
        let is_path = Config::default().paths().iter().any(|(path, _)| *path == key);
        let text = if is_path { text } else { bare(text) };
        let value = match (default, text.parse::<i64>()) {
            (Value::Array(_), _) => {
                return Err(ConfigError(format!(
                    "{who}: {key} is a list; use MMAPD_PEERS=\"1=http://...,2=http://...\""
                )));
            }
            (Value::Integer(_), Ok(number)) => Value::Integer(number),
            (Value::Boolean(_), _) if let Some(flag) = flag(text) => Value::Boolean(flag),
            _ => Value::String(text.to_owned()),
        };
        let display_origin =
            if self.is_harmless(key) { format!(" = {text:?}") } else { String::new() };
        let example = default.to_string();
        let layer = table(section, name, value);
        Config::deserialize(layer.clone()).map_err(|error| {
            ConfigError(format!(
                "{who}: {key}{display_origin}: {}; correct it (the default is {example})",
                error.message().trim_end()
            ))
        })?;
        self.push(origin, layer);
        Ok(())
    }

    /// Whether this setting's value is safe to print.
    fn is_harmless(&self, key: &str) -> bool {
        let Some((section, name)) = key.split_once('.') else { return false };
        let is_path = Config::default().paths().iter().any(|(path, _)| *path == key);
        !is_path && !["auth", "tls"].contains(&section) && self.default_of(section, name).is_some()
    }

    /// How a setting is written in a file.
    fn example(&self, key: &str) -> Option<String> {
        let (section, name) = key.split_once('.')?;
        // Errors about lists already include an example.
        let default = self.default_of(section, name).filter(|default| !default.is_array())?;
        let is_blank = default.as_str() == Some("");
        let value = if is_blank { "\"...\"".to_owned() } else { default.to_string() };
        Some(format!(", as in {name} = {value}"))
    }

    fn default_of(&self, section: &str, key: &str) -> Option<&Value> {
        self.defaults.get(section)?.get(key)
    }
}

/// The key, with its section, on the line of a byte in a file. On the header line of a section it
/// is the name of the section.
fn key_at(text: &str, offset: usize) -> Option<String> {
    let before = text.get(..offset)?;
    let start = before.rfind('\n').map_or(0, |end| end + 1);
    let line = text.get(start..)?.lines().next()?;
    let name = |line: &str| -> Option<String> {
        let inner = line.trim().strip_prefix('[')?.split(']').next()?;
        Some(inner.trim_start_matches('[').trim().to_owned())
    };
    if let Some(section) = name(line) {
        return Some(section);
    }
    let key = line.split_once('=')?.0.trim();
    let section = text.get(..start)?.lines().rev().find_map(name);
    Some(section.map_or_else(|| key.to_owned(), |section| format!("{section}.{key}")))
}

/// Whether a variable, without `MMAPD_`, is not for this process: `mmapctl` and `mmapd join` read
/// some, and Kubernetes sets others for each service whose name begins with `mmapd`.
fn is_of_others(name: &str, text: &str) -> bool {
    let is_address = ["tcp://", "udp://", "sctp://"].iter().any(|start| text.starts_with(start));
    let is_of_service = name.ends_with("SERVICE_HOST")
        || name.contains("SERVICE_PORT")
        || name.split_once("PORT_").is_some_and(|(_, rest)| rest.starts_with(char::is_numeric));
    let known = [
        "CACERT",
        "CERT",
        "COMMIT",
        "CONTEXT",
        "ENDPOINTS",
        "FENCE",
        "FENCE_CLUSTER",
        "JOIN_TOKEN",
        "KEY",
        "PEERS",
        "PERIOD",
        "TOKEN",
        "TOKEN_COMMAND",
        "TOKEN_FILE",
    ];
    known.contains(&name) || is_address || is_of_service
}

/// The environment variable of a setting.
pub(super) fn variable_of(key: &str) -> String {
    format!("MMAPD_{}", key.replace('.', "__").to_uppercase())
}

fn table(section: &str, key: &str, value: Value) -> Table {
    let keys = Table::from_iter([(key.to_owned(), value)]);
    Table::from_iter([(section.to_owned(), Value::Table(keys))])
}

fn parse_peer(origin: &str, text: &str) -> Result<Value, ConfigError> {
    let Some(Peer { id, url }) = Peer::parse(text) else {
        return Err(ConfigError(format!(
            "{}: cluster.peers: {text:?} is not ID=URL; write for example 2=http://10.0.0.2:3001",
            describe(origin)
        )));
    };
    let fields = [("id", Value::Integer(id.cast_signed())), ("url", Value::String(url))];
    Ok(Value::Table(fields.map(|(key, value)| (key.to_owned(), value)).into_iter().collect()))
}

/// An origin for messages, with an explanation if it is a variable.
pub(super) fn describe(origin: &str) -> String {
    let is_variable = origin == "PORT" || origin.starts_with("MMAPD_");
    if is_variable { format!("environment variable {origin}") } else { origin.to_owned() }
}

/// A layer in the form that the crate `config` expects.
#[derive(Clone, Debug)]
struct Source {
    values: config::Map<String, config::Value>,
}

impl config::Source for Source {
    fn clone_into_box(&self) -> Box<dyn config::Source + Send + Sync> {
        Box::new(self.clone())
    }

    fn collect(&self) -> Result<config::Map<String, config::Value>, config::ConfigError> {
        Ok(self.values.clone())
    }
}

fn convert(origin: &str, value: Value) -> config::Value {
    let kind = match value {
        Value::String(text) => config::ValueKind::String(text),
        Value::Integer(number) => config::ValueKind::I64(number),
        Value::Float(number) => config::ValueKind::Float(number),
        Value::Boolean(flag) => config::ValueKind::Boolean(flag),
        Value::Datetime(time) => config::ValueKind::String(time.to_string()),
        Value::Array(list) => {
            config::ValueKind::Array(list.into_iter().map(|value| convert(origin, value)).collect())
        }
        Value::Table(table) => config::ValueKind::Table(
            table.into_iter().map(|(key, value)| (key, convert(origin, value))).collect(),
        ),
    };
    config::Value::new(Some(&origin.to_owned()), kind)
}

//! The client commands of `mmapctl`, for people at a terminal and for scripts. The program
//! `mmapctl` adds commands that work on local files.

#![forbid(unsafe_code)]

mod accounts;
mod advice;
mod apply;
mod archives;
mod backups;
mod bench;
mod bootstrap;
mod certificates;
mod cluster;
mod contexts;
mod copy;
mod credentials;
mod debug;
mod delete;
mod diff;
mod edit;
mod endpoints;
mod enrollment;
mod events;
mod exit;
mod export;
mod fence;
mod folder;
mod health;
mod history;
mod hold;
mod incr;
mod job;
mod key_file;
mod keys;
mod leases;
mod lists;
mod load;
mod missing_slash;
mod notice;
mod past;
mod plan;
mod platform;
mod playground;
mod prefix;
mod put_warnings;
mod quota;
mod register;
mod retyping;
mod revert;
mod revisions;
mod run;
mod settings;
mod shape;
pub mod show;
pub mod signals;
mod status;
mod sync;
mod torture;
mod txn;
mod undo;
mod usage;
mod variables;
mod whoami;
mod witness;

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum, ValueHint};

use api::text::read_text;
use api::{COMMIT, VERSION, node_url};
pub use archives::{
    ArchiveQuery, ArchiveReader, ArchivedChange, ArchivedKeys, ArchivedPeriod, ArchivedVersion,
    ChangeVisitor, VerifiedPoint, VerifyQuery,
};
use client::{Builder, Client, TokenCommand};
pub use contexts::has_chosen_cluster;
pub use endpoints::check_same_cluster;
pub use exit::{Failure, HELP, USAGE, program, set_program};
pub use job::run_if_supervisor;
pub use key_file::ShapeArgs;
pub use past::parse_at;

/// A command's boxed future. An `async fn` is compiled in the crate that polls it, with everything
/// it awaits. Boxing keeps that work in this crate, which builds in parallel with the server.
pub type Running<'a, T = ()> = std::pin::Pin<Box<dyn Future<Output = Result<T, Failure>> + 'a>>;

/// The longest time for one attempt, if there are other nodes to try.
const ATTEMPT: Duration = Duration::from_secs(5);
/// The default for `--timeout`.
const TIMEOUT: Duration = Duration::from_secs(30);
/// The default timeout when no node is reachable. Short, so that a user without a running server
/// gets the error quickly.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(900);

/// The output format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum Output {
    /// Human-readable tables and text.
    #[default]
    Table,
    /// JSON: one document, or one per line.
    Json,
    /// The value's raw bytes.
    Raw,
}

/// The options that every command has.
#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Global options")]
pub struct Common {
    /// A node's URL; repeat the option for more nodes of the same cluster [default: those of the
    /// current context, or http://127.0.0.1:3001].
    #[arg(
        long = "endpoint",
        alias = "endpoints",
        global = true,
        env = "MMAPD_ENDPOINTS",
        hide_env_values = true,
        value_delimiter = ',',
        value_hint = ValueHint::Url
    )]
    pub(crate) endpoints: Vec<String>,
    /// The token to authenticate with [default: from MMAPD_TOKEN_FILE or MMAPD_TOKEN_COMMAND].
    #[arg(long, global = true, env = "MMAPD_TOKEN", hide_env_values = true)]
    pub(crate) token: Option<String>,
    /// A PEM file with the CA certificates to trust; system CAs are not used.
    #[arg(long, global = true, env = "MMAPD_CACERT", hide_env_values = true, value_name = "FILE")]
    pub(crate) cacert: Option<PathBuf>,
    /// A PEM file with a client certificate.
    #[arg(long, global = true, env = "MMAPD_CERT", hide_env_values = true, value_name = "FILE")]
    cert: Option<PathBuf>,
    /// A PEM file with the client certificate's private key.
    #[arg(
        long = "key",
        alias = "cert-key",
        global = true,
        env = "MMAPD_KEY",
        hide_env_values = true,
        value_name = "FILE"
    )]
    cert_key: Option<PathBuf>,
    /// Use this context of `login` instead of the current one.
    #[arg(long, global = true, env = "MMAPD_CONTEXT", hide_env_values = true, value_name = "NAME")]
    context: Option<String>,
    /// The file that `token` was read from.
    #[arg(skip)]
    token_file: Option<PathBuf>,
    /// Set only if there is no `token`.
    #[arg(skip)]
    token_command: Option<TokenCommand>,
    /// The context's CA certificates, in PEM.
    #[arg(skip)]
    context_ca: String,
    /// The endpoints before they got a scheme.
    #[arg(skip)]
    unexpanded_endpoints: Vec<String>,
    /// The endpoints that the context has learned since the login.
    #[arg(skip)]
    learned: Vec<String>,
    /// Stop retrying after this time, such as 500ms or 1m30s; the last attempt may end later
    /// [default: 30s, or 1s if no node is reachable].
    #[arg(long, global = true, value_name = "TIME", value_parser = endpoints::parse_time)]
    timeout: Option<Duration>,
    /// The output format.
    #[arg(short, long, global = true, value_enum, ignore_case = true, default_value_t)]
    pub output: Output,
}

impl Common {
    /// Normalizes the options. Pasted text and env files often add byte-order marks, spaces and
    /// line endings.
    ///
    /// # Errors
    /// There is no endpoint, or the token is malformed.
    pub fn settle(mut self) -> Result<Self, Failure> {
        for file in [&mut self.cacert, &mut self.cert, &mut self.cert_key].into_iter().flatten() {
            if let Some(name) = file.to_str() {
                *file = plain(name)?.into();
            }
        }
        credentials::read_token_file(&mut self)?;
        credentials::read_token_command(&mut self);
        let has_cluster = !self.endpoints.is_empty() || self.context.is_some();
        let has_credential = credentials::is_given(&self);
        contexts::apply(&mut self)?;
        variables::check_ignored(variables::Fallbacks {
            cluster: !has_cluster,
            credential: !has_credential && credentials::is_given(&self),
        })?;
        if let Some(key) = &self.cert_key {
            show::warn_if_exposed(key);
        }
        self.token = self.token.as_deref().map(plain).transpose()?;
        if self.token.as_ref().is_some_and(|token| token.contains(char::is_control)) {
            let why = "a token must be one line without control characters; copy it again";
            return Err(Failure::usage(format!("--token or MMAPD_TOKEN: {why}")));
        }
        self.unexpanded_endpoints =
            self.endpoints.iter().map(|it| plain(it)).collect::<Result<_, _>>()?;
        self.expand_endpoints()?;
        Ok(self)
    }

    /// Gives each `host:port` its scheme. A credential must not cross a network in clear text unless
    /// the user has written `http://`.
    pub(crate) fn expand_endpoints(&mut self) -> Result<(), Failure> {
        let has_credential = credentials::is_given(self);
        let expand = |text: &String| {
            let is_exposed = has_credential && !api::is_loopback(text);
            node_url(text, if is_exposed || self.cacert.is_some() { "https" } else { "http" })
        };
        let mut endpoints: Vec<_> = self.unexpanded_endpoints.iter().map(expand).collect();
        // A list may end with a comma.
        endpoints.retain(|url| !url.is_empty());
        if endpoints.is_empty() {
            let why = "a URL such as http://127.0.0.1:3001 is needed";
            return Err(Failure::usage(format!("--endpoint or MMAPD_ENDPOINTS: {why}")));
        }
        self.endpoints = endpoints;
        Ok(())
    }

    /// Expands a user-supplied member URL with the endpoints' scheme, which all nodes of a cluster
    /// share.
    pub(crate) fn member_url(&self, text: &str) -> String {
        node_url(text, contexts::scheme_of(&self.endpoints))
    }

    /// Whether the context has learned `url`, and has other endpoints that the user chose.
    #[must_use]
    pub fn is_substitute(&self, url: &str) -> bool {
        let is_in = |urls: &[String]| urls.iter().any(|it| it.trim_end_matches('/') == url);
        is_in(&self.learned) && !is_in(&contexts::without_learned(self).endpoints)
    }

    pub(crate) fn timeout(&self) -> Duration {
        self.timeout.unwrap_or(TIMEOUT)
    }

    /// A client for all endpoints.
    ///
    /// # Errors
    /// An endpoint is not a URL, or a certificate is invalid.
    pub fn client(&self) -> Result<Client, Failure> {
        let builder = self.client_of(self.endpoints.iter().cloned())?;
        let connect_timeout = self.timeout.unwrap_or(CONNECT_TIMEOUT);
        Ok(builder.connect_deadline(connect_timeout).on_no_leader(advice::explain_wait).build()?)
    }

    /// The builder of a client for some nodes, with the common options.
    fn client_of(&self, nodes: impl IntoIterator<Item = String>) -> Result<Builder, Failure> {
        let nodes: Vec<String> = nodes.into_iter().collect();
        let attempt = self.timeout().min(ATTEMPT);
        // With a single node there is no other one to try, so wait as long as possible.
        let response_timeout = if nodes.len() == 1 { self.timeout() } else { Duration::ZERO };
        let builder = Client::builder(nodes)
            .allow_crowded_nodes()
            .deadline(self.timeout())
            .timeout(attempt)
            .response_timeout(response_timeout);
        credentials::add(self, builder)
    }
}

/// Strips byte-order marks and surrounding whitespace from an option's value.
fn plain(text: &str) -> Result<String, Failure> {
    let text = read_text(text.as_bytes()).map_err(|why| Failure::usage(why.to_string()))?;
    Ok(text.trim().to_owned())
}

/// The client commands.
#[derive(Subcommand, Debug)]
pub enum Command {
    /// Read a key.
    Get(keys::Get),
    /// Write a key.
    #[command(visible_alias = "set")]
    Put(keys::Put),
    /// Add to a counter.
    Incr(incr::Incr),
    /// Change a value in your editor.
    Edit(edit::Edit),
    /// Delete a key, a prefix or a range.
    #[command(visible_alias = "delete", alias = "rm")]
    Del(delete::Del),
    /// List keys.
    #[command(visible_alias = "list")]
    Ls(lists::Ls),
    /// Show the size of each folder.
    Du(usage::Du),
    /// Print changes as they happen.
    Watch(lists::Watch),
    /// Run an atomic transaction.
    Txn(txn::Txn),
    /// Change a key's time to live.
    Touch(keys::Touch),
    /// Show the changes of a key or a prefix, and who made them.
    History(history::History),
    /// Show the keys that changed since an earlier time or revision.
    Diff(diff::Diff),
    /// Restore a key or a prefix to an earlier time or revision.
    Revert(revert::Revert),
    /// Reverse one or more revisions, and keep later changes.
    Undo(undo::Undo),
    /// Copy a key or a prefix.
    Cp(copy::Transfer),
    /// Rename a key or a prefix.
    Mv(copy::Transfer),
    /// Store a configuration file's settings with their types, atomically.
    Import(apply::Import),
    /// Print a prefix as a configuration file, with its types.
    Export(export::Export),
    /// Run a command with keys as its environment variables.
    Run(run::Run),
    /// Make a prefix match a directory or a configuration file.
    Apply(apply::Apply),
    /// Keep a directory equal to a prefix.
    Sync(sync::SyncDirectory),
    /// Show the status of continuous backups, and what they can restore.
    Backups(backups::Backups),
    /// Load keys from an export of mmapd, etcd or Consul.
    Load(load::Load),
    /// Grant, renew and revoke leases.
    #[command(subcommand)]
    Lease(leases::Lease),
    /// Acquire and release locks, or run a command under a lock.
    #[command(subcommand)]
    Lock(leases::Lock),
    /// Keep keys registered while a service is healthy.
    Register(register::Register),
    /// Check whether the cluster is safe, and show how to fix what is not.
    Health(health::Check),
    /// List restores, membership changes and other cluster events.
    Events(events::Events),
    /// Show the status of each node.
    Status,
    /// Show the token's name, expiry and permissions.
    Whoami,
    /// Save endpoints and credentials as a context for later commands.
    Login(contexts::Login),
    /// List, switch and delete saved contexts.
    #[command(subcommand)]
    Context(contexts::Manage),
    /// Create, list and revoke tokens for `mmapd join`.
    #[command(subcommand)]
    JoinToken(enrollment::JoinTokens),
    /// Show or rotate the cluster's CA.
    #[command(subcommand)]
    Ca(enrollment::Ca),
    /// Manage roles and their permissions.
    #[command(subcommand)]
    Role(accounts::Role),
    /// Create, change and revoke tokens.
    #[command(subcommand)]
    Token(accounts::Token),
    /// Manage users, who log in with a password.
    #[command(subcommand)]
    User(accounts::User),
    /// Manage authentication and JWT login.
    #[command(subcommand)]
    Auth(accounts::Auth),
    /// List the cluster's members.
    Cluster(cluster::Cluster),
    /// Bootstrap a cluster without waiting for absent nodes.
    Bootstrap(bootstrap::Bootstrap),
    /// Add, change and remove members.
    #[command(subcommand)]
    Member(cluster::Member),
    /// Let two nodes use their backup destination as a third voter.
    ///
    /// The commands cluster and health show its state.
    #[command(subcommand)]
    Witness(witness::Witness),
    /// Show the leader, or transfer leadership.
    Leader(cluster::Leader),
    /// List and change the settings that all members share.
    #[command(subcommand)]
    Settings(settings::Settings),
    /// Set, remove and list quotas.
    #[command(subcommand)]
    Quota(quota::Quota),
    /// Show the busiest callers and key prefixes.
    Top(usage::Top),
    /// Defragment a node's database file.
    Compact,
    /// Check a node's files for corruption.
    Scrub,
    /// Show or change a node's log filter.
    Log(cluster::Log),
    /// Benchmark a running cluster.
    Bench(bench::Bench),
    /// Test whether a running cluster is linearizable.
    Torture(torture::Torture),
    /// Start a local cluster for experiments.
    Playground(playground::Playground),
    /// Collect diagnostics for a bug report.
    Debug(debug::Debug),
    /// Print the version.
    Version,
}

impl Command {
    /// Does the command need a running cluster that all endpoints belong to?
    fn needs_one_cluster(&self) -> bool {
        match self {
            Self::Get(_)
            | Self::Put(_)
            | Self::Incr(_)
            | Self::Edit(_)
            | Self::Del(_)
            | Self::Ls(_)
            | Self::Du(_)
            | Self::Settings(_)
            | Self::Quota(_)
            | Self::Top(_)
            | Self::Watch(_)
            | Self::Txn(_)
            | Self::Touch(_)
            | Self::Revert(_)
            | Self::Undo(_)
            | Self::Cp(_)
            | Self::Mv(_)
            | Self::Import(_)
            | Self::Export(_)
            | Self::Run(_)
            | Self::Apply(_)
            | Self::Sync(_)
            | Self::Health(_)
            | Self::Events(_)
            | Self::Whoami
            | Self::Role(_)
            | Self::Token(_)
            | Self::User(_)
            | Self::Auth(_)
            | Self::Load(_)
            | Self::Lease(_)
            | Self::Lock(_)
            | Self::Cluster(_)
            | Self::Member(_)
            | Self::Witness(_)
            | Self::JoinToken(_)
            | Self::Ca(_)
            | Self::Leader(_)
            | Self::Compact
            | Self::Scrub
            | Self::Log(_)
            | Self::Bench(_)
            | Self::Debug(_) => true,
            Self::History(it) => it.asks_a_cluster(),
            Self::Diff(it) => it.asks_a_cluster(),
            Self::Torture(it) => it.asks_a_cluster(),
            Self::Backups(it) => it.asks_a_cluster(),
            // `status` shows each endpoint separately, and reports several clusters itself.
            Self::Status => false,
            // `register` checks after it has started its command.
            Self::Register(_) => false,
            Self::Login(_) | Self::Context(_) => false,
            Self::Bootstrap(_) | Self::Playground(_) | Self::Version => false,
        }
    }

    /// Runs the command.
    pub fn run<'a>(self, common: &'a Common, reader: &'a dyn ArchiveReader) -> Running<'a> {
        Box::pin(self.perform(common, reader))
    }

    async fn perform(self, common: &Common, reader: &dyn ArchiveReader) -> Result<(), Failure> {
        if let Self::Run(run) = &self
            && credentials::command_failure(common).is_some()
        {
            // No node can be asked, but there may be a fallback file.
            return run.run(common).await;
        }
        let any =
            if self.needs_one_cluster() { &check_same_cluster(common).await? } else { common };
        if matches!(self, Self::Member(_) | Self::Witness(_)) {
            self.dispatch(common, any, reader).await?;
            contexts::learn_members(any).await;
            return Ok(());
        }
        let is_about_members = matches!(self, Self::Health(_) | Self::Status | Self::Cluster(_));
        if is_about_members || self.needs_one_cluster() && contexts::is_due(any) {
            let learned = contexts::learn_members(any);
            return tokio::join!(self.dispatch(common, any, reader), learned).0;
        }
        self.dispatch(common, any, reader).await
    }

    /// `any` is `common` with the responsive endpoints first.
    async fn dispatch(
        self,
        common: &Common,
        any: &Common,
        reader: &dyn ArchiveReader,
    ) -> Result<(), Failure> {
        // Node-specific commands use the first endpoint. The others can use any.
        match self {
            Self::Get(it) => it.run(any).await,
            Self::Put(it) => it.run(any).await,
            Self::Incr(it) => it.run(any).await,
            Self::Edit(it) => it.run(any).await,
            Self::Del(it) => it.run(any).await,
            Self::Ls(it) => it.run(any).await,
            Self::Du(it) => it.run(any).await,
            Self::Events(it) => it.run(any).await,
            Self::Settings(it) => it.run(any).await,
            Self::Quota(it) => it.run(any).await,
            Self::Top(it) => it.run(any).await,
            Self::Watch(it) => it.run(any).await,
            Self::Txn(it) => it.run(any).await,
            Self::Touch(it) => it.run(any).await,
            Self::History(it) => it.run(any, reader).await,
            Self::Revert(it) => it.run(any, reader).await,
            Self::Undo(it) => it.run(any, reader).await,
            Self::Diff(it) => it.run(any, reader).await,
            Self::Cp(it) => it.copy(any).await,
            Self::Mv(it) => it.rename(any).await,
            Self::Import(it) => it.run(any).await,
            Self::Export(it) => it.run(any).await,
            Self::Run(it) => it.run(any).await,
            Self::Apply(it) => it.run(any).await,
            Self::Sync(it) => it.run(any).await,
            Self::Backups(it) => it.run(any, reader).await,
            Self::Whoami => whoami::whoami(any).await,
            Self::Role(it) => it.run(any).await,
            Self::Token(it) => it.run(any).await,
            Self::User(it) => it.run(any).await,
            Self::Auth(it) => it.run(any).await,
            Self::Load(it) => it.run(any).await,
            Self::Lease(it) => it.run(any).await,
            Self::Lock(it) => it.run(any).await,
            Self::Register(it) => it.run(any).await,
            Self::Health(it) => it.run(any).await,
            Self::Status => status::status(&contexts::without_learned(common)).await,
            Self::Cluster(it) => it.run(any).await,
            Self::Bootstrap(it) => it.run(common).await,
            Self::Member(it) => it.run(any).await,
            Self::Witness(it) => it.run(any).await,
            Self::Login(it) => it.run(common).await,
            Self::Context(it) => it.run(common),
            Self::JoinToken(it) => it.run(any).await,
            Self::Ca(it) => it.run(any).await,
            Self::Leader(it) => it.run(any).await,
            Self::Compact => cluster::compact(&contexts::without_learned(common)).await,
            Self::Scrub => cluster::scrub(&contexts::without_learned(common)).await,
            Self::Log(it) => it.run(&contexts::without_learned(common)).await,
            Self::Bench(it) => it.run(common).await,
            Self::Torture(it) => it.run(common).await,
            Self::Playground(it) => it.run(common).await,
            Self::Debug(it) => it.run(common).await,
            Self::Version => show::line(&format!("{} {VERSION} (commit {COMMIT})", program())),
        }
    }
}

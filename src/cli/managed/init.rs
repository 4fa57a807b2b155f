//! `mmapd init`: creates the CA, the first member and the first administrator.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use super::extra_hosts::ExtraHostArgs;
use super::first_member::{TIMEOUT, check_alone, enroll, has_peers, start_alone};
use super::instructions::{Created, TokenFile, explain_kept_keys, explain_restart};
use super::setup::{Setup, SetupArgs};
use super::systemd::{self, Service};
use crate::cli::offline::rollback::Rollback;
use crate::cli::output::print;
use crate::exit::Fatal;
use crate::server::managed::{block_on, conflict, failure};
use credentials::auth::Hash;
use credentials::enrollment::Creator;
use credentials::pki::{Authority, Member, PrivateKey, Roster};
use replica::node::{Handle, node_ids};
use service::accounts::create_administrator;
use settings::{Config, Sources, parse_duration, show_duration};

#[derive(Debug, clap::Args)]
pub(in crate::cli) struct InitArgs {
    #[command(flatten)]
    setup: SetupArgs,
    /// The lifetime of node certificates, which are renewed after a third of it
    #[arg(long, value_name = "TIME", default_value = "90d", value_parser = parse_lifetime)]
    cert_lifetime: Duration,
    #[command(flatten)]
    extra_hosts: ExtraHostArgs,
    /// Write the admin token to this file, with mode 0600, and print no secrets
    #[arg(long, value_name = "FILE")]
    admin_token_file: Option<PathBuf>,
    /// Print the admin token in JSON, for the parent process of --systemd
    #[arg(long, hide = true, conflicts_with_all = ["systemd", "admin_token_file"])]
    report_to_parent: bool,
}

fn parse_lifetime(text: &str) -> Result<Duration, &'static str> {
    let allowed = Duration::from_secs(10)..=Duration::from_hours(3650 * 24);
    parse_duration(text)
        .filter(|it| allowed.contains(it))
        .ok_or("expected a duration from 10s to 3650d")
}

/// Returns the node's settings if this process should run it.
pub(in crate::cli) fn init(args: &InitArgs) -> Result<Option<Sources>, Fatal> {
    if args.setup.systemd {
        let command =
            ["init".into(), format!("--cert-lifetime={}", show_duration(args.cert_lifetime))];
        let command: Vec<_> =
            command.into_iter().chain(args.extra_hosts.flags()).chain(args.setup.flags()).collect();
        return install(args, &command).map(|()| None);
    }
    let setup = Setup::open(&args.setup)?;
    if let Some(existing) = &setup.existing {
        args.extra_hosts.warn_if_ignored(&setup.tls);
        if args.admin_token_file.as_ref().is_some_and(|path| !path.exists()) {
            ctl::show::aside("warning: the cluster exists, so --admin-token-file is not written");
        }
        return setup.resume(existing).inspect(|_| explain_restart(&setup));
    }
    let mut config = setup.preflight()?;
    args.extra_hosts.check()?;
    refuse_member(&setup, &config)?;
    setup.rollback().add_store(&config.storage);
    let path = args.admin_token_file.as_deref();
    if path.is_some_and(|path| setup.is_own_file(path)) {
        return Err(conflict("--admin-token-file names a file of the node; choose another"));
    }
    let token_file = path.map(|path| TokenFile::open(path, &mut setup.rollback())).transpose()?;
    let (created, keys) = block_on(async {
        let node = start_alone(&config).await?;
        config.cluster.id = node.handle().cluster_id();
        let created = create(args, &setup, &node.handle()).await;
        let keys = node.handle().stale_view().keys();
        node.stop().await?;
        Ok((created?, keys))
    })?;
    // If the secrets cannot be delivered, the next run must create new ones.
    if args.report_to_parent {
        print(&serde_json::json!(created).to_string())?;
    } else {
        created.print(path)?;
    }
    // This replaces an existing file, which cannot be undone.
    if let Some(file) = token_file {
        file.write(&created.admin_token)?;
    }
    setup.write_config(&config)?;
    explain_kept_keys(&setup, keys);
    explain_restart(&setup);
    Ok(setup.sources())
}

/// Runs `command` as the service user. That user may be unable to write the token file, so this
/// process does.
fn install(args: &InitArgs, command: &[String]) -> Result<(), Fatal> {
    let service = Service::check()?;
    let Some(path) = &args.admin_token_file else {
        return service.install(|child| child.run(command, Stdio::inherit()).map(drop));
    };
    service.install(|child| {
        let mut rollback = Rollback::default();
        let file = TokenFile::open(path, &mut rollback)?;
        let command = [command, &["--report-to-parent".into()]].concat();
        let output = child.run(&command, Stdio::piped())?;
        // A node that is set up already has no token to report.
        let Ok(created) = serde_json::from_str::<Created>(&output) else { return print(&output) };
        file.write(&created.admin_token).map_err(|Fatal { exit, message }| {
            let remedy = "the cluster was created: repeat the command, then see \"Recover from a \
                          lost admin token\" in docs/security.md";
            Fatal { exit, message: format!("{message}; {remedy}") }
        })?;
        rollback.cancel();
        created.print(Some(path))
    })
}

/// Recognizes a cluster member's data without starting it, which would write to its files.
fn refuse_member(setup: &Setup<'_>, config: &Config) -> Result<(), Fatal> {
    let Some(files) = setup.lock_store(config)? else { return Ok(()) };
    // The start repairs or reports corrupt data.
    let newest = files.newest(&node_ids(&config.members()), config.storage.map_max);
    if newest.is_ok_and(|it| it.has_peers) { Err(has_peers()) } else { Ok(()) }
}

/// Creates all credentials.
async fn create(args: &InitArgs, setup: &Setup<'_>, handle: &Handle) -> Result<Created, Fatal> {
    check_alone(handle).await?;
    let (id, url) = (handle.id(), &args.setup.advertise);
    let (key, (ca, ca_key)) = (PrivateKey::generate()?, Authority::generate(None)?);
    let member = Member { key: key.public(), url: url.clone(), token: None, next_key: None };
    let members = BTreeMap::from([(id, member)]);
    let mut roster = Roster::new(handle.cluster_id(), args.cert_lifetime, ca, members);
    roster.extra_hosts = args.extra_hosts.store(handle, TIMEOUT).await?;
    let admin = create_administrator(handle, TIMEOUT).await.map_err(failure)?;
    // A join token gives full access too, so it must not be printed in place of the admin token.
    let prints_secrets = args.admin_token_file.is_none() && !args.report_to_parent;
    let creator = prints_secrets.then(|| Creator::Token(Hash::of(admin.as_bytes())));
    let join_tokens = enroll(handle, &setup.tls, roster, &key, &ca_key, creator).await?;
    Ok(Created {
        cluster: handle.cluster_id(),
        url: url.clone(),
        pin: ca_key.public().fingerprint(),
        admin_token: admin,
        join_tokens,
        has_systemd: systemd::is_state_directory(&setup.dir),
    })
}

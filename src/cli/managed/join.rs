//! `mmapd join`: exchanges a join token for a node ID and a certificate.

use std::ffi::OsString;
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use super::responder;
use super::setup::{Setup, SetupArgs};
use super::systemd::Service;
use crate::cli::output::{print, print_warnings};
use crate::exit::{Exit, Fatal};
use crate::server::managed::{block_on, conflict, files, integrity};
use api::enrollment::{Enrolled, Enrollment, JoinToken};
use api::text::{credentials, read_text};
use client::Client;
use credentials::pki::{PrivateKey, Roster};
use replica::node::bootstrap::{StartupAction, startup_action};
use replica::node::peek;
use service::enrollment::{token_hash, unreachable_reason};
use settings::Sources;

/// How long to retry while no member is reachable. The first node may still be starting.
const CONNECT_DEADLINE: Duration = Duration::from_secs(5);
/// Allows for the members' attempts to connect to this machine.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);
const TOKEN_VARIABLE: &str = "MMAPD_JOIN_TOKEN";
/// Bounds what is read from a wrong `--token-file`.
const TOKEN_MAX: u64 = 16 << 10;

#[derive(Debug, clap::Args)]
pub(in crate::cli) struct JoinArgs {
    /// A join token, from `mmapd init` or `mmapctl join-token create`. Other users can see
    /// arguments, so prefer --token-file or the variable `MMAPD_JOIN_TOKEN`
    token: Option<String>,
    /// Read the join token from this file
    #[arg(long, value_name = "FILE", conflicts_with = "token")]
    token_file: Option<PathBuf>,
    #[command(flatten)]
    setup: SetupArgs,
    /// Remove this dead member and take its place, under a new ID
    #[arg(long, value_name = "ID")]
    replace: Option<u64>,
    /// Do not check that the members reach this machine, for example while preparing a container
    #[arg(long)]
    no_check: bool,
    /// With --no-start, fail instead of warning if a member cannot reach this machine
    #[arg(long, conflicts_with = "no_check")]
    require_reachable: bool,
}

/// Moves the token directly after `mmapd join`, where no usage error quotes it. Returns how many
/// leading arguments are exempt from the check for misplaced secrets.
pub(in crate::cli) fn hoist_join_token(args: &mut [OsString]) -> usize {
    let is_token = |arg: &OsString| {
        arg.to_str().is_some_and(|it| !it.starts_with('-') && JoinToken::occurs_in(it))
    };
    if let [_, command, rest @ ..] = args
        && command == "join"
        && let Some(at) = rest.iter().position(is_token)
    {
        rest[..=at].rotate_right(1);
        return 3;
    }
    0
}

fn usage(message: String) -> Fatal {
    Fatal { exit: Exit::Usage, message }
}

fn read_token(args: &JoinArgs) -> Result<JoinToken, Fatal> {
    let variable = std::env::var_os(TOKEN_VARIABLE).filter(|it| !it.is_empty());
    let (text, source) = match (&args.token, &args.token_file, variable) {
        (Some(token), _, _) => (token.clone(), String::new()),
        (None, Some(path), _) => (read_token_file(path)?, format!(" in {}", path.display())),
        (None, None, Some(token)) => {
            (token.to_string_lossy().into_owned(), format!(" in {TOKEN_VARIABLE}"))
        }
        (None, None, None) => {
            return Err(usage(format!(
                "no join token; pass it with --token-file, in {TOKEN_VARIABLE}, or as an argument"
            )));
        }
    };
    let mut lines = credentials(&text);
    let only = lines.next().filter(|_| lines.next().is_none());
    only.and_then(|line| JoinToken::parse(line.value)).ok_or_else(|| {
        usage(format!("the join token{source} is incomplete or malformed; copy it again"))
    })
}

fn read_token_file(path: &Path) -> Result<String, Fatal> {
    let unreadable = |why: String| usage(format!("--token-file: {}: {why}", path.display()));
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(TOKEN_MAX).read_to_end(&mut bytes))
        .map_err(|error| unreadable(error.to_string()))?;
    read_text(&bytes).map(Into::into).map_err(|why| unreadable(why.to_string()))
}

/// Returns the node's settings if this process should run it.
pub(in crate::cli) fn join(args: &JoinArgs) -> Result<Option<Sources>, Fatal> {
    let token = read_token(args)?;
    if args.setup.systemd {
        let mut command = vec!["join".into()];
        command.extend(args.setup.flags());
        command.extend(args.replace.map(|id| format!("--replace={id}")));
        // The child runs with --no-start, but the service starts right after it.
        command.push(if args.no_check { "--no-check" } else { "--require-reachable" }.into());
        Service::check()?.install(|child| {
            child.env(TOKEN_VARIABLE, &token.encode()).run(&command, Stdio::inherit()).map(drop)
        })?;
        return Ok(None);
    }
    let setup = Setup::open(&args.setup)?;
    if let Some(existing) = &setup.existing
        && files::read_roster(&setup.tls)?.is_none()
    {
        // What cannot be repaired here is fetched from the cluster below.
        for warning in integrity::repair(existing).unwrap_or_default() {
            print(&format!("{warning}\n"))?;
        }
    }
    if let Some(existing) = &setup.existing
        && let Some(roster) = files::read_roster(&setup.tls)?
        && let Some(member) = roster.members.get(&existing.node.id)
        && member.token == Some(token_hash(&token))
        // After `mmapd move`, the roster has the old URL until the node has run.
        && [&member.url, &args.setup.advertise].contains(&&existing.node.advertise)
    {
        return setup.resume(existing);
    }
    let mut config = setup.preflight()?;
    let db = &config.storage.db;
    if setup.existing.is_none()
        && (db.exists()
            || matches!(startup_action(&peek(&config), &config)?, StartupAction::Nothing))
    {
        return Err(conflict(format!(
            "{} belongs to another node; join with an empty directory",
            db.display()
        )));
    }
    let _store = setup.lock_store(setup.existing.as_ref().unwrap_or(&config))?;
    let key = match files::read_keys(&setup.tls.key)?.pop() {
        Some(key) => key,
        None => PrivateKey::generate()?,
    };
    let request = Enrollment {
        token: token.encode(),
        url: args.setup.advertise.clone(),
        public_key: key.public().into(),
        replace: args.replace,
        member: setup.existing.as_ref().map(|it| it.node.id),
    };
    let Enrolled { id, certificate, roster, issuer } =
        block_on(enroll(&setup, token, &key, &request, args))?;
    let roster = Roster::decode(roster.as_bytes()).ok_or_else(|| {
        Fatal::failure("cannot decode the response; use the cluster's version of mmapd")
    })?;
    files::write_identity(&setup.tls, &roster, &certificate)?;

    let mut others: Vec<_> = roster.members.iter().filter(|(other, _)| **other != id).collect();
    others.sort_by_key(|(other, _)| **other != issuer);
    config.cluster.join = others.iter().map(|(_, it)| &*it.url).collect::<Vec<_>>().join(",");
    (config.node.id, config.cluster.id) = (id, roster.cluster);
    setup.write_config(&config)?;
    let cluster = &config.cluster.id;
    let done = if args.no_check {
        format!("Set up node {id} of cluster {cluster}. The members must reach {}.\n", request.url)
    } else {
        format!("Joined cluster {cluster} as node {id}.\n")
    };
    // The cluster has changed, so the command must not fail any more.
    if let Err(Fatal { message, .. }) = print(&done) {
        ctl::show::aside(&format!("warning: {message}"));
    }
    Ok(setup.sources())
}

async fn enroll(
    setup: &Setup<'_>,
    token: JoinToken,
    key: &PrivateKey,
    request: &Enrollment,
    args: &JoinArgs,
) -> Result<Enrolled, Fatal> {
    let failed = |error| Fatal::failure(format!("cannot join: {error}"));
    // The TLS handshake verifies the pin, so the token reaches no other server.
    let client = Client::builder(token.endpoints)
        .authority_pin(token.pin)
        .connect_deadline(CONNECT_DEADLINE)
        .response_timeout(RESPONSE_TIMEOUT)
        .build()
        .map_err(failed)?;
    let check = client.check_enrollment(request);
    let checked = if args.no_check {
        Ok(())
    } else {
        responder::during(check, setup.bind()?, key, &request.url).await?
    };
    let may_be_unreachable = args.setup.no_start && !args.require_reachable;
    match checked {
        Ok(()) => {}
        Err(error) => match unreachable_reason(&error) {
            Some(why) if may_be_unreachable => {
                print_warnings(&[format!("{why} before you start the node")])
            }
            Some(_) | None => return Err(failed(error)),
        },
    }
    // The key is saved first, because the cluster recognizes a retry by it.
    files::write(&setup.tls.key, &key.pem())?;
    let enrolled = client.enroll(request).await;
    // Even a rejected request may have reserved the token for this key, if the token is valid.
    let is_key_unused = enrolled.as_ref().is_err_and(|error| {
        matches!(error, client::Error::Unreachable(_)) || error.is("forbidden")
    });
    if is_key_unused {
        return enrolled.map_err(failed);
    }
    setup.rollback().cancel();
    enrolled.map_err(|error| {
        Fatal::failure(format!(
            "cannot join: {error}; retry in the same directory, because the token may be \
             reserved for its key"
        ))
    })
}

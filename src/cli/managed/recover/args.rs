//! The options of `mmapd recover`, and how `--systemd` passes them to the service user.

use std::fs::File;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use super::super::setup::parse_advertise;
use super::super::systemd::{Child, Service};
use crate::exit::Fatal;
use crate::server::managed::conflict;
use crate::server::managed::files::io_failure;
use archive::Target;
use archive::recovery::ArchiveUrl;
use settings::environment;

#[derive(Debug, clap::Args)]
pub(in crate::cli) struct RecoverArgs {
    /// Confirm that most machines are lost for good. Without it, the command only prints its plan
    #[arg(long)]
    majority_is_lost: bool,
    /// Recover a copy into an empty directory while the cluster runs. The copy gets a new CA, contacts
    /// no member and has no backups
    #[arg(long, requires = "from")]
    pub(super) rehearse: bool,
    /// A stopped survivor's directory, or an empty one [default: data]
    #[arg(long, value_name = "DIR")]
    pub(super) dir: Option<PathBuf>,
    /// The config file of a hand-configured node; with --dir, a file with further settings
    #[arg(long, value_name = "FILE")]
    pub(super) config: Vec<PathBuf>,
    /// The archive of continuous backups, a bucket's URL or a directory. Backups continue
    /// there [default: the survivor's backup.url]
    #[arg(long, value_name = "URL")]
    from: Option<String>,
    /// Recover the state at this time, such as 14:05, "2026-12-26 14:05" (local), "5 minutes ago"
    /// or Unix seconds, instead of the latest
    #[arg(long, value_name = "TIME", value_parser = ctl::parse_at)]
    at: Option<u64>,
    /// Recover the state at this revision
    #[arg(long, value_name = "N", conflicts_with = "at")]
    revision: Option<u64>,
    /// Proceed although the archive is growing, because it is a replica that is still being copied
    #[arg(long)]
    pub(super) archive_is_catching_up: bool,
    /// The private age key file of an encrypted archive
    #[arg(long, value_name = "FILE")]
    pub(super) identity: Option<PathBuf>,
    /// Use only the survivor, and give up any newer writes in the archive
    #[arg(long, conflicts_with_all = ["from", "identity", "at", "revision", "rehearse"])]
    without_archive: bool,
    /// A saved copy of a voter's tls directory, if the CA's key has not survived here
    #[arg(long, value_name = "DIR")]
    pub(super) ca_dir: Option<PathBuf>,
    /// Create a new CA, if the lost machines may be stolen or still running. Every client then needs
    /// the new CA certificate
    #[arg(long, conflicts_with = "ca_dir")]
    pub(super) new_ca: bool,
    /// The name or address at which other nodes and clients reach this machine [default: the
    /// survivor's]
    #[arg(long, value_name = "HOST[:PORT]", value_parser = parse_advertise)]
    pub(super) advertise: Option<String>,
    /// Address and port to bind [default: the survivor's, or as for `mmapd init`]
    #[arg(long, value_name = "ADDR:PORT")]
    pub(super) listen: Option<SocketAddr>,
    /// Write the files without starting the node
    #[arg(long)]
    pub(super) no_start: bool,
    /// Recover /var/lib/mmapd and start the systemd service instead of running in the foreground
    #[arg(long, conflicts_with_all = ["dir", "config", "no_start"])]
    pub(super) systemd: bool,
    /// Read the key of --ca-dir from standard input, which the parent process of --systemd has opened
    #[arg(long, hide = true, conflicts_with_all = ["systemd", "ca_dir", "new_ca"])]
    ca_from_parent: bool,
}

impl RecoverArgs {
    /// Otherwise the command only prints its plan.
    pub(super) fn is_confirmed(&self) -> bool {
        self.majority_is_lost || self.rehearse
    }

    /// Neither a rehearsal nor a cluster with a new CA stops the old members.
    pub(super) fn stops_old_members(&self) -> bool {
        !self.rehearse && !self.new_ca
    }

    pub(super) fn target(&self) -> Target {
        Target::new(self.revision, self.at)
    }

    pub(super) fn archive_url(&self) -> ArchiveUrl<'_> {
        match &self.from {
            Some(url) => ArchiveUrl::Given(url),
            None if self.without_archive => ArchiveUrl::Ignored,
            None => ArchiveUrl::Stored,
        }
    }

    /// The text of `ca.key` in `--ca-dir`.
    pub(super) fn saved_ca_keys(&self) -> Result<Option<String>, Fatal> {
        let text = match self.open_ca_keys()? {
            Some(file) => std::io::read_to_string(file),
            None if self.ca_from_parent => std::io::read_to_string(std::io::stdin()),
            None => return Ok(None),
        };
        text.map(Some).map_err(io_failure("--ca-dir".as_ref()))
    }

    fn open_ca_keys(&self) -> Result<Option<File>, Fatal> {
        let Some(path) = self.ca_dir.as_ref().map(|dir| dir.join("ca.key")) else {
            return Ok(None);
        };
        File::open(&path).map(Some).map_err(|error| {
            let path = path.display();
            conflict(format!("--ca-dir: {path}: {error}; pass a copy of a voter's tls directory"))
        })
    }

    /// Repeats the command as the service user, and starts the service unless it was only a plan.
    pub(super) fn run_as_service(&self) -> Result<(), Fatal> {
        let service = Service::check()?;
        let command = self.child_command()?;
        let ca_keys = self.open_ca_keys()?;
        let run = |mut child: Child| {
            for (name, value) in environment().iter().filter(|(name, _)| is_for_archive(name)) {
                child = child.env(name, value);
            }
            let input = ca_keys.map_or_else(Stdio::null, Stdio::from);
            child.stdin(input).run(&command, Stdio::inherit()).map(drop)
        };
        if self.is_confirmed() { service.install(run) } else { service.preview(run) }
    }

    fn child_command(&self) -> Result<Vec<String>, Fatal> {
        // The child has another working directory.
        let absolute = |path: &Path| {
            std::path::absolute(path).map(|it| it.display().to_string()).map_err(io_failure(path))
        };
        let from = match &self.from {
            Some(path) if Path::new(path).exists() => Some(absolute(path.as_ref())?),
            url => url.clone(),
        };
        let values = [
            ("--from", from),
            ("--identity", self.identity.as_deref().map(absolute).transpose()?),
            ("--at", self.at.map(api::moment::utc)),
            ("--revision", self.revision.map(|it| it.to_string())),
            ("--advertise", self.advertise.clone()),
            ("--listen", self.listen.map(|it| it.to_string())),
        ];
        let switches = [
            ("--majority-is-lost", self.majority_is_lost),
            ("--without-archive", self.without_archive),
            ("--rehearse", self.rehearse),
            ("--archive-is-catching-up", self.archive_is_catching_up),
            ("--new-ca", self.new_ca),
            ("--ca-from-parent", self.ca_dir.is_some()),
        ];
        let mut command = vec!["recover".to_owned()];
        command.extend(values.into_iter().filter_map(|(name, it)| Some(format!("{name}={}", it?))));
        command.extend(
            switches.into_iter().filter(|(_, is_set)| *is_set).map(|(name, _)| name.into()),
        );
        Ok(command)
    }
}

/// Whether an environment variable may be needed to reach the archive.
fn is_for_archive(name: &str) -> bool {
    ["AWS_", "AZURE_", "IDENTITY_", "GOOGLE_", "GCE_METADATA_", "MMAPD_BACKUP__"]
        .iter()
        .any(|prefix| name.starts_with(prefix))
        || name.to_ascii_uppercase().ends_with("_PROXY")
}

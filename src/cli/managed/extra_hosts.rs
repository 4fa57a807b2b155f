//! `mmapd init --extra-host`: the first value of the cluster setting `tls.extra_hosts`.

use std::time::Duration;

use crate::exit::Fatal;
use crate::server::managed::{conflict, failure, files};
use credentials::pki::Hosts;
use replica::node::{Consistency, Handle};
use service::cluster_settings::{store, stored_extra_hosts};
use settings::TlsFiles;
use settings::cluster::{EXTRA_HOSTS, EXTRA_HOSTS_MAX, parse_extra_host};

#[derive(Debug, clap::Args)]
pub(super) struct ExtraHostArgs {
    /// A further name or address for every node's certificate, such as a load balancer's; repeat it
    /// for more
    #[arg(long, value_name = "HOST", value_delimiter = ',', value_parser = parse_extra_host)]
    extra_host: Vec<String>,
}

impl ExtraHostArgs {
    /// The same options, for another process.
    pub(super) fn flags(&self) -> impl Iterator<Item = String> {
        self.extra_host.iter().map(|host| format!("--extra-host={host}"))
    }

    /// Fails if the new cluster could not store the hosts.
    pub(super) fn check(&self) -> Result<(), Fatal> {
        if self.extra_host.len() > EXTRA_HOSTS_MAX {
            return Err(conflict(format!("--extra-host: use at most {EXTRA_HOSTS_MAX} hosts")));
        }
        Ok(())
    }

    /// Stores the hosts, if any were given. Returns the stored value, which may be a backup's.
    pub(super) async fn store(
        &self,
        handle: &Handle,
        timeout: Duration,
    ) -> Result<Option<Hosts>, Fatal> {
        if !self.extra_host.is_empty() {
            let text = self.extra_host.join(",");
            store(handle, EXTRA_HOSTS, &text, timeout).await.map_err(failure)?;
        }
        read_extra_hosts(handle, timeout).await
    }

    /// A repeated `init` leaves the setting alone, because an operator may have changed it since.
    pub(super) fn warn_if_ignored(&self, tls: &TlsFiles) {
        let roster = files::read_roster(tls).ok().flatten();
        let stored = roster.and_then(|it| it.extra_hosts).unwrap_or_default();
        if let Some(host) = self.extra_host.iter().find(|host| !stored.contains(*host)) {
            ctl::show::aside(&format!(
                "warning: the cluster exists, so --extra-host {host} is ignored; use `mmapctl \
                 settings set {EXTRA_HOSTS}`"
            ));
        }
    }
}

pub(super) async fn read_extra_hosts(
    handle: &Handle,
    timeout: Duration,
) -> Result<Option<Hosts>, Fatal> {
    let view = handle.view(Consistency::Linearizable, timeout).await;
    stored_extra_hosts(&view.map_err(|error| failure(error.into()))?).map_err(failure)
}

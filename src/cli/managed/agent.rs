//! Keeps a running node's credentials in line with the replicated roster: renews its certificate,
//! tracks the members' keys, and carries out CA rotations.
//!
//! Every round compares the current state with the desired one, so a crash, an error or a leader
//! change only delays the work.

use std::time::{Duration, Instant};

use bytes::Bytes;

use super::{failure, files};
use crate::cli::exit::Fatal;
use crate::config::TlsFiles;
use crate::node::{Consistency, Handle, NodeId, wall_ms};
use crate::service::enrollment::{PeerCredentials, Records};
use crate::tls::{Files, Tls, TlsIdentity, leaf};
use crate::{Credentials, metrics};
use credentials::pki::{Authority, CLOCK_SKEW, PrivateKey, Roster, Rotation};
use state::Table;

const ROUND: Duration = Duration::from_millis(200);
/// The minimum interval between attempts to fetch credentials from peers.
const FETCH_INTERVAL: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(2);
const WARNING_INTERVAL: Duration = Duration::from_mins(1);

/// Returns only if the node's files cannot be read at startup. Does nothing without `tls.managed`.
pub(in crate::cli) async fn maintain(
    handle: &Handle,
    tls: &TlsFiles,
    credentials: &Credentials,
) -> Fatal {
    if !tls.managed {
        return std::future::pending().await;
    }
    let mut agent = match Agent::load(handle, tls, credentials) {
        Ok(agent) => agent,
        Err(fatal) => return fatal,
    };
    let mut warned = None;
    loop {
        if let Err(Fatal { message: error, .. }) = agent.round().await
            && is_due(&mut warned, WARNING_INTERVAL)
        {
            tracing::warn!(error, "certificate maintenance failed; retrying");
        }
        tokio::time::sleep(ROUND).await;
    }
}

/// Returns `true` at most once per `interval`.
fn is_due(last: &mut Option<Instant>, interval: Duration) -> bool {
    let is_due = last.is_none_or(|at| at.elapsed() >= interval);
    if is_due {
        *last = Some(Instant::now());
    }
    is_due
}

struct Agent<'a> {
    handle: &'a Handle,
    tls: &'a TlsFiles,
    credentials: &'a Credentials,
    /// The newest roster seen. The local database may be behind it.
    roster: Roster,
    /// The table version that was last read.
    table_version: u64,
    key: String,
    certificate: String,
    /// When `certificate` expires, in seconds since 1970.
    expiry: u32,
    /// The roster or the certificate has yet to be installed.
    is_dirty: bool,
    fetched: Option<Instant>,
}

impl<'a> Agent<'a> {
    fn load(
        handle: &'a Handle,
        tls: &'a TlsFiles,
        credentials: &'a Credentials,
    ) -> Result<Self, Fatal> {
        let corrupt = || {
            Fatal::failure(format!(
                "{} is corrupt; copy it from another member",
                tls.roster().display()
            ))
        };
        credentials.certificates.set_ca_keys(files::read_keys(&files::ca_key_path(tls))?);
        let certificate = files::read(&tls.cert)?;
        Ok(Self {
            handle,
            tls,
            credentials,
            roster: files::read_roster(tls)?.ok_or_else(corrupt)?,
            table_version: 0,
            key: files::read(&tls.key)?,
            expiry: leaf(&certificate).end(),
            certificate,
            is_dirty: true,
            fetched: None,
        })
    }

    async fn round(&mut self) -> Result<(), Fatal> {
        self.read_table().await;
        self.renew()?;
        let installed = self.install();
        let status = self.handle.status();
        let is_voter = status.members.iter().any(|it| it.is_self && it.voter);
        // Without a leader, this node may be rejecting one that joined while it was down.
        let needs_peers = self.needs_certificate()
            || (is_voter && self.lacks_ca_key())
            || status.leader.is_none();
        let fetches = needs_peers && is_due(&mut self.fetched, FETCH_INTERVAL);
        if fetches {
            self.fetch().await?;
            self.install()?;
        }
        if status.leader == Some(status.id) {
            self.forget_removed().await?;
            // An earlier leader may have failed before it could pass on the key of its new CA.
            let needs_ca = match self.roster.rotation {
                Some(Rotation::Requested) => fetches || !self.lacks_ca_key(),
                Some(Rotation::Distributing(_)) => fetches && self.lacks_ca_key(),
                Some(Rotation::Retiring(_)) | None => false,
            };
            if needs_ca {
                return self.create_ca().await;
            }
        }
        installed?;
        self.confirm_step(is_voter).await?;
        if fetches && self.needs_certificate() {
            return Err(Fatal::failure(
                "no voter renewed this node's certificate; if it has expired, run `mmapd join` \
                 here with a new join token",
            ));
        }
        Ok(())
    }

    /// An unreadable table is skipped. The node reports and repairs a corrupt database elsewhere.
    async fn read_table(&mut self) {
        if let Ok(view) = self.handle.view(Consistency::Stale, TIMEOUT).await
            && let Ok(version) = view.catalog_version(Table::Enrollment)
            && version != self.table_version
            && let Ok(records) = Records::read(self.handle, &view)
        {
            self.table_version = version;
            self.adopt(records.roster);
        }
    }

    fn adopt(&mut self, roster: Roster) {
        if roster.version > self.roster.version {
            (self.roster, self.is_dirty) = (roster, true);
        }
    }

    /// A certificate is renewed after a third of its lifetime. One that is valid for too long was
    /// signed while the clock was ahead, so it may not be valid yet.
    fn needs_certificate(&self) -> bool {
        let left = Duration::from_secs(u64::from(self.expiry).saturating_sub(wall_ms() / 1000));
        let lifetime = self.roster.lifetime;
        let is_fresh = (lifetime / 3 * 2..lifetime + CLOCK_SKEW).contains(&left);
        self.roster.members.contains_key(&self.handle.id())
            && !(is_fresh && self.roster.ca.has_issued(&self.certificate))
    }

    fn lacks_ca_key(&self) -> bool {
        self.credentials.certificates.key_of(self.roster.newest_ca()).is_none()
    }

    /// A voter signs its own certificate, so renewal needs no quorum.
    fn renew(&mut self) -> Result<(), Fatal> {
        if self.needs_certificate()
            && let Some(signer) = self.credentials.certificates.key_of(&self.roster.ca)
        {
            let id = self.handle.id();
            self.set_certificate(self.roster.issue(&signer, id, &self.roster.members[&id])?);
        }
        Ok(())
    }

    fn set_certificate(&mut self, certificate: String) {
        (self.expiry, self.certificate, self.is_dirty) =
            (leaf(&certificate).end(), certificate, true);
        tracing::info!(ca = self.roster.ca.key.fingerprint(), "certificate renewed");
    }

    /// Activates the roster and the certificate before saving them, so that a full disk delays
    /// neither a renewal nor a member's removal.
    fn install(&mut self) -> Result<(), Fatal> {
        if !self.is_dirty {
            return Ok(());
        }
        self.credentials.access.modify(|access| access.set_members(&self.roster));
        let identity = TlsIdentity::read(&Files {
            cert: self.certificate.clone().into(),
            key: self.key.clone().into(),
            ca: Some(self.roster.trusted().into()),
            also_plain: false,
            require_client_cert: false,
            require_tls13: self.tls.require_tls13,
            managed: true,
        });
        let identity = identity.map_err(|error| Fatal::failure(error.to_string()))?;
        self.credentials.certificates.replace_with(&Tls::new(identity));
        metrics::install().certificate_end.set(self.expiry);
        files::write_identity(self.tls, &self.roster, &self.certificate)?;
        self.keep_ca_keys(Vec::new())?;
        self.is_dirty = false;
        Ok(())
    }

    /// Keeps the keys of the current and the next CA, and deletes all others.
    fn keep_ca_keys(&self, mut keys: Vec<PrivateKey>) -> Result<(), Fatal> {
        keys.extend(self.credentials.certificates.ca_keys());
        let mut wanted = vec![&self.roster.ca.key, &self.roster.newest_ca().key];
        wanted.dedup();
        let find = |public| keys.iter().find(|key| &key.public() == public).cloned();
        let kept: Vec<_> = wanted.into_iter().filter_map(find).collect();
        files::write(
            &files::ca_key_path(self.tls),
            &kept.iter().map(PrivateKey::pem).collect::<String>(),
        )?;
        self.credentials.certificates.set_ca_keys(kept);
        Ok(())
    }

    /// Asks all other members. Unreachable ones are already reported by the Raft transport.
    async fn fetch(&mut self) -> Result<(), Fatal> {
        let others = self.roster.members.keys().filter(|id| **id != self.handle.id());
        let requests = others.map(|id| {
            self.handle.relay(NodeId(*id), "POST", "/v1/raft/credentials", Bytes::new(), TIMEOUT)
        });
        let mut keys = Vec::new();
        for response in futures_util::future::join_all(requests).await.into_iter().flatten() {
            let Ok(PeerCredentials { roster, certificate, ca_keys }) =
                serde_json::from_slice(&response.body)
            else {
                continue;
            };
            self.adopt(roster);
            keys.extend(PrivateKey::parse_all(&ca_keys));
            if let Some(certificate) = certificate
                && self.needs_certificate()
                && self.roster.ca.has_issued(&certificate)
            {
                self.set_certificate(certificate);
            }
        }
        self.keep_ca_keys(keys)
    }

    async fn update(&self, change: impl Fn(&mut Roster)) -> Result<(), Fatal> {
        let updated = Records::update(self.handle, TIMEOUT, |records| {
            change(&mut records.roster);
            Ok(())
        });
        updated.await.map_err(failure)
    }

    async fn forget_removed(&self) -> Result<(), Fatal> {
        // Within an update, the applied membership is at least as new as the roster.
        let is_member = |id: &u64| {
            let membership = self.handle.stale_view().membership();
            *id == self.handle.id()
                || membership.is_none_or(|it| it.members().contains(&NodeId(*id)))
        };
        if self.roster.members.keys().all(is_member) {
            return Ok(());
        }
        self.update(|roster| roster.members.retain(|id, _| is_member(id))).await
    }

    /// If the new key is lost before it is saved, a later round creates another CA.
    async fn create_ca(&mut self) -> Result<(), Fatal> {
        let signer = self.credentials.certificates.key_of(&self.roster.ca);
        let (next, key) = Authority::generate(signer.as_ref().map(|key| (&self.roster.ca, key)))?;
        self.update(|roster| {
            if roster.version == self.roster.version {
                roster.rotation = Some(Rotation::Distributing(next.clone()));
                roster.confirmed.clear();
            }
        })
        .await?;
        self.read_table().await;
        self.keep_ca_keys(vec![key])
    }

    async fn confirm_step(&self, is_voter: bool) -> Result<(), Fatal> {
        let is_done = match self.roster.rotation {
            Some(Rotation::Distributing(_)) => !is_voter || !self.lacks_ca_key(),
            Some(Rotation::Retiring(_)) => self.roster.ca.has_issued(&self.certificate),
            Some(Rotation::Requested) | None => false,
        };
        if !is_done || !self.roster.waits_for().contains(&self.handle.id()) {
            return Ok(());
        }
        self.update(|roster| {
            if roster.rotation == self.roster.rotation {
                roster.confirmed.insert(self.handle.id());
            }
        })
        .await
    }
}

//! Keeps a running node's credentials in line with the replicated roster: renews its certificate,
//! tracks the members' keys, and carries out CA rotations.
//!
//! Every round compares the current state with the desired one, so a crash, an error or a leader
//! change only delays the work.
//!
//! The local database may be empty, behind or rebuilding. So a roster from there or from a peer is
//! adopted only if it is newer, and the replicated one is changed only after a linearizable read.

use std::time::{Duration, Instant};

use bytes::Bytes;

use super::{failure, files};
use crate::auth::Certificate;
use crate::cli::exit::Fatal;
use crate::config::TlsFiles;
use crate::node::{Consistency, Handle, NodeId, wall_ms};
use crate::service::enrollment::{PeerCredentials, Records};
use crate::tls::{Files, Tls, TlsIdentity, leaf};
use crate::{Credentials, metrics};
use credentials::pki::{
    Authority, CLOCK_SKEW, LocalCredentials, PrivateKey, PublicKey, Roster, RotationStep,
};
use state::{Table, View, rules};

const ROUND: Duration = Duration::from_millis(200);
/// The minimum interval between attempts to fetch credentials from peers.
const FETCH_INTERVAL: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(2);
const WARNING_INTERVAL: Duration = Duration::from_mins(1);
/// How often the files are checked for corruption.
const INSPECTION_INTERVAL: Duration = Duration::from_mins(1);
/// How long a replaced key stays valid at least, so that requests and Raft streams that use it end.
const KEY_OVERLAP: Duration = Duration::from_millis(2500);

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
    /// A linearizable read has confirmed the roster since the start.
    is_confirmed: bool,
    key: PrivateKey,
    /// The saved key that replaces `key` in a rotation.
    next_key: Option<PrivateKey>,
    /// When `key` replaced the previous key.
    switched: Option<Instant>,
    certificate: String,
    /// The key and the expiry of `certificate`.
    leaf: Certificate,
    /// The roster or the certificate has yet to be installed.
    is_dirty: bool,
    fetched: Option<Instant>,
    inspected: Option<Instant>,
}

impl<'a> Agent<'a> {
    fn load(
        handle: &'a Handle,
        tls: &'a TlsFiles,
        credentials: &'a Credentials,
    ) -> Result<Self, Fatal> {
        let corrupt = |path: &std::path::Path| {
            Fatal::failure(format!("{} is corrupt; run `mmapd check`", path.display()))
        };
        files::remove_drafts(tls);
        credentials.certificates.set_ca_keys(files::read_keys(&tls.ca_key())?);
        let certificate = files::read(&tls.cert)?;
        let key = files::read_keys(&tls.key)?.pop().ok_or_else(|| corrupt(&tls.key))?;
        let next_key = files::read_keys(&tls.next_key())?.pop();
        Ok(Self {
            handle,
            tls,
            credentials,
            roster: files::read_roster(tls)?.ok_or_else(|| corrupt(&tls.roster()))?,
            table_version: 0,
            is_confirmed: false,
            next_key: next_key.filter(|next| next.public() != key.public()),
            key,
            switched: None,
            leaf: leaf(&certificate),
            certificate,
            is_dirty: true,
            fetched: None,
            inspected: Some(Instant::now()),
        })
    }

    async fn round(&mut self) -> Result<(), Fatal> {
        self.read_table().await;
        self.inspect_files();
        self.renew()?;
        let installed = self.install();
        let status = self.handle.status();
        let is_voter = status.members.iter().any(|it| it.is_self && it.voter);
        let is_leader = status.leader == Some(status.id);
        // Without a leader, this node may be rejecting one that joined while it was down.
        let needs_peers = self.needs_certificate()
            || (is_voter && self.lacks_ca_key())
            || status.leader.is_none();
        let has_fetched = needs_peers && is_due(&mut self.fetched, FETCH_INTERVAL);
        if has_fetched {
            self.fetch().await?;
            self.install()?;
        }
        if is_leader {
            self.forget_removed().await?;
        }
        installed?;
        if status.leader.is_some() {
            if !self.is_confirmed {
                self.is_confirmed = self.read_current().await.is_ok();
            }
            self.rotate(self.local(is_leader, is_voter, has_fetched)).await?;
        }
        if !has_fetched {
            return Ok(());
        }
        if self.needs_certificate() {
            return Err(Fatal::failure(
                "no voter renewed this node's certificate; if it has expired, run `mmapd join` \
                 here with a new join token",
            ));
        }
        if self.roster.members.contains_key(&self.handle.id()) && self.key_to_certify().is_none() {
            return Err(Fatal::failure(format!(
                "the roster does not list the key in {}; if that is a copy from before a CA \
                 rotation, replace this member",
                self.tls.key.display()
            )));
        }
        Ok(())
    }

    /// Schedules a rewrite from memory if a file has become corrupt.
    fn inspect_files(&mut self) {
        if self.is_dirty || !is_due(&mut self.inspected, INSPECTION_INTERVAL) {
            return;
        }
        let Ok(stored) = files::read_all(self.tls) else { return };
        for corrupt in stored.inspect(self.handle.id(), None) {
            let file = files::path_of(self.tls, corrupt.file);
            tracing::error!(file = %file.display(), "rewriting a corrupt credential file");
            self.is_dirty = true;
        }
    }

    /// Adopts the cluster's current roster whatever its version, and returns the view that has it.
    async fn read_current(&mut self) -> Result<View, Fatal> {
        let view = self.handle.view(Consistency::Linearizable, TIMEOUT).await;
        let view = view.map_err(|error| failure(error.into()))?;
        // A cluster that was restored from a backup has no roster of its own.
        if let Ok(Records { roster, .. }) = Records::read(self.handle, &view) {
            self.set_roster(roster);
        }
        Ok(view)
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

    /// At an equal version the replicated roster wins, because a file of 0.3.0 has no checksum.
    fn adopt(&mut self, roster: Roster) {
        if roster.version >= self.roster.version {
            self.set_roster(roster);
        }
    }

    fn set_roster(&mut self, roster: Roster) {
        self.is_dirty |= roster != self.roster;
        self.roster = roster;
    }

    /// The key that this node's certificate should be for. `None` if the roster lists none that
    /// this node holds.
    fn key_to_certify(&self) -> Option<PublicKey> {
        let member = self.roster.members.get(&self.handle.id())?;
        let next = self.next_key.as_ref().map(PrivateKey::public);
        let next = next.filter(|key| key == self.roster.key_to_certify(member));
        next.or_else(|| member.keys().find(|key| **key == self.key.public()).cloned())
    }

    /// A certificate is renewed after a third of its lifetime. One that is valid for too long was
    /// signed while the clock was ahead, so it may not be valid yet.
    fn needs_certificate(&self) -> bool {
        let left = Duration::from_secs(u64::from(self.leaf.end()).saturating_sub(wall_ms() / 1000));
        let lifetime = self.roster.lifetime;
        let is_fresh = (lifetime / 3 * 2..lifetime + CLOCK_SKEW).contains(&left);
        let is_current = is_fresh && self.roster.ca.has_issued(&self.certificate);
        self.key_to_certify().is_some_and(|key| !is_current || self.leaf.key() != Some(&key))
    }

    fn lacks_ca_key(&self) -> bool {
        self.credentials.certificates.key_of(self.roster.newest_ca()).is_none()
    }

    /// A voter signs its own certificate, so renewal needs no quorum.
    fn renew(&mut self) -> Result<(), Fatal> {
        if self.needs_certificate()
            && let Some(signer) = self.credentials.certificates.key_of(&self.roster.ca)
            && let Some(key) = self.key_to_certify()
        {
            let id = self.handle.id();
            let url = &self.roster.members[&id].url;
            self.set_certificate(self.roster.issue(&signer, id, url, &key)?);
        }
        Ok(())
    }

    /// Switches to the next key if the certificate is for that one.
    fn set_certificate(&mut self, certificate: String) {
        self.leaf = leaf(&certificate);
        self.certificate = certificate;
        self.is_dirty = true;
        if let Some(next) = self.next_key.take_if(|it| self.leaf.key() == Some(&it.public())) {
            self.key = next;
            self.switched = Some(Instant::now());
            tracing::info!(fingerprint = self.key.public().fingerprint(), "node key replaced");
        }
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
            key: self.key.pem().into(),
            ca: Some(self.roster.trusted().into()),
            also_plain: false,
            require_client_cert: false,
            require_tls13: self.tls.require_tls13,
            managed: true,
        });
        let identity = identity.map_err(|error| Fatal::failure(error.to_string()))?;
        self.credentials.certificates.replace_with(&Tls::new(identity));
        metrics::install().certificate_end.set(self.leaf.end());
        files::write_identity(self.tls, &self.roster, &self.certificate)?;
        // After a crash here, the next start finds the certificate's key in the next key's file.
        files::write(&self.tls.key, &self.key.pem())?;
        match &self.next_key {
            Some(next) => files::write(&self.tls.next_key(), &next.pem())?,
            None => files::remove(&self.tls.next_key())?,
        }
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
        files::write(&self.tls.ca_key(), &kept.iter().map(PrivateKey::pem).collect::<String>())?;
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
                && leaf(&certificate).key() == self.key_to_certify().as_ref()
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

    /// The roster's members that are not members of the cluster in `view`.
    fn removed_in(&self, view: &View) -> Vec<u64> {
        let Some(members) = view.membership().map(|it| it.members()) else { return Vec::new() };
        let is_removed = |id: &u64| *id != self.handle.id() && !members.contains(&NodeId(*id));
        self.roster.members.keys().copied().filter(is_removed).collect()
    }

    async fn forget_removed(&mut self) -> Result<(), Fatal> {
        // The local state only tells whether to look. It may predate a member of the roster.
        if self.removed_in(&self.handle.stale_view()).is_empty() {
            return Ok(());
        }
        let view = self.read_current().await?;
        let removed = self.removed_in(&view);
        self.update(|roster| roster.members.retain(|id, _| !removed.contains(id))).await
    }

    fn local(&self, is_leader: bool, is_voter: bool, has_fetched: bool) -> LocalCredentials {
        LocalCredentials {
            id: self.handle.id(),
            key: self.key.public(),
            next_key: self.next_key.as_ref().map(PrivateKey::public),
            is_leader,
            is_voter,
            has_ca_key: !self.lacks_ca_key(),
            has_fetched,
            is_certified: self.roster.ca.has_issued(&self.certificate),
            has_old_connections: self.switched.is_some_and(|at| at.elapsed() < KEY_OVERLAP),
        }
    }

    /// Takes this node's next step in a rotation. `presumed` comes from the local state, so it only
    /// tells whether to look.
    async fn rotate(&mut self, presumed: LocalCredentials) -> Result<(), Fatal> {
        if RotationStep::next(&self.roster, &presumed) == RotationStep::Wait {
            return Ok(());
        }
        let rotation = self.roster.rotation.clone();
        let view = self.read_current().await?;
        self.install()?;
        if self.roster.rotation != rotation {
            return Ok(());
        }
        let is_voter = view.membership().is_none_or(|it| it.is_voter(NodeId(presumed.id)));
        match RotationStep::next(&self.roster, &LocalCredentials { is_voter, ..presumed }) {
            RotationStep::Wait => Ok(()),
            RotationStep::CreateCa => {
                self.create_ca(view.rules() >= rules::MEMBER_KEY_ROTATION).await
            }
            RotationStep::PublishKey => self.publish_key().await,
            RotationStep::Confirm => self.confirm().await,
        }
    }

    /// If the new key is lost before it is saved, a later round creates another CA.
    async fn create_ca(&mut self, replaces_keys: bool) -> Result<(), Fatal> {
        if !replaces_keys {
            tracing::warn!(
                "this CA rotation keeps the nodes' keys; rotate again after the upgrade"
            );
        }
        let signer = self.credentials.certificates.key_of(&self.roster.ca);
        let (next, key) = Authority::generate(signer.as_ref().map(|key| (&self.roster.ca, key)))?;
        self.update(|roster| {
            if roster.version == self.roster.version {
                roster.distribute(next.clone(), replaces_keys);
            }
        })
        .await?;
        self.read_table().await;
        self.keep_ca_keys(vec![key])
    }

    /// Saves the key first, so that the roster lists no key that a crash could lose.
    async fn publish_key(&mut self) -> Result<(), Fatal> {
        let next = self.next_key.clone().map_or_else(PrivateKey::generate, Ok)?;
        files::write(&self.tls.next_key(), &next.pem())?;
        let public = next.public();
        self.next_key = Some(next);
        self.update(|roster| {
            if roster.rotation == self.roster.rotation {
                roster.publish_key(self.handle.id(), public.clone());
            }
        })
        .await
    }

    /// A confirmation covers only the phase and the keys that this node has saved.
    async fn confirm(&self) -> Result<(), Fatal> {
        self.update(|roster| {
            if roster.rotation == self.roster.rotation && roster.members == self.roster.members {
                roster.confirmed.insert(self.handle.id());
            }
        })
        .await
    }
}

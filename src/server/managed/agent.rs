//! Keeps a running node's credentials in line with the replicated roster, by executing the steps
//! that [`AgentState`] decides.

use std::convert::Infallible;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::join_all;

use super::successor::until_succeeded;
use super::{failure, files, newer_members};
use crate::exit::Fatal;
use credentials::Credentials;
use credentials::agent::{
    AgentProblem, AgentState, AgentStep, AgentTime, ConfiguredHosts, CurrentState,
    MemberCertificate, MemberCredentials, NewerMembers, NodeRole, PeerResponse, RosterChange,
    SAVE_ORDER, key_of,
};
use credentials::pki::{Authority, PrivateKey};
use credentials::stored::{Credential, StoredRoster};
use credentials::tls::{Files, Tls, TlsIdentity};
use replica::node::{Consistency, Handle, NodeId, wall_ms};
use service::cluster_settings::stored_extra_hosts;
use service::enrollment::{PeerCredentials, cluster_members, read_records, update_records};
use settings::{Config, TlsFiles};
use state::Table;
use store::disk::{Disk, LinuxDisk, parent};
use telemetry::metrics;

const ROUND: Duration = Duration::from_millis(200);
const TIMEOUT: Duration = Duration::from_secs(2);
const WARNING_INTERVAL: Duration = Duration::from_mins(1);
/// How often the files are checked for corruption.
const INSPECTION_INTERVAL: Duration = Duration::from_mins(1);

/// Returns only if the node's files cannot be read at startup, or its cluster has a successor. Does
/// nothing without `tls.managed`.
pub(crate) async fn maintain(handle: &Handle, config: &Config, credentials: &Credentials) -> Fatal {
    if !config.tls.managed {
        return std::future::pending().await;
    }
    let agent = match Agent::load(handle, config, credentials) {
        Ok(agent) => agent,
        Err(fatal) => return fatal,
    };
    tokio::select! {
        never = run(agent) => match never {},
        fatal = until_succeeded(handle, config) => fatal,
    }
}

async fn run(mut agent: Agent<'_>) -> Infallible {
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
    /// The directory of those files, as it was at startup.
    directory: LinuxDisk,
    /// The credentials that connections use.
    live: &'a Credentials,
    state: AgentState<PrivateKey>,
    /// The table version that was last read.
    table_version: u64,
    started: Instant,
    inspected: Option<Instant>,
    /// The newer members that were last saved.
    newer_members: NewerMembers,
}

impl<'a> Agent<'a> {
    fn load(handle: &'a Handle, config: &'a Config, live: &'a Credentials) -> Result<Self, Fatal> {
        let tls = &config.tls;
        let corrupt = |path: &std::path::Path| {
            Fatal::failure(format!("{} is corrupt; run `mmapd check`", path.display()))
        };
        let directory = LinuxDisk::anchored(None, &[&parent(&tls.key)])?;
        files::remove_drafts(tls);
        let ca_keys = files::read_keys(&tls.ca_key())?;
        live.certificates.set_ca_keys(ca_keys.clone());
        let certificate = MemberCertificate::parse(files::read(&tls.cert)?);
        let key = files::read_keys(&tls.key)?.pop().ok_or_else(|| corrupt(&tls.key))?;
        let next_key = files::read_keys(&tls.next_key())?.pop();
        let roster = files::read_roster(tls)?.ok_or_else(|| corrupt(&tls.roster()))?;
        let hosts =
            ConfiguredHosts { url: config.node.advertise.clone(), extra: tls.extra_host_names() };
        let own =
            MemberCredentials::new(handle.id(), hosts, roster, certificate, key, next_key, ca_keys);
        let newer_members = newer_members::read(tls)?;
        live.unlisted_peers.newer_members().clone_from(&newer_members);
        Ok(Self {
            handle,
            tls,
            directory,
            live,
            state: AgentState::new(own),
            table_version: 0,
            started: Instant::now(),
            inspected: Some(Instant::now()),
            newer_members,
        })
    }

    fn now(&self) -> AgentTime {
        let monotonic_ms = u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX);
        AgentTime { wall_ms: wall_ms(), monotonic_ms }
    }

    fn role(&self) -> NodeRole {
        let status = self.handle.status();
        let view = self.handle.stale_view();
        NodeRole {
            is_voter: status.members.iter().any(|it| it.is_self && it.voter),
            is_leader: status.leader == Some(status.id),
            has_leader: status.leader.is_some(),
            members: cluster_members(&view),
            extra_hosts: stored_extra_hosts(&view).ok().flatten(),
        }
    }

    async fn round(&mut self) -> Result<(), Fatal> {
        self.inspect_files();
        self.state.note_rejections(self.handle.take_rejections().into_iter().map(|id| id.0));
        if let Some(offer) = self.live.unlisted_peers.offer().take() {
            self.state.note_offer(offer);
        }
        self.state.begin_round(self.role());
        let mut result = Ok(());
        while let Some(step) = self.state.next_step(self.now()) {
            if let Err(error) = self.execute(step).await
                && self.state.step_failed()
            {
                result = Err(error);
            }
        }
        result.and(self.save_newer_members())?;
        match self.state.problem(self.now()) {
            None => Ok(()),
            Some(AgentProblem::NotRenewed) => Err(Fatal::failure(
                "no voter renewed this node's certificate; if it has expired, run `mmapd join` \
                 here with a new join token",
            )),
            Some(AgentProblem::OtherHosts) => Err(Fatal::failure(format!(
                "no voter has issued a certificate for {:?} yet; if this lasts, check this node's \
                 URL in `mmapctl cluster`, and tls.extra_hosts in `mmapctl settings list`",
                self.state.credentials.hosts()
            ))),
            Some(AgentProblem::KeyNotListed) => Err(Fatal::failure(format!(
                "the roster does not list the key in {}; if that is a copy from before a CA \
                 rotation, replace this member",
                self.tls.key.display()
            ))),
        }
    }

    async fn execute(&mut self, step: AgentStep<PrivateKey>) -> Result<(), Fatal> {
        match step {
            AgentStep::ReadLocal => self.read_local().await,
            AgentStep::ReadCurrent => self.read_current().await?,
            AgentStep::Renew(request) => {
                let pem = request.sign(&self.state.credentials.roster)?;
                let certificate = MemberCertificate::parse(pem);
                self.log_renewal(|state, now| state.credentials.set_certificate(certificate, now));
            }
            AgentStep::Install => self.install()?,
            AgentStep::Offer(members) => self.offer(&members).await,
            AgentStep::Fetch => self.fetch().await,
            AgentStep::Adopt { from, roster } => {
                let (old, new) = (self.state.credentials.roster.version, roster.version);
                tracing::info!(from, old, new, "adopted the roster of a member that joined later");
                self.state.adopt_offered(*roster);
            }
            AgentStep::SaveCaKeys(keys) => self.save_ca_keys(keys)?,
            AgentStep::CreateCa => self.create_ca()?,
            AgentStep::SaveNextKey => self.save_next_key()?,
            AgentStep::Update(change) => self.update(&change).await?,
        }
        Ok(())
    }

    /// Schedules a rewrite from memory if a file has become corrupt.
    fn inspect_files(&mut self) {
        if self.state.credentials.is_dirty || !is_due(&mut self.inspected, INSPECTION_INTERVAL) {
            return;
        }
        let Ok(stored) = files::read_all(self.tls) else { return };
        for corrupt in stored.inspect(self.handle.id(), None) {
            let file = files::path_of(self.tls, corrupt.file);
            tracing::error!(file = %file.display(), "rewriting a corrupt credential file");
            self.state.credentials.is_dirty = true;
        }
    }

    /// An unreadable table is skipped. The node reports and repairs a corrupt database elsewhere.
    async fn read_local(&mut self) {
        if let Ok(view) = self.handle.view(Consistency::Stale, TIMEOUT).await
            && let Ok(version) = view.catalog_version(Table::Enrollment)
            && version != self.table_version
            && let Ok(records) = read_records(self.handle, &view)
        {
            self.table_version = version;
            self.state.credentials.adopt(records.roster);
        }
    }

    async fn read_current(&mut self) -> Result<(), Fatal> {
        let view = self.handle.view(Consistency::Linearizable, TIMEOUT).await;
        let view = view.map_err(|error| failure(error.into()))?;
        let roster = read_records(self.handle, &view).ok().map(|records| records.roster);
        let current = CurrentState {
            members: cluster_members(&view),
            extra_hosts: stored_extra_hosts(&view).map_err(failure)?,
        };
        self.state.read_current(roster, current);
        Ok(())
    }

    /// Runs `change`, and logs it if it replaces the certificate or the key.
    fn log_renewal(&mut self, change: impl FnOnce(&mut AgentState<PrivateKey>, AgentTime)) {
        let old_key = self.state.credentials.key.public();
        let old_certificate = self.state.credentials.certificate.clone();
        let now = self.now();
        change(&mut self.state, now);
        let own = &self.state.credentials;
        if own.key.public() != old_key {
            tracing::info!(fingerprint = own.key.public().fingerprint(), "node key replaced");
        }
        if own.certificate != old_certificate {
            let ca = own.roster.ca.key.fingerprint();
            tracing::info!(ca, hosts = ?own.certificate.hosts, "certificate renewed");
        }
    }

    fn install(&mut self) -> Result<(), Fatal> {
        let own = &self.state.credentials;
        self.live.access.modify(|access| access.set_members(&own.roster));
        let identity = TlsIdentity::read(&Files {
            cert: own.certificate.pem.clone().into(),
            key: own.key.pem().into(),
            ca: Some(own.roster.trusted().into()),
            also_plain: false,
            require_client_cert: false,
            require_tls13: self.tls.require_tls13,
            cipher_suites: self.tls.suite_names(),
            managed: true,
        });
        let identity = identity.map_err(|error| Fatal::failure(error.to_string()))?;
        self.live.certificates.replace_with(&Tls::new(identity));
        metrics::install().certificate_end.set(own.certificate.expires_s);
        for file in SAVE_ORDER {
            self.save(file)?;
        }
        self.state.credentials.is_dirty = false;
        Ok(())
    }

    /// Protects the keys on a volume that was mounted over the node's directory. An operator may
    /// still replace `tls/` alone, and files that were deleted from it are written again.
    fn check_directory(&self) -> Result<(), Fatal> {
        match self.directory.displaced().filter(|_| self.handle.has_displaced_files()) {
            Some(path) => Err(Fatal::failure(format!(
                "{} is no longer this node's directory; run `mmapctl health`",
                path.display()
            ))),
            None => Ok(()),
        }
    }

    fn save(&mut self, file: Credential) -> Result<(), Fatal> {
        self.check_directory()?;
        let own = &self.state.credentials;
        let path = files::path_of(self.tls, file);
        match file {
            Credential::Ca => files::write(&path, &own.roster.trusted()),
            Credential::Certificate => files::write(&path, &own.certificate.pem),
            Credential::Roster => files::write(&path, &StoredRoster::encode(&own.roster)),
            Credential::Key => files::write(&path, &own.key.pem()),
            Credential::NextKey => match &own.next_key {
                Some(next) => files::write(&path, &next.pem()),
                None => files::remove(&path),
            },
            Credential::CaKeys => self.save_ca_keys(own.ca_keys_to_keep(&[])),
        }
    }

    fn save_ca_keys(&mut self, keys: Vec<PrivateKey>) -> Result<(), Fatal> {
        self.check_directory()?;
        files::write(&self.tls.ca_key(), &keys.iter().map(PrivateKey::pem).collect::<String>())?;
        self.live.certificates.set_ca_keys(keys.clone());
        self.state.credentials.ca_keys = keys;
        Ok(())
    }

    fn save_next_key(&mut self) -> Result<(), Fatal> {
        self.check_directory()?;
        let own = &mut self.state.credentials;
        let next = own.next_key.clone().map_or_else(PrivateKey::generate, Ok)?;
        files::write(&self.tls.next_key(), &next.pem())?;
        own.next_key = Some(next);
        Ok(())
    }

    /// A member stays in the file until the saved roster lists it.
    fn save_newer_members(&mut self) -> Result<(), Fatal> {
        let own = &self.state.credentials;
        let mut newer = self.live.unlisted_peers.newer_members().clone();
        newer.prune(&own.roster);
        if own.is_dirty || newer == self.newer_members {
            return Ok(());
        }
        self.check_directory()?;
        newer_members::write(self.tls, &newer, &own.roster)?;
        let is_logged = |id| self.newer_members.newer_than(&own.roster).any(|it| it.0 == id);
        for (peer, member) in newer.newer_than(&own.roster).filter(|(id, _)| !is_logged(*id)) {
            tracing::warn!(
                peer,
                url = member.url,
                roster = own.roster.version,
                peer_roster = member.roster_version,
                "rejecting a node that claims to have joined after this node's roster; if you added \
                 it and this lasts, stop this node, replace its tls/roster.json with that member's, \
                 and start it"
            );
        }
        self.newer_members = newer;
        Ok(())
    }

    /// The Raft transport reports the members that keep rejecting this node.
    async fn offer(&self, members: &[u64]) {
        let roster = Bytes::from(self.state.credentials.roster.encode());
        let requests = members.iter().map(|id| {
            self.handle.relay(NodeId(*id), "POST", "/v1/cluster/roster", roster.clone(), TIMEOUT)
        });
        join_all(requests).await;
    }

    /// Asks all other members. Unreachable ones are already reported by the Raft transport.
    async fn fetch(&mut self) {
        let members = self.state.credentials.roster.members.keys();
        let requests = members.filter(|id| **id != self.handle.id()).map(|id| {
            self.handle.relay(NodeId(*id), "POST", "/v1/raft/credentials", Bytes::new(), TIMEOUT)
        });
        for response in join_all(requests).await.into_iter().flatten() {
            let Ok(PeerCredentials { roster, certificate, ca_keys }) =
                serde_json::from_slice(&response.body)
            else {
                continue;
            };
            let response = PeerResponse {
                roster,
                certificate: certificate.map(MemberCertificate::parse),
                ca_keys: PrivateKey::parse_all(&ca_keys),
            };
            self.log_renewal(|state, now| state.fetched(response, now));
        }
    }

    fn create_ca(&mut self) -> Result<(), Fatal> {
        let own = &self.state.credentials;
        let signer = key_of(&own.ca_keys, &own.roster.ca);
        let (next, key) = Authority::generate(signer.as_ref().map(|key| (&own.roster.ca, key)))?;
        self.state.created_ca(next, key);
        Ok(())
    }

    async fn update(&self, change: &RosterChange) -> Result<(), Fatal> {
        let updated = update_records(self.handle, TIMEOUT, |records| {
            let own = &self.state.credentials;
            Ok(change.apply(&own.roster, &own.key, &mut records.roster)?)
        });
        updated.await.map_err(failure)
    }
}

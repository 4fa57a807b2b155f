//! Keys and certificates without cryptography, which would be slow and random; the files that hold
//! them; and the check that members trust each other.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use credentials::agent::{ConfiguredHosts, MemberCertificate, MemberCredentials, SigningRequest};
use credentials::pki::{
    Authority, Hosts, Member, PkiError, PublicKey, Roster, RosterOffer, SigningKey,
};
use credentials::stored::Credential;

use super::{CLUSTER, id_of, node_of};
use crate::cluster::tasks::Task;
use crate::cluster::{Sim, fold, true_wall_ms};

/// Short enough that every run renews certificates.
const LIFETIME: Duration = Duration::from_secs(24);

#[derive(Clone, Debug)]
pub(super) struct SimKey {
    number: u64,
    public: PublicKey,
}

impl SimKey {
    fn new(number: u64) -> Self {
        // Base64 of 65 bytes that begin with 4, like an uncompressed point.
        let public = PublicKey::try_from(format!("BA{number:084}A=")).expect("a point");
        Self { number, public }
    }

    pub(super) fn generate(task: &Task) -> Self {
        Self::new(task.below(u64::MAX))
    }

    /// The CA that has this key. No predecessor cross-signs it, so peers must trust it directly.
    pub(super) fn authority(&self) -> Authority {
        Authority::new(self.public(), self.root(), vec![self.root()])
    }

    fn root(&self) -> String {
        format!("-----BEGIN CA {}.", self.number)
    }

    pub(super) fn url(&self) -> String {
        format!("https://machine-{}:1", self.number)
    }
}

impl SigningKey for SimKey {
    fn public(&self) -> PublicKey {
        self.public.clone()
    }

    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, PkiError> {
        Ok(signature(&self.public, message))
    }

    fn verify(key: &PublicKey, message: &[u8], signed: &[u8]) -> bool {
        signature(key, message) == signed
    }
}

/// Anybody could compute it, but no simulated node tries.
fn signature(key: &PublicKey, message: &[u8]) -> Vec<u8> {
    let bytes = key.pin().into_iter().chain(message.iter().copied());
    bytes.fold(0, |hash, byte| fold(hash, &[byte.into()])).to_le_bytes().into()
}

/// The URL that a managed node would have in place of this simulated address.
pub(super) fn url_at(address: &str) -> String {
    format!("https://{}:1", address.trim_start_matches("http://").replace('/', "-"))
}

pub(super) fn sign(request: SigningRequest<SimKey>, now_us: u64) -> MemberCertificate {
    let expires_s = true_wall_ms(now_us) / 1000 + LIFETIME.as_secs();
    MemberCertificate {
        pem: format!("-----BEGIN member {}.{}", request.id, request.signer.root()),
        key: Some(request.key),
        expires_s: u32::try_from(expires_s).expect("before 2106"),
        hosts: request.hosts,
    }
}

/// What a member presents to its peers, and whom it accepts.
#[derive(Clone)]
pub(super) struct Identity {
    pub(super) roster: Roster,
    pub(super) certificate: MemberCertificate,
    pub(super) key: SimKey,
}

impl Identity {
    pub(super) fn accepts(&self, peer: &Self) -> bool {
        self.trusts(peer) && self.lists(peer)
    }

    /// Whether the peer's certificate passes the TLS handshake.
    pub(super) fn trusts(&self, peer: &Self) -> bool {
        peer.certificate.key.as_ref() == Some(&peer.key.public)
            && self.roster.authorities().any(|ca| ca.has_issued(&peer.certificate.pem))
    }

    pub(super) fn lists(&self, peer: &Self) -> bool {
        self.roster.id_of(&peer.key.public).is_some()
    }
}

pub(super) struct Machine {
    /// The files, which survive a crash.
    pub(super) saved: Identity,
    next_key: Option<SimKey>,
    pub(super) ca_keys: Vec<SimKey>,
    /// The version of its first roster. Older rosters need not list this machine.
    first_version: u64,
    /// The node's lifetime in which the agent last started, and what that agent has activated.
    pub(super) active: Option<(u64, Identity)>,
    /// What the agent takes at the start of its next round.
    pub(super) rejected_by: BTreeSet<u64>,
    pub(super) offer: Option<RosterOffer>,
}

impl Machine {
    pub(super) fn new(saved: Identity, ca_keys: Vec<SimKey>) -> Self {
        let first_version = saved.roster.version;
        Self {
            saved,
            next_key: None,
            ca_keys,
            first_version,
            active: None,
            rejected_by: BTreeSet::new(),
            offer: None,
        }
    }

    /// The identity after a restart, which completes an interrupted switch to the next key.
    fn restarted(&self) -> Identity {
        let is_certified = |next: &SimKey| self.saved.certificate.key == Some(next.public());
        let key = self.next_key.clone().filter(is_certified);
        Identity { key: key.unwrap_or_else(|| self.saved.key.clone()), ..self.saved.clone() }
    }

    /// Starts an agent in this lifetime of member `id`, which advertises `url`.
    pub(super) fn load(
        &mut self,
        id: u64,
        url: String,
        lifetime: u64,
    ) -> MemberCredentials<SimKey> {
        self.saved = self.restarted();
        (self.rejected_by, self.offer) = (BTreeSet::new(), None);
        self.active = Some((lifetime, self.saved.clone()));
        let Identity { roster, certificate, key } = self.saved.clone();
        let next_key = self.next_key.clone();
        let configured = ConfiguredHosts { url, extra: Hosts::new() };
        MemberCredentials::new(
            id,
            configured,
            roster,
            certificate,
            key,
            next_key,
            self.ca_keys.clone(),
        )
    }

    pub(super) fn save(&mut self, file: Credential, own: &MemberCredentials<SimKey>) {
        match file {
            // A restart derives this file from the roster.
            Credential::Ca => {}
            Credential::Certificate => self.saved.certificate = own.certificate.clone(),
            Credential::Roster => self.saved.roster = own.roster.clone(),
            Credential::Key => self.saved.key = own.key.clone(),
            Credential::NextKey => self.next_key.clone_from(&own.next_key),
            Credential::CaKeys => self.ca_keys = own.ca_keys_to_keep(&[]),
        }
    }

    pub(super) fn is_current(&self, roster: &Roster, url: &str, now_us: u64) -> bool {
        let expires_ms = u64::from(self.saved.certificate.expires_s) * 1000;
        self.saved.roster == *roster
            && self.saved.certificate.hosts == roster.hosts(url, &Hosts::new())
            && true_wall_ms(now_us) < expires_ms
    }
}

/// The first roster and the machines of members 1 to `members`, which all hold the CA's key.
pub(super) fn bootstrap(members: u64) -> (Roster, BTreeMap<usize, Machine>) {
    let ca_key = SimKey::new(0);
    let entry = |id| {
        let key = SimKey::new(id);
        (id, Member { key: key.public(), url: key.url(), token: None, next_key: None })
    };
    let entries = (1..=members).map(entry).collect();
    let roster = Roster::new(CLUSTER.into(), LIFETIME, ca_key.authority(), entries);
    let machine = |id| {
        let key = SimKey::new(id);
        let hosts = roster.hosts(&key.url(), &Hosts::new());
        let certificate =
            sign(SigningRequest { signer: ca_key.clone(), id, key: key.public(), hosts }, 0);
        let identity = Identity { roster: roster.clone(), certificate, key };
        (node_of(id), Machine::new(identity, vec![ca_key.clone()]))
    };
    let machines = (1..=members).map(machine).collect();
    (roster, machines)
}

impl Sim {
    pub(super) fn machine(&mut self, node: usize) -> &mut Machine {
        self.managed.machines.get_mut(&node).expect("the node has credentials")
    }

    /// The identity that connections to `node` use. `None` unless its agent runs.
    pub(super) fn active_identity(&self, node: usize) -> Option<&Identity> {
        let (lifetime, identity) = self.managed.machines.get(&node)?.active.as_ref()?;
        self.lives(node, *lifetime).then_some(identity)
    }

    /// The same, or the saved identity until the agent has started. `None` without credentials.
    pub(super) fn identity(&self, node: usize) -> Option<&Identity> {
        self.active_identity(node).or(self.managed.machines.get(&node).map(|it| &it.saved))
    }

    /// Every member accepts every member that it has heard of: as they run now, and if any of them
    /// restarts from its files.
    pub(super) fn check_trust(&mut self) {
        let members = self.ruling().members();
        let mut identities = Vec::new();
        for (node, machine) in &self.managed.machines {
            let id = id_of(*node);
            if members.contains(&id) {
                let both =
                    self.active_identity(*node).cloned().into_iter().chain([machine.restarted()]);
                identities.extend(both.map(|identity| (id, machine.first_version, identity)));
            }
        }
        for (id, _, own) in &identities {
            for (peer_id, first_version, peer) in &identities {
                let version = own.roster.version;
                let has_heard =
                    version >= *first_version || own.roster.members.contains_key(&peer_id.0);
                if has_heard && !own.accepts(peer) {
                    let peer_version = peer.roster.version;
                    self.wrong = Some(format!(
                        "{id} with roster {version} does not trust {peer_id} with roster {peer_version}"
                    ));
                    return;
                }
            }
        }
    }
}

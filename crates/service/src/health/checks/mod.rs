//! Turns facts into findings. No check reads a clock or does any I/O.

mod alarms;
mod capacity;
mod configuration;
mod events;
mod findings;
mod links;
mod members;
mod progress;
mod protection;
mod recovery;
mod restore;
#[cfg(test)]
mod tests;
mod timing;
mod tokens;
mod witness;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::Duration;

use api::answers::{ClusterBody, Member, Role, StatusBody};
use api::findings::Alarm;
use api::health::{Health, MemberHealth, Observations, Severity, Verdict};
use api::moment;
use findings::Findings;
use raft::types::Membership;
use state::Quota;
use state::events::StoredEvent;

pub(super) use recovery::RecoveryFacts;
pub(super) use timing::round_trip_limit_ms;
pub(super) use tokens::{BroadBinding, FailedFetch, TOKEN_WARNING_MS, Token};

/// Everything that the checks know.
#[derive(Debug)]
pub(super) struct Facts {
    /// The cluster as the node that runs the checks knows it.
    pub(super) local: ClusterBody,
    pub(super) joint: Option<Membership>,
    /// The members that responded, and that node itself.
    pub(super) reports: BTreeMap<u64, Report>,
    /// The other members, with a predicate such as "is unreachable".
    pub(super) failures: BTreeMap<u64, String>,
    pub(super) listed: Vec<ListedNode>,
    /// What to do if there is no leader, unless that is `mmapd recover`.
    pub(super) outage_hint: Option<String>,
    /// Or why the node's database cannot be read.
    pub(super) stored: Result<StoredFacts, String>,
    pub(super) now_ms: u64,
}

#[derive(Debug)]
pub(super) struct Report {
    pub(super) status: StatusBody,
    /// Its view of the cluster. Only leaders are asked for it.
    pub(super) cluster: Option<ClusterBody>,
    pub(super) observed: Option<Observations>,
    /// `None` for the node that runs the checks.
    pub(super) round_trip_ms: Option<u64>,
    /// Bounds on how far its clock is ahead of that node's. Meaningless without `observed`.
    pub(super) clock_ahead_ms: RangeInclusive<i64>,
    /// Set if it differs from the URL for peers.
    pub(super) client_url: Option<String>,
}

/// With automatic membership, a node of `cluster.peers` that is not a member.
#[derive(Debug)]
pub(super) struct ListedNode {
    pub(super) id: u64,
    pub(super) url: String,
    pub(super) is_removed: bool,
    pub(super) responds: bool,
}

/// What the replicated state says.
#[derive(Debug, Default)]
pub(super) struct StoredFacts {
    /// The cluster settings that have a stored value.
    pub(super) setting_names: BTreeSet<String>,
    pub(super) used_bytes: u64,
    pub(super) quota_bytes: u64,
    pub(super) map_max: u64,
    pub(super) history_bytes: u64,
    pub(super) history_age: Duration,
    pub(super) quotas: Vec<Quota>,
    pub(super) open_incidents: Vec<StoredEvent>,
    pub(super) recovery: RecoveryFacts,
    /// The tokens that have an expiry.
    pub(super) tokens: Vec<Token>,
    /// All credentials of administrators expire within [`TOKEN_WARNING_MS`].
    pub(super) is_locked_out_soon: bool,
    pub(super) failed_fetches: Vec<FailedFetch>,
    pub(super) broad_bindings: Vec<BroadBinding>,
}

impl Report {
    fn raises(&self, alarm: Alarm) -> bool {
        self.status.alarms.iter().any(|name| name == alarm.as_str())
    }

    /// Whether the node reports that it rejects all client requests.
    fn is_unavailable(&self) -> bool {
        self.observed.as_ref().is_some_and(|it| it.unavailable.is_some())
    }
}

impl Facts {
    /// The member that says that it leads, unless another member is in a later term.
    fn leader(&self) -> Option<&Report> {
        let leaders = self.reports.values().filter(|it| it.status.role == Role::Leader);
        let leader = leaders.max_by_key(|it| it.status.term)?;
        let is_deposed =
            |it: &Report| it.status.leader.is_some() && it.status.term > leader.status.term;
        (!self.reports.values().any(is_deposed)).then_some(leader)
    }

    fn leader_id(&self) -> Option<u64> {
        self.leader().map(|it| it.status.id)
    }

    /// The leader's view, which is the newest and has the members' progress, or else the local one.
    fn cluster(&self) -> &ClusterBody {
        self.leader().and_then(|it| it.cluster.as_ref()).unwrap_or(&self.local)
    }

    fn observed(&self) -> impl Iterator<Item = (u64, &Observations)> + Clone {
        self.reports.iter().filter_map(|(id, it)| Some((*id, it.observed.as_ref()?)))
    }

    /// The nodes whose SAS token for backups expires within a week or has expired, with that time.
    pub(super) fn due_sas_tokens(&self) -> Vec<(u64, u64)> {
        let limit_ms = self.now_ms.saturating_add(TOKEN_WARNING_MS);
        let all =
            self.observed().filter_map(|(id, it)| Some((id, it.backups.as_ref()?.sas_expires_ms?)));
        all.filter(|(_, expires_ms)| *expires_ms <= limit_ms).collect()
    }

    fn is_raised(&self, alarm: Alarm) -> bool {
        self.reports.values().any(|it| it.raises(alarm))
    }
}

/// The command that stores a cluster setting.
fn set_command(name: &str, value: &str) -> Option<String> {
    let assignment = files::printable_shell_word(format!("{name}={value}").as_bytes())?;
    Some(format!("mmapctl settings set {assignment}"))
}

pub(super) fn judge(facts: &Facts) -> Health {
    let mut found = Findings::default();
    members::check(facts, &mut found);
    capacity::check(facts, &mut found);
    timing::check(facts, &mut found);
    configuration::check(facts, &mut found);
    protection::check(facts, &mut found);
    restore::check(facts, &mut found);
    recovery::check(facts, &mut found);
    events::check(facts, &mut found);
    // Last, because it reports only the alarms that no other finding explains.
    alarms::check(facts, &mut found);
    let findings = found.into_sorted();
    let verdict = match findings.first().map(|it| it.severity) {
        Some(Severity::Failure) => Verdict::Unhealthy,
        Some(Severity::Unknown) => Verdict::Unknown,
        Some(Severity::Advice) | None => Verdict::Healthy,
    };
    Health {
        verdict,
        tolerates: members::tolerated_failures(facts),
        node: Some(facts.local.node),
        leader: facts.leader_id(),
        findings,
        members: facts.cluster().members.iter().map(|it| describe(facts, it)).collect(),
    }
}

fn describe(facts: &Facts, member: &Member) -> MemberHealth {
    let report = facts.reports.get(&member.id);
    let observed = report.and_then(|it| it.observed.as_ref());
    MemberHealth {
        id: member.id,
        url: member.url.clone(),
        voter: member.voter,
        responds: report.is_some(),
        version: report.map(|it| it.status.version.clone()).or_else(|| member.version.clone()),
        disks: observed.map(|it| it.disks.clone()).unwrap_or_default(),
        memory_bytes: observed.and_then(|it| it.memory_bytes),
        certificate_expires_at: observed
            .and_then(|it| it.certificate)
            .map(|it| moment::utc(it.until_ms)),
    }
}

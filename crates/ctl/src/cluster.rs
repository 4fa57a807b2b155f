//! The commands `cluster`, `member`, `leader`, `compact`, `scrub` and `log` of `mmapctl`.

use std::time::Duration;

use clap::{Args, Subcommand, ValueHint};
use serde_json::json;
use tokio::time::timeout;

use super::endpoints::parse_time;
use super::show;
use super::{Common, Failure, Output, program};
use api::findings::{Effect, Kind, MEMBER_UNREACHABLE};
use api::show_duration;
use client::{HealthFinding, Members, Role, Witness, WitnessState};

/// How long to wait for the status of a node. After that it is shown as unreachable.
pub(super) const STATUS_TIMEOUT: Duration = Duration::from_secs(5);

/// The state of a node that does not respond. Scripts get the word of earlier releases.
pub(super) fn unreachable(common: &Common, for_scripts: &str) -> String {
    if show::is_for_people(common.output) { "unreachable" } else { for_scripts }.into()
}

pub(super) fn role(role: Role) -> String {
    let name = match role {
        Role::Leader => "leader",
        Role::Follower => "follower",
        Role::Candidate => "candidate",
        Role::Learner => "learner",
    };
    name.into()
}

/// List the cluster's members.
#[derive(Args, Debug)]
pub struct Cluster {
    #[command(subcommand)]
    about: Option<About>,
}

#[derive(Subcommand, Clone, Copy, Debug)]
enum About {
    /// Print the cluster ID, for cluster.id in the config file.
    Id,
    /// Show which members delay an upgrade.
    Upgrade {
        /// Finalize an upgrade that cluster.hold_upgrade holds. No node can be rolled back afterwards.
        #[arg(long)]
        finalize: bool,
    },
}

impl Cluster {
    /// Prints the members, the id of the cluster, or the progress of an upgrade.
    pub(super) async fn run(&self, common: &Common) -> Result<(), Failure> {
        let all = match self.about {
            Some(About::Upgrade { finalize: true }) => common.client()?.finalize_upgrade().await?,
            Some(_) | None => common.client()?.members().await.map_err(Failure::of_read)?,
        };
        match self.about {
            None => list(common, all).await,
            Some(About::Id) => {
                let id = &all.cluster_id;
                show::either(common.output, &json!({ "cluster_id": id }), || {
                    show::text(id.as_bytes())
                })
            }
            Some(About::Upgrade { finalize }) => upgrade(common, all, finalize).await,
        }
    }
}

/// Prints the members' versions and which members block the next feature version. Queries each
/// member, and falls back to the leader's view for those that are unreachable from here.
async fn upgrade(common: &Common, mut all: Members, finalize: bool) -> Result<(), Failure> {
    let node = |url: &str| {
        let client =
            common.client_of([url.to_owned()])?.timeout(STATUS_TIMEOUT).deadline(STATUS_TIMEOUT);
        Ok::<_, Failure>(client.response_timeout(Duration::ZERO).build()?)
    };
    let leader = all.members.iter().find(|it| Some(it.id) == all.leader);
    if let Some(leader) = leader
        && let Ok(known) = node(&leader.url)?.members().await
    {
        all = known;
    }
    let mut asked = Vec::new();
    for member in &all.members {
        let (id, node) = (member.id, node(&member.url)?);
        asked.push((id, tokio::spawn(async move { node.status().await })));
    }
    for (id, answer) in asked {
        if let Ok(Ok(status)) = answer.await {
            all.hear(id, &status);
        }
    }
    let upgrade = all.upgrade();
    // A node with the previous binary reports success, because it knows no newer feature version.
    let is_mixed = all.members.iter().any(|it| it.version != all.members[0].version);
    if finalize && is_mixed && upgrade.next.is_some() && !upgrade.held.is_empty() {
        return Err(Failure::other(
            "the upgrade is still held, because the members run different versions; upgrade all \
             members first",
        ));
    }
    if common.output == Output::Json {
        return show::json(&upgrade);
    }
    // A node of this release serves only under its own feature version and the one before.
    let has_others =
        all.members.iter().filter_map(|it| it.version.as_ref()).any(|it| it != api::VERSION);
    let is_too_new = |it: &client::Member| {
        has_others
            && it.version.as_deref() == Some(api::VERSION)
            && it
                .knows_rules
                .is_some_and(|known| known > upgrade.rules + u8::from(!it.upgrade_held))
    };
    let row = |it: &client::Member| {
        let id = it.id;
        let state = if is_too_new(it) {
            "too new, serves nothing".into()
        } else if upgrade.outdated.contains(&id) {
            "too old, receives no entries".into()
        } else if upgrade.waits_for.contains(&id) {
            "waited for".into()
        } else if upgrade.held.contains(&id) {
            "held".into()
        } else if it.answers == Some(false) {
            unreachable(common, "ready")
        } else {
            "ready".into()
        };
        vec![id.to_string(), version(it), show::maybe(it.knows_rules), state]
    };
    let rows: Vec<_> = all.members.iter().map(row).collect();
    show::table(&["ID", "VERSION", "KNOWS RULES", "STATE"], &rows)?;
    let rules = upgrade.rules;
    let held = all.members.iter().filter(|it| it.upgrade_held);
    let newest_held = held.filter_map(|it| it.knows_rules).max();
    show::line(&match upgrade.next {
        _ if all.members.iter().any(is_too_new) => format!(
            "feature version {rules} is too old for a rolling upgrade to {}; see \"Older releases\" \
             in docs/operations.md",
            api::VERSION
        ),
        None if upgrade.outdated.is_empty() => {
            format!("feature version {rules}: the upgrade is complete")
        }
        None => format!("feature version {rules}: upgrade the members that are too old"),
        Some(next) if !upgrade.held.is_empty() => format!(
            "feature version {rules}: the upgrade is held; `{} cluster upgrade --finalize` \
             activates version {}",
            program(),
            newest_held.map_or(next, |held| held.saturating_add(1))
        ),
        Some(next) => {
            format!("feature version {rules}; version {next} activates when all members support it")
        }
    })
}

pub(super) fn version(member: &client::Member) -> String {
    show::maybe(member.version.as_ref().map(|version| show::text(version.as_bytes())))
}

/// Prints the members with their faults. Only the health check knows those, because a leader does
/// not learn its followers' alarms. It also finds a dead member before any timeout has expired.
async fn list(common: &Common, mut all: Members) -> Result<(), Failure> {
    let mut findings = Vec::new();
    if let Ok(Ok(health)) = timeout(STATUS_TIMEOUT, common.client()?.health()).await {
        findings = health.findings;
    }
    for it in all.members.iter_mut().filter(|it| has(&findings, MEMBER_UNREACHABLE, it.id)) {
        it.answers = Some(false);
    }
    table(common, &all, &findings)
}

fn has(findings: &[HealthFinding], kind: Kind, member: u64) -> bool {
    findings.iter().any(|found| found.name == kind.name && found.member == Some(member))
}

fn table(common: &Common, all: &Members, findings: &[HealthFinding]) -> Result<(), Failure> {
    if common.output == Output::Json {
        return show::json(all);
    }
    let row = |it: &client::Member| {
        let fault = Kind::all()
            .find(|kind| kind.effect >= Effect::CannotServe && has(findings, *kind, it.id));
        // A new leader counts from 0 for a member that has not responded to it yet.
        let lag = it.lag.filter(|_| it.answers != Some(false) || it.match_index != Some(0));
        let contact = it.last_contact_ms.map(|ms| show_duration(Duration::from_millis(ms)));
        vec![
            it.id.to_string(),
            show::text(it.url.as_bytes()),
            role(it.role),
            match (it.answers, fault) {
                (Some(false), _) => unreachable(common, "silent"),
                (_, Some(fault)) => fault.name.into(),
                (Some(true), None) => "ok".into(),
                (None, None) => "-".into(),
            },
            if it.voter { "yes" } else { "no" }.into(),
            show::maybe(lag),
            show::maybe(contact),
            version(it),
        ]
    };
    let rows: Vec<_> = all.members.iter().map(row).collect();
    show::table(&["ID", "URL", "ROLE", "STATE", "VOTER", "LAG", "LAST CONTACT", "VERSION"], &rows)?;
    if let Some(witness) = &all.witness {
        show::line(&describe_witness(witness))?;
    }
    let changing = if all.changing { ", a change is in progress" } else { "" };
    let (term, node) = (all.term, all.told_by);
    show::line(&format!(
        "cluster {}, term {term}, as seen by node {node}{changing}",
        all.cluster_id
    ))
}

fn describe_witness(Witness { id, state, error }: &Witness) -> String {
    let state = match state {
        Some(WitnessState::Paired) => "the nodes are paired",
        Some(WitnessState::Pairing) => "the nodes are pairing",
        Some(WitnessState::Solo) => "the leader serves alone",
        None => "no leader responds",
    };
    let error = error.as_ref().map(|why| format!("; failing: {why}")).unwrap_or_default();
    show::text(format!("witness {id}: {state}{error}").as_bytes())
}

/// Add, change and remove members.
#[derive(Subcommand, Debug)]
pub enum Member {
    /// List the cluster's members.
    #[command(visible_alias = "ls")]
    List,
    /// Add a node as a learner; it becomes a voter once it has caught up.
    Add {
        /// The node ID.
        id: u64,
        /// The URL at which the other members reach it.
        #[arg(value_hint = ValueHint::Url)]
        url: String,
    },
    /// Promote a learner to voter.
    Promote {
        /// The member ID.
        id: u64,
    },
    /// Demote a voter to learner.
    Demote {
        /// The member ID.
        id: u64,
    },
    /// Change a member's URL.
    Url {
        /// The member ID.
        id: u64,
        /// The URL at which the other members reach it.
        #[arg(value_hint = ValueHint::Url)]
        url: String,
        /// Accept the URL even if the node is not reachable there yet.
        #[arg(long)]
        force: bool,
    },
    /// Remove a member.
    Remove {
        /// The member ID.
        id: u64,
    },
    /// Let nodes with cluster.automatic join again after they were removed.
    Admit {
        /// The node IDs.
        #[arg(required = true)]
        id: Vec<u64>,
        /// Also remove all other members.
        #[arg(long)]
        only: bool,
    },
    /// Replace the set of voters atomically.
    Set {
        /// ID=URL of each voter.
        #[arg(required = true, value_parser = member, value_hint = ValueHint::Url)]
        member: Vec<(u64, String)>,
    },
}

/// The hint in a node's error message when a member is unreachable at its new address.
const FORCE: &str = "repeat this with \"force\": true";

fn member(text: &str) -> Result<(u64, String), String> {
    let (id, url) = text.split_once('=').ok_or("ID=URL is needed")?;
    Ok((id.trim().parse().map_err(|_| format!("{id:?} is not an id"))?, url.to_owned()))
}

impl Member {
    /// Makes the change and prints the members.
    pub(super) async fn run(&self, common: &Common) -> Result<(), Failure> {
        let client = common.client()?;
        let url_of = |url: &str| common.member_url(url);
        let members = match self {
            Self::List => {
                return list(common, client.members().await.map_err(Failure::of_read)?).await;
            }
            Self::Add { id, url } => client.add_member(*id, &url_of(url)).await?,
            Self::Promote { id } => client.set_voter(*id, true).await?,
            Self::Demote { id } => client.set_voter(*id, false).await?,
            Self::Url { id, url, force: false } => {
                let changed = client.set_url(*id, &url_of(url)).await;
                changed.map_err(|error| Failure::from(error).reworded(FORCE, "add --force"))?
            }
            Self::Url { id, url, force: true } => client.force_url(*id, &url_of(url)).await?,
            Self::Remove { id } => client.remove_member(*id).await?,
            Self::Admit { id, only } => client.admit_members(id, *only).await?,
            Self::Set { member } => {
                let urls: Vec<_> = member.iter().map(|(id, url)| (*id, url_of(url))).collect();
                let all: Vec<_> = urls.iter().map(|(id, url)| (*id, url.as_str())).collect();
                let first = format!("first run `{} member url ID URL --force` for it", program());
                let changed = client.set_members(&all).await;
                changed.map_err(|error| Failure::from(error).reworded(FORCE, &first))?
            }
        };
        table(common, &members, &[])
    }
}

/// Show the leader, or transfer leadership.
#[derive(Args, Debug)]
pub struct Leader {
    /// Transfer leadership to this node or, without an ID, to the most up-to-date voter.
    #[arg(long, value_name = "ID", num_args = 0..=1)]
    #[expect(clippy::option_option, reason = "the option, and its value")]
    transfer: Option<Option<u64>>,
}

impl Leader {
    /// Prints the leader.
    pub(super) async fn run(&self, common: &Common) -> Result<(), Failure> {
        let client = common.client()?;
        let leader = match self.transfer {
            Some(to) => client.transfer_leadership(to).await?,
            None => client.leader().await.map_err(Failure::of_read)?,
        };
        show::either(common.output, &leader, || {
            format!("node {} at {} leads, term {}", leader.id, leader.url, leader.term)
        })
    }
}

/// Defragments the database file of the first endpoint.
pub(super) async fn compact(common: &Common) -> Result<(), Failure> {
    let done = common.client()?.compact().await?;
    show::either(common.output, &done, || {
        let (before, after) = (show::size(done.before_bytes), show::size(done.after_bytes));
        format!("{before} before, {after} after, {} in use", show::size(done.live_bytes))
    })
}

/// Checks all files of the first endpoint.
///
/// # Errors
/// Exit code 1 if something is corrupt.
pub(super) async fn scrub(common: &Common) -> Result<(), Failure> {
    let done = common.client()?.scrub().await.map_err(Failure::of_read)?;
    show::either(common.output, &done, || {
        let (log, db) = (show::size(done.log_bytes), show::size(done.db_bytes));
        let head = format!("{log} of the log and {db} of the database read");
        let found = done.findings.iter();
        let found = found.map(|it| format!("{} at {}: {}", it.file, it.offset, it.what));
        std::iter::once(head).chain(found).collect::<Vec<_>>().join("\n")
    })?;
    match done.findings.len() {
        0 => Ok(()),
        1 => Err(Failure::other("1 location is corrupt")),
        damaged => Err(Failure::other(format!("{damaged} locations are corrupt"))),
    }
}

/// Show or change a node's log filter.
#[derive(Args, Debug)]
pub struct Log {
    /// The new filter, such as mmapd=debug,mmapd::raft=trace; omit it to print the current one.
    filter: Option<String>,
    /// How long the filter stays in effect; by default until the configuration is reloaded.
    #[arg(long = "for", value_name = "TIME", value_parser = parse_time, requires = "filter")]
    lasts: Option<Duration>,
}

impl Log {
    /// Sets the filter if there is one, and prints the current one.
    pub(super) async fn run(&self, common: &Common) -> Result<(), Failure> {
        let client = common.client()?;
        let log = match &self.filter {
            Some(filter) => client.set_log_filter(&with_small_levels(filter), self.lasts).await?,
            None => client.log_filter().await.map_err(Failure::of_read)?,
        };
        show::either(common.output, &log, || {
            let left = log.remaining_ms.map(|ms| show_duration(Duration::from_millis(ms)));
            let left = left.map(|left| format!(", for {left}")).unwrap_or_default();
            format!("{}{left}; configured {}", log.filter, log.configured)
        })
    }
}

/// Normalizes the levels in a filter: `INFO` becomes `info`, and `warning` becomes `warn`.
fn with_small_levels(filter: &str) -> String {
    let part = |part: &str| {
        let at = part.find('=').map_or(0, |at| at + 1);
        let (target, level) = part.split_at(at);
        match level.trim().to_lowercase().as_str() {
            "warning" => format!("{target}warn"),
            level => format!("{target}{level}"),
        }
    };
    filter.split(',').map(part).collect::<Vec<_>>().join(",")
}

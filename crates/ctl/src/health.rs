//! The command `health` of `mmapctl`.

use std::time::Duration;

use clap::Args;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout_at};

use super::endpoints::node_clients;
use super::exit::Advice;
use super::{Common, Failure, Output, show};
use client::{
    Client, Error, Health, HealthFinding, MemberHealth, Severity, Verdict, url_without_user,
};

/// The default for `--timeout`. A node waits three seconds at most for hung members.
const TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait for a node that knows a leader, once one has responded that does not.
const LEADER_WAIT: Duration = Duration::from_millis(2500);
const RECONNECT_PAUSE: Duration = Duration::from_millis(200);

/// Arguments of `health`.
#[derive(Args, Debug)]
pub struct Check {
    /// Also exit with 1 for advice, such as having no backups.
    #[arg(long)]
    strict: bool,
}

impl Check {
    pub(super) async fn run(self, common: &Common) -> Result<(), Failure> {
        let health = ask(common).await?;
        if common.output == Output::Json {
            show::json(&health)?;
        } else {
            print(&health)?;
        }
        let passes =
            health.verdict == Verdict::Healthy && (!self.strict || health.findings.is_empty());
        if passes { Ok(()) } else { Err(Failure::other("")) }
    }
}

/// Asks all endpoints, so that a hung one delays nothing. A node that is cut off from the leader
/// knows less than the others, so its result is the last resort.
async fn ask(common: &Common) -> Result<Health, Failure> {
    let mut asked = JoinSet::new();
    let nodes = node_clients(common, common.timeout.unwrap_or(TIMEOUT))?;
    let retry_until = Instant::now() + common.timeout.unwrap_or_default();
    for (url, node) in common.endpoints.iter().zip(nodes) {
        let url = url_without_user(url);
        asked.spawn(async move { (url, health_of(&node, retry_until).await) });
    }
    let mut leaderless = None;
    let mut errors = Vec::new();
    let mut end = Instant::now() + 2 * common.timeout.unwrap_or(TIMEOUT);
    while let Ok(Some(joined)) = timeout_at(end, asked.join_next()).await {
        match joined.map_err(|error| Failure::other(error.to_string()))? {
            (_, Ok(health)) if health.leader.is_some() => return Ok(health),
            (_, Ok(health)) => {
                leaderless = Some(health);
                end = end.min(Instant::now() + LEADER_WAIT);
            }
            (url, Err(error)) => errors.push((url, error)),
        }
    }
    Ok(leaderless.unwrap_or_else(|| not_checked(errors)))
}

/// With an explicit `--timeout`, waits for a node that does not accept connections yet.
async fn health_of(node: &Client, retry_until: Instant) -> Result<Health, Error> {
    loop {
        match node.health().await {
            Err(Error::Unreachable(_)) if Instant::now() + RECONNECT_PAUSE < retry_until => {
                sleep(RECONNECT_PAUSE).await;
            }
            result => return result,
        }
    }
}

/// The result if no endpoint ran the checks.
fn not_checked(errors: Vec<(String, Error)>) -> Health {
    let finding = |(url, error): (String, Error)| {
        let cause = if error.is("not-found") {
            format!("{url} runs a release without health checks; use `mmapctl status`")
        } else {
            Failure::of_node(&url, error, false).without_advice(Advice::RunHealth).to_sentences()
        };
        HealthFinding {
            name: "not-checked".into(),
            severity: Severity::Unknown,
            member: None,
            observed: format!("No check ran: {cause}"),
            command: None,
            runbook: Some("docs/runbook.md#checks-that-cannot-run".into()),
        }
    };
    Health {
        verdict: Verdict::Unknown,
        tolerates: None,
        node: None,
        leader: None,
        findings: errors.into_iter().map(finding).collect(),
        members: Vec::new(),
    }
}

fn print(health: &Health) -> Result<(), Failure> {
    let tolerance = match (health.tolerates, health.leader) {
        (Some(0), _) => "tolerates no voter failure".into(),
        (Some(1), _) => "tolerates 1 voter failure".into(),
        (Some(count), _) => format!("tolerates {count} voter failures"),
        (None, _) if health.node.is_none() => "no node ran the checks".into(),
        (None, None) => "no leader responds".into(),
        (None, Some(_)) => "the tolerance for failures is unknown".into(),
    };
    show::line(&format!("{}: {tolerance}", health.verdict.as_str()))?;
    if !health.members.is_empty() {
        let rows: Vec<_> = health.members.iter().map(|member| row(health, member)).collect();
        show::table(
            &["ID", "STATE", "VERSION", "DISK FREE", "MEMORY", "CERTIFICATE UNTIL"],
            &rows,
        )?;
    }
    for finding in &health.findings {
        let member = finding.member.map(|id| format!(" (node {id})")).unwrap_or_default();
        let mut lines = vec![
            String::new(),
            format!("{}: {}{member}", finding.severity.as_str(), finding.name),
            format!("  {}", finding.observed),
        ];
        lines.extend(finding.command.iter().map(|command| format!("  Run: {command}")));
        lines.extend(finding.runbook.iter().map(|section| format!("  See: {section}")));
        for line in lines {
            show::line(&show::text(line.as_bytes()))?;
        }
    }
    Ok(())
}

fn row(health: &Health, member: &MemberHealth) -> Vec<String> {
    let state = match (member.responds, health.leader == Some(member.id), member.voter) {
        (false, ..) => "unreachable",
        (true, true, _) => "leader",
        (true, false, true) => "voter",
        (true, false, false) => "learner",
    };
    let fullest = member.disks.iter().min_by_key(|disk| disk.free_bytes);
    let space = fullest
        .map(|disk| format!("{} of {}", show::size(disk.free_bytes), show::size(disk.total_bytes)));
    let date = member.certificate_expires_at.as_ref().and_then(|time| time.split('T').next());
    let text = |text: &str| show::text(text.as_bytes());
    vec![
        member.id.to_string(),
        state.into(),
        show::maybe(member.version.as_deref().map(text)),
        show::maybe(space),
        show::maybe(member.memory_bytes.map(show::size)),
        show::maybe(date.map(text)),
    ]
}

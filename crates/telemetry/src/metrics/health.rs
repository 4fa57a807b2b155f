//! The metrics of the health checks.

use metrics_exporter_prometheus::PrometheusBuilder;

use super::Declare;
use api::findings::{ACCESS_RESTORED, RESTORE_POINTS_LOST, RESTORED, SECOND_CLUSTER};
use api::health::{Health, Verdict};

const FINDING: (&str, &str) =
    ("mmapd_health_finding", "1 for each current finding of mmapctl health");

/// The findings that have an alert, and so need a series that always exists.
const INCIDENTS: [&str; 4] =
    [RESTORED.name, RESTORE_POINTS_LOST.name, SECOND_CLUSTER.name, ACCESS_RESTORED.name];

/// Renders the result of the checks, or `unknown` if there is no recent one. These metrics bypass
/// the process's registry, which would keep the series of past findings.
#[must_use]
pub fn render_health(health: Option<&Health>) -> String {
    let recorder = PrometheusBuilder::new().build_recorder();
    let r = Declare(&recorder);
    let current = health.map_or(Verdict::Unknown, |it| it.verdict);
    for verdict in [Verdict::Healthy, Verdict::Unhealthy, Verdict::Unknown] {
        let help = "1 for the verdict of mmapctl health as this node sees it, else 0";
        r.gauge("mmapd_health", help, &[("verdict", verdict.as_str())])
            .set(u32::from(verdict == current));
    }
    let (name, help) = FINDING;
    let findings = health.map_or(&[][..], |it| &it.findings);
    for finding in findings {
        let member = finding.member.map(|id| id.to_string()).unwrap_or_default();
        let severity = finding.severity.as_str();
        r.gauge(
            name,
            help,
            &[("name", &finding.name), ("severity", severity), ("member", &member)],
        )
        .set(1);
    }
    for incident in INCIDENTS {
        r.gauge("mmapd_incident", "1 for an unacknowledged incident", &[("name", incident)])
            .set(u32::from(findings.iter().any(|it| it.name == incident)));
    }
    let mut text = recorder.handle().render();
    if findings.is_empty() {
        // Declared without samples, so that the name can be discovered.
        text += &format!("# HELP {name} {help}\n# TYPE {name} gauge\n");
    }
    text
}

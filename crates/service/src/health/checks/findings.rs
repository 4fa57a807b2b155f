//! Collects findings, whose kinds are declared in [`api::findings`].

use api::findings::Kind;
use api::health::{HealthFinding, Severity};

#[derive(Debug, Default)]
pub(super) struct Findings(Vec<HealthFinding>);

impl Findings {
    /// Returns the finding, so that the caller can add a command.
    pub(super) fn add(
        &mut self,
        severity: Severity,
        kind: Kind,
        member: Option<u64>,
        observed: impl Into<String>,
    ) -> &mut HealthFinding {
        let at = self.0.len();
        self.0.push(kind.finding(severity, member, observed.into()));
        &mut self.0[at]
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.0.iter().any(|it| it.name == name)
    }

    pub(super) fn into_sorted(mut self) -> Vec<HealthFinding> {
        self.0.sort_by_key(|it| it.severity);
        self.0
    }
}

/// An error's text as a sentence.
pub(super) fn cause(error: &str) -> String {
    let end = if error.ends_with(['.', '?']) { "" } else { "." };
    format!("Cause: {error}{end}")
}

/// A duration for people, rounded down to a unit of which it has at least two.
pub(super) fn about(ms: u64) -> String {
    let units =
        [("days", 86_400_000), ("hours", 3_600_000), ("minutes", 60_000), ("seconds", 1000)];
    match units.into_iter().find(|(_, unit)| ms >= 2 * unit) {
        Some((name, unit)) => format!("{} {name}", ms / unit),
        None => format!("{ms} ms"),
    }
}

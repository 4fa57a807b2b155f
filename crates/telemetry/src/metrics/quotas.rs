//! The metrics of quotas. Only operators create quotas, and their number is limited.

use metrics::Counter;
use metrics_exporter_prometheus::PrometheusBuilder;

use super::{Declare, lossy};

/// What a quota limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QuotaResource {
    Bytes,
    Keys,
    Requests,
    WriteBytes,
}

const RESOURCES: [&str; 4] = ["bytes", "keys", "requests", "write_bytes"];

const GAUGES: [(&str, &str); 2] = [
    (
        "mmapd_quota_used",
        "Storage used below a prefix, or an owner's rate on this node in the last second",
    ),
    ("mmapd_quota_limit", "The quota of a prefix or owner"),
];

impl QuotaResource {
    #[must_use]
    pub fn as_str(self) -> &'static str {
        RESOURCES[self as usize]
    }
}

/// One counter for each [`QuotaResource`].
pub(super) fn rejections(r: &Declare<'_>) -> [Counter; 4] {
    let help = "Rejections by the quota of a prefix or owner";
    RESOURCES.map(|it| r.counter("mmapd_quota_rejections_total", help, &[("resource", it)]))
}

/// Renders the name, resource, usage and limit of each quota. They bypass the process's registry,
/// which would keep the series of removed quotas.
#[must_use]
pub fn render_quotas(quotas: &[(String, QuotaResource, u64, u64)]) -> String {
    if quotas.is_empty() {
        // Declared without samples, so that the names can be discovered.
        return GAUGES
            .map(|(name, help)| format!("# HELP {name} {help}\n# TYPE {name} gauge\n"))
            .concat();
    }
    let recorder = PrometheusBuilder::new().build_recorder();
    for (name, resource, used, limit) in quotas {
        let (r, labels) =
            (Declare(&recorder), [("quota", &**name), ("resource", resource.as_str())]);
        for ((name, help), value) in GAUGES.into_iter().zip([used, limit]) {
            r.gauge(name, help, &labels).set(lossy(*value));
        }
    }
    recorder.handle().render()
}

//! `mmapctl whoami`: shows the caller's identity and permissions.

use super::{Common, Failure, Output, show};
use client::CallerRight;

pub(super) async fn whoami(common: &Common) -> Result<(), Failure> {
    let caller = common.client()?.whoami().await.map_err(Failure::of_read)?;
    if common.output == Output::Json {
        return show::json(&caller);
    }
    let name = caller.name.map_or_else(|| "anonymous".into(), |name| format!("token {name:?}"));
    let expiry = caller.expires_at.map(|at| format!(", expires {}", show::text(at.as_bytes())));
    show::line(&(name + &expiry.unwrap_or_default()))?;
    show::table(&["PERMISSIONS", "SCOPE"], &caller.rights.into_iter().map(row).collect::<Vec<_>>())
}

/// The verbs and the scope of a permission.
pub(super) fn row(it: CallerRight) -> Vec<String> {
    let fields = [
        ("key", it.key),
        ("key_b64", it.key_b64),
        ("prefix", it.prefix.filter(|prefix| !prefix.is_empty())),
        ("prefix_b64", it.prefix_b64),
        ("start", it.start),
        ("start_b64", it.start_b64),
        ("end", it.end),
        ("end_b64", it.end_b64),
    ];
    let scope: Vec<String> = fields
        .into_iter()
        .filter_map(|(field, text)| Some(format!("{field} {:?}", text?)))
        .collect();
    vec![
        show::text(it.verbs.join(",").as_bytes()),
        if scope.is_empty() { "all".into() } else { scope.join(", ") },
    ]
}

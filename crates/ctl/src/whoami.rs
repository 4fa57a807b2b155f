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

fn row(CallerRight { verbs, key, key_b64, prefix, prefix_b64 }: CallerRight) -> Vec<String> {
    let prefix = prefix.filter(|prefix| !prefix.is_empty());
    let scope =
        [("key", key), ("key_b64", key_b64), ("prefix", prefix), ("prefix_b64", prefix_b64)]
            .into_iter()
            .find_map(|(field, text)| Some(format!("{field} {:?}", text?)));
    vec![show::text(verbs.join(",").as_bytes()), scope.unwrap_or_else(|| "all".into())]
}

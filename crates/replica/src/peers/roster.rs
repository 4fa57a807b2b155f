//! The roster versions that members exchange, so that both ends of a 401 can name its cause.

use reqwest::header::HeaderMap;

/// Header on a member's requests, and on their rejection: the version of the sender's roster.
pub const ROSTER: &str = "mmapd-roster";

pub(super) fn roster_version_in(headers: &HeaderMap) -> Option<u64> {
    headers.get(ROSTER)?.to_str().ok()?.parse().ok()
}

/// Explains a peer's 401. Other clusters name no version.
pub(super) fn explain_rejection(own: u64, theirs: Option<u64>) -> String {
    let copy = "stop it, replace its tls/roster.json with this node's, and start it";
    let versions = |theirs| format!("its roster has version {theirs}, and this node's has {own}");
    let why = match theirs {
        Some(theirs) if theirs < own => format!("{}; if this lasts, {copy}", versions(theirs)),
        Some(theirs) => format!(
            "{}; this node was removed, or its key is from before a CA rotation, so keep its \
             directory, and run `mmapd join` with an empty one",
            versions(theirs)
        ),
        None => format!(
            "this node's roster has version {own}; if the version in its tls/roster.json is lower, \
             {copy}"
        ),
    };
    format!("it rejects this node's key with 401: {why}")
}

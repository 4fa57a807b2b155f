//! Finds environment variables that look like ours, but are not read. The Python and TypeScript
//! clients have the same rules.

use crate::{Common, Failure, show};

const ENDPOINTS: &str = "MMAPD_ENDPOINTS";
const SELECTORS: [&str; 2] = [ENDPOINTS, "MMAPD_CONTEXT"];
const CREDENTIALS: [&str; 6] = [
    "MMAPD_TOKEN",
    "MMAPD_TOKEN_FILE",
    "MMAPD_TOKEN_COMMAND",
    "MMAPD_CACERT",
    "MMAPD_CERT",
    "MMAPD_KEY",
];

/// Fails if the command would use another cluster than the one that such a variable names. Never prints
/// a value, which may contain a password.
pub(super) fn check_ignored(common: &Common) -> Result<(), Failure> {
    let has_cluster = !common.endpoints.is_empty() || common.context.is_some();
    for (name, _) in std::env::vars_os().filter(|(_, value)| !value.is_empty()) {
        let name = show::text(name.as_encoded_bytes());
        let Some(intended) = intended(&name).filter(|it| *it != name) else { continue };
        if !SELECTORS.contains(&intended) {
            if std::env::var_os(intended).is_none() {
                show::aside(&format!("warning: {name} is ignored; set {intended} instead"));
            }
        } else if !has_cluster {
            return Err(Failure::usage(format!(
                "{name} does not select the cluster; set {intended}, or unset {name}"
            )));
        }
    }
    Ok(())
}

/// Neither the server's variables nor those that Kubernetes injects have one of these names.
fn intended(name: &str) -> Option<&'static str> {
    let name =
        name.to_ascii_uppercase().replacen("MMAPCTL_", "MMAPD_", 1).replace("CMD", "COMMAND");
    if let Some(
        "URL" | "URLS" | "URI" | "URIS" | "ADDR" | "ADDRS" | "ADDRESS" | "HTTP_ADDR" | "HOST"
        | "HOSTS" | "SERVER" | "SERVERS" | "CLUSTER",
    ) = name.strip_prefix("MMAPD_")
    {
        return Some(ENDPOINTS);
    }
    let letters = name.replace('_', "");
    let is_near = |known: &&str| strsim::osa_distance(&known.replace('_', ""), &letters) <= 1;
    SELECTORS.into_iter().chain(CREDENTIALS).find(is_near)
}

//! Finds environment variables that look like ours, but are not read. The Python and TypeScript
//! clients have the same rules.

use crate::{Failure, show};

const ENDPOINTS: &str = "MMAPD_ENDPOINTS";
const CACERT: &str = "MMAPD_CACERT";
const SELECTORS: [&str; 2] = [ENDPOINTS, "MMAPD_CONTEXT"];
const CREDENTIALS: [&str; 6] =
    ["MMAPD_TOKEN", "MMAPD_TOKEN_FILE", "MMAPD_TOKEN_COMMAND", CACERT, "MMAPD_CERT", "MMAPD_KEY"];

/// What the command uses because no option or variable says otherwise.
#[derive(Clone, Copy)]
pub(super) struct Fallbacks {
    /// The current context's cluster, or the default endpoint.
    pub(super) cluster: bool,
    /// A context's token, token command or client certificate.
    pub(super) credential: bool,
}

/// Fails if a fallback would be used in such a variable's place. Never prints a value, which may
/// contain a password.
pub(super) fn check_ignored(fallbacks: Fallbacks) -> Result<(), Failure> {
    for (name, _) in std::env::vars_os().filter(|(_, value)| !value.is_empty()) {
        let name = show::text(name.as_encoded_bytes());
        let Some(intended) = intended(&name).filter(|it| *it != name) else { continue };
        if SELECTORS.contains(&intended) {
            if fallbacks.cluster {
                return Err(Failure::usage(format!(
                    "{name} does not select the cluster; set {intended}, or unset {name}"
                )));
            }
        } else if fallbacks.credential && intended != CACERT {
            return Err(Failure::usage(format!(
                "{name} does not replace the context's credential; set {intended}, or unset {name}"
            )));
        } else if std::env::var_os(intended).is_none() {
            show::aside(&format!("warning: {name} is ignored; set {intended} instead"));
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

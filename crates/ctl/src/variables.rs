//! Warns about environment variables that look as if they selected the cluster, but are not read.

use crate::show;

const ENDPOINTS: &str = "MMAPD_ENDPOINTS";
const CONTEXT: &str = "MMAPD_CONTEXT";

/// Never prints a value, which may contain a password.
pub(super) fn warn_about_ignored() {
    for (name, value) in std::env::vars_os() {
        let name = name.to_string_lossy();
        if let Some(intended) = intended(&name).filter(|it| *it != name && !value.is_empty()) {
            show::aside(&format!(
                "warning: {name} is ignored; set {intended} to select the cluster"
            ));
        }
    }
}

/// Neither the server's variables nor those that Kubernetes injects have one of these names.
fn intended(name: &str) -> Option<&'static str> {
    let name = name.to_ascii_uppercase();
    match name.strip_prefix("MMAPD_").or_else(|| name.strip_prefix("MMAPCTL_"))? {
        "ENDPOINT" | "ENDPOINTS" | "URL" | "URLS" | "URI" | "URIS" | "ADDR" | "ADDRS"
        | "ADDRESS" | "HTTP_ADDR" | "HOST" | "HOSTS" | "SERVER" | "SERVERS" | "CLUSTER" => {
            Some(ENDPOINTS)
        }
        "CONTEXT" => Some(CONTEXT),
        _ => None,
    }
}

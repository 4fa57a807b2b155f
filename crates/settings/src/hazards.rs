//! Settings that are valid, but with which a node would lose or expose data.

use api::text::bare;

use super::{Loaded, Sources};

/// Variables that have no effect, with the setting that their author meant.
const INEFFECTIVE: [(&str, &str); 3] = [
    ("MMAPD_DB", "storage.db"),
    ("MMAPD_TOKENS", "auth.tokens"),
    ("MMAPD_ENCRYPT_TO", "backup.encrypt_to"),
];

/// The first such mistake.
pub(super) fn find(loaded: &Loaded, sources: &Sources) -> Option<String> {
    ineffective_variable(loaded, sources).or_else(|| unnamed_members(loaded, sources))
}

fn ineffective_variable(loaded: &Loaded, sources: &Sources) -> Option<String> {
    let is_set =
        |wanted| sources.env.iter().any(|(name, it)| name == wanted && !bare(it).is_empty());
    let missed =
        INEFFECTIVE.into_iter().find(|(name, key)| is_set(*name) && !loaded.is_explicit(key));
    let (name, remedy) = match missed {
        Some((name, key)) => (name, format!("set MMAPD_{}", key.replace('.', "__").to_uppercase())),
        None if is_set("MMAPD_CONFIG") && sources.files.is_empty() => {
            ("MMAPD_CONFIG", "name the file with --config".to_owned())
        }
        None => return None,
    };
    // Removal comes first, because a node that has run so far has its data at the default paths.
    Some(format!(
        "environment variable {name} has no effect: remove it to keep this node as it is, or {remedy} \
         to apply its value"
    ))
}

/// `mmapd etcd` is exempt, because etcd trusts all certificates of its peers' CA too.
fn unnamed_members(loaded: &Loaded, sources: &Sources) -> Option<String> {
    let tls = &loaded.config.tls;
    let is_etcd = sources.flags.iter().any(|flag| flag.name == super::etcd::flags::MODE);
    let admits_all = !tls.ca.as_os_str().is_empty() && tls.node_names().is_empty();
    (admits_all && !tls.managed && !is_etcd).then(|| {
        "tls.names: without it, every certificate of tls.ca is a member and has full access; list a \
         common name or DNS name of every member's certificate, not only this node's"
            .to_owned()
    })
}

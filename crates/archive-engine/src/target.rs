//! Decides where the cluster's backups go, and who can read them.
//!
//! A stored setting comes first. Next come the files, if the voters agree, and then the record. So
//! one node with a missing or different `[backup]` section changes nothing when it leads.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::host::Observed;
use crate::record::Record;
use api::answers::NodeBackups;

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct Target {
    pub url: String,
    /// Public keys, sorted and separated by commas. Empty for an archive in clear text.
    pub recipients: String,
    /// The settings besides credentials that are needed to reach `url`, such as `backup.region`.
    pub access: BTreeMap<String, String>,
}

impl Target {
    /// Whether both mean the same objects. Nodes may reach them by different endpoints.
    pub(crate) fn is_like(&self, other: &Self) -> bool {
        self.url == other.url && self.recipients == other.recipients
    }
}

/// What the stored settings and this node's files say.
#[derive(Clone, Debug, Default)]
pub struct Configured {
    pub stored_url: Option<String>,
    pub stored_encrypt_to: Option<String>,
    pub file_url: String,
    pub file_encrypt_to: String,
    /// The values for [`Target::access`] that are stored or in the files.
    pub access: BTreeMap<String, String>,
}

/// Removes surrounding whitespace and trailing slashes.
#[must_use]
pub fn trim_url(text: &str) -> &str {
    let text = text.trim();
    Some(text.trim_end_matches('/')).filter(|url| !url.is_empty()).unwrap_or(text)
}

fn url(text: &str) -> String {
    trim_url(text).to_owned()
}

fn keys(text: &str) -> String {
    let mut keys: Vec<_> = text.split([',', ' ', '\n', '\r']).filter(|it| !it.is_empty()).collect();
    keys.sort_unstable();
    keys.dedup();
    keys.join(",")
}

/// Returns `None` if backups are disabled. `others` are the other voters that responded.
pub(crate) fn choose(
    seen: &Observed,
    record: Option<&Record>,
    others: &[NodeBackups],
) -> Option<Target> {
    let own = &seen.configured;
    let recorded = record.map(|record| &record.target).filter(|target| !target.url.is_empty());
    let is_quorum = usize::from(seen.is_voter) + others.len() > seen.voters / 2;
    let agreed = |own: String, of: fn(&NodeBackups) -> String| {
        (is_quorum && others.iter().all(|other| of(other) == own)).then_some(own)
    };
    let agreed_url = agreed(url(&own.file_url), |it| url(&it.url)).filter(|it| !it.is_empty());
    let agreed_keys = agreed(keys(&own.file_encrypt_to), |it| keys(&it.encrypt_to));

    let is_from_files = own.stored_url.is_none() && agreed_url.is_some();
    let chosen = own.stored_url.as_deref().map(url).or(agreed_url);
    let chosen =
        chosen.or_else(|| Some(recorded?.url.clone())).unwrap_or_else(|| url(&own.file_url));
    if chosen.is_empty() {
        return None;
    }
    let continued = recorded.filter(|target| target.url == chosen);

    // Files that lack the keys end the encryption only together with a new URL. A restored cluster's
    // first URL does not count as new.
    let is_first = recorded.is_none() && record.is_some_and(|record| record.is_inherited);
    let is_new_url = is_from_files && continued.is_none() && !is_first;
    let agreed_keys = agreed_keys.filter(|it| !it.is_empty() || is_new_url);
    let wanted = own.stored_encrypt_to.as_deref().map(keys).or(agreed_keys);
    let recipients = match (wanted, continued) {
        (Some(wanted), Some(target)) if wanted.is_empty() => target.recipients.clone(),
        (Some(wanted), _) => wanted,
        (None, Some(target)) => target.recipients.clone(),
        (None, None) => {
            let in_files =
                [&own.file_encrypt_to].into_iter().chain(others.iter().map(|it| &it.encrypt_to));
            let known = record.map(|record| &record.target.recipients).into_iter().chain(in_files);
            known.map(|it| keys(it)).find(|it| !it.is_empty()).unwrap_or_default()
        }
    };

    // A file that names this URL is complete. Any other node lacks the settings that go with it.
    let inherited = continued.filter(|_| url(&own.file_url) != chosen);
    let mut access = inherited.map(|target| target.access.clone()).unwrap_or_default();
    access.extend(own.access.clone());
    Some(Target { url: chosen, recipients, access })
}

/// Whether the cluster stores a URL, or a voter's files have one. Otherwise only the record does.
pub(crate) fn is_configured(seen: &Observed, others: &[NodeBackups]) -> bool {
    let own = &seen.configured;
    let mut in_files = others.iter().map(|it| &it.url).chain([&own.file_url]);
    own.stored_url.is_some() || in_files.any(|it| !it.trim().is_empty())
}

/// What a node can tell from its own state, without asking the others.
#[must_use]
pub fn choose_locally(seen: &Observed) -> Option<Target> {
    choose(seen, seen.record.as_deref(), &[])
}

/// Like [`choose_locally`], as if the record had `target`.
pub(crate) fn choose_after(seen: &Observed, target: &Target) -> Option<Target> {
    choose(seen, Some(&Record::default().moved_to(target)), &[])
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::schedule::Timing;

    /// Each argument is `URL KEYS`, where `_` is empty and `-` is not stored. The first file is the
    /// node's own, in a cluster of three.
    fn chosen(stored: &str, recorded: Option<&str>, files: &[&str]) -> String {
        let split = |text: &str| {
            let text = text.replace('_', "");
            text.split_once(' ').map(|(url, keys)| (url.to_owned(), keys.to_owned())).expect("two")
        };
        let (stored_url, stored_keys) = split(stored);
        let (file_url, file_encrypt_to) = split(files[0]);
        let configured = Configured {
            stored_url: Some(stored_url).filter(|it| it != "-"),
            stored_encrypt_to: Some(stored_keys).filter(|it| it != "-"),
            file_url,
            file_encrypt_to,
            access: BTreeMap::new(),
        };
        let seen = Observed {
            leads: Some(1),
            applied: 1,
            voters: 3,
            is_voter: true,
            record: None,
            record_version: 0,
            configured: Arc::new(configured),
            timing: Timing::example(),
        };
        let record = recorded.map(split).map(|(url, recipients)| {
            Record::default().moved_to(&Target { url, recipients, ..Target::default() })
        });
        let others = files[1..].iter().map(|it| split(it));
        let others: Vec<_> = others
            .map(|(url, encrypt_to)| NodeBackups { url, encrypt_to, ..Default::default() })
            .collect();
        let target = choose(&seen, record.as_ref(), &others);
        target.map_or("disabled".into(), |it| format!("{} {}", it.url, it.recipients).trim().into())
    }

    #[test]
    fn files_change_the_target_only_if_a_quorum_responds_and_agrees() {
        for (files, expected) in [
            (&["b l", "b/ l"][..], "b l"),
            (&["b l", "b l", "a k"], "a k"),
            (&["b l"], "a k"),
            (&["_ _", "_ _", "_ _"], "a k"),
            (&["a l,k", "a k,l"], "a k,l"),
        ] {
            assert_eq!(chosen("- -", Some("a k"), files), expected, "{files:?}");
        }
    }

    #[test]
    fn stored_settings_take_precedence() {
        assert_eq!(chosen("c m", Some("a k"), &["b l", "b l"]), "c m");
        assert_eq!(chosen("_ -", Some("a k"), &["b l", "b l"]), "disabled");
        assert_eq!(chosen("- -", Some("_ k"), &["_ _", "_ _"]), "disabled");
    }

    #[test]
    fn encryption_ends_only_explicitly_and_at_a_new_url() {
        assert_eq!(chosen("- -", Some("a k"), &["a _", "a _"]), "a k");
        assert_eq!(chosen("a _", Some("a k"), &["_ _", "_ _"]), "a k");
        assert_eq!(chosen("b -", Some("a k"), &["_ _", "_ _"]), "b k");
        assert_eq!(chosen("b -", Some("_ k"), &["_ _", "_ _"]), "b k");
        assert_eq!(chosen("- -", None, &["a _", "a k"]), "a k");
        assert_eq!(chosen("b _", Some("a k"), &["_ _", "_ _"]), "b");
        assert_eq!(chosen("- -", Some("a k"), &["b _", "b _"]), "b");
    }
}

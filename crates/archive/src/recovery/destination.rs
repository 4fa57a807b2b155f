//! Where a recovered cluster's backups go.
//!
//! They continue beside the archive that was read. The stored URL may be a lost site's mount point,
//! or production's bucket if the archive is a copy.

use super::{Inputs, Plan};
use crate::destination::{absolute_url, access_settings, location};
use crate::error::Error;
use crate::safeguards::inherited_recipients;
use archive_engine::{PredecessorUrls, Record, Target, trim_url};
use settings::cluster::{Stored, decode};
use settings::{Backup, Config};
use state::backup::{ACCESS_SETTINGS, InheritedBackups};
use state::{Table, View, rules};

const URL: &str = "backup.url";
const RECIPIENTS: &str = "backup.encrypt_to";

/// The URL that the operator has named, without a cluster's ID, and the settings that reached it.
pub(super) struct SourceUrl {
    url: String,
    access: Stored,
}

impl SourceUrl {
    pub(super) fn new(url: &str, settings: &Backup) -> Self {
        Self {
            url: trim_url(&absolute_url(url.trim())).into(),
            access: access_settings(settings, &Stored::new()),
        }
    }
}

fn is_same(url: &str, other: &str) -> bool {
    location(trim_url(url)) == location(trim_url(other))
}

/// The settings for reading `url`, given those that the cluster used for its own URL.
pub(super) fn access_to(url: &str, config: &Config, used: Backup) -> Backup {
    let scheme = |url: &str| url.trim().split_once("://").map(|(scheme, _)| scheme.to_owned());
    if !used.url.is_empty() && location(trim_url(url)).starts_with(location(trim_url(&used.url))) {
        used
    } else if scheme(url) == scheme(&used.url) {
        let own = access_settings(&config.backup, &Stored::new());
        Config { backup: used, ..Config::default() }.with_stored(&own).backup
    } else {
        // The endpoint of one cloud must not receive the credentials for another.
        config.backup.clone()
    }
}

/// The backup settings of a cluster with this state. Their URL is empty if it has no backups.
pub fn backup_settings(config: &Config, view: &View) -> Result<Backup, Error> {
    Ok(config.with_stored(&known_settings(config, view)?).backup)
}

/// The stored settings, and those that only the archive's record has, because they were in the lost
/// nodes' files.
fn known_settings(config: &Config, view: &View) -> Result<Stored, Error> {
    let target = Record::of(view)?.target;
    let stored = decode(&view.catalog(Table::Settings)?.rows);
    let mut known = Stored::from([(RECIPIENTS.into(), target.recipients)]);
    if config.backup.url.is_empty() && stored.get(URL).is_none_or(|url| *url == target.url) {
        known.extend(target.access);
        known.insert(URL.into(), target.url);
    }
    let defaults = Config::default().cluster_values();
    let values = config.cluster_values();
    known.retain(|name, value| !value.is_empty() && values.get(name) == defaults.get(name));
    known.extend(stored);
    Ok(known)
}

impl Plan<'_> {
    /// The URL at which backups continue, and the predecessor's, if they are known to differ.
    #[must_use]
    pub fn moved_url(&self) -> Option<(&str, String)> {
        let Inputs { config, survivor, .. } = self.inputs;
        let found = self.archive.as_ref().filter(|_| config.backup.url.is_empty())?;
        let previous = match survivor {
            Some(survivor) => Record::of(&survivor.view).ok()?.target.url,
            None => found.inventory.fulls.last()?.manifest.url.clone()?,
        };
        let url = found.given.as_ref()?.url.as_str();
        (!previous.is_empty() && !is_same(url, &previous)).then_some((url, previous))
    }
}

/// `newest` is the predecessor's newest state, because an earlier point must not revive an old URL or key.
pub(super) fn inherit(plan: &Plan<'_>, newest: &View) -> Result<InheritedBackups, Error> {
    let Inputs { config, is_rehearsal, .. } = plan.inputs;
    // With automatic membership, the settings alone say where backups go.
    if config.cluster.automatic {
        let keys = decode(&newest.catalog(Table::Settings)?.rows).remove(RECIPIENTS);
        let settings = keys.filter(|it| !it.is_empty()).map(|it| (RECIPIENTS.into(), Some(it)));
        return Ok(InheritedBackups {
            settings: Vec::from_iter(settings),
            record: inherited_recipients(newest)?,
            // The URL does not move. And empty nodes recover independently, perhaps with a release
            // that would not write this row.
            predecessor_urls: None,
        });
    }
    let mut stored = known_settings(config, newest)?;
    let given = plan.watched_archive().and_then(|it| it.given.as_ref());
    if is_rehearsal {
        // An empty stored URL also overrides the config files.
        stored.insert(URL.into(), String::new());
    } else if let Some(given) =
        given.filter(|it| !is_same(&it.url, &config.with_stored(&stored).backup.url))
    {
        stored.retain(|name, _| name != URL && !ACCESS_SETTINGS.contains(&name.as_str()));
        if config.backup.url.is_empty() {
            stored.insert(URL.into(), given.url.clone());
            stored.extend(given.access.clone());
        }
    }
    let record = first_record(&config.with_stored(&stored).backup.url, given, newest)?;
    let names = ACCESS_SETTINGS.into_iter().chain([URL, RECIPIENTS]);
    let settings = names.map(|name| (name.to_owned(), stored.remove(name))).collect();
    let predecessor_urls =
        if is_rehearsal { None } else { predecessor_urls(plan, newest)?.encode() };
    Ok(InheritedBackups { settings, record, predecessor_urls })
}

fn predecessor_urls(plan: &Plan<'_>, newest: &View) -> Result<PredecessorUrls, Error> {
    let recorded = Some(Record::of(newest)?.target.url).filter(|it| !it.is_empty());
    // A restored directory has forgotten the original's URL.
    let url =
        recorded.or_else(|| plan.watched_archive()?.inventory.fulls.last()?.manifest.url.clone());
    Ok(PredecessorUrls::of(newest)?.of_successor(&url.unwrap_or_default()))
}

/// It has `url` if the predecessor's archive is there, so that the leader notices an empty mount point.
fn first_record(
    url: &str,
    given: Option<&SourceUrl>,
    newest: &View,
) -> Result<Option<Vec<u8>>, Error> {
    let Target { url: previous, recipients, .. } = Record::of(newest)?.target;
    let has_moved = !is_same(url, &previous);
    if url.is_empty() || (has_moved && !given.is_some_and(|it| is_same(url, &it.url))) {
        return inherited_recipients(newest);
    }
    let target = Target { url: trim_url(url).into(), recipients, ..Target::default() };
    let previous = Some(previous).filter(|it| has_moved && !it.is_empty());
    Ok(Some(Record::inherited(target, previous).encode()))
}

/// The part of `backups` that the `restored` state lacks and can store.
pub(super) fn changes_to(
    restored: &View,
    mut backups: InheritedBackups,
) -> Result<InheritedBackups, Error> {
    let stored = decode(&restored.catalog(Table::Settings)?.rows);
    backups.settings.retain(|(name, value)| stored.get(name) != value.as_ref());
    if restored.rules() < rules::ARCHIVE_RECORD {
        backups = InheritedBackups { settings: backups.settings, ..InheritedBackups::default() };
    }
    Ok(backups)
}

//! Chooses among the archives of several clusters at one URL.
//!
//! Empty nodes use the choice to restore. A leader uses it to report what they would do.

use crate::inventory::Inventory;
use crate::layout::{Predecessor, index_in};

/// What the choice needs to know about one cluster's archive.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// The cluster's ID in hexadecimal.
    pub cluster: String,
    /// Its `cluster.name`, which may be empty. `None` if no manifest has it, as up to 0.4.0.
    pub name: Option<String>,
    /// The newest entry in any object.
    pub last: u64,
    /// The newest wall-clock stamp of a write; 0 if none has one.
    pub written_ms: u64,
    /// Whether a full backup was completed. Later damage does not change this: a restore must then
    /// fail, and not fall back to the much older data of a predecessor.
    pub has_backup: bool,
    pub predecessors: Vec<Predecessor>,
}

impl Summary {
    /// `None` if the archive has neither log nor a full backup.
    #[must_use]
    pub fn of(cluster: &str, inventory: &Inventory) -> Option<Self> {
        let unreadable = inventory.corrupt.iter().filter_map(|name| index_in("full", name)).max();
        let manifests = || inventory.fulls.iter().rev().map(|full| &full.manifest);
        let predecessors = manifests().map(|it| &it.predecessors).find(|it| !it.is_empty());
        let stamps = inventory.segments.iter().map(|it| it.time_ms);
        Some(Self {
            cluster: cluster.to_owned(),
            name: manifests().find_map(|it| it.cluster_name.clone()),
            last: inventory.newest().map(|(index, _)| index).max(unreadable)?,
            written_ms: stamps.chain(manifests().map(|it| it.stamp_ms)).max().unwrap_or(0),
            has_backup: !inventory.fulls.is_empty() || unreadable.is_some(),
            predecessors: predecessors.cloned().unwrap_or_default(),
        })
    }

    /// Whether this cluster was restored from `cluster`, directly or through others.
    #[must_use]
    pub fn descends_from(&self, cluster: &str) -> bool {
        self.predecessors.iter().any(|it| it.cluster == cluster)
    }

    /// Whether this cluster was restored from `other`, and `other` has archived nothing since.
    #[must_use]
    pub fn supersedes(&self, other: &Self) -> bool {
        self.predecessors.iter().any(|it| it.covers(&other.cluster, other.last))
    }

    /// Whether recoveries have replaced `cluster` with this one. A restored copy replaces nothing.
    #[must_use]
    pub fn replaces(&self, cluster: &str) -> bool {
        self.predecessors.iter().any(|it| it.cluster == cluster && it.replaced_ms.is_some())
    }

    fn may_be_named(&self, name: &str) -> bool {
        self.name.as_ref().is_none_or(|own| own == name)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Choice<'a> {
    /// There is no archive.
    Empty,
    Restore(&'a Summary),
    /// Each of these could be the latest, so a person has to decide.
    Ambiguous(Vec<&'a Summary>),
}

/// The archive that empty nodes with this `cluster.name` restore.
#[must_use]
pub fn choose<'a>(archives: &'a [Summary], name: &str) -> Choice<'a> {
    let mut candidates: Vec<_> = archives.iter().collect();
    // If there is only log, the restore fails, and the cluster does not start empty beside it.
    if candidates.iter().any(|it| it.has_backup) {
        candidates.retain(|it| it.has_backup);
    }
    if candidates.iter().any(|it| it.name.as_deref() == Some(name)) {
        candidates.retain(|it| it.may_be_named(name));
    }
    latest(candidates)
}

/// The candidate that no other one supersedes.
#[must_use]
pub fn latest(candidates: Vec<&Summary>) -> Choice<'_> {
    let is_latest = |archive: &&Summary| !candidates.iter().any(|it| it.supersedes(archive));
    let latest: Vec<_> = candidates.iter().copied().filter(is_latest).collect();
    match latest[..] {
        [] if candidates.is_empty() => Choice::Empty,
        // Archives that were renamed can supersede each other.
        [] => Choice::Ambiguous(candidates),
        [only] => Choice::Restore(only),
        _ => Choice::Ambiguous(latest),
    }
}

/// The clusters that were restored from `cluster` under the name in its archive. They count even if
/// `cluster` has written since, as it does when its volumes return after a restore.
#[must_use]
pub fn successors<'a>(archives: &'a [Summary], cluster: &str) -> Vec<&'a Summary> {
    let name = archives.iter().find(|it| it.cluster == cluster).and_then(|it| it.name.as_deref());
    let descendants = archives.iter().filter(|it| it.has_backup && it.descends_from(cluster));
    descendants.filter(|it| name.is_none_or(|name| it.may_be_named(name))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An archive that ends at entry 10. `from` has its predecessors and their restored entries.
    fn archive(cluster: &str, name: Option<&str>, from: &[(&str, u64)]) -> Summary {
        let predecessor = |it: &(&str, u64)| Predecessor {
            cluster: it.0.into(),
            index: it.1,
            kept: None,
            replaced_ms: None,
        };
        Summary {
            cluster: cluster.into(),
            name: name.map(str::to_owned),
            last: 10,
            written_ms: 0,
            has_backup: true,
            predecessors: from.iter().map(predecessor).collect(),
        }
    }

    fn chosen<'a>(archives: &'a [Summary], name: &str) -> Vec<&'a str> {
        match choose(archives, name) {
            Choice::Empty => Vec::new(),
            Choice::Restore(only) => vec![&only.cluster],
            Choice::Ambiguous(all) => all.into_iter().map(|it| it.cluster.as_str()).collect(),
        }
    }

    #[test]
    fn a_restore_under_another_name_is_no_successor() {
        for name in ["live", ""] {
            let all = [archive("a", Some(name), &[]), archive("b", Some("drill"), &[("a", 10)])];
            assert_eq!(chosen(&all, name), ["a"]);
            assert_eq!(chosen(&all, "drill"), ["b"]);
            assert_eq!(chosen(&all, "new"), ["b"]);
            assert!(successors(&all, "a").is_empty());
        }
    }

    #[test]
    fn archives_without_a_name_remain_candidates() {
        for (old, new) in [(None, None), (None, Some("live")), (Some("live"), None)] {
            for (restored, expected) in [(10, &["b"][..]), (9, &["a", "b"])] {
                let all = [archive("a", old, &[]), archive("b", new, &[("a", restored)])];
                assert_eq!(chosen(&all, "live"), expected);
                assert_eq!(successors(&all, "a"), [&all[1]]);
            }
        }
    }

    #[test]
    fn an_archive_without_a_backup_counts_only_if_there_is_no_other() {
        let log_only = Summary { has_backup: false, ..archive("b", None, &[]) };
        let all = [archive("a", None, &[]), log_only];
        assert_eq!(chosen(&all, "live"), ["a"]);
        assert_eq!(chosen(&all[1..], "live"), ["b"]);
        assert_eq!(choose(&[], "live"), Choice::Empty);
    }

    #[test]
    fn two_restores_of_one_archive_are_ambiguous() {
        let restored = |cluster| archive(cluster, Some("live"), &[("a", 10)]);
        let all = [archive("a", Some("live"), &[]), restored("b"), restored("c")];
        assert_eq!(chosen(&all, "live"), ["b", "c"]);
    }
}

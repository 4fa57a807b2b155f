//! Compares the members' versions, settings and tokens files.

use std::collections::{BTreeMap, BTreeSet};

use super::findings::Findings;
use super::{Facts, set_command};
use crate::cluster_settings::HIDDEN;
use api::findings::{self, Alarm};
use api::health::Observations;
use api::health::Severity::{Advice, Failure};
use api::units::{parse_duration, parse_size};

/// Values that are not equal on all members.
struct Disagreement<'a> {
    /// The most common value that is not empty. The leader's wins a tie.
    usual: &'a str,
    /// The member with another value, if there is only one.
    outlier: Option<u64>,
    /// Each member's value, for people.
    listing: String,
    /// Some member has a larger limit or period than `usual`, or none at all.
    usual_keeps_less: bool,
}

/// A number, size or duration. 0 may mean that there is no limit.
fn amount(text: &str) -> Option<u128> {
    let amount =
        parse_size(text).map(u128::from).or_else(|| Some(parse_duration(text)?.as_millis()))?;
    Some(if amount == 0 { u128::MAX } else { amount })
}

fn compare<'a>(
    facts: &Facts,
    values: impl Iterator<Item = (u64, &'a str)>,
) -> Option<Disagreement<'a>> {
    let values: Vec<_> = values.collect();
    // An empty value may turn something off, such as backups or their encryption.
    let (_, usual) = *values.iter().max_by_key(|(id, value)| {
        let count = values.iter().filter(|(_, other)| other == value).count();
        (!value.is_empty(), count, Some(*id) == facts.leader_id())
    })?;
    let others: Vec<_> = values.iter().filter(|(_, value)| *value != usual).collect();
    let outlier = match others[..] {
        [] => return None,
        [(id, _)] => Some(*id),
        _ => None,
    };
    let listing: Vec<_> = values.iter().map(|(id, it)| format!("node {id} has {it:?}")).collect();
    let usual_keeps_less = amount(usual)
        .is_some_and(|own| others.iter().any(|(_, it)| own == u128::MAX || amount(it) > Some(own)));
    Some(Disagreement { usual, outlier, listing: listing.join(", "), usual_keeps_less })
}

fn differing_settings(
    facts: &Facts,
    settings: fn(&Observations) -> &BTreeMap<String, String>,
) -> impl Iterator<Item = (&String, Disagreement<'_>)> {
    let names: BTreeSet<_> = facts.observed().flat_map(|(_, it)| settings(it).keys()).collect();
    names.into_iter().filter_map(move |name| {
        let values = facts.observed().filter_map(|(id, it)| Some((id, &**settings(it).get(name)?)));
        Some((name, compare(facts, values)?))
    })
}

pub(super) fn check(facts: &Facts, found: &mut Findings) {
    let versions = facts.reports.iter().map(|(id, it)| (*id, &*it.status.version));
    if let Some(Disagreement { outlier, listing, .. }) = compare(facts, versions) {
        let observed = format!("The members run different versions: {listing}.");
        found.add(Advice, findings::VERSIONS_DIFFER, outlier, observed);
    } else if facts.reports.values().any(|it| it.status.upgrade_held) {
        let observed = "The upgrade is held. Finalizing it enables the new features, and ends the \
                        option to roll back.";
        found.add(Advice, findings::UPGRADE_HELD, None, observed).command =
            Some("mmapctl cluster upgrade --finalize".into());
    }
    for (name, it) in differing_settings(facts, |it| &it.cluster_settings) {
        if facts.stored.as_ref().is_ok_and(|stored| !stored.setting_names.contains(name)) {
            let observed = format!("The members disagree about {name}: {}.", it.listing);
            found.add(Failure, Alarm::SettingsDiffer.kind(), it.outlier, observed).command =
                set_command(name, it.usual).filter(|_| it.usual != HIDDEN && !it.usual_keeps_less);
        }
    }
    for (name, it) in differing_settings(facts, |it| &it.raft_settings) {
        let observed = format!("The members disagree about {name}: {}.", it.listing);
        found.add(Advice, findings::RAFT_SETTINGS_DIFFER, it.outlier, observed);
    }
    let files = facts.observed().map(|(id, it)| (id, it.tokens_file.as_deref().unwrap_or("none")));
    if let Some(Disagreement { outlier, listing, .. }) = compare(facts, files) {
        let observed = format!("The members' tokens files have different digests: {listing}.");
        found.add(Failure, Alarm::TokensDiffer.kind(), outlier, observed);
    }
}

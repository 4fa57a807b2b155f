//! Judges a recovery by the model.
//!
//! - The state is the model's at the reported point, and that point is the requested one.
//! - A recovery fails only if the intact sources do not reach its point.
//! - An error that names an earlier point names the latest one, and a recovery of that one succeeds.

use crate::files::{Recovered, Site};
use crate::model::Cluster;
use archive::recovery::PlanError;
use archive::{Error, Target};

/// Where the state of a successful recovery comes from, or how it failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Outcome {
    /// There is no survivor, or it is on another branch.
    ArchiveAlone,
    /// The survivor and the archive's later log. No full backup is newer.
    Survivor,
    /// A predecessor's archive, although there is a survivor.
    Predecessor,
    /// The archive, although there is a survivor.
    Archive,
    /// The survivor, because the archive has a gap before it.
    SurvivorAfterGap,
    /// The survivor, because no full backup is intact.
    SurvivorWithoutFull,
    /// A full backup, and the survivor's log within a gap.
    GapFilled,
    RefusedAtGap,
    RefusedAtFork,
    Refused,
}

/// # Panics
/// If the recovery of `target` from `site`, which has the files of `cluster`, breaks a promise.
pub(crate) fn check(cluster: &Cluster, site: &Site, target: Target) -> Outcome {
    let result = site.recover(target);
    let is_earlier = cluster.index_of(target).is_none();
    // Only a manifest names the predecessor. The plan also needs a state of the cluster itself, because
    // its successor inherits the newest backup URL and encryption keys.
    let has_state = cluster.kept().is_some() || cluster.complete_fulls().next().is_some();
    let owner = match cluster.predecessor.as_deref() {
        Some(predecessor) if is_earlier && cluster.has_manifest() && has_state => predecessor,
        _ if is_earlier => {
            assert!(result.is_err(), "the point is from before the cluster: {result:?}");
            return Outcome::Refused;
        }
        _ => cluster,
    };
    match result {
        Ok(recovered) => {
            check_success(owner, target, &recovered);
            if is_earlier && cluster.kept().is_some() {
                Outcome::Predecessor
            } else {
                source(owner, target, recovered.point.index)
            }
        }
        Err(error) => {
            assert!(!must_succeed(owner, target), "the point is reachable, but: {error}");
            let PlanError::Archive(Error::Gap { reached, .. }) = error else {
                let is_fork = matches!(error, PlanError::Fork(_));
                assert_eq!(is_fork, owner.has_fork() && target == Target::Latest, "{error}");
                return if is_fork { Outcome::RefusedAtFork } else { Outcome::Refused };
            };
            let reachable = owner.last_reachable(owner.index_of(target).unwrap());
            let latest = reachable..=Some(last_wanted(owner, target));
            assert!(latest.contains(&Some(reached.index)), "not in {latest:?}: {error}");
            assert_eq!(owner.last_reachable(reached.index), Some(reached.index), "{error}");
            check(cluster, site, Target::Revision(reached.index));
            Outcome::RefusedAtGap
        }
    }
}

/// A time includes the entries before the next write.
fn last_wanted(cluster: &Cluster, target: Target) -> u64 {
    let index = cluster.index_of(target).unwrap();
    if matches!(target, Target::Time(_)) { cluster.next_write(index) - 1 } else { index }
}

fn must_succeed(cluster: &Cluster, target: Target) -> bool {
    let index = cluster.index_of(target).unwrap();
    let reachable = cluster.last_reachable(index);
    match target {
        // The operator has to give up entries that the listing promises.
        Target::Latest => {
            let is_complete = reachable >= cluster.archive_end() || !cluster.has_corruption();
            reachable.is_some() && is_complete && !cluster.has_fork()
        }
        Target::Revision(_) => reachable == Some(index) && cluster.archive_end().is_some(),
        // Only the next write shows that none is missing.
        Target::Time(_) => cluster
            .ranges()
            .any(|it| it.contains(&index) && it.contains(&cluster.next_write(index))),
    }
}

fn check_success(cluster: &Cluster, target: Target, recovered: &Recovered) {
    let Recovered { point, state, planned, warnings } = recovered;
    assert_eq!(*state, cluster.state_at(point.index), "the state is not that of {point}");
    let times = cluster.changed_ms(point.index)..=cluster.time_ms(point.index);
    assert!(times.contains(&point.time_ms), "the time of {point:?} is not in {times:?}");
    let wanted = last_wanted(cluster, target);
    match target {
        Target::Latest => {
            assert!(!cluster.has_fork(), "one branch of a fork was chosen");
            assert_eq!(Some(point.index), cluster.last_reachable(wanted), "entries were lost");
            assert_eq!(planned.index, point.index, "the plan named another point");
            assert!(times.contains(&planned.time_ms), "the plan's {planned:?} is not in {times:?}");
        }
        Target::Revision(_) => assert_eq!(point.index, wanted, "another revision was recovered"),
        Target::Time(_) => {
            assert!(point.index <= wanted, "{point} has a later write");
            let omitted = cluster.next_write(point.index);
            if omitted <= wanted {
                let known = cluster.archive_end().max(cluster.kept());
                assert!(Some(omitted) > known, "the write {omitted} was lost");
                let is_reported = warnings.iter().any(|it| it.contains("the archive ends before"));
                assert!(is_reported, "no warning says that {point} is too early");
            }
        }
    }
}

fn source(cluster: &Cluster, target: Target, index: u64) -> Outcome {
    let Some(kept) = cluster.kept() else { return Outcome::ArchiveAlone };
    let has_newer_full = cluster.complete_fulls().any(|it| (kept + 1..=index).contains(&it));
    if kept <= index && !has_newer_full && !matches!(target, Target::Time(_)) {
        Outcome::Survivor
    } else if cluster.archived_ranges().any(|it| it.contains(&index)) {
        Outcome::Archive
    } else if index < kept {
        Outcome::GapFilled
    } else if cluster.intact_fulls().any(|it| it <= index) {
        Outcome::SurvivorAfterGap
    } else {
        Outcome::SurvivorWithoutFull
    }
}

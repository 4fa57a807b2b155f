//! Cases that seeds have found, and the wording of remedies.

use crate::checks::{Outcome, check};
use crate::files::Site;
use crate::model::{Cluster, Full, Object, Survivor};
use archive::recovery::PlanError;
use archive::{Selector, Target, draft_successor, prepare_bootstrap};

fn full(index: u64) -> Full {
    Full { index, manifest: Object::Intact, part: Object::Intact }
}

/// Its log begins at `committed`.
fn survivor(committed: u64, last: u64) -> Option<Survivor> {
    let (compacted, checkpoint, shared) = (committed, committed, committed);
    Some(Survivor { compacted, checkpoint, committed, shared, last, has_log: true })
}

/// Twelve entries in three segments.
fn cluster(fulls: Vec<Full>, survivor: Option<Survivor>) -> Cluster {
    let segments = [1..=4, 5..=8, 9..=12].map(|it| (it, Object::Intact)).into();
    Cluster { last: 12, fulls, segments, survivor, ..Cluster::default() }
}

#[test]
fn a_survivor_reaches_a_time_before_every_full_backup() {
    for fulls in [vec![], vec![full(11)]] {
        let cluster = cluster(fulls, survivor(5, 5));
        let outcome = check(&cluster, &Site::new(&cluster), Target::Time(cluster.time_ms(7)));
        assert_eq!(outcome, Outcome::SurvivorWithoutFull);
    }
}

#[test]
fn replaced_entries_do_not_count_for_a_survivors_time() {
    let mut cluster = cluster(vec![full(2)], survivor(6, 11));
    cluster.segments[0].1 = Object::Deleted;
    let site = Site::new(&cluster);
    assert_eq!(site.recover(Target::Revision(6)).unwrap().point.time_ms, cluster.time_ms(6));
    assert_eq!(check(&cluster, &site, Target::Time(cluster.time_ms(7))), Outcome::SurvivorAfterGap);
}

/// The errors of the command and of the setting, for a point in the syntax of `cluster.recover`.
fn refusals(cluster: &Cluster, mut site: Site, target: Target, point: &str) -> [String; 2] {
    let Err(PlanError::Archive(error)) = site.recover(target) else { panic!("no archive error") };
    site.config.cluster.recover = format!("{}@{point}", cluster.id());
    let dir = replica::node::lock(&site.config).unwrap();
    let result = match &site.survivor {
        Some(survivor) => draft_successor(&dir, &site.config, Some(survivor), &drop),
        None => prepare_bootstrap(&dir, &site.config, &drop),
    };
    [error.explain(Selector::Flag), result.unwrap_err()]
}

#[track_caller]
fn assert_ends(message: &str, remedy: &str) {
    assert!(message.ends_with(remedy), "{message}");
}

#[test]
fn the_remedy_for_a_gap_names_the_flag_or_the_setting() {
    for survivor in [None, survivor(3, 3)] {
        let mut cluster = cluster(vec![full(2)], survivor);
        cluster.segments[2].1 = Object::Corrupt;
        let [command, setting] =
            refusals(&cluster, Site::new(&cluster), Target::Revision(10), "10");
        assert_ends(&command, "; to stop there, use --revision 8");
        assert_ends(&setting, "; to stop there, use cluster.recover = CLUSTER_ID@8");
    }
}

#[test]
fn the_remedy_for_a_full_backup_with_a_wrong_clock_names_the_flag_or_the_setting() {
    let cluster = cluster(Vec::new(), None);
    let site = Site::new(&cluster);
    site.upload_full(&cluster, &full(2), cluster.time_ms(2) + 60_000);
    let at = cluster.time_ms(10);
    let [command, setting] = refusals(&cluster, site, Target::Time(at), &api::moment::utc(at));
    assert_ends(&command, "was ahead; use a later time, or --revision");
    assert_ends(&setting, "was ahead; use a later time, or cluster.recover = CLUSTER_ID@REVISION");
}

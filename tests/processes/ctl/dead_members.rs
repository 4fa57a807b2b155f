//! `mmapctl cluster` and `mmapctl health` agree about dead members.

use super::Ctl;
use super::support::process::Cluster;

#[test]
fn a_surviving_follower_shows_dead_members_at_once() {
    survivor_shows_dead_members(1);
}

#[test]
fn a_surviving_leader_shows_dead_members_at_once() {
    survivor_shows_dead_members(0);
}

fn survivor_shows_dead_members(places_after_leader: usize) {
    let mut cluster = Cluster::start(3, "");
    let (leader, _) = cluster.leader_after(0);
    let survivor = (leader + places_after_leader) % 3;
    let urls = Ctl::of(&cluster).endpoints;
    let ctl = Ctl { endpoints: vec![urls[survivor].clone()] };
    cluster.nodes[(survivor + 1) % 3].kill();
    cluster.nodes[(survivor + 2) % 3].kill();
    let (table, json) = (ctl.says(&["cluster"]), ctl.json(&["cluster"]));
    for (at, url) in urls.iter().enumerate() {
        let row = table.lines().find(|row| row.contains(&format!("{url} "))).expect("a row each");
        assert_eq!(row.contains(" silent "), at != survivor, "{table}");
        assert_eq!(json["members"][at]["answers"], at == survivor, "{json}");
    }
}

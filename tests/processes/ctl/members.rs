//! `mmapctl member` does what its help says.

use super::Ctl;
use super::support::process::{Cluster, wait};

#[test]
fn an_added_member_becomes_a_voter_once_it_has_caught_up() {
    let cluster = Cluster::start(3, "");
    let follower = (cluster.leader_after(0).0 + 1) % 3;
    let mut ctl = Ctl::of(&cluster);
    let (id, url) = (cluster.nodes[follower].id.to_string(), ctl.endpoints.remove(follower));
    ctl.says(&["member", "remove", &id]);
    assert_eq!(ctl.json(&["member", "add", &id, &url])["members"][follower]["url"], url.as_str());
    wait("the member votes", || {
        (ctl.json(&["member", "list"])["members"][follower]["voter"] == true).then_some(())
    });
}

//! Members that move. Each announces its address, and the leader stores it.

use engine::{Answer, Event, MemberChange, MembershipError, Refusal};
use raft::types::NodeId;
use store::StoreError;
use testing::SimDisk;

use super::scripted::{Files, Lab, url};

fn announce(lab: &mut Lab, to: u64, id: u64, address: &str) {
    let life = lab.lives[&id];
    lab.event(to, Event::Located(NodeId(id), life, address.into()));
}

fn stored(lab: &Lab, at: u64, id: u64) -> &str {
    &lab.raft(at).membership().addresses[&NodeId(id)]
}

/// Its answers would go to the earlier address, and the leader could not commit anything.
#[test]
fn a_follower_that_lacks_entries_answers_where_the_leader_is_now() {
    let (all, second, third) = ([1, 2, 3], url(11), url(12));
    let mut lab = Lab::settled(3, |_| Files::Lazy, 1);
    lab.no_entries.insert((1, 3));
    announce(&mut lab, 1, 1, &second);
    lab.go_on(&all, 10);
    assert_eq!((stored(&lab, 2, 1), stored(&lab, 3, 1)), (&*second, &*url(1)));

    announce(&mut lab, 3, 1, &third);
    lab.no_entries.clear();
    lab.go_on(&all, 100);
    assert_eq!(stored(&lab, 3, 1), second, "the entry arrived after the announcement");
    assert_eq!(lab.nodes[&3].core.address(NodeId(1)), Some(&*third));

    announce(&mut lab, 1, 1, &third);
    lab.go_on(&all, 10);
    for at in all {
        assert_eq!(stored(&lab, at, 1), third);
    }
}

#[test]
fn a_leader_finds_a_learner_that_moved_before_the_leader_knew_it() {
    let voters = [1, 2, 3];
    let mut lab = Lab::settled(3, |_| Files::Lazy, 1);
    lab.no_entries.insert((1, 2));
    let incarnation = Some(lab.lives[&4]);
    lab.change(1, MemberChange::Add { id: NodeId(4), url: url(4), incarnation, promote: false });
    lab.go_on(&voters, 4);
    lab.joined.insert(4, lab.raft(1).membership().clone());
    lab.down.insert(4, SimDisk::new(4));
    lab.start(4);
    lab.go_on(&[1, 2, 3, 4], 20);

    lab.cut.extend(voters.map(|id| (id, 4)));
    announce(&mut lab, 4, 4, &url(14));
    announce(&mut lab, 2, 4, &url(14));
    lab.no_entries.clear();
    lab.go_on(&voters, 100);
    lab.cut(1, &[2, 3]);
    lab.elect(2, &[3]);
    lab.go_on(&[2, 3], 10);
    assert_eq!(stored(&lab, 2, 4), url(4), "the stream began too early");

    assert!(lab.overhear(200, (4, 2)).len() > 1, "the learner keeps opening streams");
    announce(&mut lab, 2, 4, &url(14));
    lab.go_on(&[2, 3], 10);
    assert_eq!(stored(&lab, 3, 4), url(14));
}

#[test]
fn a_new_leader_stores_its_address_although_it_has_replayed_an_older_one() {
    let mut lab = Lab::settled(3, |_| Files::Lazy, 1);
    lab.no_entries.insert((1, 3));
    announce(&mut lab, 1, 3, &url(12));
    lab.go_on(&[1, 2, 3], 10);
    announce(&mut lab, 3, 3, &url(13));
    lab.no_entries.clear();
    lab.go_on(&[1, 2, 3], 100);
    assert_eq!(stored(&lab, 3, 3), url(12));

    lab.cut(1, &[2, 3]);
    lab.elect(3, &[2]);
    lab.go_on(&[2, 3], 20);
    assert_eq!(stored(&lab, 2, 3), url(13));
}

/// Another folder runs under the name of the member, as after a copy of its machine.
#[test]
fn only_the_member_itself_says_where_it_is() {
    let mut lab = Lab::settled(3, |_| Files::Lazy, 1);
    lab.event(1, Event::Located(NodeId(3), lab.lives[&3] + 1, url(13)));
    lab.event(1, Event::Located(NodeId(9), 90, url(19)));
    lab.go_on(&[1, 2, 3], 10);
    assert_eq!(stored(&lab, 1, 3), url(3));
    assert!(!lab.raft(1).membership().addresses.contains_key(&NodeId(9)));
}

/// Member 4 moves to a new machine with an empty disk while member 5 is down. Then 5 returns.
fn replaced_during_an_absence() -> Lab {
    let mut lab = Lab::settled(5, |_| Files::Lazy, 1);
    lab.crash(5);
    lab.wipe(4);
    lab.change(1, MemberChange::Remove { id: NodeId(4) });
    lab.go_on(&[1, 2, 3], 20);
    let incarnation = Some(lab.lives[&4]);
    lab.change(1, MemberChange::Add { id: NodeId(4), url: url(14), incarnation, promote: true });
    lab.go_on(&[1, 2, 3], 4);
    lab.joined.insert(4, lab.raft(1).membership().clone());
    lab.start(4);
    lab.go_on(&[1, 2, 3, 4], 100);
    assert!(lab.raft(4).membership().is_voter(NodeId(4)));
    lab.start(5);
    announce(&mut lab, 5, 4, &url(14));
    assert_eq!(address_of_4(&lab), url(4), "an announcement alone proves nothing");
    lab
}

fn address_of_4(lab: &Lab) -> &str {
    lab.nodes[&5].core.address(NodeId(4)).expect("it is a member")
}

#[test]
fn an_outdated_voter_sends_its_vote_to_the_machine_that_has_replaced_a_member() {
    let mut lab = replaced_during_an_absence();
    lab.elect(4, &[3, 5]);
    assert_eq!((stored(&lab, 5, 4), address_of_4(&lab)), (&*url(4), &*url(14)));
}

#[test]
fn an_outdated_voter_responds_to_a_leader_that_has_replaced_a_member() {
    let mut lab = replaced_during_an_absence();
    lab.cut(5, &[1, 2, 3, 4]);
    lab.elect(4, &[1, 2, 3]);
    lab.cut.clear();
    lab.no_entries.insert((4, 5));
    lab.go_on(&[1, 2, 3, 4, 5], 10);
    assert_eq!((stored(&lab, 5, 4), address_of_4(&lab)), (&*url(4), &*url(14)));
}

#[test]
fn a_replaced_machine_does_not_take_the_address_of_its_successor() {
    let mut lab = replaced_during_an_absence();
    let mut former = Lab::settled(5, |_| Files::Lazy, 4);
    former.tick(4, 10);
    former.net.retain(|flight| flight.ends() == (4, 5));
    lab.elect(2, &[1, 3, 4, 5]);
    lab.go_on(&[1, 2, 3, 4, 5], 100);
    lab.event(5, Event::Located(NodeId(4), lab.lives[&4] - 1, url(4)));
    assert!(!former.net.is_empty());
    former.net.drain(..).for_each(|heartbeat| lab.arrive(heartbeat));
    assert_eq!(address_of_4(&lab), url(14));
}

#[test]
fn an_address_from_an_operator_counts_until_the_member_says_another() {
    let all = [1, 2, 3];
    let mut lab = Lab::settled(3, |_| Files::Lazy, 1);
    announce(&mut lab, 1, 3, &url(13));
    lab.go_on(&all, 10);
    let set = MemberChange::Set { id: NodeId(3), voter: None, url: Some(url(23)) };
    lab.change(1, set);
    lab.go_on(&all, 50);
    assert_eq!(stored(&lab, 1, 3), url(23));
    announce(&mut lab, 1, 3, &url(33));
    lab.go_on(&all, 10);
    assert_eq!(stored(&lab, 1, 3), url(33));
}

#[test]
fn members_are_recorded_once_and_only_if_there_are_others() {
    let alone = Lab::alone(Files::Lazy);
    assert!(alone.raft(1).membership().incarnations.is_empty());
    Lab::settled(2, |_| Files::Lazy, 1);

    // The third founder was never heard, so its folder stays unknown.
    let mut lab = Lab::new(3, |_| Files::Lazy);
    lab.cut(3, &[1, 2]);
    lab.elect(1, &[2]);
    lab.go_on(&[1, 2], 400);
    assert_eq!(lab.raft(2).membership().incarnations.len(), 2);
    let last = lab.raft(1).last();
    lab.go_on(&[1, 2], 1000);
    assert_eq!(lab.raft(1).last(), last, "there is nothing to add");
}

#[test]
fn addresses_that_no_entry_can_hold_are_refused() {
    let mut lab = Lab::settled(3, |_| Files::Lazy, 1);
    for (len, fits) in [(700, true), (1400, false)] {
        let url = Some(format!("http://{}", "a".repeat(len)));
        let waiter = lab.change(1, MemberChange::Set { id: NodeId(3), voter: None, url });
        lab.go_on(&[1, 2, 3], 4);
        let Some(Answer::Changed(outcome)) = lab.answers.get(&waiter) else { panic!("{len}") };
        assert_eq!(outcome.is_ok(), fits, "{outcome:?}");
        assert!(fits || *outcome == Err(MembershipError::TooMany));
    }
}

/// Restarts a node with a member list.
fn restart_with_list(lab: &mut Lab, id: u64, list: &[(u64, String)]) {
    lab.crash(id);
    lab.start(id);
    let (_, own) = list.iter().find(|(listed, _)| *listed == id).expect("it lists itself");
    announce(lab, id, id, own);
    let list = list.iter().map(|(id, url)| (NodeId(*id), url.clone())).collect();
    lab.nodes.get_mut(&id).expect("it runs").core.list_members(list);
}

fn contacts(lab: &Lab, id: u64) -> Vec<(u64, String)> {
    lab.nodes[&id].core.addresses().map(|(id, url)| (id.0, url.to_owned())).collect()
}

#[test]
fn a_cluster_that_has_moved_stores_its_whole_list_and_forgets_the_other_addresses() {
    let mut lab = Lab::settled(5, |_| Files::Lazy, 1);
    let list: Vec<_> = (1..=4).map(|id| (id, url(10 + id))).collect();
    (1..=3).for_each(|id| restart_with_list(&mut lab, id, &list));
    assert_eq!(contacts(&lab, 2), list);
    lab.elect(2, &[1, 3]);
    lab.go_on(&[1, 2, 3], 20);
    lab.crash(3);
    lab.start(3);
    assert_eq!(contacts(&lab, 3), list, "also without the list, and for the absent member 4");
}

#[test]
fn a_member_that_is_removed_before_its_move_is_stored_keeps_its_list() {
    let mut lab = Lab::settled(4, |_| Files::Lazy, 1);
    lab.change(1, MemberChange::Remove { id: NodeId(4) });
    lab.go_on(&[1, 2, 3, 4], 20);
    let list: Vec<_> = (1..=4).map(|id| (id, url(10 + id))).collect();
    restart_with_list(&mut lab, 4, &list);
    assert!(!lab.raft(4).membership().addresses.contains_key(&NodeId(4)));
    assert_eq!(contacts(&lab, 4), list[..3]);
}

#[test]
fn an_outdated_list_that_keeps_a_stored_address_does_not_isolate_a_moved_member() {
    let mut lab = Lab::settled(5, |_| Files::Lazy, 1);
    restart_with_list(&mut lab, 3, &[(1, url(1)), (3, url(13)), (4, url(14))]);
    let expected: Vec<_> = (1..).zip([1, 2, 13, 4, 5].map(url)).collect();
    assert_eq!(contacts(&lab, 3), expected);
}

#[test]
fn a_list_that_only_turns_on_tls_is_no_move() {
    let mut lab = Lab::settled(3, |_| Files::Lazy, 1);
    restart_with_list(&mut lab, 3, &[(3, url(3).replace("http", "https"))]);
    assert_eq!(contacts(&lab, 3)[..2], [(1, url(1)), (2, url(2))]);
}

/// The machine that member 3 has left starts again. A lagging follower, or a leader that was paused
/// and deposed, takes it for the member.
#[test]
fn a_refusal_for_a_former_address_does_not_end_a_member() {
    let mut lab = Lab::settled(3, |_| Files::Lazy, 2);
    let old_term = lab.raft(2).term();
    lab.cut(2, &[1, 3]);
    lab.elect(1, &[3]);
    announce(&mut lab, 1, 3, &url(13));
    lab.go_on(&[1, 3], 20);
    let core = &mut lab.nodes.get_mut(&3).expect("it runs").core;
    let mut stays_out = |id, confirmed_in| {
        core.refused(Refusal { address: url(id), confirmed_in }).expect("a working disk")
    };
    assert!(!stays_out(3, None) && !stays_out(3, Some(old_term)));
    assert!(stays_out(13, None));
    let ended = (0..100).find_map(|_| lab.try_event(3, Event::Tick).err());
    assert!(matches!(ended, Some(StoreError::Duplicate { .. })), "{ended:?}");
}

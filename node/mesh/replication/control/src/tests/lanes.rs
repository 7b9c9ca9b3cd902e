//! The server's side: placement, streams and releases.

use super::*;

/// A complete replica nearby, and one in another zone that has just shaken hands.
fn moving_to_another_zone() -> (Scene, NodeId, NodeId) {
    let [near, far] = ranked(ME);
    let mut scene = Scene::new(&[near]);
    scene.complete(ME, near);
    scene.join(far, "b");
    scene.wait(0);
    scene.shake_hands(ME, far);
    (scene, near, far)
}

#[test]
fn copies_move_to_another_zone_and_the_old_replica_goes_only_after_a_new_comparison() {
    let (mut scene, near, far) = moving_to_another_zone();
    scene.compare(ME, far, 7, 0);
    assert_eq!((scene.standing(ME, near), scene.control.counting().len()), (ReleaseState::Stays, 2));

    scene.compare(ME, far, 0, 0);
    assert_eq!((scene.standing(ME, near), scene.control.counting().len()), (ReleaseState::StandsDown, 1));
    assert!(scene.control.wants_comparison(scene.stream(ME, far).unwrap().1));
    scene.compare(ME, far, 1, 0);
    assert_eq!(scene.standing(ME, near), ReleaseState::Stays, "it has what the other one lacks");

    scene.compare(ME, far, 0, 0);
    scene.compare(ME, far, 0, 0);
    assert_eq!(scene.standing(ME, near), ReleaseState::Released);
    scene.end(ME, near, End::Released);
    assert_eq!(scene.control.own_holders(), &[far].into());
}

#[test]
fn copies_move_for_rank_only_to_a_node_that_has_stayed_a_while() {
    let [best, second] = ranked(ME);
    let mut scene = Scene::new(&[second]);
    scene.complete(ME, second);
    scene.join(best, "");
    scene.wait(0);
    scene.wait(59_999);
    assert_eq!(scene.share(ME, best), None);
    scene.wait(1);
    assert_eq!(scene.share(ME, best), Some(Share::Full));
}

#[test]
fn a_replica_that_alone_has_the_history_stays() {
    let [old, new] = ranked(ME);
    let mut scene = Scene::new(&[old]);
    scene.complete(ME, old);
    scene.join(new, "b");
    scene.wait(0);
    scene.shake_hands(ME, new);
    (0..2).for_each(|_| scene.compare(ME, new, 0, 5));
    assert_eq!(scene.standing(ME, old), ReleaseState::StandsDown, "it has yet to say what it has");

    scene.compare(ME, old, 0, 0);
    scene.wait(0);
    scene.compare(ME, old, 0, 0);
    assert_eq!(
        (scene.standing(ME, old), scene.standing(ME, new)),
        (ReleaseState::Stays, ReleaseState::Released)
    );
}

#[test]
fn a_slow_replica_gets_company_before_it_is_late() {
    let [first, second] = ranked(ME);
    let mut scene = Scene::new(&[first, second]);
    scene.complete(ME, first);
    assert!(scene.control.note_slow(&scene.control.counting()));
    scene.wait(0);
    assert_eq!([first, second].map(|node| scene.share(ME, node)), [Some(Share::Full); 2]);
}

#[test]
fn a_slow_replica_gets_company_also_from_a_node_that_is_passed_over() {
    let [first, second] = ranked(ME);
    let mut scene = Scene::new(&[second]);
    scene.join(first, "");
    scene.end(ME, second, End::Released);
    scene.complete(ME, first);
    assert_eq!(scene.share(ME, second), None);

    scene.control.note_slow(&scene.control.counting());
    scene.wait(0);
    assert_eq!([first, second].map(|node| scene.share(ME, node)), [Some(Share::Full); 2]);
}

#[test]
fn a_replica_that_is_slow_while_it_catches_up_keeps_what_it_has() {
    let (mut scene, near, far) = moving_to_another_zone();
    scene.control.note_slow(&[scene.stream(ME, far).unwrap().0]);
    scene.wait(0);
    (0..2).for_each(|_| scene.compare(ME, near, 0, 0));
    assert_eq!(scene.standing(ME, far), ReleaseState::Stays);

    scene.control.note_slow(&[]);
    (0..3).for_each(|_| scene.compare(ME, far, 0, 0));
    assert_eq!(
        (scene.standing(ME, near), scene.standing(ME, far)),
        (ReleaseState::Released, ReleaseState::Stays)
    );
}

#[test]
fn publishers_wait_a_second_for_the_next_replica_and_are_not_refused_meanwhile() {
    let [first, second] = ranked(ME);
    let mut scene = Scene::new(&[first, second]);
    assert!(scene.control.refuses(), "there has never been one");
    scene.complete(ME, first);
    scene.wait(5000);
    scene.end(ME, first, End::Lost);
    assert_eq!(scene.share(ME, second), Some(Share::Full));
    scene.wait(999);
    assert!(scene.control.expects_replica() && !scene.control.refuses());
    scene.wait(1);
    assert!(!scene.control.expects_replica() && scene.control.refuses());
}

#[test]
fn the_last_candidate_is_tried_again_but_not_waited_for() {
    let [only] = ranked(ME);
    let mut scene = Scene::new(&[only]);
    scene.complete(ME, only);
    scene.end(ME, only, End::Late);
    assert_eq!((scene.share(ME, only), scene.control.at_risk(ME)), (None, None));
    scene.wait(250);
    assert_eq!((scene.share(ME, only), scene.control.expects_replica()), (Some(Share::Full), false));
}

#[test]
fn a_node_that_refuses_or_says_that_it_would_is_not_asked_until_it_restarts() {
    let [sidecar, old] = ranked(ME);
    let mut scene = Scene::new(&[old]);
    scene.join(sidecar, "b");
    scene.node(sidecar).storage = Some(Storage { holds_copies: false, ..WORKS });
    scene.end(ME, old, End::Refused);
    scene.wait(10_000);
    assert!(scene.control.streams().is_empty());
    scene.join(old, "");
    scene.wait(0);
    assert_eq!(scene.share(ME, old), Some(Share::Full));
}

#[test]
fn a_replica_without_room_learns_what_is_finished_and_counts_for_nothing() {
    let [full] = ranked(ME);
    let mut scene = Scene::new(&[full]);
    scene.report(ME, full, Progress::Answered { is_full: true });
    scene.complete(ME, full);
    assert_eq!(
        (scene.share(ME, full), scene.standing(ME, full)),
        (Some(Share::Progress), ReleaseState::Stays)
    );
    assert_eq!((scene.control.counting(), scene.control.at_risk(ME)), (vec![], None));
}

#[test]
fn a_policy_gets_extra_replicas_for_which_no_publisher_waits() {
    let [first, second, third] = ranked(ME);
    let mut scene = Scene::new(&[first, second, third]);
    scene.facts.extra_copies = 1;
    scene.wait(0);
    [first, second].into_iter().for_each(|node| scene.complete(ME, node));
    assert_eq!([second, third].map(|node| scene.share(ME, node)), [Some(Share::Extra(1)), None]);
    assert_eq!(scene.control.counting().len(), 1);

    scene.node(first).state = MemberState::Down;
    scene.wait(0);
    assert_eq!([second, third].map(|node| scene.share(ME, node)), [Some(Share::Full), Some(Share::Extra(1))]);
}

#[test]
fn a_takeover_leaves_this_nodes_own_stream_alone() {
    let [replica] = ranked(ME);
    let mut scene = Scene::new(&[replica]);
    scene.complete(ME, replica);
    scene.retire_owner(&[]);
    assert!(scene.takes_over(Left::Backlog));
    assert_eq!((scene.control.streams().len(), scene.share(OWNER, replica)), (2, Some(Share::Full)));
    assert_eq!(scene.control.counting().len(), 1);
}

#[test]
fn what_is_fetched_from_one_replica_makes_the_others_begin_again() {
    let [keeper, supplier] = ranked(OWNER);
    let mut scene = Scene::new(&[keeper, supplier]);
    scene.retire_owner(&[]);
    scene.takes_over(Left::Backlog);
    scene.complete(OWNER, keeper);
    scene.facts.announced.insert(OWNER, [supplier].into());
    scene.wait(0);
    scene.report(OWNER, supplier, Progress::Fetching(OWNER));
    assert_eq!(scene.control.at_risk(OWNER), None);

    assert!(scene.control.take_unloaded(OWNER));
    scene.complete(OWNER, supplier);
    assert_eq!(
        (scene.standing(OWNER, supplier), scene.stream(OWNER, keeper).unwrap().1.heard()),
        (ReleaseState::Stays, None)
    );
}

#[test]
fn copies_go_to_another_host_then_to_the_same_region_then_to_another_zone() {
    let nodes @ [same_host, far, same_zone, apart] = ranked(ME);
    let mut scene = Scene::new(&[]);
    for (node, zone) in nodes.into_iter().zip(["b", "b", "", "b"]) {
        scene.join(node, zone);
    }
    scene.node(same_host).peer.gossip = scene.facts.nodes[&ME].peer.gossip;
    Arc::make_mut(scene.node(far).about.as_mut().unwrap()).topology_region = "far".to_owned();
    for best in [apart, same_zone, far, same_host] {
        scene.wait(0);
        assert_eq!((scene.share(ME, best), scene.full()), (Some(Share::Full), 1));
        scene.node(best).state = MemberState::Down;
    }
}

#[test]
fn no_copies_go_to_a_node_that_is_drained_has_no_broker_or_a_failed_disk() {
    let [drained, lookup_only, failed] = ranked(ME);
    let mut scene = Scene::starting(1, &[drained, lookup_only, failed], &[], &[]);
    Arc::make_mut(scene.node(lookup_only).about.as_mut().unwrap()).tcp_port = 0;
    scene.node(failed).storage = Some(Storage { has_failed: true, ..WORKS });
    scene.drain(drained);
    assert!(scene.control.streams().is_empty());
}

#[test]
fn a_node_counts_as_established_from_its_return_and_not_from_when_it_was_down() {
    let [best, second] = ranked(ME);
    let mut scene = Scene::new(&[second]);
    scene.complete(ME, second);
    scene.join(best, "");
    scene.set_state(best, MemberState::Down);
    scene.wait(60_000);
    scene.set_state(best, MemberState::Alive);
    assert_eq!(scene.time_until(|it| it.share(ME, best).is_some()), 60_000);
}

#[test]
fn a_silent_node_gets_company_and_a_late_one_is_passed_over_for_half_a_minute() {
    let [first, second] = ranked(ME);
    let mut scene = Scene::new(&[first, second]);
    assert_eq!(scene.time_until(|it| it.share(ME, second).is_some()), 400);

    scene.end(ME, first, End::Late);
    scene.shake_hands(ME, second);
    assert_eq!(
        scene.time_until(|it| it.share(ME, first) == Some(Share::Progress)),
        2250,
        "it may have copies"
    );
    scene.shake_hands(ME, first);
    scene.compare(ME, second, 5, 0);
    assert_eq!(scene.time_until(|it| it.share(ME, first) == Some(Share::Full)), 27_750);
    assert_eq!(scene.share(ME, second), Some(Share::Full), "until the first one takes commits");
}

#[test]
fn a_stand_in_stops_catching_up_once_the_planned_replica_is_back() {
    let [planned, stand_in] = ranked(ME);
    let mut scene = Scene::new(&[planned, stand_in]);
    scene.complete(ME, planned);
    assert!(scene.control.note_slow(&scene.control.counting()));
    scene.wait(0);
    scene.shake_hands(ME, stand_in);
    scene.compare(ME, stand_in, 5, 0);
    assert_eq!(scene.full(), 2);

    assert!(scene.control.note_slow(&[]) && !scene.control.note_slow(&[]));
    scene.wait(0);
    assert_eq!(
        [planned, stand_in].map(|node| scene.share(ME, node)),
        [Some(Share::Full), Some(Share::Progress)]
    );
}

#[test]
fn a_replica_goes_on_catching_up_until_the_one_that_replaces_it_takes_commits() {
    let [old, new] = ranked(ME);
    let mut scene = Scene::new(&[old]);
    scene.shake_hands(ME, old);
    scene.compare(ME, old, 5, 0);
    scene.join(new, "b");
    scene.wait(0);
    scene.report(ME, new, Progress::Answered { is_full: false });
    assert_eq!((scene.full(), scene.control.full_replicas(ME)), (2, vec![old]));
    scene.shake_hands(ME, new);
    assert_eq!((scene.share(ME, old), scene.control.full_replicas(ME)), (Some(Share::Progress), vec![new]));
    scene.shake_hands(ME, old);
    assert_eq!(scene.control.full_replicas(ME), [new]);
}

#[test]
fn a_full_replica_becomes_an_extra_one_only_when_those_in_front_of_it_have_everything() {
    let [first, second, third] = ranked(ME);
    let mut scene = Scene::new(&[third]);
    scene.facts.extra_copies = 2;
    scene.shake_hands(ME, third);
    scene.join(first, "b");
    scene.join(second, "c");
    scene.wait(0);
    scene.complete(ME, first);
    assert_eq!(scene.share(ME, third), Some(Share::Full), "the first extra one may lack messages");
    scene.complete(ME, second);
    assert_eq!([second, third].map(|node| scene.share(ME, node)), [1, 2].map(|it| Some(Share::Extra(it))));
}

#[test]
fn a_release_waits_for_the_full_replicas_and_not_for_extra_ones() {
    let [first, second, stale] = ranked(ME);
    let mut scene = Scene::starting(1, &[first, second, stale], &[first, second, stale], &[]);
    scene.facts.extra_copies = 1;
    scene.wait(0);
    scene.shake_hands(ME, second);
    scene.complete(ME, stale);
    assert_eq!(scene.standing(ME, stale), ReleaseState::Stays);
    scene.complete(ME, first);
    scene.compare(ME, first, 0, 0);
    assert_eq!(scene.standing(ME, stale), ReleaseState::Released);
}

#[test]
fn extra_copies_are_made_of_absent_owners_messages_too_and_follow_the_policies() {
    let nodes @ [first, second, _] = ranked(ME);
    let mut scene = Scene::new(&nodes);
    scene.facts.extra_copies = 1;
    scene.retire_owner(&[]);
    scene.takes_over(Left::Backlog);
    assert_eq!(scene.control.streams_of(OWNER).count(), 2);

    scene.complete(ME, first);
    assert!(!scene.control.wants_comparison(scene.stream(ME, first).unwrap().1));
    scene.control.follow_policies();
    assert!(scene.stream(ME, second).is_none(), "it may have to carry other topics");
    assert!(scene.control.wants_comparison(scene.stream(ME, first).unwrap().1));
    let (_, is_wanted) = scene.control.begin_comparison(scene.stream(ME, first).unwrap().0);
    assert!(is_wanted && !scene.control.wants_comparison(scene.stream(ME, first).unwrap().1));

    let mut alone = Scene::wanting(0, &nodes);
    alone.facts.extra_copies = 1;
    alone.drain(ME);
    assert!(alone.control.streams().is_empty());
}

#[test]
fn a_drain_wants_one_replica_more_and_tries_three_others_for_its_history() {
    let nodes: [NodeId; 7] = ranked(ME);
    let mut scene = Scene::new(&nodes);
    scene.shake_hands(ME, nodes[0]);
    scene.compare(ME, nodes[0], 0, 5);
    assert_eq!(scene.full(), 1);
    scene.drain(ME);
    assert_eq!(scene.full(), 2);
    for (node, tried) in nodes[1..].iter().zip([3, 4, 5, 5]) {
        scene.shake_hands(ME, *node);
        scene.compare(ME, *node, 0, 5);
        assert_eq!(scene.full(), tried);
    }

    let mut scene = Scene::new(&nodes);
    scene.drain(ME);
    nodes[..2].iter().for_each(|node| scene.complete(ME, *node));
    assert_eq!(scene.full(), 2, "they have all history");
}

#[test]
fn a_node_that_is_drained_releases_a_drained_replica_once_the_only_other_node_has_everything() {
    let [drained, last] = ranked(ME);
    let mut scene = Scene::new(&[drained, last]);
    scene.complete(ME, drained);
    scene.drain(ME);
    scene.drain(drained);
    assert_eq!(scene.standing(ME, drained), ReleaseState::Stays);
    scene.complete(ME, last);
    scene.compare(ME, last, 0, 0);
    assert_eq!(scene.standing(ME, drained), ReleaseState::Released);
}

#[test]
fn a_replica_that_is_drained_does_not_push_out_one_that_lacks_history() {
    let [planned, other, drained] = ranked(ME);
    let mut scene = Scene::new(&[drained]);
    scene.complete(ME, drained);
    [planned, other].into_iter().for_each(|node| scene.join(node, ""));
    scene.drain(drained);
    scene.shake_hands(ME, planned);
    (0..2).for_each(|_| scene.compare(ME, planned, 0, 5));
    scene.compare(ME, drained, 0, 0);
    scene.wait(0);
    assert_eq!((scene.standing(ME, drained), scene.share(ME, other)), (ReleaseState::StandsDown, None));
}

#[test]
fn a_rival_that_comes_first_gets_a_stream_for_the_owner_even_before_it_has_described_itself() {
    for (is_described, share) in [(true, Share::Full), (false, Share::Progress)] {
        let node = rivals(true).next().unwrap();
        let mut scene = Scene::new(&[node]);
        scene.node(node).about.take_if(|_| !is_described);
        scene.retire_owner(&[]);
        scene.facts.announced.insert(OWNER, [node].into());
        assert!(scene.takes_over(Left::Backlog));
        assert_eq!(scene.share(OWNER, node), Some(share));
    }
}

#[test]
fn served_topics_are_made_anew_once_after_a_fetch_has_ended() {
    let [keeper, supplier] = ranked(OWNER);
    let mut scene = Scene::new(&[keeper, supplier]);
    scene.retire_owner(&[keeper, supplier]);
    scene.time_until(Scene::is_taking_over);
    scene.takes_over(Left::Backlog);
    scene.complete(OWNER, keeper);
    assert!(!scene.control.is_unloaded(OWNER) && !scene.control.take_unloaded(OWNER));

    scene.report(OWNER, supplier, Progress::Fetching(OWNER));
    assert_eq!(scene.wait(0), []);
    assert!(scene.stream(OWNER, keeper).unwrap().1.is_described(), "it would have to begin again twice");
    scene.end(OWNER, supplier, End::Lost);
    assert_eq!(scene.wait(0), [Action::Reload(OWNER)]);
    assert!(scene.control.take_unloaded(OWNER));
    assert_eq!(scene.wait(0), []);
}

#[test]
fn the_replica_from_which_messages_were_fetched_keeps_its_stream() {
    let [supplier] = ranked(OWNER);
    let mut scene = Scene::new(&[supplier]);
    scene.retire_owner(&[]);
    scene.takes_over(Left::Backlog);
    scene.report(OWNER, supplier, Progress::Fetching(OWNER));
    scene.control.take_unloaded(OWNER);
    scene.complete(OWNER, supplier);
    assert_eq!(scene.control.at_risk(OWNER), Some(0));
}

#[test]
fn a_resync_ends_the_streams_of_one_owner_in_both_directions() {
    let [replica] = ranked(ME);
    let mut scene = Scene::new(&[replica]);
    let (followed, other) = (scene.offer(OWNER, OWNER).unwrap(), scene.offer(replica, replica).unwrap());
    scene.control.resync(OWNER);
    assert_eq!(Vec::from_iter(scene.control.inbound()), [other]);
    assert!(!scene.control.follows(followed) && scene.stream(ME, replica).is_some());
    scene.control.resync(ME);
    assert!(scene.control.follows(other) && scene.stream(ME, replica).is_none());
}

#[test]
fn a_holder_is_forgotten_only_if_it_is_written_off_and_no_member() {
    let [member, unknown, gone] = ranked(ME);
    let mut scene = Scene::starting(1, &[member], &[member, unknown, gone], &[]);
    scene.facts.has_settled = true;
    scene.wait(0);
    scene.control.write_off_holders(|node| node != unknown);
    assert_eq!(scene.control.own_holders(), &[member, unknown].into());
}

//! The server's side: placement, streams and releases.

use super::*;

#[test]
fn copies_move_to_another_zone_and_the_old_replica_goes_only_after_a_new_comparison() {
    let [near, far] = ranked(ME);
    let mut scene = Scene::new(&[near]);
    scene.complete(ME, near);
    scene.join(far, "b");
    scene.wait(0);
    scene.shake_hands(ME, far);
    scene.compare(ME, far, 7, 0);
    assert_eq!((scene.standing(ME, near), scene.control.counting().len()), (Standing::Stays, 2));

    scene.compare(ME, far, 0, 0);
    assert_eq!((scene.standing(ME, near), scene.control.counting().len()), (Standing::StandsDown, 1));
    assert!(scene.control.wants_comparison(scene.stream(ME, far).unwrap().1));
    scene.compare(ME, far, 1, 0);
    assert_eq!(scene.standing(ME, near), Standing::Stays, "it has what the other one lacks");

    scene.compare(ME, far, 0, 0);
    scene.compare(ME, far, 0, 0);
    assert_eq!(scene.standing(ME, near), Standing::Released);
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
    assert_eq!(scene.standing(ME, old), Standing::StandsDown, "it has yet to say what it has");

    scene.compare(ME, old, 0, 0);
    scene.wait(0);
    scene.compare(ME, old, 0, 0);
    assert_eq!((scene.standing(ME, old), scene.standing(ME, new)), (Standing::Stays, Standing::Released));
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
fn a_full_replica_learns_what_is_finished_and_counts_for_nothing() {
    let [full] = ranked(ME);
    let mut scene = Scene::new(&[full]);
    scene.report(ME, full, Progress::Answered { is_full: true });
    scene.complete(ME, full);
    assert_eq!((scene.share(ME, full), scene.standing(ME, full)), (Some(Share::Progress), Standing::Stays));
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
fn a_takeover_leaves_this_nodes_own_stream_alone_unless_the_replica_is_of_an_earlier_release() {
    for (storage, streams) in [(Some(WORKS), 2), (None, 1)] {
        let [replica] = ranked(ME);
        let mut scene = Scene::new(&[replica]);
        scene.node(replica).storage = storage;
        scene.complete(ME, replica);
        scene.retire_owner(&[]);
        assert!(scene.takes_over(Left::Backlog));
        assert_eq!(
            (scene.control.streams().len(), scene.share(OWNER, replica)),
            (streams, Some(Share::Full))
        );
        assert_eq!(scene.control.counting().len(), streams - 1);
    }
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
        (scene.standing(OWNER, supplier), scene.stream(OWNER, keeper).unwrap().1.heard),
        (Standing::Stays, None)
    );
}

//! When publishers and consumers wait, and when the next step is due.

use super::*;

#[test]
fn deliveries_wait_after_a_start_for_the_replicas_and_the_names_but_two_seconds_at_most() {
    let [holder] = ranked(ME);
    for (is_heard, has_settled, waits) in [(true, true, 0), (false, true, 2000), (true, false, 2000)] {
        let mut scene = Scene::starting(1, &[holder], &[holder], &[]);
        scene.facts.has_settled = has_settled;
        scene.wait(0);
        assert!(scene.control.holds_back());
        if is_heard {
            scene.shake_hands(ME, holder);
        }
        assert_eq!(scene.time_until(|it| !it.control.holds_back()), waits);
    }

    let mut new = Scene::starting(1, &[], &[], &[]);
    new.wait(0);
    assert!(!new.control.holds_back(), "nobody can know more of its messages");
}

#[test]
fn deliveries_wait_a_second_for_tombstones_if_a_retired_owner_is_served_from_copies_of_an_earlier_life() {
    let [other] = ranked(ME);
    let held_back_for = |others: &[NodeId], is_fed, left| {
        let mut scene = Scene::starting(0, others, &[], &[OWNER]);
        scene.facts.has_settled = true;
        if is_fed {
            scene.retire_owner(&[]);
        }
        scene.control.survey(Time::ZERO, |_| (left, true));
        scene.wait(300);
        scene.time_until(Scene::is_taking_over);
        assert!(!scene.control.holds_back() && scene.takes_over(left));
        scene.time_until(|it| !it.control.holds_back())
    };
    assert_eq!(held_back_for(&[other], false, Left::Backlog), 1000);
    assert_eq!(held_back_for(&[other], true, Left::Backlog), 0, "it has heard what was finished");
    assert_eq!(held_back_for(&[other], false, Left::History), 0, "nothing would be delivered");
    assert_eq!(held_back_for(&[], false, Left::Backlog), 0, "nobody could tell it");
}

#[test]
fn a_node_with_a_failed_disk_has_no_streams_and_delivers_only_while_nobody_else_can() {
    let [holder] = ranked(ME);
    let mut scene = Scene::new(&[holder]);
    scene.complete(ME, holder);
    scene.facts.has_failed = true;
    scene.wait(0);
    assert!(scene.control.streams().is_empty() && !scene.control.holds_back());
    scene.facts.announced.insert(ME, [holder].into());
    scene.wait(60_000);
    assert!(scene.control.holds_back());
}

#[test]
fn publishers_wait_a_second_for_the_mesh_of_a_starting_node() {
    let mut scene = Scene::starting(1, &[], &[], &[]);
    scene.wait(0);
    assert_eq!(scene.time_until(|it| !it.control.expects_replica()), 1000);

    let mut left = Scene::starting(1, &[], &[], &[]);
    left.facts.has_left = true;
    left.wait(0);
    assert!(!left.control.expects_replica());
}

#[test]
fn publishers_wait_two_seconds_for_the_handshake_of_a_node_that_has_answered() {
    let [replica] = ranked(ME);
    let mut scene = Scene::new(&[replica]);
    scene.wait(500);
    scene.report(ME, replica, Progress::Answered { is_full: false });
    assert_eq!(scene.time_until(|it| !it.control.expects_replica()), 2000);
    scene.complete(ME, replica);
    assert!(scene.control.expects_replica(), "for the moment at which this one fails");
    assert!(!Scene::wanting(0, &[replica]).control.expects_replica());
}

#[test]
fn publishers_wait_for_a_broken_stream_only_if_it_had_worked_for_a_while() {
    let [only] = ranked(ME);
    for (is_described, lasted, is_awaited) in [(true, 1000, true), (true, 999, false), (false, 1000, false)] {
        let mut scene = Scene::new(&[only]);
        if is_described {
            scene.shake_hands(ME, only);
        }
        scene.wait(lasted);
        scene.end(ME, only, End::Lost);
        assert_eq!(scene.time_until(|it| it.full() == 1), if is_awaited { 0 } else { 250 });
        assert_eq!(scene.control.expects_replica(), is_awaited);
    }
}

#[test]
fn a_replica_is_not_blamed_for_a_young_stream_that_broke_in_this_nodes_stall() {
    let [only] = ranked(ME);
    let mut scene = Scene::new(&[only]);
    scene.shake_hands(ME, only);
    let (stream, _) = scene.control.stream_to(ME, only).unwrap();
    scene.control.note_stall(stream);
    scene.end(ME, only, End::Lost);
    assert!(scene.full() == 1 && scene.control.expects_replica());
}

#[test]
fn publishers_wait_for_a_node_that_has_let_them_down_once_it_is_no_longer_passed_over() {
    let [first, second] = ranked(ME);
    for (since_ms, is_awaited) in [(29_999, false), (30_000, true)] {
        let mut scene = Scene::new(&[second]);
        scene.end(ME, second, End::Failed);
        scene.join(first, "");
        scene.wait(0);
        scene.complete(ME, first);
        scene.wait(since_ms);
        scene.set_state(first, MemberState::Down);
        scene.wait(0);

        assert_eq!(scene.share(ME, second), Some(Share::Full));
        assert_eq!((scene.control.expects_replica(), scene.control.refuses()), (is_awaited, !is_awaited));
    }
}

#[test]
fn steps_come_soon_only_while_something_is_about_to_be_due() {
    let [replica] = ranked(ME);
    let mut scene = Scene::new(&[replica]);
    scene.wait(5000);
    assert!(scene.control.is_busy(), "a stream has no answer");
    scene.report(ME, replica, Progress::Answered { is_full: false });
    assert!(scene.control.is_busy(), "publishers wait for the handshake");
    scene.complete(ME, replica);
    assert!(!scene.control.is_busy());

    scene.end(ME, replica, End::Refused);
    assert_eq!(scene.time_until(|it| it.control.is_busy()), 14_000, "a second before it is asked again");
    scene.wait(1000);
    scene.complete(ME, replica);
    assert!(!scene.control.is_busy());

    let mut starting = Scene::starting(0, &[], &[replica], &[]);
    starting.wait(0);
    assert_eq!(starting.time_until(|it| !it.control.is_busy()), 2000, "while deliveries wait");
}

#[test]
fn steps_come_soon_while_a_takeover_may_be_near() {
    let mut scene = Scene::wanting(0, &[OWNER]);
    scene.retire_owner(&[]);
    assert_eq!(scene.time_until(|it| !it.control.is_busy()), 7000, "it has fallen silent");
    scene.set_state(OWNER, MemberState::Down);
    assert_eq!(scene.time_until(|it| !it.control.is_busy()), 5000, "it is away");
}

#[test]
fn a_returning_node_whose_replica_has_retired_waits_for_the_one_that_has_its_copies_now() {
    let [retired, heir] = ranked(ME);
    let mut scene = Scene::starting(1, &[], &[retired], &[]);
    scene.control.write_off_holders(|_| true);
    scene.wait(10);
    assert!(scene.control.holds_back());

    scene.join(heir, "");
    scene.facts.announced.insert(ME, [heir].into());
    scene.facts.has_settled = true;
    scene.wait(10);
    scene.control.write_off_holders(|_| true);
    scene.wait(10);
    assert!(scene.control.holds_back());
    assert_eq!(scene.control.own_holders(), &[heir].into());
}

#[test]
fn a_node_that_had_a_replica_before_its_start_refuses_only_once_none_is_expected() {
    let [holder] = ranked(ME);
    let mut scene = Scene::starting(1, &[holder], &[holder], &[]);
    scene.wait(0);
    assert_eq!(scene.time_until(|it| it.control.refuses()), 1000);
}

#[test]
fn publishers_wait_for_a_node_that_is_needed_again_in_the_middle_of_its_release() {
    let [stand_in, replica] = ranked(ME);
    let mut scene = Scene::new(&[stand_in]);
    scene.complete(ME, stand_in);
    scene.join(replica, "b");
    scene.wait(0);
    scene.complete(ME, replica);
    scene.wait(5000);
    scene.compare(ME, replica, 0, 0);
    assert_eq!(scene.standing(ME, stand_in), ReleaseState::Released);

    scene.set_state(replica, MemberState::Left);
    assert!(scene.control.expects_replica() && !scene.control.refuses());
    scene.end(ME, stand_in, End::Released);
    assert_eq!(scene.share(ME, stand_in), Some(Share::Full));
    assert_eq!(scene.time_until(|it| it.control.refuses()), 1000);
}

#[test]
fn publishers_wait_a_whole_second_for_a_replica_once_the_disk_works_again() {
    let [holder] = ranked(ME);
    for (others, waits) in [(&[holder][..], 1000), (&[], 0)] {
        let mut scene = Scene::new(others);
        scene.facts.has_failed = true;
        scene.wait(0);
        scene.wait(14_000);
        assert_eq!(scene.control.expects_replica(), waits > 0);
        scene.facts.has_failed = false;
        scene.wait(100);
        assert_eq!(scene.time_until(|it| !it.control.expects_replica()), waits);
    }
}

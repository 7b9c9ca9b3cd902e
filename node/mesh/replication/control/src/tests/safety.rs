//! What reports and drains read.

use super::*;

#[test]
fn what_is_at_risk_is_what_the_best_replicas_lack_together() {
    let [first, second] = ranked(ME);
    let mut scene = Scene::wanting(2, &[first, second]);
    [first, second].into_iter().for_each(|node| scene.shake_hands(ME, node));
    scene.compare(ME, first, 3, 0);
    assert_eq!(scene.control.at_risk(ME), None);
    scene.compare(ME, second, 4, 0);
    assert_eq!((scene.control.at_risk(ME), scene.control.complete_replicas(ME)), (Some(7), 0));
    scene.compare(ME, first, 0, 0);
    assert_eq!((scene.control.at_risk(ME), scene.control.complete_replicas(ME)), (Some(4), 1));
    scene.compare(ME, second, 0, 0);
    assert_eq!((scene.control.at_risk(ME), scene.control.complete_replicas(ME)), (Some(0), 2));
}

#[test]
fn a_replica_is_complete_if_it_gets_messages_lacks_none_and_has_been_sent_the_history() {
    let [replica] = ranked(ME);
    for (is_full, backlog, is_final, is_complete) in
        [(false, 0, true, true), (true, 0, true, false), (false, 1, true, false), (false, 0, false, false)]
    {
        let mut scene = Scene::new(&[replica]);
        scene.report(ME, replica, Progress::Answered { is_full });
        scene.shake_hands(ME, replica);
        let (round, _) = scene.control.begin_comparison(scene.stream(ME, replica).unwrap().0);
        scene.report(ME, replica, Progress::Compared(Comparison { round, backlog, history: 0, is_final }));
        assert_eq!(scene.control.is_complete(scene.stream(ME, replica).unwrap().1), is_complete);
    }
}

#[test]
fn a_drain_has_everything_once_enough_replicas_have_the_backlog_and_one_has_the_history() {
    let [first, second] = ranked(ME);
    let mut scene = Scene::new(&[first, second]);
    let verdicts = |scene: &Scene| {
        let safety = scene.control.safety(ME).unwrap();
        (safety.has_backlog(), safety.is_sending_history(), safety.has_everything())
    };
    scene.drain(ME);
    assert_eq!(verdicts(&scene), (false, false, false));
    [first, second].into_iter().for_each(|node| scene.shake_hands(ME, node));
    scene.compare(ME, first, 0, 5);
    assert_eq!(verdicts(&scene), (false, true, false));
    scene.compare(ME, second, 0, 2);
    assert_eq!(verdicts(&scene), (true, false, false));
    scene.compare(ME, second, 0, 0);
    assert_eq!(verdicts(&scene), (true, false, true));
    let expected =
        Safety { complete: 2, wanted: 2, has_history: Some(true), history_lacking: 5, has_rivals: false };
    assert_eq!((scene.control.safety(ME), scene.control.safety(OWNER)), (Some(expected), None));

    scene.control.review_all();
    assert_eq!(verdicts(&scene), (true, true, false), "the comparisons are out of date");
}

#[test]
fn a_drain_does_not_rely_on_a_replica_that_is_drained_too_and_never_on_none() {
    let [replica] = ranked(ME);
    let mut scene = Scene::new(&[replica]);
    scene.complete(ME, replica);
    scene.drain(replica);
    let safety = scene.control.safety(ME).unwrap();
    assert_eq!((safety.complete, safety.wanted, safety.has_backlog()), (0, 0, false));
}

#[test]
fn a_node_that_has_refused_is_not_counted_on_for_fifteen_seconds() {
    let [refuses] = ranked(ME);
    let mut scene = Scene::new(&[refuses]);
    scene.end(ME, refuses, End::Refused);
    assert_eq!(scene.time_until(|it| it.control.safety(ME).unwrap().wanted == 1), 15_000);
}

#[test]
fn no_replica_is_complete_while_another_may_have_messages_that_this_node_has_lost() {
    let [new, former] = ranked(ME);
    let mut scene = Scene::starting(1, &[new, former], &[new, former], &[]);
    let is_complete = |scene: &Scene| scene.control.is_complete(scene.stream(ME, new).unwrap().1);
    scene.wait(0);
    scene.complete(ME, new);
    scene.report(ME, former, Progress::Answered { is_full: false });
    assert!(!is_complete(&scene));
    scene.shake_hands(ME, former);
    assert!(is_complete(&scene));
}

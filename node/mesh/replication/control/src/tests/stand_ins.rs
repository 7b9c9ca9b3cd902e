//! Replicas that are late, far away or waiting for their turn.

use super::*;

impl Scene {
    fn id(&self, node: NodeId) -> StreamId {
        self.stream(ME, node).unwrap().0
    }

    fn set_late(&mut self, nodes: &[NodeId], are_advancing: bool) {
        let ids = Vec::from_iter(nodes.iter().map(|node| self.id(*node)));
        self.control.note_slow(&ids);
        self.control.note_late(&ids, if are_advancing { &ids } else { &[] });
        self.wait(0);
    }
}

/// A complete replica that is late, and its stand-in, which is a newcomer of a better rank.
fn late(is_advancing: bool) -> (Scene, NodeId, NodeId) {
    let [stand_in, replica] = ranked(ME);
    let mut scene = Scene::new(&[replica]);
    scene.complete(ME, replica);
    scene.join(stand_in, "");
    scene.set_late(&[replica], is_advancing);
    scene.shake_hands(ME, stand_in);
    scene.compare(ME, stand_in, 5, 0);
    assert!(scene.control.stands_in(scene.id(stand_in)));
    (scene, replica, stand_in)
}

#[test]
fn a_late_replica_keeps_its_place_and_is_complete_again_only_by_a_new_comparison() {
    let (mut scene, replica, stand_in) = late(false);
    assert_eq!((scene.control.counting(), scene.control.at_risk(ME)), (vec![scene.id(stand_in)], Some(5)));

    let (round, _) = scene.control.begin_comparison(scene.id(replica));
    scene.set_late(&[], false);
    scene.report(
        ME,
        replica,
        Progress::Compared(Comparison { round, backlog: 0, history: 0, is_final: true }),
    );
    assert_eq!((scene.share(ME, stand_in), scene.control.at_risk(ME)), (Some(Share::Progress), None));
    assert!(scene.control.wants_comparison(scene.stream(ME, replica).unwrap().1));
    scene.compare(ME, replica, 0, 0);
    assert_eq!(scene.control.at_risk(ME), Some(0));
}

#[test]
fn a_stand_in_that_is_compared_only_after_the_replica_is_back_gets_no_backlog() {
    let [replica, stand_in] = ranked(ME);
    let mut scene = Scene::new(&[replica, stand_in]);
    scene.complete(ME, replica);
    scene.set_late(&[replica], true);
    scene.set_late(&[], false);
    scene.shake_hands(ME, stand_in);
    assert!(scene.control.stands_in(scene.id(stand_in)));
}

#[test]
fn a_place_runs_out_and_later_so_if_bytes_advance() {
    for (is_advancing, kept_ms) in [(false, 15_000), (true, 60_000)] {
        let (mut scene, replica, stand_in) = late(is_advancing);
        assert_eq!(scene.time_until(|it| !it.control.stands_in(it.id(stand_in))), kept_ms);
        assert_eq!(scene.share(ME, replica), None);
    }
}

#[test]
fn no_place_is_kept_in_a_drain_or_for_a_replica_that_has_failed_or_is_forgotten() {
    let events: [fn(&mut Scene, NodeId); 4] = [
        |scene, _| scene.drain(ME),
        Scene::drain,
        |scene, replica| scene.end(ME, replica, End::Failed),
        |scene, replica| drop(scene.facts.nodes.remove(&replica)),
    ];
    for event in events {
        let (mut scene, replica, stand_in) = late(false);
        event(&mut scene, replica);
        scene.wait(0);
        assert!(!scene.control.stands_in(scene.id(stand_in)));
    }
}

#[test]
fn a_replica_that_falls_too_far_behind_keeps_its_place_once() {
    let (mut scene, replica, stand_in) = late(false);
    scene.end(ME, replica, End::Late);
    assert_eq!(scene.time_until(|it| it.share(ME, replica) == Some(Share::Full)), 1000);
    assert!(scene.control.stands_in(scene.id(stand_in)));

    scene.shake_hands(ME, replica);
    scene.end(ME, replica, End::Late);
    assert!(!scene.control.stands_in(scene.id(stand_in)));
}

#[test]
fn a_stand_in_that_is_as_slow_as_the_replica_is_given_up() {
    let (mut scene, replica, stand_in) = late(true);
    scene.set_late(&[replica, stand_in], true);
    assert_eq!([replica, stand_in].map(|node| scene.share(ME, node)), [Some(Share::Full), None]);
}

/// A line that was found full, with its replica and a node that could stand in.
fn full_line() -> (Scene, NodeId, NodeId) {
    let (mut scene, replica, stand_in) = late(true);
    scene.set_late(&[replica, stand_in], true);
    (scene, replica, stand_in)
}

#[test]
fn a_line_is_full_for_as_long_as_its_replica_is_late_also_with_gaps() {
    let (mut scene, replica, other) = full_line();
    for is_advancing in [false, true].repeat(8) {
        scene.set_late(&[replica], is_advancing);
        scene.wait(3000);
        assert_ne!(scene.share(ME, other), Some(Share::Full));
    }
    scene.set_late(&[], false);
    assert_eq!(scene.time_until(|it| !it.control.is_line_full()), 30_000);
}

#[test]
fn a_replica_that_falls_silent_on_a_full_line_gets_a_stand_in() {
    let (mut scene, replica, other) = full_line();
    scene.set_late(&[replica], false);
    assert_eq!(scene.time_until(|it| it.share(ME, other) == Some(Share::Full)), 6000);
}

#[test]
fn the_turn_goes_to_the_smallest_backlog_and_is_not_kept_by_a_replica_that_hangs() {
    let nodes: [NodeId; 2] = ranked(ME);
    let mut scene = Scene::wanting(2, &nodes);
    let [one, other] = nodes.map(|node| scene.id(node));
    let mut take = |second, id, is_history, bytes| {
        scene.control.take_turn(Time::from_secs(second), id, is_history, bytes)
    };
    assert!(take(0, one, true, 10) && take(0, other, false, 900) && !take(0, one, true, 10));
    assert!(!take(0, one, false, 900) && take(0, one, false, 50));
    assert!(!take(4, other, false, 900) && take(5, other, false, 900));
}

#[test]
fn a_far_node_has_longer_to_answer() {
    let [first, second] = ranked(ME);
    let mut scene = Scene::new(&[first, second]);
    scene.control.allow_for([(first, Duration::from_millis(600))].into_iter());
    assert_eq!(scene.time_until(|it| it.share(ME, second).is_some()), 5800);
    assert!(scene.control.expects_replica());
}

//! The search for a replica among nodes that do not respond.

use super::*;

impl Scene {
    /// Let time pass, in which each unanswered stream fails after `timeout_ms`. Return the new streams' times and nodes.
    fn attempts(&mut self, for_ms: u64, timeout_ms: u64) -> Vec<(u64, NodeId)> {
        let mut attempts = Vec::new();
        for ms in (50..=for_ms).step_by(50) {
            let (now, timeout) = (self.facts.now, Duration::from_millis(timeout_ms));
            let streams = self.control.streams().iter();
            let failed = streams.filter(|(_, it)| it.answered().is_none() && now >= it.opened + timeout);
            for id in Vec::from_iter(failed.map(|(id, _)| *id)) {
                self.control.ended(now, id, End::Lost);
            }
            self.wait(50);
            let opened = self.control.streams().values().filter(|it| it.opened > now);
            attempts.extend(opened.map(|it| (ms, it.peer.id)));
        }
        attempts
    }
}

#[test]
fn the_first_nodes_are_tried_promptly_and_further_ones_ever_more_slowly() {
    let nodes: [NodeId; 60] = ranked(ME);
    let attempts = Scene::new(&nodes).attempts(60_000, 5000);
    assert_eq!(attempts[..4], [1, 2, 3, 4].map(|place| (400 * place as u64, nodes[place])));
    let pauses = BTreeSet::from_iter(attempts[6..].windows(2).map(|pair| pair[1].0 - pair[0].0));
    assert!(pauses.len() > 5 && pauses.iter().all(|ms| (2000..=4000).contains(ms)), "{pauses:?}");
}

#[test]
fn a_search_gets_past_the_best_ranked_nodes_however_they_fail() {
    let nodes: [NodeId; 20] = ranked(ME);
    for timeout_ms in [0, 5000] {
        let mut scene = Scene::new(&nodes);
        let attempts = scene.attempts(120_000, timeout_ms);
        assert!(attempts.len() < 60 && attempts.iter().any(|(_, node)| *node == nodes[19]), "{attempts:?}");
        assert!(scene.control.own_holders().len() <= 3);
    }
}

#[test]
fn an_overloaded_node_waits_until_the_overload_has_passed() {
    let mut scene = Scene::new(&ranked::<20>(ME));
    scene.control.note_overload(Duration::from_secs(4));
    assert_eq!(scene.attempts(6000, 15_000).len(), 2);
    scene.control.note_overload(Duration::ZERO);
    assert_eq!(scene.attempts(50, 15_000).len(), 1);
}

#[test]
fn a_node_that_has_failed_in_an_overload_is_avoided_only_while_that_lasts() {
    let nodes @ [best, ..] = ranked::<20>(ME);
    let mut scene = Scene::new(&nodes);
    scene.control.note_overload(Duration::from_secs(4));
    scene.attempts(2500, 15_000);
    scene.end(ME, best, End::Lost);
    assert!(scene.attempts(5000, 15_000).iter().all(|(_, node)| *node != best));
    scene.control.note_overload(Duration::ZERO);
    assert_eq!(scene.attempts(50, 15_000), [(50, best)]);
}

/// A search that has backed off, and has just tried the returned node.
fn backed_off(nodes: &[NodeId]) -> (Scene, NodeId) {
    let mut scene = Scene::new(nodes);
    scene.attempts(10_000, 5000);
    let (_, last) = (0..100).find_map(|_| scene.attempts(50, 5000).pop()).unwrap();
    (scene, last)
}

#[test]
fn a_replica_that_dies_is_replaced_at_once_even_after_a_long_search() {
    let (mut scene, replica) = backed_off(&ranked::<20>(ME));
    scene.complete(ME, replica);
    scene.node(replica).state = MemberState::Down;
    assert_eq!(scene.attempts(50, 5000).len(), 1);
}

#[test]
fn a_node_that_has_restarted_does_not_wait_for_the_next_attempt() {
    let nodes: [NodeId; 20] = ranked(ME);
    let (mut scene, _) = backed_off(&nodes);
    assert_eq!(scene.attempts(500, 5000), []);
    scene.join(nodes[0], "");
    assert_eq!(scene.attempts(50, 5000), [(50, nodes[0])]);
}

#[test]
fn a_suspect_is_tried_last_but_stays_a_replica() {
    let nodes @ [replica, suspect, other] = ranked(ME);
    let mut scene = Scene::new(&nodes);
    scene.complete(ME, replica);
    [replica, suspect].into_iter().for_each(|node| scene.set_state(node, MemberState::Suspect));
    assert_eq!(scene.full(), 1);
    scene.node(replica).state = MemberState::Down;
    assert_eq!(scene.attempts(1000, 5000), [(50, other), (450, suspect)]);
}

#[test]
fn a_node_ceases_to_be_a_holder_only_if_it_cannot_have_got_copies() {
    let [node] = ranked(ME);
    let stays = |holders: &[NodeId], meanwhile: fn(&mut Scene, NodeId)| {
        let mut scene = Scene::starting(1, &[node], holders, &[]);
        scene.wait(0);
        meanwhile(&mut scene, node);
        scene.wait(0);
        scene.facts.announced.clear();
        scene.end(ME, node, End::Lost);
        scene.attempts(1000, 0);
        scene.set_state(node, MemberState::Down);
        scene.control.own_holders().contains(&node)
    };
    assert!(!stays(&[], |_, _| {}));
    assert!(stays(&[node], |_, _| {}));
    assert!(stays(&[], |scene, node| scene.report(ME, node, Progress::Answered { is_full: false })));
    assert!(stays(&[], |scene, node| drop(scene.facts.announced.insert(ME, [node].into()))));
}

//! When a node may acknowledge on one disk.

use super::*;

const PEERS: [NodeId; 2] = [NodeId::new(2), NodeId::new(3)];

fn waiting(others: &[NodeId]) -> Scene {
    let mut scene = Scene::starting(1, others, &[], &[]);
    scene.control.wishes = Wishes { refuses_alone: false, waits_alone: true, ..scene.control.wishes };
    scene
}

fn needed(scene: &mut Scene) -> usize {
    scene.wait(0);
    scene.control.replicas_needed()
}

#[test]
fn silence_is_not_knowledge_but_a_goodbye_is_and_so_is_forgetting() {
    let mut scene = waiting(&PEERS);
    assert_eq!(needed(&mut scene), 1);
    scene.set_state(PEERS[0], MemberState::Left);
    scene.set_state(PEERS[1], MemberState::Down);
    assert_eq!(Vec::from_iter(scene.control.possible_replicas()), [PEERS[1]]);
    scene.facts.nodes.remove(&PEERS[1]);
    assert_eq!(needed(&mut scene), 0);

    scene.join(PEERS[0], "");
    assert_eq!(needed(&mut scene), 1);
    scene.set_state(PEERS[0], MemberState::Down);
    assert_eq!(needed(&mut scene), 1, "its goodbye was from an earlier life");
}

#[test]
fn a_goodbye_from_before_the_start_does_not_count() {
    let mut scene = waiting(&PEERS[..1]);
    scene.node(PEERS[0]).state = MemberState::Left;
    assert_eq!(needed(&mut scene), 1);
}

#[test]
fn an_announced_stop_stands_in_for_a_lost_goodbye() {
    let mut scene = waiting(&PEERS[..1]);
    let peer = scene.node(PEERS[0]).peer;
    scene.control.note_stopping(peer);
    assert_eq!(needed(&mut scene), 1, "it still takes copies");
    scene.set_state(PEERS[0], MemberState::Down);
    assert_eq!(needed(&mut scene), 0);
}

#[test]
fn nobody_waits_for_a_node_that_would_not_keep_the_copies() {
    let with = |change: fn(&mut Scene)| {
        let mut scene = waiting(&PEERS[..1]);
        scene.node(PEERS[0]).state = MemberState::Down;
        change(&mut scene);
        needed(&mut scene)
    };
    assert_eq!(with(|it| it.node(PEERS[0]).storage = Some(Storage { holds_copies: false, ..WORKS })), 0);
    assert_eq!(with(|it| it.node(PEERS[0]).storage = Some(Storage { is_full: true, ..WORKS })), 1);
    assert_eq!(with(|it| it.drain(PEERS[0])), 0);
    assert_eq!(with(|it| it.node(PEERS[0]).storage = None), 1);
    let known_from_before = |it: &mut Scene| {
        it.node(PEERS[0]).storage = None;
        it.facts.kept_no_copies = Arc::new(PEERS.into());
    };
    assert_eq!(with(known_from_before), 0);
}

#[test]
fn a_node_without_members_waits_only_if_it_has_heard_of_a_mesh() {
    let with = |is_new, unheard_of: &[NodeId]| {
        let mut scene = waiting(&[]);
        (scene.facts.is_new, scene.facts.unheard_of) = (is_new, unheard_of.to_vec());
        needed(&mut scene)
    };
    assert_eq!([with(false, &[]), with(true, &[]), with(false, &PEERS)], [0, 1, 1]);
}

/// Every sequence of stops, crashes, starts and cuts of a pair, in which each node remembers what it last knew of the other.
#[test]
fn of_two_running_nodes_at_most_one_acknowledges_alone() {
    const EVENTS: u32 = 5;
    for mut sequence in 0..EVENTS.pow(6) {
        let mut pair = [0, 1].map(|_| waiting(&PEERS[..1]));
        let (mut runs, mut is_cut) = ([true; 2], false);
        for _ in 0..=6 {
            let is_alone = [0, 1].map(|at| runs[at] && needed(&mut pair[at]) == 0);
            assert_ne!(is_alone, [true; 2]);

            let (event, at) = (sequence % EVENTS, sequence as usize % EVENTS as usize % 2);
            sequence /= EVENTS;
            if event == 4 {
                is_cut = !is_cut;
            } else if !runs[at] {
                let remembered = pair[at].facts.clone();
                pair[at] = Scene { facts: remembered, ..waiting(&[]) };
            } else if event < 2 && !is_cut && runs[1 - at] {
                pair[1 - at].set_state(PEERS[0], MemberState::Left);
            }
            runs[at] ^= event < 4;

            for scene in &mut pair {
                if runs == [true; 2] && !is_cut {
                    scene.join(PEERS[0], "");
                } else if scene.node(PEERS[0]).is_live() {
                    scene.node(PEERS[0]).state = MemberState::Down;
                }
            }
        }
    }
}

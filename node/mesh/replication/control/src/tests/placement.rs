//! Measured time and regions in the choice of replicas.

use super::*;
use crate::latency::Probe;

const fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

impl Scene {
    fn first_choice(&self) -> NodeId {
        self.control.lane(ME).plan[0]
    }

    /// Publish for some seconds, while nodes take so many ms. Return how many probes that has cost.
    fn publish_for(&mut self, seconds: u32, time: impl Fn(NodeId) -> u64) -> usize {
        let mut count = 0;
        for _ in 0..seconds {
            let replica = self.first_choice();
            self.complete(ME, replica);
            self.wait(1000);
            let nodes = self.control.note_waits(&[(replica, ms(time(replica)))].into(), ms(1));
            count += nodes.len();
            if !nodes.is_empty() {
                let probe = |node| (node, Probe { round_trip: ms(time(node)), sync: None });
                self.control.note_probes(&nodes.into_iter().map(probe).collect());
            }
            self.wait(0);
        }
        count
    }

    fn in_regions(near: NodeId, far: NodeId) -> Self {
        let mut scene = Self::starting(1, &[near, far], &[], &[]);
        for (node, region) in [(ME, "eu"), (near, "eu"), (far, "us")] {
            Arc::make_mut(scene.node(node).about.as_mut().unwrap()).topology_region = region.into();
        }
        scene.wait(0);
        scene.complete(ME, near);
        scene
    }
}

fn slow(nodes: &[NodeId]) -> impl Fn(NodeId) -> u64 {
    move |node| if nodes.contains(&node) { 200 } else { 1 }
}

#[test]
fn only_a_large_and_lasting_difference_moves_copies() {
    let nodes = ranked::<80>(ME);
    let mut scene = Scene::new(&nodes);
    assert_eq!(scene.publish_for(20, |node| if node == nodes[0] { 20 } else { 1 }), 0);
    assert_eq!(scene.publish_for(20, |node| if node == nodes[0] { 200 } else { 80 }), 16);
    for _ in 0..3 {
        scene.publish_for(4, slow(&nodes[..1]));
        scene.publish_for(1, slow(&[]));
    }
    assert_eq!(scene.first_choice(), nodes[0]);

    scene.publish_for(5, slow(&nodes[..2]));
    assert_eq!(scene.first_choice(), nodes[2]);
}

#[test]
fn copies_that_slow_down_whoever_has_them_move_ever_more_rarely() {
    let mut scene = Scene::new(&ranked::<2>(ME));
    let mut moves = Vec::new();
    for second in 1..=600 {
        let replica = scene.first_choice();
        scene.publish_for(1, slow(&[replica]));
        moves.extend((scene.first_choice() != replica).then_some(second));
    }
    assert_eq!(moves, [5, 69, 133, 257, 381]);
}

#[test]
fn a_long_round_trip_keeps_copies_from_coming_but_takes_none_away() {
    let [far, unknown, near] = ranked(ME);
    let mut scene = Scene::starting(1, &[far, unknown, near], &[], &[]);
    for (to_far, to_near) in [(70, 2), (70, 900)] {
        scene.control.rank_by_round_trips([(far, ms(to_far)), (near, ms(to_near))].into_iter());
        scene.wait(0);
        scene.complete(ME, near);
        scene.wait(61_000);
        assert_eq!(scene.first_choice(), near);
    }
}

#[test]
fn a_broken_stream_alone_sends_no_copy_out_of_the_region() {
    let [far, near] = ranked(ME);
    let mut scene = Scene::in_regions(near, far);
    scene.wait(2000);
    scene.end(ME, near, End::Lost);
    assert_eq!(scene.share(ME, far), None);
    scene.wait(400);
    assert_eq!(scene.share(ME, far), Some(Share::Full), "the region's only other node is silent");
}

#[test]
fn copies_return_to_the_region_as_soon_as_its_node_works() {
    let [far, near] = ranked(ME);
    let mut scene = Scene::in_regions(near, far);
    scene.end(ME, near, End::Failed);
    scene.complete(ME, far);
    assert_eq!(scene.control.replicas_outside_region(), [far].into());
    scene.wait(3000);
    scene.complete(ME, near);
    assert_eq!(scene.first_choice(), near);
}

#[test]
fn a_confined_node_takes_no_stand_in_from_another_region() {
    let [far, near] = ranked(ME);
    let mut scene = Scene::in_regions(near, far);
    scene.control.confine_to_region(true);
    scene.end(ME, near, End::Late);
    scene.set_state(near, MemberState::Down);
    assert_eq!(scene.full(), 0);
}

use std::collections::BTreeMap;

use super::*;

impl Scene {
    fn stop(&mut self) {
        self.control.begin_stop(self.facts.now + Duration::from_secs(15));
        self.control.close();
        self.wait(0);
    }

    fn fate(&self, owner: NodeId) -> Fate {
        self.control.fate(owner, Extent::Backlog)
    }

    /// For so many ms, have the streams of this node catch up as far as they get the turn. Each node has its `rates` in bytes
    /// per ms, and so many bytes `left`.
    fn transfer(&mut self, ms: u64, rates: &[(NodeId, u64)], left: &mut BTreeMap<NodeId, u64>) {
        for _ in 0..ms / 100 {
            for (node, rate) in rates.iter().copied() {
                let bytes = left.get_mut(&node).unwrap();
                let Some((id, stream)) = self.stream(ME, node).filter(|(_, it)| it.share == Share::Full)
                else {
                    continue;
                };
                if !stream.is_described() {
                    self.shake_hands(ME, node);
                    self.compare(ME, node, *bytes, 0);
                } else if *bytes > 0 && self.control.take_turn(self.facts.now, id, false, *bytes) {
                    *bytes = bytes.saturating_sub(100 * rate);
                    if *bytes == 0 {
                        self.control.end_turn(id);
                        self.compare(ME, node, 0, 0);
                    }
                }
            }
            self.wait(100);
        }
    }

    fn hear_of_stop(&mut self, id: NodeId) {
        let peer = self.node(id).peer;
        self.control.note_stopping(peer);
        self.wait(0);
    }

    /// A replica of [`OWNER`], which has a backlog.
    fn following(others: &[NodeId]) -> (Self, InboundId) {
        let mut scene = Self::new(&[&[OWNER], others].concat());
        let stream = scene.offer(OWNER, OWNER).unwrap();
        scene.control.merged(stream);
        (scene, stream)
    }

    fn lose_owner(&mut self, stream: InboundId, left: Left) {
        self.control.inbound_ended(stream);
        self.control.survey(self.facts.now, |_| (left, false));
        self.set_state(OWNER, MemberState::Left);
    }
}

#[test]
fn a_restart_needs_one_new_comparison_and_no_other_node() {
    let [replica, other] = ranked(ME);
    let mut scene = Scene::new(&[replica, other]);
    scene.complete(ME, replica);
    scene.stop();
    assert_eq!(scene.fate(ME), Fate::Pending, "the replica may have died since");
    assert!(scene.control.wants_comparison(scene.stream(ME, replica).unwrap().1));

    scene.compare(ME, replica, 0, 0);
    assert_eq!((scene.fate(ME), scene.share(ME, other)), (Fate::Safe, None));
}

#[test]
fn a_replica_that_stops_keeps_its_copies_while_the_owner_stays() {
    let [replica, other] = ranked(ME);
    let mut scene = Scene::new(&[replica, other]);
    scene.complete(ME, replica);
    scene.hear_of_stop(replica);
    assert_eq!(scene.share(ME, other), None);

    scene.set_state(replica, MemberState::Left);
    assert!(scene.control.stands_in(scene.stream(ME, other).unwrap().0));
    scene.stop();
    assert!(!scene.control.stands_in(scene.stream(ME, other).unwrap().0), "now it gets the backlog");
}

#[test]
fn each_replica_that_stops_too_is_followed_by_the_next_and_is_not_released() {
    let nodes @ [first, second, third] = ranked(ME);
    let mut scene = Scene::new(&nodes);
    scene.stop();
    for node in [first, second] {
        scene.complete(ME, node);
        scene.hear_of_stop(node);
        assert_eq!(scene.fate(ME), Fate::Pending);
    }
    scene.shake_hands(ME, third);
    scene.compare(ME, third, 7, 0);
    assert_eq!(scene.fate(ME), Fate::Pending);
    scene.compare(ME, third, 0, 0);
    assert_eq!((scene.fate(ME), scene.standing(ME, first)), (Fate::Safe, ReleaseState::Stays));
}

#[test]
fn nothing_is_awaited_if_no_node_could_take_the_messages() {
    let [other] = ranked(ME);
    let hindrances: [fn(&mut Scene, NodeId); 6] = [
        Scene::hear_of_stop,
        Scene::drain,
        |scene, node| scene.set_state(node, MemberState::Left),
        |scene, node| scene.end(ME, node, End::Refused),
        |scene, _| scene.facts.has_failed = true,
        |scene, node| {
            scene.node(node).storage = Some(Storage { holds_copies: false, ..WORKS });
            scene.end(ME, node, End::Declined);
        },
    ];
    for (number, hinder) in hindrances.into_iter().enumerate() {
        let mut scene = Scene::new(&[other]);
        hinder(&mut scene, other);
        scene.stop();
        assert_eq!(scene.fate(ME), Fate::Stranded, "case {number}");
    }
}

#[test]
fn a_stop_ends_with_the_next_start() {
    let [other] = ranked(ME);
    let mut scene = Scene::new(&[other]);
    scene.hear_of_stop(other);
    scene.join(other, "");
    scene.stop();
    scene.complete(ME, other);
    assert_eq!(scene.fate(ME), Fate::Safe);
}

#[test]
fn a_replica_waits_for_its_servers_word() {
    let (mut scene, stream) = Scene::following(&[]);
    scene.stop();
    assert_eq!(scene.fate(OWNER), Fate::Pending);
    scene.control.relieved(stream);
    assert_eq!(scene.fate(OWNER), Fate::Safe);
}

#[test]
fn a_server_relieves_nobody_once_it_has_counted_on_its_replicas() {
    let mut scene = Scene::new(&[]);
    scene.stop();
    assert!(scene.control.may_relieve());
    scene.control.finish_stop();
    assert!(!scene.control.may_relieve());
}

#[test]
fn a_replica_that_stops_takes_over_at_once_to_pass_a_backlog_on() {
    let [heir] = ranked(OWNER);
    let (mut scene, stream) = Scene::following(&[heir]);
    scene.stop();
    scene.lose_owner(stream, Left::Backlog);
    assert_eq!(scene.fate(OWNER), Fate::Pending);
    assert!(scene.takes_over(Left::Backlog));
    scene.complete(OWNER, heir);
    assert_eq!(scene.fate(OWNER), Fate::Safe);
}

#[test]
fn it_does_not_if_nothing_is_left_or_nobody_stays() {
    let [heir] = ranked(OWNER);
    let (mut scene, stream) = Scene::following(&[heir]);
    scene.stop();
    scene.lose_owner(stream, Left::History);
    assert!(!scene.is_taking_over());

    let (mut scene, stream) = Scene::following(&[heir]);
    scene.hear_of_stop(heir);
    scene.stop();
    scene.lose_owner(stream, Left::Backlog);
    assert_eq!((scene.is_taking_over(), scene.fate(OWNER)), (false, Fate::Stranded));
}

#[test]
fn an_owner_whose_stream_has_ended_counts_as_staying_only_once_gossip_has_had_its_time() {
    let (mut scene, stream) = Scene::following(&ranked::<1>(OWNER));
    scene.control.inbound_ended(stream);
    scene.stop();
    assert_eq!(scene.time_until(|it| it.fate(OWNER) == Fate::Safe), 5000);
    scene.hear_of_stop(OWNER);
    assert_eq!(scene.fate(OWNER), Fate::Pending);
}

#[test]
fn a_drain_does_not_count_on_a_replica_that_stops() {
    let [replica] = ranked(ME);
    let mut scene = Scene::new(&[replica]);
    scene.drain(ME);
    scene.complete(ME, replica);
    assert!(scene.control.safety(ME).unwrap().has_backlog());
    scene.hear_of_stop(replica);
    assert!(!scene.control.safety(ME).unwrap().has_backlog());
}

#[test]
fn a_node_that_may_be_running_is_awaited() {
    let [other] = ranked(ME);
    let doubts: [fn(&mut Scene, NodeId); 4] = [
        |scene, node| scene.set_state(node, MemberState::Down),
        |scene, node| scene.node(node).about = None,
        |scene, node| (_, scene.facts.is_new) = (scene.facts.nodes.remove(&node), true),
        |scene, node| (_, scene.facts.misses_member) = (scene.facts.nodes.remove(&node), true),
    ];
    for (number, doubt) in doubts.into_iter().enumerate() {
        let mut scene = Scene::new(&[other]);
        doubt(&mut scene, other);
        scene.stop();
        scene.wait(14_000);
        assert_eq!(
            (scene.fate(ME), scene.control.may_have_company()),
            (Fate::Pending, true),
            "case {number}"
        );
    }
}

#[test]
fn a_node_that_is_down_is_not_awaited_if_it_has_announced_its_stop_or_keeps_no_copies() {
    let [other] = ranked(ME);
    let knowledge: [fn(&mut Scene, NodeId); 2] = [Scene::hear_of_stop, |scene, node| {
        scene.node(node).storage = Some(Storage { holds_copies: false, ..WORKS })
    }];
    for know in knowledge {
        let mut scene = Scene::new(&[other]);
        know(&mut scene, other);
        scene.set_state(other, MemberState::Down);
        scene.stop();
        assert_eq!((scene.fate(ME), scene.control.may_have_company()), (Fate::Stranded, false));
    }
}

#[test]
fn the_empty_copies_of_a_home_are_passed_on_and_those_of_another_owner_are_not() {
    for is_home in [true, false] {
        let [heir] = ranked(OWNER);
        let (mut scene, stream) = Scene::following(&[heir]);
        scene.facts.homes.extend(is_home.then_some(OWNER));
        scene.stop();
        scene.lose_owner(stream, Left::Nothing);
        assert_eq!(scene.takes_over(Left::Nothing), is_home);
        assert_eq!(scene.share(OWNER, heir), is_home.then_some(Share::Full));
    }
}

#[test]
fn the_keys_of_a_home_need_its_history() {
    let [replica] = ranked(ME);
    let mut scene = Scene::new(&[replica]);
    scene.shake_hands(ME, replica);
    scene.stop();
    let (round, _) = scene.control.begin_comparison(scene.stream(ME, replica).unwrap().0);
    scene.report(
        ME,
        replica,
        Progress::Compared(Comparison { round, backlog: 0, history: 9, is_final: false }),
    );
    assert_eq!(
        [Extent::Backlog, Extent::History].map(|it| scene.control.fate(ME, it)),
        [Fate::Safe, Fate::Pending]
    );
    scene.compare(ME, replica, 0, 0);
    assert_eq!(scene.control.fate(ME, Extent::History), Fate::Safe);
}

/// The fate of 40 MB after 15 s, and how many MB each of four nodes has got at these rates in kB/s.
fn after_a_stop_with(rates: [u64; 4]) -> (Fate, [u64; 4]) {
    const BYTES: u64 = 40_000_000;
    let nodes: [NodeId; 4] = ranked(ME);
    let mut scene = Scene::new(&nodes);
    scene.stop();
    let mut left = BTreeMap::from(nodes.map(|node| (node, BYTES)));
    scene.transfer(15_000, &Vec::from_iter(nodes.into_iter().zip(rates)), &mut left);
    (scene.fate(ME), nodes.map(|node| (BYTES - left[&node]) / 1_000_000))
}

#[test]
fn a_stop_leaves_only_receivers_that_cannot_meet_its_deadline() {
    assert_eq!(after_a_stop_with([4000, 50_000, 50_000, 50_000]), (Fate::Safe, [40, 0, 0, 0]));
    assert_eq!(after_a_stop_with([1000, 50_000, 50_000, 50_000]), (Fate::Safe, [1, 40, 0, 0]));
    assert_eq!(after_a_stop_with([1000, 0, 50_000, 50_000]), (Fate::Safe, [1, 0, 40, 0]));
}

#[test]
fn if_its_own_line_is_the_limit_one_receiver_gets_nearly_all_the_time() {
    let (fate, mut sent) = after_a_stop_with([1000; 4]);
    sent.sort_unstable();
    assert_eq!((fate, &sent[..3]), (Fate::Pending, &[0, 1, 1][..]));
    assert!(sent[3] >= 12, "{sent:?}");
}

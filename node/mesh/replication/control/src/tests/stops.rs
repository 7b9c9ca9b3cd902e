use super::*;

impl Scene {
    fn stop(&mut self) {
        self.control.begin_stop();
        self.control.close();
        self.wait(0);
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
    assert_eq!(scene.control.fate(ME), Fate::Pending, "the replica may have died since");
    assert!(scene.control.wants_comparison(scene.stream(ME, replica).unwrap().1));

    scene.compare(ME, replica, 0, 0);
    assert_eq!((scene.control.fate(ME), scene.share(ME, other)), (Fate::Safe, None));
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
        assert_eq!(scene.control.fate(ME), Fate::Pending);
    }
    scene.shake_hands(ME, third);
    scene.compare(ME, third, 7, 0);
    assert_eq!(scene.control.fate(ME), Fate::Pending);
    scene.compare(ME, third, 0, 0);
    assert_eq!((scene.control.fate(ME), scene.standing(ME, first)), (Fate::Safe, ReleaseState::Stays));
}

#[test]
fn nothing_is_awaited_if_no_node_could_take_the_messages() {
    let [other] = ranked(ME);
    let hindrances: [fn(&mut Scene, NodeId); 6] = [
        Scene::hear_of_stop,
        Scene::drain,
        |scene, node| scene.set_state(node, MemberState::Down),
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
        assert_eq!(scene.control.fate(ME), Fate::Stranded, "case {number}");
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
    assert_eq!(scene.control.fate(ME), Fate::Safe);
}

#[test]
fn a_replica_waits_for_its_servers_word_unless_that_is_an_earlier_release() {
    let (mut scene, stream) = Scene::following(&[]);
    scene.stop();
    assert_eq!(scene.control.fate(OWNER), Fate::Pending);
    scene.control.relieved(stream);
    assert_eq!(scene.control.fate(OWNER), Fate::Safe);

    let (mut scene, _) = Scene::following(&[]);
    scene.node(OWNER).capabilities = Some(Capabilities::NONE);
    scene.stop();
    assert_eq!(scene.control.fate(OWNER), Fate::Safe);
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
    assert_eq!(scene.control.fate(OWNER), Fate::Pending);
    assert!(scene.takes_over(Left::Backlog));
    scene.complete(OWNER, heir);
    assert_eq!(scene.control.fate(OWNER), Fate::Safe);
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
    assert_eq!((scene.is_taking_over(), scene.control.fate(OWNER)), (false, Fate::Stranded));
}

#[test]
fn an_owner_whose_stream_has_ended_counts_as_staying_only_once_gossip_has_had_its_time() {
    let (mut scene, stream) = Scene::following(&ranked::<1>(OWNER));
    scene.control.inbound_ended(stream);
    scene.stop();
    assert_eq!(scene.time_until(|it| it.control.fate(OWNER) == Fate::Safe), 5000);
    scene.hear_of_stop(OWNER);
    assert_eq!(scene.control.fate(OWNER), Fate::Pending);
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

//! Nodes whose version is too old.

use super::*;

const OLD: &str = "0.6.0+1448bb8";

impl Net {
    fn start_as(&mut self, node: u64, generation: u64, version: &str) {
        let about = About { hostname: format!("h{node}"), version: version.to_owned(), ..About::default() };
        let mesh = Mesh::new(Setup { about, ..setup(node, generation) }, self.clock());
        self.nodes.insert(address(node), Node { mesh, paused: Duration::ZERO });
    }

    fn complaints_of(&self, node: u64) -> Vec<String> {
        let text = |(at, event): &(SocketAddr, Event)| match event {
            Event::Outdated(outdated) if *at == address(node) => Some(outdated.to_string()),
            _ => None,
        };
        self.events.iter().filter_map(text).collect()
    }
}

/// Nodes 0 and 1, which node 2 has just tried to join.
fn joined_by_old() -> Net {
    let mut net = Net::of(2);
    net.start_as(2, 1, OLD);
    net.join(2, 0);
    net.run(ms(2_000));
    net
}

#[test]
fn only_releases_before_the_last_one_are_outdated() {
    let about = |version: &str| About { version: version.to_owned(), ..About::default() };
    for version in ["0.1.0", "0.1.0+5d12dc6", "0.5.3", "0.6.0", OLD] {
        assert!(about(version).is_outdated(), "{version}");
    }
    for version in
        ["0.7.0", "0.7.0+abc", "0.8.0-rc.1", "0.10.0", "0.60.0", "1.0.0", "1.6.0", "0.0.0", "", "test"]
    {
        assert!(!about(version).is_outdated(), "{version}");
    }
    let nsqd = About { registered_from: Some(address(9)), ..about("0.3.8") };
    assert!(!nsqd.is_outdated());
}

#[test]
fn it_is_turned_away_whoever_joins_and_each_side_takes_the_other_for_down() {
    for (joiner, seed) in [(0, 1), (1, 0)] {
        let mut net = Net::empty();
        net.start_as(0, 1, "0.8.0");
        net.start_as(1, 1, OLD);
        net.join(joiner, seed);
        net.run(ms(100));
        assert_eq!((net.alive(0), net.in_state(0, MemberState::Down)), (vec![0], vec![1]));
        assert_eq!(
            net.complaints_of(0),
            [
                "node 00000000000003e9 on h1 at 10.0.0.1:4160 is turned away, since it runs bruit 0.6.0+1448bb8, which is \
              too old for this mesh. Upgrade it to 0.7.0 first, or stop all nodes and upgrade them together"
            ]
        );
        let (now, old) = (net.clock(), setup(1, 1).peer);
        let leg = net.node(1).exchange_open(now, &setup(0, 1).peer);
        assert_eq!(net.node(0).exchange_answer(now, old.id, &leg), Err(ExchangeError::Outdated));

        net.events.clear();
        net.run(ms(200_000));
        assert_eq!(
            (net.in_state(0, MemberState::Down), net.in_state(1, MemberState::Down)),
            (vec![1], vec![0])
        );
        assert_eq!(net.complaints_of(0).len(), 3, "one each minute");
        assert_eq!(net.events.iter().filter(|(at, _)| *at == address(0)).count(), 3, "and nothing else");
    }
}

#[test]
fn it_is_a_member_again_once_it_is_upgraded() {
    for (wait, version) in [(0, "0.7.0+abc"), (60_000, "0.8.0")] {
        let mut net = joined_by_old();
        net.run(ms(wait));
        net.start_as(2, 2, OLD);
        net.join(2, 0);
        net.run(ms(10_000));
        assert_eq!([net.alive(0), net.alive(1)], [[0, 1], [0, 1]], "a restart is no upgrade");

        net.start_as(2, 3, version);
        net.join(2, 1);
        net.run(ms(10_000));
        for node in 0..3 {
            assert_eq!(net.alive(node), [0, 1, 2], "node {node}");
            assert_eq!(net.node(node).outdated(NodeId::new(1_002)), None);
        }
    }
}

#[test]
fn what_an_earlier_life_has_said_refuses_nobody() {
    let mut net = joined_by_old();
    net.nodes.remove(&address(2));
    net.run(ms(60_000));
    net.start(3, 1);
    net.join(3, 0);
    net.run(ms(10_000));
    assert_eq!(net.in_state(3, MemberState::Down), [2]);
    assert_eq!(net.node(3).catalogue.about(NodeId::new(1_002), 1).unwrap().version, OLD);

    net.start_as(2, 2, "0.8.0");
    net.join(2, 3);
    net.run(ms(10_000));
    assert_eq!(net.alive(3), [0, 1, 2, 3]);
    assert!(net.complaints_of(3).is_empty());
}

#[test]
fn it_stays_away_after_it_is_forgotten() {
    let mut net = joined_by_old();
    net.input(address(0), Input::Forget(NodeId::new(1_002)));
    net.run(ms(30_000));
    net.events.clear();
    net.run(ms(60_000));
    assert_eq!((net.alive(0), net.in_state(0, MemberState::Down)), (vec![0, 1], vec![]));
    assert!(!net.events.iter().any(|(_, event)| matches!(event, Event::Up(_))));
}

#[test]
fn it_is_shown_as_down_while_a_peer_that_hears_it_keeps_it_alive() {
    let mut net = Net::empty();
    net.start_as(0, 1, "0.8.0");
    net.start_as(1, 1, OLD);
    net.start_as(2, 1, "0.7.0");
    net.node(2).catalogue.overlooks_versions = true;
    net.join(1, 2);
    net.join(0, 2);
    net.run(ms(10_000));
    for _ in 0..60 {
        net.run(ms(1_000));
        assert_eq!((net.alive(0), net.in_state(0, MemberState::Down)), (vec![0, 2], vec![1]));
        assert_eq!(net.alive(2), [0, 1, 2]);
    }
}

#[test]
fn only_a_member_that_may_come_back_keeps_topics_from_implied_homes() {
    for (version, counts) in [("0.7.0", true), (OLD, false)] {
        let mut net = Net::of(1);
        net.start_as(1, 1, version);
        net.join(1, 0);
        net.run(ms(100));
        let (now, node) = (net.clock(), NodeId::new(1_001));
        assert!(!net.node(0).view(now).unwrap().predates_implied_homes(node), "its status is on its way");

        // Its generation, a flag, and no capability.
        net.node(0).catalogue.write_storage(now, node, b"\x01\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\0");
        assert_eq!(net.node(0).view(now).unwrap().predates_implied_homes(node), counts);
    }
}

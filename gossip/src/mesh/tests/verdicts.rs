//! Who is called down in an overload or after a partition, and who counts as present.

use super::*;

impl Net {
    fn has_called_down(&self) -> bool {
        self.events.iter().any(|(_, event)| matches!(event, Event::Down(_)))
    }

    fn set_slowness(&mut self, slowness: Duration) {
        self.nodes.values_mut().for_each(|node| node.mesh.set_slowness(slowness));
    }
}

#[test]
fn nodes_that_are_slow_themselves_wait_for_one_that_is_slower() {
    let is_called_down = |slowness| {
        let mut net = Net::of(6);
        net.set_slowness(slowness);
        net.nodes.get_mut(&address(5)).unwrap().paused = net.now + ms(7_000);
        net.run(ms(20_000));
        net.has_called_down()
    };
    assert_eq!([ms(0), ms(1_000)].map(is_called_down), [true, false]);
}

#[test]
fn a_dead_node_is_found_even_if_the_slowness_lasts() {
    let mut net = Net::of(6);
    net.set_slowness(ms(1_000));
    net.nodes.remove(&address(5));
    net.run(ms(30_000));
    assert_eq!(net.in_state(0, MemberState::Down), [5]);
}

#[test]
fn probes_are_slow_only_for_as_long_as_the_slowness_lasts() {
    let found_within_3_s = |slowness_lasts| {
        let mut net = Net::of(2);
        net.set_slowness(ms(2_500));
        net.run(ms(8_000));
        net.set_slowness(if slowness_lasts { ms(2_500) } else { ms(0) });
        net.nodes.remove(&address(1));
        net.run(ms(3_000));
        net.has_called_down()
    };
    assert_eq!([false, true].map(found_within_3_s), [true, false]);
}

#[test]
fn a_node_that_stalls_again_and_again_is_back_after_each_stall() {
    let mut net = Net::of(3);
    for stall in 1..=15 {
        net.nodes.get_mut(&address(2)).unwrap().paused = net.now + ms(4_000);
        net.run(ms(3_999));
        assert_eq!(net.in_state(0, MemberState::Down), [2], "stall {stall}");
        net.run(ms(500));
        assert_eq!(net.alive(0), [0, 1, 2], "stall {stall}");
        net.run(ms(2_000));
    }
}

#[test]
fn identities_that_are_displaced_at_once_come_ever_more_slowly() {
    let mut net = Net::of(2);
    let mut renewals = 0;
    for _ in 0..1_200 {
        net.now += ms(50);
        let now = net.clock();
        renewals += u32::from(net.node(0).try_renew(now));
    }
    assert_eq!(renewals, 10);
}

#[test]
fn nobody_is_called_down_when_a_partition_heals() {
    let mut net = Net::of(12);
    net.partition(&[0, 1, 2, 3], &[4, 5, 6, 7, 8, 9, 10, 11]);
    net.run(ms(20_000));
    net.events.clear();
    net.cut.clear();
    net.run(ms(10_000));
    assert!((0..12).all(|node| net.alive(node).len() == 12));
    assert!(!net.has_called_down(), "{:?}", net.events);
}

#[test]
fn a_roll_call_counts_only_responses_to_itself() {
    let mut net = Net::of(4);
    let present = |net: &mut Net| [1, 2, 3].map(|node| net.node(0).is_present(NodeId::new(node + 1_000)));
    let call = |net: &mut Net| {
        net.node(0).call_roll(3);
        net.drain(address(0));
    };

    net.node(0).begin_roll_call();
    call(&mut net);
    net.node(0).begin_roll_call();
    net.run(ms(10));
    assert_eq!(present(&mut net), [false; 3]);

    net.partition(&[0], &[3]);
    call(&mut net);
    net.run(ms(10));
    assert_eq!(present(&mut net), [true, true, false]);
}

#[test]
fn a_suspicion_ends_although_its_refutation_has_passed_by() {
    let mut net = Net::of(60);
    let suspects = Vec::from_iter((1..=6).map(|node| net.node(node).me));
    // As if the news came late, and this node was not among the few that look at once.
    let now = net.clock();
    let mesh = net.node(0);
    let late = suspects
        .iter()
        .map(|peer| foca::Member::new(*peer, mesh.roster.exactly(peer).unwrap().incarnation, State::Suspect));
    mesh.apply_updates(now, late.collect(), false);
    mesh.outputs.clear();
    suspects.iter().for_each(|peer| mesh.close_case(peer.gossip, false));
    assert_eq!(net.in_state(0, MemberState::Suspect).len(), 6);

    net.run(ms(6_000));
    assert_eq!(net.alive(0).len(), 60);
    assert!(!net.has_called_down());
}

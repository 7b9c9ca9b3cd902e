//! The replica's side: whom it follows, and when it takes over.

use super::*;

#[test]
fn an_owner_that_only_restarts_is_not_taken_over_and_one_that_was_killed_is_soon() {
    let mut scene = Scene::new(&[OWNER]);
    scene.retire_owner(&[]);
    scene.wait(60_000);
    scene.node(OWNER).state = MemberState::Down;
    assert_eq!([0, 1499, 1].map(|ms| scene.wait(ms)), [vec![], vec![], vec![Action::Probe(OWNER)]]);
    scene.wait(3000);
    assert!(!scene.takes_over(Left::Backlog));
    scene.control.probed(OWNER);
    scene.wait(0);
    assert!(scene.takes_over(Left::Backlog));
    assert_eq!(scene.control.announcement(), (vec![OWNER], vec![]));
}

#[test]
fn a_stream_that_an_owner_opens_after_it_was_marked_down_stays_until_gossip_agrees() {
    let mut scene = Scene::new(&[OWNER]);
    let frozen = scene.offer(OWNER, OWNER).unwrap();
    scene.set_state(OWNER, MemberState::Down);
    assert!(!scene.control.follows(frozen));

    scene.wait(4000);
    let resumed = scene.offer(OWNER, OWNER).unwrap();
    scene.wait(2000);
    assert!(scene.control.follows(resumed) && !scene.is_taking_over());
    scene.set_state(OWNER, MemberState::Alive);
    scene.set_state(OWNER, MemberState::Down);
    assert!(!scene.control.follows(resumed), "it has frozen again");
    assert_eq!(scene.time_until(Scene::is_taking_over), 5000);
}

#[test]
fn an_owner_that_freezes_again_before_gossip_has_heard_of_it_is_taken_over() {
    let mut scene = Scene::new(&[OWNER]);
    scene.set_state(OWNER, MemberState::Down);
    let stream = scene.offer(OWNER, OWNER).unwrap();
    assert_eq!(scene.time_until(|scene| !scene.control.follows(stream)), 3000);
    assert_eq!(scene.time_until(Scene::is_taking_over), 5000);
}

#[test]
fn an_owner_whose_disk_has_failed_is_taken_over_at_once() {
    let mut scene = Scene::new(&[OWNER]);
    scene.retire_owner(&[]);
    scene.wait(5000);
    scene.node(OWNER).storage = Some(Storage { has_failed: true, ..WORKS });
    scene.wait(0);
    assert!(scene.takes_over(Left::Backlog));
}

#[test]
fn an_owner_that_has_started_again_is_told_of_its_copies_at_once_until_it_asks_for_them() {
    let mut scene = Scene::new(&[OWNER]);
    let says = |scene: &Scene| (scene.control.is_unclaimed(OWNER), scene.control.announcement().1);
    scene.retire_owner(&[]);
    assert_eq!(says(&scene), (false, vec![]), "only its stream has ended");
    scene.node(OWNER).peer.generation += 1;
    scene.wait(0);
    assert_eq!(says(&scene), (true, vec![OWNER]));

    scene.control.accept(Offer { server: OWNER, generation: 2, owners: vec![OWNER] }).unwrap();
    scene.wait(0);
    assert_eq!(says(&scene), (false, vec![]));
}

#[test]
fn the_second_in_line_gives_the_first_time_to_take_over() {
    let first = rivals(true).next().unwrap();
    let mut scene = Scene::new(&[first]);
    scene.retire_owner(&[first]);
    scene.wait(1999);
    assert!(!scene.takes_over(Left::Backlog));
    scene.wait(1);
    assert!(scene.takes_over(Left::Backlog));
}

#[test]
fn serving_passes_only_up_the_ranks_or_to_the_owner() {
    let (before, after) = (rivals(true).next().unwrap(), rivals(false).next().unwrap());
    let mut scene = Scene::new(&[before, after]);
    scene.retire_owner(&[]);
    scene.takes_over(Left::Backlog);
    assert_eq!(scene.offer(after, OWNER), Err(Refusal::Outranked));
    assert!(scene.stream(OWNER, after).is_some(), "it is made to step down");

    let followed = scene.offer(before, OWNER).unwrap();
    assert!(!scene.control.is_served(OWNER) && scene.stream(OWNER, after).is_none());
    assert_eq!(scene.offer(after, OWNER), Err(Refusal::Outranked));
    scene.offer(OWNER, OWNER).unwrap();
    assert!(!scene.control.follows(followed));
    assert_eq!(scene.offer(before, OWNER), Err(Refusal::Outranked));
}

#[test]
fn a_retired_owner_with_nothing_left_shrinks_to_a_tombstone_that_a_stale_replica_wakes() {
    let (peer, stale) = (rivals(false).next().unwrap(), NodeId::new(77));
    let mut scene = Scene::new(&[peer]);
    scene.retire_owner(&[peer]);
    assert!(scene.takes_over(Left::Nothing));
    scene.complete(OWNER, peer);
    assert_eq!(scene.standing(OWNER, peer), ReleaseState::Released);
    scene.end(OWNER, peer, End::Released);
    assert!(!scene.control.is_served(OWNER) && scene.control.notable_owners().is_empty());
    scene.wait(60_000);
    assert_eq!(scene.control.announcement(), (vec![], vec![]));

    scene.join(stale, "");
    scene.facts.announced.insert(OWNER, [stale].into());
    scene.wait(0);
    assert!(scene.takes_over(Left::Nothing) && scene.stream(OWNER, stale).is_some());

    scene.facts.announced.clear();
    scene.end(OWNER, stale, End::Released);
    assert_eq!([0, 600_000].map(|ms| scene.wait(ms)), [vec![], vec![Action::Purge(OWNER)]]);
}

#[test]
fn a_server_that_cannot_store_what_another_replica_has_leaves_that_one_time_to_serve_it() {
    let after = rivals(false).next().unwrap();
    for (owner, end, pause) in
        [(OWNER, End::Lost, 250), (OWNER, End::Unstored, 30_000), (ME, End::Unstored, 250)]
    {
        let mut scene = Scene::new(&[after]);
        scene.retire_owner(&[]);
        scene.takes_over(Left::Backlog);
        scene.end(owner, after, end);
        assert_eq!(scene.time_until(|scene| scene.stream(owner, after).is_some()), pause, "{owner} {end:?}");
    }
}

#[test]
fn a_full_server_leaves_that_replica_alone_until_it_has_room_or_is_drained() {
    let after = rivals(false).next().unwrap();
    for is_drained in [false, true] {
        let mut scene = Scene::new(&[after]);
        scene.retire_owner(&[]);
        scene.takes_over(Left::Backlog);
        scene.node(ME).storage = Some(Storage { is_full: true, ..WORKS });
        scene.end(OWNER, after, End::Unstored);
        scene.wait(600_000);
        assert!(scene.stream(OWNER, after).is_none());

        if is_drained {
            scene.drain(ME);
        } else {
            scene.node(ME).storage = Some(WORKS);
        }
        assert!(scene.time_until(|it| it.stream(OWNER, after).is_some()) <= 2000);
    }
}

#[test]
fn a_replica_with_room_takes_over_before_a_full_one_whatever_their_ranks() {
    for is_peer_first in [false, true] {
        let peer = rivals(is_peer_first).next().unwrap();
        for (full, waits) in [(&[ME][..], true), (&[peer], false), (&[ME, peer], is_peer_first)] {
            let mut scene = Scene::new(&[peer]);
            for node in full {
                scene.node(*node).storage = Some(Storage { is_full: true, ..WORKS });
            }
            scene.retire_owner(&[peer]);
            assert_eq!(scene.time_until(Scene::is_taking_over), if waits { 2000 } else { 0 });
        }
    }
}

#[test]
fn a_server_too_many_finds_room_once_another_has_gone() {
    let mut scene = Scene::new(&[]);
    let own = |server| Offer { server, generation: 1, owners: vec![server] };
    let mut offer = |server| scene.control.accept(own(NodeId::new(server))).map(|(stream, _)| stream);
    let streams: Vec<InboundId> = (1000..3048).map(|server| offer(server).unwrap()).collect();
    assert!(offer(1007).is_ok(), "it opens its stream again");
    assert_eq!(offer(4000), Err(Refusal::TooMany));
    scene.control.inbound_ended(streams[0]);
    assert!(scene.offer(NodeId::new(4000), NodeId::new(4000)).is_ok());
}

/// A node whose stream from [`OWNER`], a member, has just ended.
fn with_silent_owner() -> Scene {
    let mut scene = Scene::new(&[OWNER]);
    scene.retire_owner(&[]);
    scene
}

#[test]
fn an_owner_that_has_left_is_taken_over_at_once_only_if_it_was_drained() {
    let cases =
        [(MemberState::Left, true, 0), (MemberState::Left, false, 5000), (MemberState::Down, true, 5000)];
    for (state, is_drained, delay) in cases {
        let mut scene = with_silent_owner();
        if is_drained {
            scene.drain(OWNER);
        }
        scene.wait(700);
        scene.set_state(OWNER, state);
        assert_eq!(scene.time_until(Scene::is_taking_over), delay);
        let silent_since = Time::ZERO;
        assert!(scene.is_taking_over());
        assert_eq!(scene.control.silent_since(OWNER), Some(silent_since));
    }
}

#[test]
fn an_owner_is_silent_from_the_end_of_its_stream() {
    let mut scene = Scene::new(&[OWNER]);
    let stream = scene.offer(OWNER, OWNER).unwrap();
    scene.wait(700);
    assert_eq!(scene.control.silent_since(OWNER), None);
    scene.control.inbound_ended(stream);
    [0, 300].into_iter().for_each(|ms| drop(scene.wait(ms)));
    assert_eq!(scene.control.silent_since(OWNER), Some(Duration::from_millis(700)));
}

#[test]
fn a_gap_in_the_streams_of_a_server_is_waited_out_unless_the_server_has_restarted() {
    let server = rivals(true).next().unwrap();
    for (has_restarted, is_announced, delay) in [(false, false, 5000), (true, false, 0), (true, true, 5000)] {
        let mut scene = Scene::new(&[server]);
        let stream = scene.offer(server, OWNER).unwrap();
        scene.control.inbound_ended(stream);
        scene.control.survey(Time::ZERO, |_| (Left::Backlog, true));
        if has_restarted {
            scene.join(server, "");
        }
        scene.facts.announced.extend(is_announced.then(|| (OWNER, [server].into())));
        scene.wait(0);
        assert_eq!(scene.time_until(Scene::is_taking_over), delay);
    }
}

#[test]
fn a_starting_node_takes_over_only_once_it_has_heard_the_mesh_or_waited_a_second() {
    for (has_settled, delay) in [(true, 0), (false, 1000)] {
        let mut scene = Scene::starting(1, &[], &[], &[OWNER]);
        scene.facts.has_settled = has_settled;
        scene.control.survey(Time::ZERO, |_| (Left::Backlog, true));
        scene.wait(0);
        assert_eq!(scene.time_until(Scene::is_taking_over), delay);
    }
}

#[test]
fn a_node_whose_disk_has_failed_steps_down_and_neither_takes_over_nor_says_that_it_has_copies() {
    let mut scene = Scene::new(&[]);
    scene.retire_owner(&[]);
    scene.takes_over(Left::Backlog);
    assert_eq!(scene.control.served(), [OWNER]);
    scene.facts.has_failed = true;
    assert_eq!(scene.wait(0), [Action::StepDown(OWNER)]);
    scene.wait(60_000);
    assert!(!scene.is_taking_over() && scene.control.served().is_empty());
    assert_eq!(scene.control.announcement(), (vec![], vec![]));
}

#[test]
fn the_stream_of_a_server_ends_with_its_life_even_if_gossip_has_yet_to_hear_of_that_life() {
    let mut scene = Scene::new(&[OWNER]);
    let offer = |generation| Offer { server: OWNER, generation, owners: vec![OWNER] };
    scene.set_state(OWNER, MemberState::Down);
    for (generation, goes_on) in [(2, true), (1, false), (0, false)] {
        let (stream, _) = scene.control.accept(offer(generation)).unwrap();
        // For so long, any new stream is a sign of life.
        scene.wait(3000);
        assert_eq!(scene.control.follows(stream), goes_on, "generation {generation}");
    }

    scene.set_state(OWNER, MemberState::Alive);
    let stream = scene.offer(OWNER, OWNER).unwrap();
    assert!(scene.control.follows(stream));
    scene.join(OWNER, "");
    scene.wait(0);
    assert!(!scene.control.follows(stream));
}

#[test]
fn a_server_that_offers_several_owners_has_to_offer_one_again_once_it_would_be_taken() {
    let server = NodeId::new(10);
    let mut scene = Scene::new(&[server, OWNER]);
    let owners_own = scene.offer(OWNER, OWNER).unwrap();
    let (stream, taken) =
        scene.control.accept(Offer { server, generation: 1, owners: vec![server, OWNER] }).unwrap();
    scene.wait(0);
    assert!(taken == [server] && scene.control.follows(stream));
    scene.control.inbound_ended(owners_own);
    scene.wait(0);
    assert!(!scene.control.follows(stream));
}

#[test]
fn a_server_may_open_its_stream_again_but_none_speaks_for_this_node() {
    let server = rivals(false).next().unwrap();
    let mut scene = Scene::new(&[server]);
    let (first, second) = (scene.offer(server, OWNER).unwrap(), scene.offer(server, OWNER).unwrap());
    assert!(!scene.control.follows(first) && scene.control.follows(second));
    assert_eq!(scene.offer(server, ME), Err(Refusal::Outranked));
}

#[test]
fn a_member_with_nothing_left_keeps_its_replica_for_a_minute_or_until_it_is_dropped() {
    let [replica] = ranked(OWNER);
    let served = || {
        let mut scene = Scene::new(&[OWNER, replica]);
        scene.retire_owner(&[]);
        scene.set_state(OWNER, MemberState::Down);
        scene.wait(5000);
        assert!(scene.takes_over(Left::Backlog));
        scene.complete(OWNER, replica);
        scene.control.survey(scene.facts.now, |_| (Left::Events, false));
        scene
    };
    let is_idle = |it: &Scene| it.control.notable_owners().is_empty() && it.control.wanted(OWNER) == 0;
    assert_eq!(served().time_until(is_idle), 55_000);

    let mut stopped = served();
    stopped.node(OWNER).state = MemberState::Left;
    stopped.drain(OWNER);
    assert!(!is_idle(&stopped), "it may have stopped in the middle of its drain");
    stopped.facts.nodes.remove(&OWNER);
    stopped.wait(0);
    assert!(is_idle(&stopped));
}

#[test]
fn copies_of_a_stranger_without_messages_are_idle_at_once() {
    let mut scene = Scene::starting(1, &[], &[], &[OWNER]);
    scene.wait(0);
    assert_eq!(scene.control.notable_owners(), [OWNER]);
    scene.control.survey(Time::ZERO, |_| (Left::Events, false));
    assert_eq!(scene.control.notable_owners(), []);
}

#[test]
fn a_drain_hands_on_an_idle_owner() {
    for (left, is_member) in [(Left::Events, false), (Left::Nothing, true)] {
        let mut scene = Scene::new(&[]);
        if is_member {
            scene.join(OWNER, "");
            scene.node(OWNER).state = MemberState::Down;
        }
        scene.retire_owner(&[]);
        scene.wait(60_000);
        scene.takes_over(left);
        assert_eq!(scene.control.wanted(OWNER), 0);
        scene.drain(ME);
        assert_eq!(scene.control.wanted(OWNER), 2);
    }
}

#[test]
fn a_drain_wakes_a_tombstone_and_waits_a_while_for_another_node_to_take_it() {
    let [heir] = ranked(OWNER);
    for answers in [true, false] {
        let mut scene = Scene::new(&[heir]);
        scene.retire_owner(&[]);
        scene.takes_over(Left::Nothing);
        assert!(!scene.control.is_served(OWNER) && !scene.control.awaits_heir(OWNER));

        scene.drain(ME);
        assert!(scene.control.awaits_heir(OWNER) && scene.takes_over(Left::Nothing));
        if answers {
            scene.complete(OWNER, heir);
        }
        let waited = scene.time_until(|scene| !scene.control.awaits_heir(OWNER));
        assert_eq!(waited, if answers { 0 } else { 10_000 });
    }
}

#[test]
fn a_tombstone_stays_for_a_day_while_a_member_is_down_and_for_ten_minutes_otherwise() {
    let [other] = ranked(OWNER);
    for (state, stays_ms) in [(MemberState::Alive, 600_000), (MemberState::Down, 86_400_000)] {
        let mut scene = Scene::new(&[other]);
        scene.node(other).state = state;
        scene.retire_owner(&[]);
        scene.takes_over(Left::Nothing);
        assert_eq!([stays_ms - 1, 1].map(|ms| scene.wait(ms)), [vec![], vec![Action::Purge(OWNER)]]);
    }
}

#[test]
fn the_events_of_a_retired_owner_keep_its_empty_topics_only_as_long_as_a_tombstone() {
    let is_trimmed = |left, after_ms, prepare: fn(&mut Scene)| {
        let mut scene = Scene::new(&[]);
        scene.retire_owner(&[]);
        scene.takes_over(left);
        prepare(&mut scene);
        scene.wait(after_ms);
        scene.control.survey(scene.facts.now, |_| (left, false));
        let is_trimmed = scene.wait(0).contains(&Action::Trim(OWNER));
        assert_eq!(scene.wait(1), [], "once per survey");
        is_trimmed
    };
    assert!(is_trimmed(Left::Events, 600_000, |_| {}));
    assert!(!is_trimmed(Left::Events, 599_999, |_| {}));
    assert!(!is_trimmed(Left::History, 600_000, |_| {}));
    assert!(!is_trimmed(Left::Events, 86_400_000, |scene| {
        scene.join(OWNER, "");
        scene.node(OWNER).state = MemberState::Down;
    }));
    assert!(!is_trimmed(Left::Events, 600_000, |scene| {
        scene.facts.announced.insert(OWNER, [NodeId::new(77)].into());
    }));
}

#[test]
fn a_silent_owner_is_looked_at_each_time_while_it_has_messages_and_once_a_minute_after_that() {
    let mut scene = Scene::new(&[OWNER]);
    let is_looked_at = |scene: &mut Scene, after_ms, left| {
        let mut has_looked = false;
        scene.wait(after_ms);
        scene.control.survey(scene.facts.now, |_| {
            has_looked = true;
            (left, false)
        });
        has_looked
    };
    let stream = scene.offer(OWNER, OWNER).unwrap();
    assert!(!is_looked_at(&mut scene, 0, Left::Backlog), "it has a stream");
    scene.control.inbound_ended(stream);
    assert!(is_looked_at(&mut scene, 0, Left::Nothing) && is_looked_at(&mut scene, 0, Left::History));
    assert!(is_looked_at(&mut scene, 10_000, Left::Events));
    assert!(!is_looked_at(&mut scene, 59_999, Left::Events) && is_looked_at(&mut scene, 1, Left::Events));
    scene.control.resync(OWNER);
    assert!(is_looked_at(&mut scene, 0, Left::NoCopies));
    scene.wait(0);
    assert_eq!(scene.control.silent_since(OWNER), None, "it is forgotten");
}

#[test]
fn the_mesh_hears_of_silent_copies_after_five_seconds_or_once_another_node_has_some() {
    let is_told = |it: &Scene| it.control.announcement() == (vec![], vec![OWNER]);
    assert_eq!(with_silent_owner().time_until(is_told), 5000);

    let mut scene = with_silent_owner();
    scene.facts.announced.insert(OWNER, [NodeId::new(77)].into());
    scene.wait(0);
    assert!(is_told(&scene));

    let mut scene = Scene::new(&[]);
    scene.retire_owner(&[]);
    scene.takes_over(Left::History);
    assert!(is_told(&scene), "history needs no links");
}

#[test]
fn a_replica_is_irreplaceable_once_its_server_has_everything_and_no_other_node_is_left() {
    let [other] = ranked(OWNER);
    let mut scene = Scene::new(&[OWNER]);
    let stream = scene.offer(OWNER, OWNER).unwrap();
    assert!(!scene.control.is_irreplaceable(OWNER));
    scene.control.merged(stream);
    assert!(scene.control.is_irreplaceable(OWNER));
    scene.join(other, "");
    scene.wait(0);
    assert!(!scene.control.is_irreplaceable(OWNER));
}

#[test]
fn each_drain_of_the_last_replica_waits_until_a_current_server_has_read_its_backlog_back() {
    let mut scene = Scene::new(&[OWNER]);
    let stream = scene.offer(OWNER, OWNER).unwrap();
    scene.control.merged(stream);
    assert!(!scene.control.take_read_back_request(stream));

    for _ in 0..2 {
        scene.drain(ME);
        assert_eq!([(); 2].map(|()| scene.control.take_read_back_request(stream)), [true, false]);
        assert!(scene.control.awaits_read_back(OWNER));
        scene.control.found_intact(stream);
        scene.wait(0);
        assert!(!scene.control.awaits_read_back(OWNER));
        scene.join(ME, "");
        scene.wait(0);
    }

    scene.node(OWNER).about = None;
    scene.drain(ME);
    assert!(scene.control.awaits_read_back(OWNER), "a server is asked before it has described itself");
}

#[test]
fn a_takeover_is_awaited_while_an_owner_with_messages_is_away_and_not_due() {
    let awaited = |scene: &Scene| Vec::from_iter(scene.control.awaiting_takeover());
    for (left, expected) in [(Left::History, vec![OWNER]), (Left::Events, vec![])] {
        let mut scene = with_silent_owner();
        scene.control.survey(Time::ZERO, |_| (left, false));
        assert_eq!(awaited(&scene), []);
        scene.set_state(OWNER, MemberState::Left);
        assert_eq!(awaited(&scene), expected);
        scene.time_until(Scene::is_taking_over);
        assert_eq!(awaited(&scene), []);
    }
}

#[test]
fn the_copies_of_an_absent_owner_may_be_the_only_ones_until_its_server_has_fetched_them() {
    let server = rivals(true).next().unwrap();
    let mut scene = Scene::starting(1, &[OWNER, server], &[], &[OWNER]);
    scene.wait(0);
    assert!(!scene.control.is_unfetched(OWNER), "the owner answers for its messages");

    scene.set_state(OWNER, MemberState::Down);
    scene.wait(0);
    assert!(scene.control.is_unfetched(OWNER));
    let stream = scene.offer(server, OWNER).unwrap();
    assert!(scene.control.is_unfetched(OWNER));
    scene.control.merged(stream);
    assert!(!scene.control.is_unfetched(OWNER));
}

#[test]
fn a_failover_opens_no_stream_unless_there_is_something_to_copy_or_somebody_to_hear() {
    let other = rivals(false).next().unwrap();
    let after_failover = |server, peers: &[NodeId], before, left| {
        let mut scene = Scene::new(&[OWNER, other]);
        let stream = scene.offer(server, OWNER).unwrap();
        scene.control.note_peers(stream, peers.iter().copied());
        scene.control.inbound_ended(stream);
        scene.control.survey(Time::ZERO, |_| (before, false));
        scene.set_state(OWNER, MemberState::Down);
        scene.wait(5000);
        assert!(scene.takes_over(left));
        scene
    };
    let is_copied = |scene: &Scene| scene.share(OWNER, other) == Some(Share::Full);
    assert!(is_copied(&after_failover(OWNER, &[], Left::Events, Left::History)));
    assert!(is_copied(&after_failover(OWNER, &[], Left::Backlog, Left::Events)), "it was emptied");
    assert!(is_copied(&after_failover(other, &[], Left::Events, Left::Events)), "it was served elsewhere");
    assert!(is_copied(&after_failover(OWNER, &[other], Left::Events, Left::Events)), "a peer may have more");

    let changes: [fn(&mut Scene, NodeId); 3] = [
        |scene, _| scene.drain(ME),
        |scene, other| drop(scene.facts.announced.insert(OWNER, [other].into())),
        |scene, _| {
            scene.control.review_all();
            scene.control.survey(scene.facts.now, |_| (Left::Backlog, false));
        },
    ];
    for change in changes {
        let mut scene = after_failover(OWNER, &[], Left::Events, Left::Events);
        assert_eq!((scene.share(OWNER, other), scene.control.announcement().1), (None, vec![OWNER]));
        change(&mut scene, other);
        scene.wait(0);
        assert!(is_copied(&scene));
    }
}

#[test]
fn an_owner_is_finished_once_it_is_away_and_no_replica_in_reach_can_have_more() {
    let [other] = ranked(OWNER);
    let is_finished_with = |has_history, peers: &[NodeId], state, left| {
        let mut scene = Scene::new(&[OWNER, other]);
        scene.retire_owner(peers);
        scene.set_state(OWNER, state);
        scene.control.survey(scene.facts.now, |_| (left, false));
        !scene.control.finished_owners(|_| has_history).is_empty()
    };
    let is_finished = |peers: &[NodeId], state, left| is_finished_with(true, peers, state, left);
    assert!(is_finished_with(false, &[], MemberState::Down, Left::History));
    assert!(!is_finished_with(false, &[], MemberState::Down, Left::Backlog));
    assert!(is_finished(&[], MemberState::Down, Left::Events));
    assert!(!is_finished(&[], MemberState::Alive, Left::Events));
    assert!(!is_finished(&[], MemberState::Down, Left::History));
    assert!(!is_finished(&[other], MemberState::Down, Left::Events));
}

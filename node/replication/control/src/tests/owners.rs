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
fn an_owner_whose_disk_has_failed_is_taken_over_at_once() {
    let mut scene = Scene::new(&[OWNER]);
    scene.retire_owner(&[]);
    scene.wait(5000);
    scene.node(OWNER).storage = Some(Storage { has_failed: true, ..WORKS });
    scene.wait(0);
    assert!(scene.takes_over(Left::Backlog));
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
    assert_eq!(scene.standing(OWNER, peer), Standing::Released);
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
fn a_server_too_many_finds_room_once_another_has_gone() {
    let mut scene = Scene::new(&[]);
    let mut offer = |server| scene.offer(NodeId::new(server), NodeId::new(server));
    let streams: Vec<InboundId> = (1000..1256).map(|server| offer(server).unwrap()).collect();
    assert!(offer(1007).is_ok(), "it opens its stream again");
    assert_eq!(offer(2000), Err(Refusal::TooMany));
    scene.control.inbound_ended(streams[0]);
    assert!(scene.offer(NodeId::new(2000), NodeId::new(2000)).is_ok());
}

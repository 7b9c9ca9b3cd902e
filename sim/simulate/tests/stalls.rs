//! A stall or a restart costs only its own time, and a node that stays frozen is still taken over.

use tokio::time::Instant;

use crate::{
    doubts::{story, story_on},
    overload::{number, report_of},
};

/// For how many ms more than n1's stall of 4 s a message waits, which n2 takes and a consumer at n1 gets.
fn extra_wait_ms(nodes: u64, more: &str) -> u64 {
    let report = report_of(&format!(
        "
        length = '25s'
        nodes = {nodes}
        faults = '5s stall n1 for 4s'
        producers.p = {{ topic = 't', rate = '10/s', at = 'n2' }}
        consumers.c = {{ channel = 't/c', at = 'n1', ready = 5 }}
        {more}
        "
    ));
    number(&report["longest_wait_ms"]).saturating_sub(4000)
}

#[test]
fn a_consumer_gets_messages_again_as_soon_as_its_node_runs() {
    for nodes in [2, 3] {
        let extra_ms = extra_wait_ms(nodes, "");
        assert!(extra_ms < 500, "{nodes} nodes: {extra_ms} ms");
    }
}

#[test]
fn a_stall_does_not_prolong_the_handover_of_a_limit() {
    for nodes in [2, 3] {
        let extra_ms = extra_wait_ms(nodes, "policies.'t/c'.rate = '100/s'");
        assert!(extra_ms < 2000, "{nodes} nodes: {extra_ms} ms");
    }
}

#[test]
fn an_owner_that_runs_for_a_moment_and_freezes_for_good_is_taken_over() {
    story("frozen", 2, &["5s stall n1 for 4s", "9050ms stall n1 for 60s"], async |user| {
        user.publish().await;
        assert_eq!(user.at(17).await.waiting("n2").await, 3);
    });
}

#[test]
fn the_first_ok_after_a_second_stall_is_on_two_disks_too() {
    story("twice", 2, &["5s stall n1 for 4s", "9500ms stall n1 for 4500ms"], async |user| {
        user.at(14).await;
        for _ in 0..20 {
            let response = user.response_to("n1", "POST /pub?topic=t", "a").await.to_lowercase();
            assert!(response.contains(" 200 ") && !response.contains("x-bruit-copies: 1"), "{response}");
            tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        }
    });
}

#[test]
fn a_far_node_applies_the_policies_that_it_has_missed_to_its_first_publish() {
    let mesh = "nodes.all = ['n1', 'n2']\nround_trips.n1.all = '300ms'";
    story_on(mesh, "far-restart", &["10s restart n1 for 10s"], async |user| {
        let dedupe = "POST /policies/set?pattern=t&key=dedupe&value=1h+by+body";
        user.at(15).await.ask("n2", dedupe, "").await;
        user.at(19).await.once_up("n1").await.ask("n1", "POST /mpub?topic=t", "same\nsame").await;
        assert_eq!(user.at(30).await.waiting("n1").await, 1);
    });
}

#[test]
fn the_first_publish_to_a_far_home_does_not_wait_for_a_trunk() {
    let mesh = "nodes = 2\nround_trips.n2.all = '200ms'\nsettings = { copies = 1, n2.hold_copies = false }";
    story_on(mesh, "far-home", &[], async |user| {
        user.ask("n1", "POST /policies/set?pattern=t&key=home&value=one", "").await;
        user.at(5).await.ask("n1", "POST /pub?topic=t", "first").await;
        user.at(20).await;
        let began = Instant::now();
        user.ask("n2", "POST /pub?topic=t", "second").await;
        assert!((200..5 * 200).contains(&began.elapsed().as_millis()), "{:?}", began.elapsed());
    });
}

#[test]
fn a_far_node_copies_again_soon_after_its_stall() {
    let report = report_of(
        "
        length = '20s'
        audit = 'clients'
        recovery = true
        nodes = 3
        round_trips.n3.all = '150ms'
        faults = '10s stall n3 for 3s'
        producers.p = { topic = 't', rate = '20/s' }
        consumers.c.channel = 't/c'
        ",
    );
    assert!(number(&report["checks"]["recovery"]["judged"]) > 0, "{report}");
}

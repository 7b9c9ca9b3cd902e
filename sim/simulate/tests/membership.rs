//! What membership costs an idle node, and that asking less often misses nothing.

use std::time::Duration;

use bruit_simulate::simulate;
use tokio::time::sleep;

use crate::doubts::{story_of_plan, story_on};

/// A run has to publish something that its report can follow. This leaves n1 idle.
const LOAD_AT_N2: &str = "topics.other = {}\nproducers.other = { topic = 'other', rate = '1/s', at = 'n2' }";

#[test]
fn an_idle_node_sends_little() {
    let path = concat!(env!("CARGO_TARGET_TMPDIR"), "/idle.toml");
    std::fs::write(path, "length = '55s'\nnodes.n = 16\ntopics.t.channels = ['c']").unwrap();

    simulate(path, 1, |mesh| async move {
        sleep(Duration::from_secs(30)).await;
        let before = mesh.bytes_sent("all", "all");
        sleep(Duration::from_secs(20)).await;
        let each_second = (mesh.bytes_sent("all", "all") - before) / 16 / 20;
        assert!(each_second < 1_000, "{each_second}");

        mesh.publish("t", "a run needs a message").await;
        mesh.settled().await;
    });
}

#[test]
fn a_clock_that_jumps_is_noticed_while_peers_are_asked_in_turn() {
    story_on("nodes.n = 6", "in-turn", &["20s clock n1 by 1h for 60s"], async |user| {
        user.set("n1", "expire", "10m").await;
        user.at(15).await.publish().await;
        assert_eq!(user.at(40).await.waiting("n1").await, 3);
        assert!(user.is_told("n1", "ahead of most nodes'").await);
    });
}

#[test]
fn the_first_backlog_of_an_idle_node_is_remembered_whichever_neighbour_has_its_turn() {
    for kill in ["23s kill n1 for 30s", "25s kill n1 for 30s"] {
        let second: u64 = kill[..2].parse().unwrap();
        let plan =
            format!("length = '60s'\nnodes.n = 6\nsettings.copies = 1\nfaults = ['{kill}']\n{LOAD_AT_N2}");
        story_of_plan(
            &plan,
            |_| {},
            "first-backlog",
            async move |user| {
                user.at(second - 3).await.publish().await;
                let queues = user.at(40).await.ask("n2", "GET /mesh/queues?topic=t", "").await;
                assert_eq!(queues["missing"][0]["topics"][0]["waiting"], 3, "{queues}");
            },
        );
    }
}

//! The labels of zones and regions decide which node's consumer gets a message.

use std::time::Duration;

use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWriteExt},
    time::{sleep, timeout},
};

use crate::doubts::story_on;

/// All round trips are the same, so only the labels tell the nodes apart.
const MESH: &str = "
    nodes = { a = ['n1', 'n2'], b = ['n3'], c = ['n4'] }
    regions = { eu = ['a', 'b'], us = ['c'] }
    round_trips.all.all = '2ms'
";
const BODY: &str = "an order";
const MESSAGES: usize = 20;

/// How many messages arrive within a second.
async fn received(mut consumer: impl AsyncRead + Unpin) -> usize {
    let mut bytes = Vec::new();
    timeout(Duration::from_secs(1), consumer.read_to_end(&mut bytes)).await.expect_err("it stays connected");
    String::from_utf8_lossy(&bytes).matches(BODY).count()
}

#[test]
fn the_nearest_node_comes_first() {
    story_on(MESH, "nearest", &[], async |user| {
        // The farthest consumer comes first, so that the order of arrival cannot explain the result.
        let mut consumers = Vec::new();
        for (second, node) in (5..).zip(["n4", "n3", "n2"]) {
            let mut conn = user.at(second).await.net.connect(node).await.unwrap();
            conn.write_all(b"  V2SUB t c\nRDY 100\n").await.unwrap();
            consumers.push(conn);
        }

        for (nearest, key) in
            [(2, "zone_local_msg_count"), (1, "region_local_msg_count"), (0, "global_msg_count")]
        {
            sleep(Duration::from_secs(1)).await;
            for _ in 0..MESSAGES {
                user.ask("n1", "POST /pub?topic=t", BODY).await;
                sleep(Duration::from_millis(50)).await;
            }

            for (place, consumer) in consumers.iter_mut().enumerate() {
                let expected = if place == nearest { MESSAGES } else { 0 };
                assert_eq!(received(consumer).await, expected, "consumer {place}, for {key}");
            }
            let stats = user.ask("n1", "GET /stats?format=json&topic=t", "").await;
            assert_eq!(stats["topics"][0]["channels"][0][key], MESSAGES, "{stats}");
            consumers[nearest].write_all(b"RDY 0\n").await.unwrap();
        }
        user.ask("n1", "POST /topic/delete?topic=t", "").await;
    });
}

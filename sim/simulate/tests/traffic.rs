//! The bytes that a simulation counts between nodes, and that a mesh at rest sends few.

use std::{cell::Cell, rc::Rc, time::Duration};

use bruit_simulate::simulate;
use tokio::time::sleep;

use crate::doubts::{User, story_of_plan};

#[test]
fn a_test_reads_the_bytes_between_nodes_zones_and_regions() {
    let path = concat!(env!("CARGO_TARGET_TMPDIR"), "/traffic.toml");
    let plan = "
        length = '5s'
        nodes = { a = 1, b = 1, c = 1 }
        regions = { eu = ['a', 'b'], us = ['c'] }
        topics.orders.channels = ['billing']
    ";
    std::fs::write(path, plan).unwrap();

    simulate(path, 1, |mesh| async move {
        mesh.publish("orders", vec![b'x'; 500_000]).await;
        sleep(Duration::from_secs(1)).await;

        let [copied, far] = [mesh.bytes_sent("a1", "b"), mesh.bytes_sent("a1", "us")];
        assert!((517_000..550_000).contains(&copied), "{copied}");
        assert!(far < 30_000, "{far}");
        assert_eq!(mesh.bytes_sent("a", "all"), copied + far);
        mesh.settled().await;
    });
}

#[test]
fn a_mesh_at_rest_is_nearly_as_quiet_with_backlogs_and_history_as_without() {
    let path = concat!(env!("CARGO_TARGET_TMPDIR"), "/rest.toml");
    std::fs::write(path, "length = '145s'\nnodes.n = 3\ntopics.other.channels = ['c']").unwrap();

    simulate(path, 1, |mesh| async move {
        let sent = Rc::new(Cell::new((0, u64::MAX)));
        let (observer, result) = (mesh.clone(), Rc::clone(&sent));
        mesh.host("user", move |net| {
            let (mesh, result, user) = (observer.clone(), Rc::clone(&result), User::new(net));
            async move {
                let sent_from = async |second| {
                    user.at(second).await;
                    let before = mesh.bytes_sent("all", "all");
                    user.at(second + 40).await;
                    mesh.bytes_sent("all", "all") - before
                };
                let without = sent_from(20).await;

                user.ask("n1", "POST /policies/set?pattern=kept*&key=keep&value=1d", "").await;
                for number in 0..100 {
                    user.ask("n1", &format!("POST /declare?topic=read{number}&channel=c"), "").await;
                    for topic in ["read", "kept", "unclaimed"] {
                        user.ask("n1", &format!("POST /pub?topic={topic}{number}"), "x").await;
                    }
                }
                result.set((without, sent_from(100).await));
            }
        });
        sleep(Duration::from_secs(142)).await;
        let (without, with) = sent.get();
        assert!(with < without * 3 / 2, "{with} bytes against {without}");

        mesh.publish("other", "a run needs a message").await;
        mesh.settled().await;
    });
}

#[test]
fn the_backlog_of_a_node_that_has_rested_is_remembered_with_its_changes_and_its_age() {
    let plan = "length = '90s'\nnodes.n = 3\nsettings.copies = 1\nfaults = ['70s kill n1 for 15s']\n\
                topics.other = {}\nproducers.other = { topic = 'other', rate = '1/m', at = 'n2' }";
    story_of_plan(
        plan,
        |_| {},
        "rested-backlog",
        async |user| {
            user.at(5).await.publish().await;
            user.at(35).await.publish().await;
            let queues = user.at(80).await.ask("n2", "GET /mesh/queues?topic=t", "").await;
            let gone = &queues["missing"][0];
            let channel = &gone["topics"][0]["channels"][0];
            assert_eq!(channel["depth"], 6, "{queues}");

            let [as_of, oldest] = [&gone["as_of_ms"], &channel["oldest_ms"]].map(|it| it.as_u64().unwrap());
            assert!(as_of < 15_000 && (as_of + oldest).abs_diff(75_000) < 1_500, "{queues}");
        },
    );
}

//! The bytes that a simulation counts between nodes.

use std::time::Duration;

use bruit_simulate::simulate;
use tokio::time::sleep;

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

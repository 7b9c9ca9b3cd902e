//! The two programs of tutorial.md.

use std::process::Stdio;

use tokio::{
    io::{AsyncBufReadExt, BufReader},
    process::Command,
};

#[tokio::test]
async fn the_worker_charges_what_the_shop_publishes() {
    let node = bruit_node::Embedded::start().await.unwrap();
    let mut shop = Command::new(env!("CARGO_BIN_EXE_shop_00aabd7"));
    let published = shop.arg("7").env("BRUIT_NODE", node.address()).output().await.unwrap();
    assert!(published.status.success(), "{published:?}");

    let mut billing = Command::new(env!("CARGO_BIN_EXE_billing_00aabd7"));
    billing.arg("EUR").env("BRUIT_NODE", node.address()).stdout(Stdio::piped()).kill_on_drop(true);
    let mut billing = billing.spawn().unwrap();
    let line = BufReader::new(billing.stdout.take().unwrap()).lines().next_line().await.unwrap().unwrap();
    assert!(line.ends_with("charged order 7"), "{line}");
}

//! Publishes or consumes messages of 200 bytes as fast as it can, and prints how many that were a second.
//!
//! ```sh
//! cargo run --release -p bruit-client --example rate -- 127.0.0.1 publish 1000000
//! ```
//!
//! `publish` has 200 messages waiting, `publish-all` 200 batches of 200, and `consume` takes those of the channel `t/c`.

use bruit_client::{Client, Error};
use bytes::Bytes;
use futures_util::future::try_join_all;
use tokio::time::Instant;

const AT_ONCE: usize = 200;
const BODY: Bytes = Bytes::from_static(&[b'x'; 200]);

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let arguments = Vec::from_iter(std::env::args().skip(1));
    let [node, what, count] = &arguments[..] else {
        return Err("usage: rate NODE publish|publish-all|consume COUNT".into());
    };
    let (client, count, began) = (Client::connect(node).await?, count.parse::<usize>()?, Instant::now());
    match what.as_str() {
        "publish" => drop(try_join_all((0..AT_ONCE).map(|_| publish(&client, count / AT_ONCE))).await?),
        "publish-all" => {
            drop(try_join_all((0..AT_ONCE).map(|_| publish_all(&client, count / AT_ONCE / AT_ONCE))).await?)
        }
        _ => consume(&client, count).await?,
    }
    println!("{:.0}", count as f64 / began.elapsed().as_secs_f64());
    Ok(())
}

async fn publish(client: &Client, count: usize) -> Result<(), Error> {
    for _ in 0..count {
        client.publish("t", BODY).await?;
    }
    Ok(())
}

async fn publish_all(client: &Client, batches: usize) -> Result<(), Error> {
    for _ in 0..batches {
        client.publish_all("t", [BODY; AT_ONCE]).await?;
    }
    Ok(())
}

async fn consume(client: &Client, count: usize) -> Result<(), Error> {
    let mut deliveries = client.subscribe_with("t", "c", 2500).await?;
    for _ in 0..count {
        let Some(delivery) = deliveries.next().await else { break };
        delivery?.ack();
    }
    deliveries.close().await
}

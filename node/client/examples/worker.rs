//! Works on a channel with several jobs at a time.
//!
//! ```sh
//! cargo run -p bruit-client --example worker -- 127.0.0.1 orders billing
//! ```

use std::time::Duration;

use bruit_client::{Client, Delivery, Error};
use futures_util::TryStreamExt;

const JOBS: usize = 8;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let arguments = Vec::from_iter(std::env::args().skip(1));
    let [node, topic, channel] = &arguments[..] else {
        return Err("usage: worker NODE TOPIC CHANNEL".into());
    };
    let deliveries = Client::connect(node).await?.subscribe_with(topic, channel, JOBS as u64).await?;
    Ok(deliveries.try_for_each_concurrent(JOBS, work).await?)
}

async fn work(delivery: Delivery) -> Result<(), Error> {
    match str::from_utf8(delivery.body()) {
        Ok(text) => {
            println!("{text}");
            delivery.ack();
        }
        Err(_) => delivery.nack_after(Duration::from_secs(60)),
    }
    Ok(())
}

//! Publishes an order for each number on the command line.

use std::{env, error::Error};

use bruit_client::Client;
use serde_json::json;

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let node = env::var("BRUIT_NODE").unwrap_or_else(|_| "127.0.0.1".to_owned());
    let client = Client::connect(&node).await?;
    for number in env::args().skip(1) {
        let order = json!({ "number": number.parse::<u64>()? });
        client.publish("orders", order.to_string()).await?;
        println!("published order {number}");
    }
    Ok(())
}

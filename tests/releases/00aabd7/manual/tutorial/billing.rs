//! Charges orders in the currencies on the command line, until Ctrl-C or SIGTERM.

use std::{collections::BTreeSet, env, error::Error, sync::Mutex};

use bruit_client::{Client, Failure, Job};
use serde_json::Value;
use tokio::signal::unix::{SignalKind, signal};

/// Stands for a table with a unique key.
static CHARGED: Mutex<BTreeSet<u64>> = Mutex::new(BTreeSet::new());

async fn bill(job: Job) -> Result<(), Failure> {
    let order: Value = serde_json::from_slice(job.body())?;
    let number = order["number"].as_u64().ok_or("the order has no number")?;
    let currency = order["currency"].as_str().unwrap_or("EUR");
    if !env::args().skip(1).any(|known| known == currency) {
        let error = format!("unknown currency {currency}");
        eprintln!("{error}");
        return Err(error.into());
    }
    if CHARGED.lock()?.insert(number) {
        println!("orders/billing {} charged order {number}", job.id());
    }
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let node = env::var("BRUIT_NODE").unwrap_or_else(|_| "127.0.0.1".to_owned());
    let client = Client::connect(&node).await?;

    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let stop = async {
        tokio::select! {
            biased;
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
    };
    Ok(client.worker("orders", "billing").run_until(stop, bill).await?)
}

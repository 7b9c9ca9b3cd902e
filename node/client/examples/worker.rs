//! Works on a channel with several jobs at a time, and finishes them on SIGTERM.
//!
//! ```sh
//! cargo run -p bruit-client --example worker -- 127.0.0.1 orders billing
//! ```

use bruit_client::{Client, Failure, Job};
use tokio::signal::unix::{SignalKind, signal};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let arguments = Vec::from_iter(std::env::args().skip(1));
    let [node, topic, channel] = &arguments[..] else {
        return Err("usage: worker NODE TOPIC CHANNEL".into());
    };
    let mut sigterm = signal(SignalKind::terminate())?;
    let worker = Client::connect(node).await?.worker(topic, channel).concurrency(8);
    Ok(worker.run_until(sigterm.recv(), work).await?)
}

async fn work(job: Job) -> Result<(), Failure> {
    println!("{}", str::from_utf8(job.body()).map_err(Failure::reject)?);
    Ok(())
}

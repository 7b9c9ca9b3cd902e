//! The demonstration: publish a message on the first node and find it through the last, and show how long each
//! step takes.

use std::{future::Future, time::Duration};

use anyhow::{anyhow, bail};
use bruit_client::connection::{Connection, Received, Reply};
use bruit_fetch::HttpServer;
use bruit_node::Ready;
use bruit_wire::{Endpoint, TopicName, nsq};
use tokio::time::{Instant, sleep, timeout};

use crate::{
    client::{Introduction, http::Http},
    operate::{
        lookup::{lookup, producers},
        members::members,
    },
};

/// The topic to publish to.
pub(super) const TOPIC: &str = "greetings";
/// The channel to read from. It disappears with its consumer.
const CHANNEL: &str = "demonstration#ephemeral";
/// How long each step may take.
const TIMEOUT: Duration = Duration::from_secs(30);
/// How often to check whether a step is complete.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Run the demonstration on `nodes`, and print a line for each step.
///
/// # Errors
/// The step that failed, or took longer than half a minute.
pub(super) async fn run(nodes: &[Ready]) -> anyhow::Result<()> {
    let (Some(first), Some(last)) = (nodes.first(), nodes.last()) else { bail!("there is no node") };
    let topic = TopicName::new(TOPIC)?;
    let (count, began) = (nodes.len(), Instant::now());
    let https: Vec<Http> = nodes.iter().map(http).collect::<anyhow::Result<_>>()?;

    let seen = all_see_all(&https);
    step(&format!("all {count} nodes know each other"), seen).await?;

    let body = format!("hello from node 1 ({})", first.node_id);
    let sent = publish(first, &topic, body.as_bytes());
    step(&format!("node 1 took a message for topic {TOPIC:?}: it is on disk"), sent).await?;

    let asked = http(last)?;
    let found = until_found(&asked, &topic, first.tcp_address.into());
    let address =
        step(&format!("node {count} was asked /lookup?topic={TOPIC} and named node 1"), found).await?;

    let received = receive(&address, &topic, body.as_bytes());
    step(&format!("a consumer connected to {address} and read {body:?}"), received).await?;
    say!("{:>9.1} ms  in all", began.elapsed().as_secs_f64() * 1000.0);
    Ok(())
}

/// Wait until all nodes know each other.
pub(super) async fn until_joined(nodes: &[Ready]) -> anyhow::Result<()> {
    let https: Vec<Http> = nodes.iter().map(http).collect::<anyhow::Result<_>>()?;
    timeout(TIMEOUT, all_see_all(&https)).await.map_err(|_| anyhow!("the nodes do not find each other"))?
}

/// Run one step, and print what it did and how long it took.
async fn step<T>(what: &str, work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    let began = Instant::now();
    let done = timeout(TIMEOUT, work).await;
    let done = done.map_err(|_| anyhow!("waited {} s, but not yet: {what}", TIMEOUT.as_secs()))??;
    say!("{:>9.1} ms  {what}", began.elapsed().as_secs_f64() * 1000.0);
    Ok(done)
}

fn http(node: &Ready) -> anyhow::Result<Http> {
    let address = node.http_address.ok_or_else(|| anyhow!("HTTP is off"))?;
    Ok(Http::new(HttpServer::plain(address.into())))
}

async fn all_see_all(nodes: &[Http]) -> anyhow::Result<()> {
    for node in nodes {
        loop {
            let members = members(node).await?;
            let members = members["members"].as_array().into_iter().flatten();
            if members.filter(|member| member["state"] == "alive").count() == nodes.len() {
                break;
            }
            sleep(POLL_INTERVAL).await;
        }
    }
    Ok(())
}

async fn publish(node: &Ready, topic: &TopicName, body: &[u8]) -> anyhow::Result<()> {
    let mut client = connect(&node.tcp_address.into()).await?;
    nsq::put_publish(client.out(), topic.as_str(), body);
    match client.next().await? {
        Reply::Ok => Ok(()),
        other => bail!("the node responded to the publish with {other:?}"),
    }
}

/// Ask until `wanted` is among the answers, and return the address from the answer.
async fn until_found(node: &Http, topic: &TopicName, wanted: Endpoint) -> anyhow::Result<Endpoint> {
    loop {
        if let Some(found) = lookup(node, topic).await?
            && let Some(address) = producers(node, &found).find(|address| address.endpoint == wanted)
        {
            return Ok(address.endpoint);
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Read until `body` arrives; older messages of the topic come before it.
async fn receive(address: &Endpoint, topic: &TopicName, body: &[u8]) -> anyhow::Result<()> {
    let mut client = connect(address).await?;
    nsq::put_subscribe(client.out(), topic.as_str(), CHANNEL);
    nsq::put_ready(client.out(), 1);
    loop {
        match client.next().await? {
            Reply::Message(Received { id, body: received, .. }) => {
                nsq::put_finish(client.out(), &id);
                if received == body {
                    break;
                }
            }
            Reply::Ok => {}
            other => bail!("the node responded to the subscription with {other:?}"),
        }
    }
    Ok(client.close().await?)
}

async fn connect(address: &Endpoint) -> anyhow::Result<Connection> {
    Introduction::new(concat!("bruit-dev/", env!("CARGO_PKG_VERSION"))).connect(&address.clone().into()).await
}

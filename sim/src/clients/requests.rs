//! What errands ask of nodes. Nodes crash and are cut off meanwhile, so most requests are repeated until they succeed.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    io,
    time::Duration,
};

use bruit_sweep::Finding;
use bruit_wire::nsq;
use tokio::time::{Instant, sleep, timeout};

use super::{errands::Errands, retry};
use crate::{
    body::{self, Key},
    client::{Client, Identify, TIMEOUT, http, refused},
};

const IDENTIFY: Identify =
    Identify { msg_timeout: Duration::from_secs(5), heartbeat: Duration::from_secs(1) };

/// When each message was acknowledged.
pub(super) type Acknowledged = RefCell<BTreeMap<Key, Instant>>;

impl Errands {
    pub(super) async fn create(&self, topic: &str, channel: &str, node: usize) -> Result<(), Finding> {
        self.post(&format!("/topic/create?topic={topic}"), node).await?;
        self.post(&format!("/channel/create?topic={topic}&channel={channel}"), node).await
    }

    pub(super) async fn post(&self, path: &str, node: usize) -> Result<(), Finding> {
        let post = async || match http("POST", self.host(node), path).await? {
            // A policy that is not saved yet comes with a warning.
            (200, body) if body.is_empty() || !path.starts_with("/policies/") => Ok(()),
            (status, body) => Err(refused(status, &body)),
        };
        self.keep_trying(&format!("{} does not {path}", self.host(node)), post).await
    }

    /// Publish a few messages to a node, each until it is acknowledged.
    pub(super) async fn publish(&self, topic: &str, node: usize) -> Result<(), Finding> {
        let what = format!("{} does not take a message for {topic}", self.host(node));
        for _ in 0..3 {
            self.keep_trying(&what, async || self.publish_once(topic, node).await).await?;
        }
        Ok(())
    }

    pub(super) async fn publish_once(&self, topic: &str, node: usize) -> io::Result<Key> {
        let key = self.nodes[node].recorder.new_key();
        self.ask(node, |out| nsq::put_publish(out, topic, &body::write(key, 40))).await?;
        Ok(key)
    }

    /// Publish without end, and note when each message was acknowledged.
    pub(super) async fn produce(&self, topic: &str, node: usize, pause_ms: u64, acknowledged: &Acknowledged) {
        loop {
            if let Ok(key) = self.publish_once(topic, node).await {
                acknowledged.borrow_mut().insert(key, Instant::now());
            }
            sleep(Duration::from_millis(pause_ms)).await;
        }
    }

    /// Connect to `node`, and have it accept the command that `put` writes.
    pub(super) async fn ask(&self, node: usize, put: impl FnOnce(&mut Vec<u8>)) -> io::Result<Client> {
        let mut client = Client::connect(self.host(node), TIMEOUT, IDENTIFY).await?;
        client.ask(put).await?;
        Ok(client)
    }

    pub(super) async fn subscribe(&self, topic: &str, channel: &str, node: usize) -> io::Result<Client> {
        let mut client = self.ask(node, |out| nsq::put_subscribe(out, topic, channel)).await?;
        client.tell(|out| nsq::put_ready(out, 10)).await?;
        Ok(client)
    }

    /// Subscribe and run `session`, again and again until a session ends without an error.
    pub(super) async fn consume(
        &self,
        [topic, channel]: [&str; 2],
        node: usize,
        mut session: impl AsyncFnMut(Client) -> io::Result<()>,
    ) {
        while async { session(self.subscribe(topic, channel, node).await?).await }.await.is_err() {
            sleep(Duration::from_millis(50)).await;
        }
    }

    /// Consume until all that are `left` have come. If they do not come in time, the `invariant` is broken.
    pub(super) async fn expect(
        &self,
        invariant: &'static str,
        queue: [&str; 2],
        node: usize,
        mut left: BTreeSet<Key>,
        within: Duration,
    ) -> Result<(), Finding> {
        let session = async |mut client: Client| {
            while !left.is_empty() {
                let key = client.take().await?.as_deref().and_then(body::read);
                left.retain(|left| Some(*left) != key);
            }
            Ok(())
        };
        let _ = timeout(within, self.consume(queue, node, session)).await;
        ensure!(left.is_empty(), invariant, "{left:?} never came to {} at node{node}", queue.join("/"));
        Ok(())
    }

    /// Repeat `attempt` until it succeeds or it is too late. `what` describes the failure.
    pub(super) async fn keep_trying<T>(
        &self,
        what: &str,
        attempt: impl AsyncFn() -> io::Result<T>,
    ) -> Result<T, Finding> {
        let result = retry(Instant::now() + self.time_left(), 100, attempt).await;
        result.map_err(|error| Finding::new("I24", format!("{what}: {error}")))
    }
}

//! An errand that drains a node, and takes the node's word that its disk can be thrown away.

use std::{collections::BTreeSet, time::Duration};

use bruit_machine::dice::Dice;
use bruit_sweep::Finding;
use serde_json::Value;
use tokio::time::sleep;

use super::{alongside, errands::Errands, list, requests::Acknowledged};
use crate::body;

/// The channel that the node's messages are for.
const CHANNEL: &str = "archive";

impl Errands {
    /// I26: drain `node` while a client publishes to it and a consumer on another node takes the messages. Once the
    /// node says that it is empty, it goes for good, together with its disk. Nothing that it acknowledged is missing.
    pub(super) async fn retire(
        &self,
        topic: &str,
        [node, elsewhere]: [usize; 2],
        mut dice: Dice,
    ) -> Result<(), Finding> {
        self.create(topic, CHANNEL, node).await?;
        let (acknowledged, mut delivered) = (Acknowledged::default(), BTreeSet::new());
        let consumer = self.consume([topic, CHANNEL], elsewhere, async |mut client| {
            loop {
                delivered.extend(client.take().await?.as_deref().and_then(body::read));
            }
        });
        let clients = alongside(self.produce(topic, node, 10, &acknowledged), consumer);
        alongside(clients, self.drain_and_discard(node, dice.chance(500))).await?;
        self.note(format!("node{node} took {} messages before it left", acknowledged.borrow().len()));
        let lost: Vec<_> = acknowledged.take().into_keys().filter(|key| !delivered.contains(key)).collect();
        ensure!(lost.is_empty(), "I26", "node{node} was drained, and took {lost:?} of {topic} with it");
        Ok(())
    }

    async fn drain_and_discard(&self, node: usize, crashes: bool) -> Result<(), Finding> {
        sleep(Duration::from_millis(700)).await;
        self.post("/mesh/drain", node).await?;
        if crashes {
            self.crash(node);
        }
        self.until(node, "/mesh/queues", |queues| unread(queues) == 0).await?;
        self.post("/mesh/leave?for_good=1", node).await?;
        // People are not that quick. Whatever the node still acknowledges would be lost.
        sleep(Duration::from_millis(500)).await;
        self.throw_away(node);
        // The last answers may still be on their way to the clients.
        sleep(Duration::from_secs(1)).await;
        Ok(())
    }
}

/// Count the unread messages that the answering node holds itself, as `bruit drain --wait` does.
fn unread(queues: &Value) -> u64 {
    let channels = list(&queues["topics"]).flat_map(|topic| list(&topic["channels"]));
    let parts = list(&queues["topics"]).chain(channels).flat_map(|queue| list(&queue["nodes"]));
    let count = |part: &Value| ["depth", "in_flight", "deferred"].map(|key| part[key].as_u64().unwrap_or(0));
    parts.filter(|part| part["node"] == queues["node"]).flat_map(count).sum()
}

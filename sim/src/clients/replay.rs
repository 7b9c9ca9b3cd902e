//! An errand about history: what consumers have finished is kept for as long as a policy says, and comes again when somebody
//! wants that.

use std::{collections::BTreeSet, time::Duration};

use bruit_machine::dice::Dice;
use bruit_sweep::Finding;
use tokio::time::sleep;

use super::errands::Errands;
use crate::body::Key;

pub(super) const CHANNEL: &str = "replayed";
const MESSAGES: usize = 30;

impl Errands {
    /// I27 and I29: have a consumer finish messages, replay them, and crash the node as soon as it has said yes.
    pub(super) async fn replay(&self, topic: &str, node: usize, mut dice: Dice) -> Result<(), Finding> {
        let keys = self.make_history(topic, node).await?;
        sleep(dice.millis(0, 3_000)).await;
        self.post(&format!("/messages/give?topic={topic}&channel={CHANNEL}&from=-1h"), node).await?;
        if dice.chance(500) {
            self.crash(node);
        }
        self.expect("I27", [topic, CHANNEL], node, keys, self.time_left()).await
    }

    /// Publish messages to a topic that retains them, and finish them.
    pub(super) async fn make_history(&self, topic: &str, node: usize) -> Result<BTreeSet<Key>, Finding> {
        self.post(&format!("/policies/set?pattern={topic}&key=keep&value=1h"), node).await?;
        self.create(topic, CHANNEL, node).await?;
        self.until(node, "/policies", |known| known["policies"].to_string().contains(topic)).await?;
        let keys = self.publish_some(topic, node).await;
        self.expect("I24", [topic, CHANNEL], node, keys.clone(), self.time_left()).await?;
        Ok(keys)
    }

    pub(super) async fn publish_some(&self, topic: &str, node: usize) -> BTreeSet<Key> {
        let mut keys = BTreeSet::new();
        while keys.len() < MESSAGES && !self.is_late() {
            match self.publish_once(topic, node).await {
                Ok(key) => drop(keys.insert(key)),
                Err(_) => sleep(Duration::from_millis(50)).await,
            }
        }
        keys
    }
}

//! An errand about history: what consumers have finished is kept for as long as a policy says, and comes again when somebody
//! wants that.

use std::{collections::BTreeSet, io, time::Duration};

use tokio::time::sleep;

use super::{
    dead_letters::policies,
    errands::{Errands, take},
};
use crate::{body::Key, check::Finding, dice::Dice};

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
        self.take_all(topic, node, &keys, "I27").await
    }

    /// Publish messages to a topic that retains them, and finish them.
    pub(super) async fn make_history(&self, topic: &str, node: usize) -> Result<BTreeSet<Key>, Finding> {
        self.post(&format!("/policies/set?pattern={topic}&key=keep&value=1h"), node).await?;
        self.post(&format!("/topic/create?topic={topic}"), node).await?;
        self.post(&format!("/channel/create?topic={topic}&channel={CHANNEL}"), node).await?;
        let knows = async || match policies(self.host(node)).await?.contains(topic) {
            true => Ok(()),
            false => Err(io::ErrorKind::NotFound.into()),
        };
        self.insist("it does not know its own policy", knows).await?;
        let keys = self.publish_some(topic, node).await;
        self.take_all(topic, node, &keys, "I24").await?;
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

    /// Consume until all of `keys` have come.
    pub(super) async fn take_all(
        &self,
        topic: &str,
        node: usize,
        keys: &BTreeSet<Key>,
        promise: &'static str,
    ) -> Result<(), Finding> {
        let mut left = keys.clone();
        while !left.is_empty() {
            if let Ok(mut client) = self.subscribe(topic, CHANNEL, node).await {
                while !left.is_empty()
                    && !self.is_late()
                    && let Ok(key) = take(&mut client).await
                {
                    left.retain(|left| Some(*left) != key);
                }
            }
            if self.is_late() {
                let text = format!("{left:?} of {topic} did not come to {CHANNEL} at {}", self.host(node));
                return Err(Finding::new(promise, text));
            }
            sleep(Duration::from_millis(50)).await;
        }
        Ok(())
    }
}

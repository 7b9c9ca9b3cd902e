//! An errand that drains a node, and takes the node's word that its disk can be thrown away.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeSet,
    io,
    rc::Rc,
    time::Duration,
};

use serde_json::Value;
use tokio::{task::spawn_local, time::sleep};

use super::{
    TIMEOUT,
    errands::{Errands, take},
};
use crate::{body::Key, check::Finding, client::get_json, dice::Dice};

/// The channel that the node's messages are for.
const CHANNEL: &str = "archive";

/// What happened to the messages of a node that is drained.
#[derive(Default)]
struct Retirement {
    acknowledged: RefCell<BTreeSet<Key>>,
    delivered: RefCell<BTreeSet<Key>>,
    over: Cell<bool>,
}

impl Errands {
    /// I26: drain `node` while a client publishes to it and a consumer on another node takes the messages. Once the
    /// node says that it is empty, it goes for good, together with its disk. Nothing that it acknowledged is missing.
    pub(super) async fn retire(
        self: &Rc<Self>,
        topic: &str,
        [node, elsewhere]: [usize; 2],
        mut dice: Dice,
    ) -> Result<(), Finding> {
        self.post(&format!("/topic/create?topic={topic}"), node).await?;
        self.post(&format!("/channel/create?topic={topic}&channel={CHANNEL}"), node).await?;
        let retirement = Rc::new(Retirement::default());
        let (errands, name, of_task) = (self.clone(), topic.to_owned(), retirement.clone());
        spawn_local(async move { errands.publish_until(&name, node, &of_task).await });
        let (errands, name, of_task) = (self.clone(), topic.to_owned(), retirement.clone());
        spawn_local(async move { errands.take_until(&name, elsewhere, &of_task).await });
        sleep(Duration::from_millis(700)).await;
        self.post("/mesh/drain", node).await?;
        if dice.chance(500) {
            self.crash(node);
        }
        let is_empty = async || match unread(self.host(node)).await? {
            0 => Ok(()),
            left => Err(io::Error::other(format!("{left} messages are left"))),
        };
        self.insist(&format!("{} is not drained", self.host(node)), is_empty).await?;
        self.post("/mesh/leave?for_good=1", node).await?;
        // People are not that quick. Whatever the node still acknowledges would be lost.
        sleep(Duration::from_millis(500)).await;
        self.throw_away(node);
        // The last answers may still be on their way to the clients.
        sleep(Duration::from_secs(1)).await;
        retirement.over.set(true);
        let (acknowledged, delivered) = (retirement.acknowledged.borrow(), retirement.delivered.borrow());
        self.note(format!(
            "{} took {} messages before it was thrown away",
            self.host(node),
            acknowledged.len()
        ));
        let lost: Vec<&Key> = acknowledged.difference(&delivered).collect();
        if lost.is_empty() {
            return Ok(());
        }
        let text = format!("{} was drained, and took {lost:?} of {topic} with it", self.host(node));
        Err(Finding::new("I26", text))
    }

    async fn publish_until(&self, topic: &str, node: usize, retirement: &Retirement) {
        while !retirement.over.get() {
            if let Ok(key) = self.publish_once(topic, node).await {
                retirement.acknowledged.borrow_mut().insert(key);
            }
            sleep(Duration::from_millis(10)).await;
        }
    }

    async fn take_until(&self, topic: &str, node: usize, retirement: &Retirement) {
        while !retirement.over.get() {
            if let Ok(mut client) = self.subscribe(topic, CHANNEL, node).await {
                while let Ok(key) = take(&mut client).await
                    && !retirement.over.get()
                {
                    retirement.delivered.borrow_mut().extend(key);
                }
            }
            sleep(Duration::from_millis(50)).await;
        }
    }
}

/// Count the unread messages that `host` holds itself, as `bruit drain --wait` does.
async fn unread(host: &str) -> io::Result<u64> {
    let queues = get_json(host, "/mesh/queues", TIMEOUT).await?;
    let list = |value: &Value, key: &str| value[key].as_array().cloned().unwrap_or_default();
    let topics = list(&queues, "topics");
    let channels = topics.iter().flat_map(|topic| list(topic, "channels"));
    let parts = topics.iter().cloned().chain(channels).flat_map(|queue| list(&queue, "nodes"));
    let count = |part: Value| ["depth", "in_flight", "deferred"].map(|key| part[key].as_u64().unwrap_or(0));
    Ok(parts.filter(|part| part["node"] == queues["node"]).flat_map(count).sum())
}

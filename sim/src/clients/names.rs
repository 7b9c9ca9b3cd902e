//! Errands that create, pause and delete topics and channels, and note what all nodes then have to agree on.

use std::{cell::Cell, collections::BTreeSet, io, rc::Rc, time::Duration};

use bruit_chaos::fault::Kind;
use tokio::{
    task::JoinSet,
    time::{sleep, timeout},
};

use super::{
    Snapshot,
    errands::{AGREED_WITHIN, DONE_WITHIN, Errands},
    list,
};
use crate::{
    body::Key,
    check::Finding,
    client::{http, refused},
    dice::Dice,
    gate::Gate,
    history::Event,
    plan::{Deletion, Place},
};

/// Channels that are made before their topic has any message.
const FRESH: [&str; 2] = ["one", "two"];

/// The channel that is deleted, and the one beside it that is only paused.
const DELETED: &str = "goes";
const PAUSED: &str = "stays";

impl Errands {
    /// I11: make and fill a topic on two nodes, and delete it through any node.
    pub(super) async fn delete_topic(
        &self,
        topic: &str,
        at: Duration,
        Deletion { used_on: [first, second], through }: Deletion,
    ) -> Result<(), Finding> {
        self.publish(topic, first).await?;

        // Publish on the second node only once it knows the topic. When two nodes make a topic independently, one
        // may have a clock that is ahead, and then its topic counts as the later one.
        let knows = self.until(second, "/topics", |known| list(&known["topics"]).any(|name| name == topic));
        if let Ok(Ok(())) = timeout(Duration::from_secs(5), knows).await {
            self.publish(topic, second).await?;
            // The node that deletes the topic has to hear of that one too, for the same reason.
            sleep(Duration::from_millis(200)).await;
        }

        self.sleep_until(at).await;
        if self.delete(topic, None, through).await? {
            self.truth.borrow_mut().deleted_topics.insert(topic.to_owned());
        }
        Ok(())
    }

    /// I11: delete a channel with consumers on two nodes, through any node. The consumers are disconnected, and
    /// the channel stays deleted. I25: pause the topic's other channel in the same way.
    pub(super) async fn delete_channel(
        self: &Rc<Self>,
        topic: &str,
        at: Duration,
        Deletion { used_on: [first, second], through }: Deletion,
        mut dice: Dice,
    ) -> Result<(), Finding> {
        self.create(topic, PAUSED, first).await?;

        // The consumers end with this errand, if not before.
        let (deleting, connecting) = (Gate::default(), Rc::new(Cell::new(0)));
        let mut consumers = JoinSet::new();
        for node in [first, second] {
            let (errands, topic) = (self.clone(), topic.to_owned());
            let (connecting, deleting) = (connecting.clone(), deleting.clone());
            consumers.spawn_local(async move {
                errands.consume_until_deleted(&topic, node, &connecting, &deleting).await
            });
        }
        while self.now() < at {
            // A node that does not take the message is going down.
            let node = self.staying[dice.index(self.staying.len())];
            let _ = self.publish_once(topic, node).await;
            sleep(dice.millis(20, 400)).await;
        }

        // A SUB that is on its way would create the channel again, and rightly so.
        deleting.open();
        while connecting.get() > 0 {
            sleep(Duration::from_millis(5)).await;
        }
        if !self.delete(topic, Some(DELETED), through).await? {
            return Ok(());
        }
        self.truth.borrow_mut().deleted_channels.insert((topic.to_owned(), DELETED.to_owned()));

        // The only node that knew the other channel may have lost its disk, so it is created again first. The pause then has to
        // reach every node, also those that are away now.
        self.post(&format!("/channel/create?topic={topic}&channel={PAUSED}"), through).await?;
        self.post(&format!("/channel/pause?topic={topic}&channel={PAUSED}"), through).await?;
        self.truth.borrow_mut().paused.insert((topic.to_owned(), PAUSED.to_owned()));

        self.healed.pass().await;
        let are_disconnected = timeout(DONE_WITHIN, consumers.join_all()).await.is_ok();
        ensure!(are_disconnected, "I11", "{topic}/{DELETED} was deleted, and still has a consumer");
        Ok(())
    }

    /// Consume a channel, and reconnect until it is about to be deleted. `connecting` counts the subscriptions under way.
    async fn consume_until_deleted(
        &self,
        topic: &str,
        node: usize,
        connecting: &Cell<usize>,
        deleting: &Gate,
    ) {
        while !deleting.is_open() {
            connecting.update(|count| count + 1);
            let client = self.subscribe(topic, DELETED, node).await;
            connecting.update(|count| count - 1);
            if let Ok(mut client) = client {
                while client.take().await.is_ok() {}
            }
            sleep(Duration::from_millis(50)).await;
        }
    }

    /// I12: make channels on one node. Once another node knows them, messages published there belong to them.
    pub(super) async fn make_channels(&self, topic: &str, [here, there]: [usize; 2]) -> Result<(), Finding> {
        let mut keys = BTreeSet::new();
        while keys.len() < 5 {
            let process = self.nodes[there].recorder.incarnation();
            let what = format!("{} does not take {topic} with {FRESH:?}", self.host(there));
            let key =
                self.keep_trying(&what, async || self.publish_if_known(topic, here, there).await).await?;
            // A process that started in between may not have known the channels.
            if process == self.nodes[there].recorder.incarnation() {
                keys.insert(key);
            }
        }

        self.note(format!("{topic} owes {keys:?}"));
        self.truth.borrow_mut().known.insert(topic.to_owned(), FRESH.map(str::to_owned).into());
        self.healed.pass().await;
        for channel in FRESH {
            self.expect("I12", [topic, channel], there, keys.clone(), AGREED_WITHIN).await?;
        }
        Ok(())
    }

    async fn publish_if_known(&self, topic: &str, here: usize, there: usize) -> io::Result<Key> {
        let known = Snapshot::channels(self.host(there), topic).await.unwrap_or_default();
        if !FRESH.iter().all(|channel| known.contains(*channel)) {
            for channel in FRESH {
                self.subscribe(topic, channel, here).await?;
            }
            return Err(io::Error::other(format!("it knows {known:?}")));
        }
        self.publish_once(topic, there).await
    }

    /// I24: deliver the first message of a topic to a consumer that waits for it on another node.
    pub(super) async fn await_first(&self, topic: &str, [here, there]: [usize; 2]) -> Result<(), Finding> {
        let subscribe = async || self.subscribe(topic, "waiting", here).await;
        let what = format!("{} lets nobody subscribe to {topic}", self.host(here));
        let mut client = self.keep_trying(&what, subscribe).await?;
        sleep(Duration::from_millis(500)).await;
        self.publish(topic, there).await?;
        let published_at = self.now();

        loop {
            match client.take().await {
                Ok(Some(_)) => break,
                Ok(None) => {}
                Err(_) => client = self.keep_trying(&what, subscribe).await?,
            }
            ensure!(
                !self.is_late(),
                "I24",
                "node{here} never got {topic} from node{there} ({published_at:?})"
            );
        }
        self.note(format!("{topic} was heard of elsewhere after {:?}", self.now() - published_at));
        Ok(())
    }

    /// I10: pause a channel on all nodes for a while.
    pub(super) async fn pause(&self, place: Place, until: Duration) -> Result<(), Finding> {
        let (topic, channel) = (&self.plan.topic(place.topic).name, &self.plan.channel(place).name);
        let query = format!("topic={topic}&channel={channel}&nodes=here");
        for node in self.staying.iter().map(|at| &self.nodes[*at]) {
            let path = format!("/channel/pause?{query}");
            if let Ok((200, _)) = http("POST", node.name(), &path).await {
                node.recorder.record(Event::Paused(place, true));
            }
        }
        self.sleep_until(until).await;

        // Also on nodes that did not confirm the pause: the answer may have been lost.
        for at in &self.staying {
            self.nodes[*at].recorder.record(Event::Paused(place, false));
            let resume =
                async || match http("POST", self.host(*at), &format!("/channel/unpause?{query}")).await? {
                    (200 | 404, _) => Ok(()),
                    (status, body) => Err(refused(status, &body)),
                };
            self.keep_trying(&format!("{} does not resume {query}", self.host(*at)), resume).await?;
        }
        Ok(())
    }

    /// Ask `node` to delete a topic, or one of its channels, until the node confirms or no node has it any more: an
    /// answer may have been lost.
    ///
    /// Return whether the name has to stay deleted. It need not if only a destroyed node had it, since it may come back with that
    /// node's copies. Nor does it if `node` loses its disk before it has told the others.
    async fn delete(&self, topic: &str, channel: Option<&str>, node: usize) -> Result<bool, Finding> {
        let path = match channel {
            None => format!("/topic/delete?topic={topic}"),
            Some(channel) => format!("/channel/delete?topic={topic}&channel={channel}"),
        };
        let delete = async || match http("POST", self.host(node), &path).await? {
            (200, _) => Ok(true),
            (404, _) if self.is_gone(topic, channel).await? => Ok(false),
            (status, body) => Err(refused(status, &body)),
        };
        let is_confirmed = self.keep_trying(&format!("{} does not {path}", self.host(node)), delete).await?;
        self.note(format!("{path} done by {}", self.host(node)));

        let time_to_spread =
            if self.plan.faults.harm_network() { Duration::MAX } else { Duration::from_secs(1) };
        Ok(is_confirmed && !self.loses_disk_within(node, time_to_spread))
    }

    /// Whether a node is to lose its disk before `time` has passed.
    fn loses_disk_within(&self, node: usize, time: Duration) -> bool {
        let soon = self.now()..self.now().saturating_add(time);
        self.plan.faults.of_node(node).any(|fault| soon.contains(&fault.at) && fault.kind == Kind::Destroy)
    }

    async fn is_gone(&self, topic: &str, channel: Option<&str>) -> io::Result<bool> {
        for at in &self.staying {
            let held = Snapshot::held(self.host(*at)).await?;
            let channels = held.get(topic);
            if channels.is_some_and(|channels| channel.is_none_or(|channel| channels.contains(channel))) {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

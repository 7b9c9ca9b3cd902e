//! Errands that create, pause and delete topics and channels, and note what all nodes then have to agree on.

use std::{cell::Cell, collections::BTreeSet, io, rc::Rc, time::Duration};

use bruit_machine::dice::Dice;
use bruit_plans::fault::Kind;
use bruit_sweep::Finding;
use serde_json::Value;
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
    client::{http, refused},
    gate::Gate,
    history::Event,
    plan::{Deletion, Joining, Place},
};

/// Channels that are made before their topic has any message.
const FRESH: [&str; 2] = ["one", "two"];

/// The channel that is deleted, and the one beside it that is only paused.
const DELETED: &str = "goes";
const PAUSED: &str = "stays";

/// What the answer to a deletion promises.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Deleted {
    /// The name stays deleted.
    ForGood,
    /// A node that was out of reach keeps the messages that may have come later.
    InReach,
    /// Only a destroyed node had the name, and it may come back with that node's copies. Or the node that was asked loses its
    /// disk before it has told the others.
    Perhaps,
}

/// The answer to a deletion.
struct Answer {
    promise: Deleted,
    /// The hosts that it names as missing.
    missing: Vec<String>,
}

impl Answer {
    fn parse(body: &[u8]) -> Self {
        let json: Value = serde_json::from_slice(body).unwrap_or_default();
        let text = |node: &Value, key: &str| node[key].as_str().unwrap_or_default().to_owned();
        let keeps = json["messages_may_stay"] == true;
        Self {
            promise: if keeps { Deleted::InReach } else { Deleted::ForGood },
            missing: list(&json["missing"]).map(|node| text(node, "host")).collect(),
        }
    }

    fn misses_any(&self, hosts: &[&str]) -> bool {
        self.missing.iter().any(|host| host == "any other node" || hosts.contains(&host.as_str()))
    }
}

impl Errands {
    /// I11: make and fill a topic on two nodes, and delete it through any node.
    pub(super) async fn delete_topic(
        &self,
        topic: &str,
        at: Duration,
        Deletion { used_on: [first, second], through }: Deletion,
    ) -> Result<(), Finding> {
        if self.reaches_all(through).await? {
            self.sleep_until(at).await;
            self.publish(topic, first).await?;
            self.publish(topic, second).await?;
        } else {
            self.fill_one_topic(topic, [first, second]).await?;
            self.sleep_until(at).await;
        }
        let mut deleted = self.delete(topic, None, through).await?.promise;
        if deleted == Deleted::InReach {
            // What an absent node keeps makes the topic again. The manual says to repeat the command when it is back.
            self.healed.pass().await;
            self.await_all(through).await?;
            sleep(Duration::from_secs(2)).await;
            deleted = self.delete(topic, None, through).await?.promise;
        }
        if deleted != Deleted::Perhaps {
            self.truth.borrow_mut().deleted_topics.insert(topic.to_owned());
        }
        Ok(())
    }

    /// Whether each answer of a node speaks for all nodes from now on. A wrong clock must not keep it from that.
    async fn reaches_all(&self, node: usize) -> Result<bool, Finding> {
        let is_undisturbed = self.plan.nodes.gone.is_none()
            && self.plan.nodes.joining != Joining::Halves
            && self.plan.faults.list.iter().all(|fault| fault.kind == Kind::Clock);
        if is_undisturbed {
            self.await_all(node).await?;
        }
        Ok(is_undisturbed)
    }

    async fn await_all(&self, node: usize) -> Result<(), Finding> {
        self.until(node, "/nodes", |all| list(&all["producers"]).count() >= self.staying.len()).await
    }

    /// Publish on two nodes, of which a deletion may miss either.
    async fn fill_one_topic(&self, topic: &str, [first, second]: [usize; 2]) -> Result<(), Finding> {
        self.publish(topic, first).await?;

        // Publish on the second node only once it knows the topic. One that it made by itself would outlive a deletion
        // that has not heard of it.
        let knows = self.until(second, "/topics", |known| list(&known["topics"]).any(|name| name == topic));
        if let Ok(Ok(())) = timeout(Duration::from_secs(5), knows).await {
            self.publish(topic, second).await?;
            // The node that deletes the topic has to hear of that one too, for the same reason.
            sleep(Duration::from_millis(200)).await;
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
        let mut deleted = self.delete(topic, Some(DELETED), through).await?;
        if deleted.misses_any(&[first, second].map(|node| self.host(node))) {
            // That node cannot tell whether its consumer has subscribed before the deletion, so the channel may come back.
            self.healed.pass().await;
            self.await_all(through).await?;
            sleep(Duration::from_secs(2)).await;
            deleted = self.delete(topic, Some(DELETED), through).await?;
        }
        if deleted.promise == Deleted::Perhaps {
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

    /// I12: make channels on one node. Messages that are published on another one after the answer belong to them.
    /// Amid faults that holds once that node knows them, because the answer to a SUB cannot say whom it has missed.
    pub(super) async fn make_channels(&self, topic: &str, [here, there]: [usize; 2]) -> Result<(), Finding> {
        let mut keys = BTreeSet::new();
        if self.reaches_all(here).await? {
            let make = async || {
                // The first channel would get the backlog anyway, so the second one is the test.
                self.subscribe(topic, FRESH[0], here).await?;
                self.publish_once(topic, there).await?;
                self.subscribe(topic, FRESH[1], here).await?;
                self.publish_once(topic, there).await
            };
            keys.insert(self.keep_trying(&format!("{topic} cannot be made and used"), make).await?);
        }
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
    async fn delete(&self, topic: &str, channel: Option<&str>, node: usize) -> Result<Answer, Finding> {
        let path = match channel {
            None => format!("/topic/delete?topic={topic}&format=json"),
            Some(channel) => format!("/channel/delete?topic={topic}&channel={channel}&format=json"),
        };
        let delete = async || match http("POST", self.host(node), &path).await? {
            (200, answer) => Ok(Answer::parse(&answer)),
            (404, _) if self.is_gone(topic, channel).await? => {
                Ok(Answer { promise: Deleted::Perhaps, missing: Vec::new() })
            }
            (status, body) => Err(refused(status, &body)),
        };
        let mut answer = self.keep_trying(&format!("{} does not {path}", self.host(node)), delete).await?;
        self.note(format!("{path} done by {}", self.host(node)));

        let time_to_spread =
            if self.plan.faults.harm_network() { Duration::MAX } else { Duration::from_secs(1) };
        if self.loses_disk_within(node, time_to_spread) {
            answer.promise = Deleted::Perhaps;
        }
        Ok(answer)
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

//! Writes events to their topic and reads them back. Recording never blocks: while the journal cannot be written, events wait
//! in memory, where readers see them too.

use std::{
    collections::{BTreeMap, VecDeque},
    io,
    sync::Arc,
    time::Duration,
};

use bruit_broker::{Broker, Topic};
use bruit_cluster::{MeshHandle, ask::NodeName};
use bruit_config::{Config, Role};
use bruit_env::{Env, exit::Exiting};
use bruit_gossip::{Member, NodeId};
use bruit_journal::admission::Refused;
use bruit_policy::EVENTS;
use bruit_wire::{TopicName, nsq::MessageView};
use parking_lot::Mutex;
use tokio::{sync::Notify, time::sleep};

use super::event::{Event, LATEST, newest};
use crate::namesakes::Whereabouts;

/// Most events that wait to be written. Beyond it the oldest are dropped.
const UNWRITTEN_MAX: usize = 1000;
const RETRY: Duration = Duration::from_secs(1);
/// How many messages and bytes to read at a time.
const PAGE: (usize, usize) = (1000, 1 << 20);

pub struct EventLog {
    env: Env,
    broker: Arc<Broker>,
    mesh: MeshHandle,
    /// How many events were recorded since the start, and those that are not written yet.
    unwritten: Mutex<(u64, VecDeque<Event>)>,
    recorded: Notify,
    /// Spares open screens a disk read every two seconds: by topic number, where to read on, and the latest events before.
    cache: Mutex<BTreeMap<u64, (u64, Vec<Event>)>>,
}

impl EventLog {
    pub(crate) fn start(
        env: &Env,
        config: &Config,
        broker: &Arc<Broker>,
        mesh: &MeshHandle,
        exit: Exiting,
    ) -> Arc<Self> {
        broker.reserve_events(config.events);
        let (unwritten, recorded, cache) = Default::default();
        let (env, broker, mesh) = (env.clone(), Arc::clone(broker), mesh.clone());
        let log = Arc::new(Self { env, broker, mesh, unwritten, recorded, cache });
        // A node that only answers lookups must not become a producer.
        if config.events && config.role == Role::Node {
            let writer = Arc::clone(&log);
            log.env.spawn_until(&exit, async move { writer.run().await });
        }
        log
    }

    /// How events name a member: by its host, and what tells it from others of that name.
    pub(crate) fn name_of(&self, member: &Member) -> String {
        let (host, view) = (NodeName::of(member).host, self.mesh.view());
        let whereabouts = |it: &Member| Whereabouts {
            id: it.peer.id.to_string(),
            address: Some(it.peer.gossip.ip()),
            port: it.about.as_ref().map_or(0, |about| about.http_port),
        };
        let is_namesake = |it: &&Member| it.about.as_ref().is_some_and(|about| about.hostname == host);
        // One that has vanished may have left its place to a successor, which needs no telling apart.
        let all = view.members().iter().filter(is_namesake).filter(|it| it.peer.gossip != member.peer.gossip);
        whereabouts(member).name(&host, &Vec::from_iter(all.map(whereabouts)))
    }

    /// The name of the node with this id, or of this node. One that is no member is named as in the log.
    pub fn name(&self, id: Option<NodeId>) -> String {
        let id = id.unwrap_or(self.mesh.node_id());
        self.mesh
            .view()
            .member(id)
            .map_or_else(|| self.mesh.members().label(id), |member| self.name_of(member))
    }

    /// Record an event, unless it is about the events topic. It happened now if it has no time.
    pub fn record(&self, mut event: Event) {
        let pattern = event.change.as_ref().and_then(|change| change.on.split('/').next());
        if self.broker.is_reserved(&event.topic) || pattern == Some(EVENTS) {
            return;
        }
        let (me, now_ms) = (self.mesh.node_id(), self.env.wall_ms());
        (event.node, event.host) = (me.to_string(), self.name(None));
        event.at_ms = if event.at_ms == 0 { now_ms } else { event.at_ms };
        let (count, unwritten) = &mut *self.unwritten.lock();
        *count += 1;
        event.id = format!("{me}-{now_ms}-{count:06}");
        if unwritten.len() == UNWRITTEN_MAX {
            unwritten.pop_front();
        }
        unwritten.push_back(event);
        self.recorded.notify_one();
    }

    async fn run(&self) {
        if self.has_foreign_messages().await {
            tracing::warn!("{EVENTS} has messages of a client, so this node keeps its events in memory only");
            return self.broker.reserve_events(false);
        }
        loop {
            self.recorded.notified().await;
            while let Err(refused) = self.write().await {
                tracing::debug!("cannot write events yet: {refused}");
                sleep(RETRY).await;
            }
        }
    }

    /// Write the events that have been recorded since the node began to exit.
    pub(crate) async fn write_last(&self) {
        if self.broker.is_reserved(EVENTS)
            && let Err(refused) = self.write().await
        {
            tracing::warn!("cannot write the last events: {refused}");
        }
    }

    /// Whether a user had a topic of this name before it was reserved.
    async fn has_foreign_messages(&self) -> bool {
        let Some(topic) = self.broker.topic(EVENTS) else { return false };
        let first = topic.messages().browse(0, 1, PAGE.1).await;
        first.is_ok_and(|first| first.messages.iter().any(|(_, frame)| parse(frame).is_none()))
    }

    async fn write(&self) -> Result<(), Refused> {
        let (written, events) = self.unwritten.lock().clone();
        let bodies: Vec<_> = events.iter().filter_map(|event| serde_json::to_vec(event).ok()).collect();
        let Some(name) = TopicName::new(EVENTS).ok().filter(|_| !bodies.is_empty()) else { return Ok(()) };
        self.broker.topic_or_create(&name)?.publish_events(&bodies).await?;
        let (count, unwritten) = &mut *self.unwritten.lock();
        unwritten.drain(..unwritten.len().saturating_sub((*count - written) as usize));
        Ok(())
    }

    /// This node's events topic, and those that it serves for absent owners.
    pub fn topics(&self) -> impl Iterator<Item = Arc<Topic>> {
        self.broker.topics_named(EVENTS).into_iter().filter(|topic| topic.is_reserved())
    }

    /// The newest `count` events that are `wanted`, oldest first.
    pub async fn search(&self, wanted: impl Fn(&Event) -> bool, count: usize) -> io::Result<Vec<Event>> {
        let trim = |events: Vec<Event>| newest(events.into_iter().filter(&wanted).collect(), count);
        let mut found = trim(self.unwritten.lock().1.clone().into());
        for topic in self.topics() {
            found = read(&topic, (0, found), trim).await?.1;
        }
        Ok(found)
    }

    /// The same in one of the [topics](Self::topics).
    pub(crate) async fn search_in(
        &self,
        topic: &Topic,
        wanted: impl Fn(&Event) -> bool,
        count: usize,
    ) -> io::Result<Vec<Event>> {
        let trim = |events: Vec<Event>| newest(events.into_iter().filter(&wanted).collect(), count);
        Ok(read(topic, (0, Vec::new()), trim).await?.1)
    }

    /// The latest changes, or the latest other events, oldest first.
    #[bruit_env::compiled_once]
    pub(crate) async fn latest(&self, changes: bool) -> Vec<Event> {
        let trim = |events: Vec<Event>| {
            let (changes, others) = events.into_iter().partition(|event| event.change.is_some());
            [newest(changes, LATEST), newest(others, LATEST)].concat()
        };
        let mut found = Vec::from(self.unwritten.lock().1.clone());
        let mut cache = BTreeMap::new();
        for topic in self.topics() {
            let known = self.cache.lock().get(&topic.number()).cloned().unwrap_or_default();
            let known = read(&topic, known.clone(), trim).await.unwrap_or(known);
            found.extend_from_slice(&known.1);
            cache.insert(topic.number(), known);
        }
        *self.cache.lock() = cache;
        found.retain(|event| event.change.is_some() == changes);
        newest(found, LATEST)
    }
}

/// Add a topic's events from sequence number `next` on. `trim` runs after each page, which bounds memory.
async fn read(
    topic: &Topic,
    (mut next, mut events): (u64, Vec<Event>),
    trim: impl Fn(Vec<Event>) -> Vec<Event>,
) -> io::Result<(u64, Vec<Event>)> {
    loop {
        let page = topic.messages().browse(next, PAGE.0, PAGE.1).await?;
        if page.messages.is_empty() {
            return Ok((next, events));
        }
        events.extend(page.messages.iter().filter_map(|(_, frame)| parse(frame)));
        (next, events) = (page.next, trim(events));
    }
}

fn parse(frame: &[u8]) -> Option<Event> {
    Event::parse(MessageView::parse_frame(frame)?.body)
}

//! Report this node's topics and channels to the mesh, and carry out the mesh's commands in the broker.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, atomic::Ordering::Relaxed},
};

use bruit_broker::{Broker, ChangedNames, Channel, Keep, Topic};
use bruit_gossip::{
    Command, Event, Input, LocalChange, LocalWhat, Member, MemberState, Name, Now, Order, Seniority,
};
use bruit_wire::{ChannelName, TopicName};

use super::{core::Core, lateness::Lateness};

/// How long a member that has come may take to say whether it is new, ms. Released versions never do.
const INTRODUCED_MS: u64 = 10_000;

/// The most of each topic that is kept for channels beyond a partition. Any node that has crashed looks like one.
const PARTED_BYTES: u64 = 64 << 20;

/// This node's topics as last reported to the mesh.
pub(super) struct Local {
    told: BTreeMap<TopicName, Held>,
    pub(super) lateness: Lateness,
    /// Channels that the mesh wants created, each with when it was made there.
    wanted: Vec<(Option<u64>, TopicName, ChannelName)>,
    /// Each removal that is being carried out in the background has a clone of this.
    removals: Arc<()>,
}

/// The numbers of a topic and of its channels.
#[derive(Clone, Default, PartialEq, Eq)]
struct Held {
    number: u64,
    renewals: u64,
    is_restored: bool,
    restored_channels: Vec<ChannelName>,
    channels: BTreeSet<(ChannelName, u64)>,
}

impl Held {
    /// Report how one channel differs from its last report. The topic may have thousands of others.
    fn compare_channel(&mut self, core: &Core, topic: &Topic, channel: &ChannelName) {
        let entry = |number| (channel.clone(), number);
        let before = self.channels.range(entry(0)..=entry(u64::MAX)).next().map(|(_, number)| *number);
        let after = topic.channel(channel.as_str()).map(|channel| channel.number());
        if before == after {
            return;
        }
        let report = |number, what| {
            let name = Name::channel(topic.name().clone(), channel.clone());
            core.input(Input::Local(LocalChange { name, number, what }));
        };
        if let Some(number) = before {
            self.channels.remove(&entry(number));
            report(number, LocalWhat::Gone);
        }
        if let Some(number) = after {
            self.channels.insert(entry(number));
            let is_restored = topic.restored_channels().contains(channel);
            report(number, if is_restored { LocalWhat::Restored } else { LocalWhat::Created });
        }
    }
}

impl Local {
    pub(super) fn new(lateness: Lateness) -> Self {
        Self { told: BTreeMap::new(), lateness, wanted: Vec::new(), removals: Arc::default() }
    }

    /// Whether messages are still there that the mesh has told this node to remove.
    pub(super) fn is_removing(&self) -> bool {
        Arc::strong_count(&self.removals) > 1
    }

    /// Carry out a removal in the background, and wake the gossip loop afterwards.
    fn remove(&self, core: &Arc<Core>, removal: impl Future<Output = ()> + Send + 'static) {
        let (running, woken) = (Arc::clone(&self.removals), Arc::clone(core));
        core.env.background.spawn(Box::pin(async move {
            removal.await;
            drop(running);
            woken.woken.notify_one();
        }));
    }

    /// Note when this node loses touch with others, and gets in touch again.
    pub(super) fn hear(&mut self, core: &Core, event: &Event) {
        let down_since = match event {
            Event::Up(peer) => {
                core.view().member(peer.id).filter(|was| !was.is_live()).map(|was| was.since_ms)
            }
            Event::Revived(_) => Some(core.env.wall_ms()),
            Event::Suspected(_) => return self.lateness.suspect(core.now()),
            _ => return,
        };
        self.lateness.met(core.now(), down_since);
    }

    /// Report the topics recovered from the journal.
    pub(super) fn recovered(&mut self, core: &Core) {
        for topic in core.broker.topics() {
            self.compare(core, topic.name(), LocalWhat::Recovered);
        }
    }

    /// Report what has changed in these topics.
    pub(super) fn changed(&mut self, core: &Arc<Core>, changed: ChangedNames) {
        for (name, channels) in changed {
            // Before they are reported: the mesh would then know each of them.
            channels.iter().for_each(|channel| self.backdate_if_new(core, &name, channel));
            match core.broker.topic(name.as_str()).zip(self.told.get_mut(&name)) {
                Some((topic, told)) if (topic.number(), topic.renewals()) == (told.number, told.renewals) => {
                    channels.iter().for_each(|channel| told.compare_channel(core, &topic, channel));
                }
                _ => self.compare(core, &name, LocalWhat::Created),
            }
        }
        core.own_changes.raise(core.own_changes.now() + 1);
    }

    /// Carry out a command of the mesh in the broker.
    pub(super) fn obey(&mut self, core: &Arc<Core>, command: Command) {
        if !matches!(command, Command::CreateChannel { .. }) {
            self.create_channels(core);
        }
        match command {
            Command::CreateChannel { topic, channel } => {
                let made_ms = core.state.lock().mesh.made_ms(&Name::channel(topic.clone(), channel.clone()));
                self.wanted.push((made_ms, topic, channel));
            }
            Command::Obey { name, order: Order::Backdate { since_ms } } => {
                self.backdate(core, &name, since_ms)
            }
            Command::Obey { name, order } => {
                for topic in core.broker.topics_named(name.topic.as_str()) {
                    self.obey_in(core, topic, &name, order);
                }
            }
            Command::Delete { name: name @ Name { channel: None, .. }, number } => {
                self.delete_topic(core, &name, number)
            }
            Command::Delete { name, number } => self.delete_channel(core, name, number),
        }
    }

    /// Create the channels that were asked for together, the oldest first: a topic's first channel gets its backlog.
    pub(super) fn create_channels(&mut self, core: &Core) {
        let mut wanted = std::mem::take(&mut self.wanted);
        wanted.sort();
        self.begin_topics(core, &wanted);
        for (_, topic, name) in wanted {
            // Gossip never creates a topic.
            let Some(topic) = core.broker.topic(topic.as_str()) else { continue };
            if let Err(refused) = topic.channel_or_create(&name) {
                tracing::warn!("cannot make channel {name} of topic {}: {refused}", topic.name());
            }
        }
    }

    /// Give the backlog of a topic without channels to all that come late, as a replica does in a failover. If they were
    /// backdated instead, they would repeat what their consumers have finished there.
    fn begin_topics(&self, core: &Core, wanted: &[(Option<u64>, TopicName, ChannelName)]) {
        let mut late: BTreeMap<&TopicName, Vec<ChannelName>> = BTreeMap::new();
        for (made_ms, topic, channel) in wanted {
            let names = [Name::topic(topic.clone()), Name::channel(topic.clone(), channel.clone())];
            let [topic_ms, channel_ms] = names.map(|name| core.state.lock().mesh.deleted_ms(&name));
            let is_late =
                made_ms.is_some_and(|made_ms| self.lateness.owed_since(core.now(), made_ms).is_some());
            // The backlog may be older than the deletion of a channel that was made again.
            if is_late && channel_ms <= topic_ms && !channel.is_ephemeral() {
                late.entry(topic).or_default().push(channel.clone());
            }
        }

        for (name, channels) in late {
            let topic = core.broker.topic(name.as_str());
            if let Some(topic) = topic.filter(|topic| topic.awaits_first_channel()) {
                topic.begin(&channels);
            }
        }
    }

    /// If a channel has just come to this node, and existed elsewhere before, give it the messages that it has missed.
    fn backdate_if_new(&self, core: &Arc<Core>, topic: &TopicName, name: &ChannelName) {
        let now = core.now();
        let Some(topic) = core.broker.topic(topic.as_str()).filter(|_| !name.is_ephemeral()) else { return };
        let Some(channel) = topic.channel(name.as_str()) else { return };
        let told = self.told.get(topic.name());
        if told.is_some_and(|told| told.channels.contains(&(name.clone(), channel.number()))) {
            return;
        }

        let name = Name::channel(topic.name().clone(), name.clone());
        let made_ms = core.state.lock().mesh.made_ms(&name);
        let since = match made_ms {
            // The seed may have had the channel all along.
            _ if self.lateness.is_waiting(now) => Some(core.state.lock().mesh.deleted_ms(&name)),
            Some(made_ms) => self.lateness.owed_since(now, made_ms),
            // A consumer has made it here. A new node cannot tell whether the mesh has it too, so it assumes that.
            None if !core.has_settled() && self.lateness.new_since(now).is_some() => {
                self.lateness.missed_since(now)
            }
            None => None,
        };
        let Some(since) = since else { return };
        backdate(core, topic, channel, since);
    }

    /// Give a channel the messages that it has missed, now that it turns out to have been made at `made_ms`.
    fn backdate(&self, core: &Arc<Core>, name: &Name, made_ms: u64) {
        let deleted_ms = core.state.lock().mesh.deleted_ms(name);
        let Some(since) = self.lateness.owed_since(core.now(), made_ms.max(deleted_ms)) else { return };
        let Some(topic) = core.broker.topic(name.topic.as_str()) else { return };
        let Some(channel) = name.channel.as_ref().and_then(|name| topic.channel(name.as_str())) else {
            return;
        };
        backdate(core, topic, channel, since);
    }

    /// Have the broker keep finished messages: all while this node is new to its mesh or has just found damage, and the latest
    /// ones while news may be held up.
    pub(super) fn await_channels(&mut self, core: &Core) {
        let has_mesh = core.has_names.load(Relaxed) || !core.has_settled();
        let now = core.now();
        let is_new = has_mesh && self.lateness.new_since(now).is_some();
        let all = (is_new || self.lateness.is_mending(now)).then(Keep::default);
        let latest = self.lateness.doubted_ms(now).map(|age| Keep { age: Some(age), bytes: None });
        let view = core.view();
        let down = view.members().iter().filter(|member| member.state == MemberState::Down);
        let parted = self.lateness.parted_ms(now, down.map(|member| member.since_ms).max());
        let parted = parted.map(|age| Keep { age: Some(age), bytes: Some(PARTED_BYTES) });
        core.broker.await_channels([all, latest, parted].into_iter().flatten().collect());

        let seniority = self.lateness.seniority(now, core.misses_seed.load(Relaxed));
        if std::mem::replace(&mut *core.seniority.lock(), seniority) != seniority {
            core.saves.ask();
        }
        core.is_catching_up.store(latest.is_some(), Relaxed);
        core.is_waiting.store(self.lateness.is_waiting(now), Relaxed);
        let is_provisional = self.lateness.is_provisional(now);
        if core.is_provisional.swap(is_provisional, Relaxed) != is_provisional {
            match is_provisional {
                true => tracing::info!(
                    "all members are new, and a seed has not answered: they keep finished messages for its channels, for up to an hour"
                ),
                false => tracing::info!("the members keep no more messages for the channels of a seed"),
            }
            // The policies are read anew with each view.
            core.views_shown.raise(core.views_shown.now() + 1);
        }
    }

    /// Note that this node has the names of the members that it has met.
    pub(super) fn got_names(&mut self, core: &Core, now: Now) {
        // Until the flag is set, the view may not show those members.
        if core.has_names.load(Relaxed) && self.lateness.new_since(now).is_some() {
            let view = core.view();
            let live = view.members().iter().filter(|member| member.is_live());
            let seniority = |member: &Member| match view.storage(member.peer.id) {
                Some(storage) => storage.seniority,
                None if now.wall_ms < member.since_ms + INTRODUCED_MS => Seniority::New,
                None => Seniority::Established,
            };
            let members = Vec::from_iter(live.map(|member| (member.peer.id, seniority(member))));
            self.lateness.hear_members(now, &members);
        }
        self.lateness.got_names(now);
    }

    /// Delete a topic. If the news comes late, what was published since stays.
    fn delete_topic(&self, core: &Arc<Core>, name: &Name, number: u64) {
        let Some(topic) = core.broker.topic(name.topic.as_str()).filter(|topic| topic.number() == number)
        else {
            return;
        };
        let deleted_ms = core.state.lock().mesh.deleted_ms(name);
        if name.is_ephemeral() || !self.lateness.is_late(core.now(), deleted_ms) {
            core.broker.delete_topic(name.topic.as_str(), number);
            return tracing::info!("topic {} was deleted in the mesh", name.topic);
        }

        let (shared, core, name) = (core, Arc::clone(core), name.topic.clone());
        self.remove(shared, async move {
            let lasting = || {
                core.show();
                core.view().lasting_channels(name.as_str())
            };
            if !core.broker.delete_topic_as_of(&topic, deleted_ms, lasting).await {
                return tracing::info!("topic {name} was deleted in the mesh");
            }
            tracing::warn!(
                "topic {name} was deleted in the mesh; it stays with the messages published since"
            );

            // A channel may have been deleted and made again after that. The mesh takes it to have gone with its topic.
            for topic in core.broker.topics_named(name.as_str()) {
                for channel in topic.channels() {
                    let its_name = Name::channel(name.clone(), channel.name().clone());
                    let until_ms = core.state.lock().mesh.deleted_ms(&its_name);
                    if until_ms > deleted_ms {
                        topic.empty_channel_until(&channel, until_ms).await;
                    }
                }
            }
        });
    }

    /// Delete a channel. If the news comes late and the channel was made again, it stays with what was published since.
    ///
    /// A new channel in its place would miss the messages that are gone by now, and repeat those that are finished.
    fn delete_channel(&self, core: &Arc<Core>, name: Name, number: u64) {
        let Some(topic) = core.broker.topic(name.topic.as_str()) else { return };
        let channel = name.channel.as_ref().and_then(|channel| topic.channel(channel.as_str()));
        let Some(channel) = channel.filter(|channel| channel.number() == number) else { return };
        let (made_ms, until_ms) = core.with_mesh(|mesh, _| (mesh.made_ms(&name), mesh.deleted_ms(&name)));
        let is_owed = made_ms.is_some_and(|made_ms| self.lateness.owed_since(core.now(), made_ms).is_some());

        // A paused channel still has all its messages, and the new one must not be paused.
        let is_made_again = is_owed && !name.is_ephemeral() && !channel.stats().paused;
        if !is_made_again && !self.has_later_dead_letters(core, &name, until_ms) {
            core.broker.delete_channel(&topic, channel.name().as_str(), number);
            return tracing::info!(
                "channel {} of topic {} was deleted in the mesh",
                channel.name(),
                name.topic
            );
        }
        tracing::info!(
            "channel {} of topic {} was deleted in the mesh and made again; it stays with the messages published since",
            channel.name(),
            name.topic
        );
        for topic in core.broker.topics_named(name.topic.as_str()) {
            if let Some(channel) = topic.channel(channel.name().as_str()) {
                self.remove(core, async move { topic.empty_channel_until(&channel, until_ms).await });
            }
        }
        // For the mesh, it is the new instance.
        core.input(Input::Local(LocalChange { name, number, what: LocalWhat::Created }));
    }

    /// Whether messages have died into a channel since a deletion that comes late. In time, they would have made it again.
    fn has_later_dead_letters(&self, core: &Core, name: &Name, deleted_ms: u64) -> bool {
        let is_late = self.lateness.owed_since(core.now(), deleted_ms).is_some();
        let topics = core.broker.topics_named(name.topic.as_str());
        let mut channels = topics.iter().filter_map(|topic| topic.channel(name.channel.as_ref()?.as_str()));
        is_late && channels.any(|channel| !channel.died_after(deleted_ms).is_empty())
    }

    /// Do what a user wanted while this node did not hear of it, in its own topic or in what an absent owner has left.
    fn obey_in(&self, core: &Arc<Core>, topic: Arc<Topic>, name: &Name, order: Order) {
        let channel = match &name.channel {
            None => None,
            Some(channel) => match topic.channel(channel.as_str()) {
                None => return,
                found => found,
            },
        };
        let paused = order == Order::Pause;
        let is_so = channel.as_ref().map_or(topic.stats().paused, |channel| channel.stats().paused) == paused;
        if is_so && !matches!(order, Order::Empty { .. }) {
            return;
        }
        let channel_name = name.channel.as_ref().map_or("", |channel| channel.as_str());
        tracing::info!(topic = %name.topic, channel = channel_name, "a user told the mesh to {order}");
        match (order, channel) {
            (Order::Pause | Order::Resume, None) => drop(topic.set_paused(paused)),
            (Order::Pause | Order::Resume, Some(channel)) => drop(topic.set_channel_paused(&channel, paused)),
            (Order::Backdate { .. }, _) => {}
            (Order::Empty { until_ms }, channel) => self.remove(core, async move {
                match channel {
                    None => topic.empty_until(until_ms).await,
                    Some(channel) => topic.empty_channel_until(&channel, until_ms).await,
                }
            }),
        }
    }

    /// Report how a topic differs from its last report.
    fn compare(&mut self, core: &Core, topic: &TopicName, came: LocalWhat) {
        let held = held(&core.broker, topic);
        let told = self.told.get(topic);
        for change in differences(topic, told, held.as_ref(), came) {
            core.input(Input::Local(change));
        }
        match held {
            Some(held) => self.told.insert(topic.clone(), held),
            None => self.told.remove(topic),
        };
    }
}

/// Backdate a channel in the background. Replication then has to look at once whether the replicas have its messages.
fn backdate(core: &Arc<Core>, topic: Arc<Topic>, channel: Arc<Channel>, since_ms: u64) {
    let woken = Arc::clone(core);
    core.env.background.spawn(Box::pin(async move {
        topic.backdate(&channel, since_ms).await;
        woken.views_shown.raise(woken.views_shown.now() + 1);
    }));
}

fn held(broker: &Broker, topic: &TopicName) -> Option<Held> {
    let topic = broker.topic(topic.as_str())?;
    let channels =
        topic.channels().iter().map(|channel| (channel.name().clone(), channel.number())).collect();
    Some(Held {
        number: topic.number(),
        renewals: topic.renewals(),
        is_restored: topic.is_restored() && topic.renewals() == 0,
        restored_channels: topic.restored_channels(),
        channels,
    })
}

/// The changes that lead from `told` to `held`, removals first.
fn differences(
    topic: &TopicName,
    told: Option<&Held>,
    held: Option<&Held>,
    came: LocalWhat,
) -> Vec<LocalChange> {
    let mut changes = Vec::new();
    let mut change = |name, number, what| changes.push(LocalChange { name, number, what });
    let channel_name = |channel: &ChannelName| Name::channel(topic.clone(), channel.clone());
    let empty = Held::default();
    let (before, after) = (told.unwrap_or(&empty), held.unwrap_or(&empty));
    let another = told.is_none()
        || held.is_none()
        || (before.number, before.renewals) != (after.number, after.renewals);
    let none = BTreeSet::new();
    let (stay, were) = if another { (&none, &none) } else { (&after.channels, &before.channels) };
    for (channel, number) in before.channels.difference(stay) {
        change(channel_name(channel), *number, LocalWhat::Gone);
    }
    if another && told.is_some() {
        change(Name::topic(topic.clone()), before.number, LocalWhat::Gone);
    }
    if another && held.is_some() {
        let came = if after.is_restored { LocalWhat::Restored } else { came };
        change(Name::topic(topic.clone()), after.number, came);
    }
    for (channel, number) in after.channels.difference(were) {
        let came = if after.restored_channels.contains(channel) { LocalWhat::Restored } else { came };
        change(channel_name(channel), *number, came);
    }
    changes
}

#[cfg(test)]
mod tests {
    use super::*;

    fn held(number: u64, channels: &[(&str, u64)]) -> Held {
        let channels = channels.iter().map(|(name, number)| (ChannelName::new(name).unwrap(), *number));
        Held {
            number,
            renewals: 0,
            is_restored: number == 8,
            restored_channels: vec![ChannelName::new("served").unwrap()],
            channels: channels.collect(),
        }
    }

    fn told(before: Option<Held>, after: Option<Held>) -> Vec<String> {
        let topic = TopicName::new("t").unwrap();
        let changes = differences(&topic, before.as_ref(), after.as_ref(), LocalWhat::Created);
        let channel = |name: &Name| name.channel.as_ref().map_or_else(String::new, |c| format!("/{c}"));
        let text =
            |c: &LocalChange| format!("{:?} {}{} {}", c.what, c.name.topic, channel(&c.name), c.number);
        changes.iter().map(text).collect()
    }

    #[test]
    fn only_what_differs_is_told() {
        let one = held(1, &[("a", 2), ("b", 3)]);
        assert_eq!(told(None, Some(one.clone())), ["Created t 1", "Created t/a 2", "Created t/b 3"]);
        assert_eq!(told(Some(one.clone()), Some(one.clone())), [""; 0]);
        let other = held(1, &[("a", 4), ("c", 5)]);
        let expected = ["Gone t/a 2", "Gone t/b 3", "Created t/a 4", "Created t/c 5"];
        assert_eq!(told(Some(one.clone()), Some(other)), expected);
        assert_eq!(told(Some(one), None), ["Gone t/a 2", "Gone t/b 3", "Gone t 1"]);
    }

    #[test]
    fn a_topic_made_anew_is_another_one_with_all_its_channels() {
        let changes = told(Some(held(1, &[("a", 2)])), Some(held(7, &[("a", 8)])));
        assert_eq!(changes, ["Gone t/a 2", "Gone t 1", "Created t 7", "Created t/a 8"]);
        assert_eq!(told(None, Some(held(8, &[("a", 9)]))), ["Restored t 8", "Created t/a 9"]);
        assert_eq!(told(Some(held(1, &[])), Some(held(1, &[("served", 2)]))), ["Restored t/served 2"]);
    }
}

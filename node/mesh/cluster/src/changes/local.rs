//! Report this node's topics and channels to the mesh, and carry out the mesh's commands in the broker.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bruit_broker::{Broker, ChangedNames, Topic};
use bruit_gossip::{Command, Input, LocalChange, LocalWhat, Name, Order};
use bruit_wire::{ChannelName, TopicName};

use super::{
    Changes,
    by_time::{self, NewChannels},
    follow::{self, beginnings, endings::Endings},
    unheard::Contact,
};
use crate::core::Core;

/// This node's topics as last reported to the mesh, and the commands that are under way.
#[derive(Default)]
pub(crate) struct Local {
    told: BTreeMap<TopicName, Held>,
    pub(crate) contact: Contact,
    endings: Endings,
    by_time: NewChannels,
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
        let held = topic.channel(channel.as_str());
        let after = held.as_ref().map(|channel| channel.number());
        let name = Name::channel(topic.name().clone(), channel.clone());
        if before == after {
            if channel.is_ephemeral() && held.is_some_and(|it| !it.is_only_relayed()) {
                core.with_mesh(|mesh, now| mesh.note_own_use(now, &name));
            }
            return;
        }

        let report = |number, what| report(core, LocalChange { name: name.clone(), number, what });
        if let Some(number) = before {
            self.channels.remove(&entry(number));
            report(number, LocalWhat::Gone);
        }
        if let Some(number) = after {
            self.channels.insert(entry(number));
            let is_restored = topic.restored_channels().contains(channel);
            report(number, if is_restored { LocalWhat::Restored } else { LocalWhat::Created });
        } else if !topic.is_closed() {
            // It may have been deleted on this node alone.
            core.with_mesh(|mesh, now| mesh.note_lack(now, &name));
        }
    }
}

impl Local {
    /// Report the topics recovered from the journal.
    pub(crate) fn recovered(&mut self, core: &Core) {
        for topic in core.broker.topics() {
            self.compare(core, topic.name(), LocalWhat::Recovered);
        }
    }

    /// Report what has changed in these topics.
    pub(crate) fn changed(&mut self, changes: &Arc<Changes>, changed: ChangedNames) {
        let core = &changes.core;
        for (name, channels) in changed {
            // Before they are reported: the mesh would then know each of them.
            channels.iter().for_each(|channel| self.backdate_if_new(changes, &name, channel));
            match core.broker.topic(name.as_str()).zip(self.told.get_mut(&name)) {
                Some((topic, told))
                    if (topic.number(), topic.boundaries().renewals()) == (told.number, told.renewals) =>
                {
                    channels.iter().for_each(|channel| told.compare_channel(core, &topic, channel));
                }
                _ => {
                    self.compare(core, &name, LocalWhat::Created);
                    end_outdated_pauses(core, &name);
                }
            }
        }
        core.progress.own_changes.raise(core.progress.own_changes.now() + 1);
    }

    /// Take a command of the mesh. Most wait for [`follow`](Self::follow), since news that comes together belongs together.
    pub(crate) fn obey(&mut self, changes: &Arc<Changes>, command: Command) {
        let core = &changes.core;
        if !matches!(command, Command::CreateChannel { .. }) {
            self.by_time.create(&changes.membership);
        }
        match command {
            Command::CreateChannel { topic, channel } => {
                let name = Name::channel(topic, channel);
                if core.state.lock().mesh.was_made_at_positions(&name) {
                    changes.agenda.lock().to_follow.insert(name);
                } else {
                    self.by_time.add(core, name);
                }
            }
            Command::Delete { name, number } => {
                if core.state.lock().mesh.was_deleted_at_positions(&name) && !name.is_ephemeral() {
                    self.endings.add(changes, name, number);
                } else {
                    by_time::delete(changes, name, number);
                }
            }
            Command::Obey { name, order: Order::Backdate { since_ms } } => {
                by_time::backdate(changes, &name, since_ms)
            }
            Command::Obey { name, order: Order::Empty { until_ms } } => {
                by_time::empty(changes, &name, until_ms)
            }
            Command::Obey { name, order } => set_paused(core, &name, order),
        }
    }

    /// Carry out the commands so far.
    pub(crate) fn follow(&mut self, changes: &Arc<Changes>) {
        self.by_time.create(&changes.membership);
        follow::follow(changes, &mut self.endings);
    }

    /// If a channel has just come to this node, and may have existed elsewhere before, give it the messages that it has missed.
    fn backdate_if_new(&self, changes: &Arc<Changes>, topic: &TopicName, name: &ChannelName) {
        let membership = &changes.membership;
        let Some(topic) = changes.core.broker.topic(topic.as_str()).filter(|_| !name.is_ephemeral()) else {
            return;
        };
        let Some(channel) = topic.channel(name.as_str()) else { return };
        let told = self.told.get(topic.name());
        if told.is_some_and(|told| told.channels.contains(&(name.clone(), channel.number()))) {
            return;
        }

        let name = Name::channel(topic.name().clone(), name.clone());
        // A new node cannot tell whether its mesh has the channel too, so it assumes that.
        let is_seeking = !membership.has_settled();
        if membership.lateness(|it, now| it.new_since(now).is_some() && (is_seeking || it.is_waiting(now))) {
            beginnings::begin_at_last_contact(changes, topic, name);
        } else if let Some(made_ms) = by_time::made_ms(&changes.core, &name) {
            by_time::backdate(changes, &name, made_ms);
        } else if !channel.has_beginning() {
            changes.agenda.lock().to_follow.insert(name);
        }
    }

    /// Report how a topic differs from its last report.
    fn compare(&mut self, core: &Core, topic: &TopicName, came: LocalWhat) {
        let held = held(&core.broker, topic);
        let told = self.told.get(topic);
        for change in differences(topic, told, held.as_ref(), came) {
            report(core, change);
        }
        match held {
            Some(held) => self.told.insert(topic.clone(), held),
            None => self.told.remove(topic),
        };
    }
}

fn report(core: &Core, change: LocalChange) {
    let Name { topic, channel } = &change.name;
    let ephemeral = channel.as_ref().filter(|it| it.is_ephemeral() && change.what == LocalWhat::Created);
    let held = ephemeral.and_then(|it| core.broker.topic(topic.as_str())?.channel(it.as_str()));
    if held.is_some_and(|it| it.is_only_relayed()) {
        core.with_mesh(|mesh, now| mesh.note_relayed(now, &change));
    } else {
        core.input(Input::Local(change));
    }
}

/// A new topic begins with the mesh's pauses. An order to resume has passed it by if it came before the topic was reported.
fn end_outdated_pauses(core: &Core, topic: &TopicName) {
    for channel in core.broker.topic(topic.as_str()).iter().flat_map(|topic| topic.take_initial_pauses()) {
        let name = Name { topic: topic.clone(), channel };
        if !core.state.lock().mesh.is_paused(&name) {
            set_paused(core, &name, Order::Resume);
        }
    }
}

/// Pause or resume a queue, in this node's own topic and in what absent owners have left.
fn set_paused(core: &Core, name: &Name, order: Order) {
    let paused = order == Order::Pause;
    for topic in core.broker.topics_named(name.topic.as_str()) {
        match name.channel.as_ref().map(|channel| topic.channel(channel.as_str())) {
            None if topic.stats().paused != paused => topic.set_paused(paused),
            Some(Some(channel)) if channel.stats().paused != paused => {
                topic.set_channel_paused(&channel, paused)
            }
            _ => continue,
        };
        let channel = name.channel.as_ref().map_or("", |channel| channel.as_str());
        tracing::info!(topic = %name.topic, channel, "a user told the mesh to {order}");
    }
}

fn held(broker: &Broker, topic: &TopicName) -> Option<Held> {
    let topic = broker.topic(topic.as_str())?;
    let channels =
        topic.channels().iter().map(|channel| (channel.name().clone(), channel.number())).collect();
    Some(Held {
        number: topic.number(),
        renewals: topic.boundaries().renewals(),
        is_restored: topic.is_restored() && topic.boundaries().renewals() == 0,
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

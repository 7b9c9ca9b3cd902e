//! Which node holds which channel. Most are implied by their topic, and are worked out only when a reader asks.

use bruit_wire::ChannelName;

use super::{Holding, Member, View};
use crate::{
    Name, NodeId,
    fact::{Item, holds},
    names::Handle,
};

impl View {
    /// Return what a live node or a registrant holds, by topic. Deleted names are left out, whatever the node
    /// says. So are the `#ephemeral` channels that it holds only for consumers at other nodes.
    #[must_use]
    pub fn holdings(&self, id: NodeId) -> Vec<Holding> {
        let topics = self.listed(id).filter(|_| self.implies_channels(id));
        let implied = topics.flat_map(|topic| self.names.durable_channels(topic));
        self.by_topic(id, self.listed(id).chain(implied))
    }

    /// The same for a reader that wants only the topics. Most channels are left out.
    #[must_use]
    pub fn held_topics(&self, id: NodeId) -> Vec<Holding> {
        self.by_topic(id, self.listed(id))
    }

    /// Whether a live node or a registrant holds a channel, or is about to create it. An `#ephemeral` channel of one member counts
    /// for all with its topic, since its consumers open links to them.
    #[must_use]
    pub fn holds_channel(&self, id: NodeId, topic: &str, channel: &str) -> bool {
        if let Some(owner) = self.private_channel_owner(topic, channel) {
            return owner.peer.id == id;
        }
        let [topic, channel] = [None, Some(channel)].map(|channel| self.names.find(topic, channel));
        self.held_by(id).zip(channel).is_some_and(|(held, channel)| {
            holds(held, channel) || (self.follows(id, held, topic) && self.is_implied(channel))
        })
    }

    /// Return the nodes that are not live and were last known to hold the topic, or the channel, by id. A channel may
    /// count as held although it was created after the node went.
    pub fn absent(&self, topic: &str, channel: Option<&str>) -> impl Iterator<Item = &Member> {
        self.absent_by(topic, channel, |_, _| None)
    }

    /// The same, where `had` may know whether a member had a channel that it would not list.
    pub(crate) fn absent_by(
        &self,
        topic: &str,
        channel: Option<&str>,
        had: impl Fn(&Name, &Member) -> Option<bool>,
    ) -> impl Iterator<Item = &Member> {
        let [topic, wanted] = [None, channel].map(|channel| self.names.find(topic, channel));
        let was_implied = move |channel: Handle, member: &Member| {
            let known = self.names.name(channel).and_then(|name| had(name, member));
            known.unwrap_or_else(|| self.is_implied(channel))
        };
        let holders = self.members.iter().zip(&self.missed).filter(move |(member, held)| {
            wanted.is_some_and(|it| {
                holds(held, it) || (self.follows(member.peer.id, held, topic) && was_implied(it, member))
            })
        });
        holders.map(|(member, _)| member)
    }

    /// Whether a channel is taken to be wherever its topic is.
    fn is_implied(&self, channel: Handle) -> bool {
        let name = self.names.name(channel).and_then(|name| name.channel.as_ref());
        if name.is_some_and(ChannelName::is_ephemeral) {
            self.held.iter().any(|held| holds(held, channel))
        } else {
            self.names.is_durable_channel(channel)
        }
    }

    /// Whether a node has those channels of a topic without listing them.
    fn follows(&self, id: NodeId, held: &[Item], topic: Option<Handle>) -> bool {
        topic.is_some_and(|topic| holds(held, topic)) && self.implies_channels(id)
    }

    /// A classic nsqd is no member, and has only the channels that it has registered.
    fn implies_channels(&self, id: NodeId) -> bool {
        self.place(id).is_some() && !self.complete.contains(&id)
    }

    fn listed(&self, id: NodeId) -> impl Iterator<Item = Handle> {
        self.held_by(id).into_iter().flat_map(|items| items.iter()).map(|item| item.handle)
    }

    fn by_topic(&self, id: NodeId, held: impl Iterator<Item = Handle>) -> Vec<Holding> {
        let mut names: Vec<&Name> = held.filter_map(|handle| self.shown(handle)).collect();
        names.sort();
        names.dedup();
        let mut holdings: Vec<Holding> = Vec::new();
        for name in names {
            if holdings.last().is_none_or(|last| last.topic != name.topic) {
                let tombstoned = self.is_tombstoned(name.topic.as_str(), id);
                holdings.push(Holding { topic: name.topic.clone(), channels: Vec::new(), tombstoned });
            }
            if let (Some(last), Some(channel)) = (holdings.last_mut(), &name.channel) {
                last.channels.push(channel.clone());
            }
        }
        holdings
    }

    /// Return the name, unless it was deleted.
    fn shown(&self, handle: Handle) -> Option<&Name> {
        let name = self.names.name(handle)?;
        let topic_is_dead = name.channel.is_some() && self.was_deleted(name.topic.as_str());
        (!topic_is_dead && !self.names.mark(handle).is_dead()).then_some(name)
    }
}

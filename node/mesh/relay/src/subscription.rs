//! A consumer's channel: the part on this node, and the parts on other nodes.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use bruit_broker::{Channel, SubscribeError, Ticket, Topic};
use bruit_delivery::{
    client::Client,
    queue::{Output, RequeueError, delivery::Want, leases::Delivery},
    wait_queue::WaitState,
    window::{NotYours, Slot},
};
use bruit_gossip::NodeId;
use bruit_journal::admission::Refused;
use bruit_wire::{ChannelName, MessageId, NodeMs, TopicName, relay::GiveBack};
use tokio::time::Instant;

use super::{
    Relays,
    feed::{Confirmation, Feed},
    resume::{bookmark::Bookmark, history::History},
};

/// A consumer's subscription. It lasts until [`leave`](Self::leave).
pub struct Subscription {
    relays: Arc<Relays>,
    client: Arc<Client>,
    topic: Arc<Topic>,
    channel: Arc<Channel>,
    /// Messages from other nodes; `None` if nothing is relayed.
    feed: Option<Arc<Feed>>,
}

/// Whose messages a subscription gets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reach {
    /// Those of all nodes.
    Mesh,
    /// Those that this node has accepted.
    ThisNode,
}

/// Whether a consumer that has found no message may get one in a moment, although none is published.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Prospect {
    /// No.
    Nothing,
    /// Other nodes hold the topic. They have reported no message, but that may be a moment old.
    Elsewhere,
    /// Messages wait on disk or at another node, or a link is still opening.
    Coming,
}

/// Why there is no subscription.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NotSubscribed {
    /// The topic or channel cannot be created.
    Refused(Refused),
    /// The channel has reached its limit of consumers.
    TooManyConsumers,
    /// The channel was deleted each time that it was found.
    Deleted,
}

impl Relays {
    /// Make `client` a consumer of a channel, and create what is missing. A new channel survives a restart once the
    /// ticket is settled.
    ///
    /// # Errors
    /// The client has not become a consumer.
    pub fn subscribe(
        self: &Arc<Self>,
        client: &Arc<Client>,
        names: (&TopicName, &ChannelName),
        reach: Reach,
    ) -> Result<(Subscription, Option<Ticket>), NotSubscribed> {
        self.resume(client, names, reach, None)
    }

    /// The same, and an `#ephemeral` channel goes on from the [`bookmark`](Subscription::bookmark) of an earlier subscription.
    ///
    /// # Errors
    /// The client has not become a consumer.
    pub fn resume(
        self: &Arc<Self>,
        client: &Arc<Client>,
        names @ (topic_name, channel_name): (&TopicName, &ChannelName),
        reach: Reach,
        bookmark: Option<&Bookmark>,
    ) -> Result<(Subscription, Option<Ticket>), NotSubscribed> {
        let was_deleted = || self.mesh.view().channel_was_deleted(topic_name.as_str(), channel_name.as_str());
        let bookmark = bookmark.filter(|_| channel_name.is_ephemeral() && !was_deleted());
        let now = Instant::now();
        let history = bookmark.map(|it| History::from_bookmark(it, now, self.broker.clock().mesh_ms()));

        // An ephemeral channel may be disappearing just now; the second attempt creates it again.
        for _ in 0..2 {
            let topic = self.broker.topic_or_create(topic_name).map_err(NotSubscribed::Refused)?;
            let is_new = topic.channel(channel_name.as_str()).is_none() && !channel_name.is_ephemeral();
            let channel = match self.own_channel(&topic, channel_name, history.as_ref()) {
                Ok(channel) => channel,
                Err(Refused::Exiting) => continue,
                Err(why) => return Err(NotSubscribed::Refused(why)),
            };
            match channel.subscribe(client) {
                Ok(()) => {}
                Err(SubscribeError::Deleted) => continue,
                Err(SubscribeError::TooManyConsumers) => return Err(NotSubscribed::TooManyConsumers),
            }
            let created = is_new.then(|| self.broker.barrier());
            let history = history.unwrap_or_else(|| History::new(Instant::now()));
            let feed =
                (reach == Reach::Mesh && !topic.is_private()).then(|| self.join(names, client, history));
            let (relays, client) = (Arc::clone(self), Arc::clone(client));
            return Ok((Subscription { relays, client, topic, channel, feed }, created));
        }
        Err(NotSubscribed::Deleted)
    }

    /// Find or create a channel of this node's own topic.
    fn own_channel(
        &self,
        topic: &Arc<Topic>,
        name: &ChannelName,
        history: Option<&History>,
    ) -> Result<Arc<Channel>, Refused> {
        let Some(history) = history else { return topic.channel_or_create(name) };
        let (me, now) = (self.mesh.node_id(), Instant::now());
        let consumed = history.consumed(me);
        if let Some(first) = consumed.first_wanted() {
            return topic.broadcasts().resume_channel(name, first, &consumed, u64::MAX);
        }

        // The worker comes from a node that had no link to this one. Finding a time takes reads.
        let channel = topic.channel_or_create(name)?;
        let (topic, extended, age) = (Arc::clone(topic), Arc::clone(&channel), history.age(now));
        self.env.spawn.spawn(Box::pin(async move {
            let first = topic.positions().first_younger_than(age + now.elapsed()).await;
            topic.broadcasts().extend_resumed(&extended, first, &consumed);
        }));
        Ok(channel)
    }
}

impl Subscription {
    /// The name of the topic.
    pub fn topic(&self) -> &TopicName {
        self.topic.name()
    }

    /// The name of the channel.
    pub fn channel(&self) -> &ChannelName {
        self.channel.name()
    }

    /// What an `#ephemeral` channel has finished so far, in all logs. Any node can [resume](Relays::resume) from there.
    pub fn bookmark(&self) -> Option<Bookmark> {
        let history = self.feed.as_ref()?.history.as_ref()?;
        let own = (self.relays.mesh.node_id(), &self.channel.consumed());
        Some(history.lock().bookmark(own, Instant::now(), self.relays.broker.clock().mesh_ms()))
    }

    /// How many messages an `#ephemeral` channel is known to have missed so far.
    pub fn missed(&self) -> u64 {
        let history = self.feed.as_ref().and_then(|feed| feed.history.as_ref());
        self.channel.missed().saturating_add(history.map_or(0, |history| history.lock().missed))
    }

    /// Take the consumer off its channel. Messages that it had in flight are delivered again at once.
    pub fn leave(&self) {
        if let Some(feed) = &self.feed {
            if self.relays.broker.leases().is_handing_over() {
                feed.leave_to_closing(&self.client);
            }
            self.relays.leave(feed, &self.client);
        }
        self.relays.broker.leave(&self.topic, &self.channel, &self.client);
    }

    /// Take messages: first those received from other nodes, then this node's own. Return how many.
    pub fn take(&self, mut want: Want<'_>, out: &mut Output) -> u64 {
        let linked = || self.feed.as_ref().filter(|feed| feed.is_linked());
        let Some(feed) = linked() else {
            let taken = self.channel.take(&self.client, want, out);
            // Another thread may have opened a link meanwhile, and kept capacity for this look.
            if let Some(feed) = linked() {
                feed.balance(taken);
            }
            return taken;
        };
        feed.set_own_priority(self.channel.priority());
        let handed = feed.hand_over(self.now(), &self.client, &mut want, out);
        want.messages = want.messages.min(handed.own);
        let taken = self.channel.take(&self.client, want, out);
        feed.set_own_priority(self.channel.priority());
        feed.balance(taken);
        handed.messages + taken
    }

    /// Finish messages, under one lock for this node's and one for all others. Call `refused` for those that the
    /// client does not have.
    pub fn finish(&self, ids: &[MessageId], mut refused: impl FnMut(MessageId, NotYours)) {
        let (own, others): (Vec<MessageId>, Vec<MessageId>) = ids.iter().partition(|id| self.is_own(**id));
        if !own.is_empty() {
            let own: Vec<u64> = own.iter().map(|id| id.sequence()).collect();
            let refused = |sequence, why| refused(MessageId::new(self.relays.tag, sequence), why);
            self.channel.finish(&self.client, &own, refused);
        }
        match &self.feed {
            _ if others.is_empty() => {}
            Some(feed) => {
                feed.finish(&self.client, &others, refused);
                self.channel.moved();
            }
            None => others.iter().for_each(|id| refused(*id, NotYours::NotInFlight)),
        }
    }

    /// Put a message back, at once or after `delay` ms.
    ///
    /// # Errors
    /// The client does not have the message, or too many are deferred.
    pub fn requeue(&self, id: MessageId, delay: u64) -> Result<(), RequeueError> {
        if self.is_own(id) {
            return self.channel.requeue(&self.client, id.sequence(), delay);
        }
        let feed = self.feed.as_ref().ok_or(NotYours::NotInFlight)?;
        feed.requeue(&self.client, id, delay)?;
        self.channel.moved();
        Ok(())
    }

    /// Give the client `timeout` more ms for a message, at most `max` ms in total.
    ///
    /// # Errors
    /// The client does not have the message.
    pub fn touch(&self, id: MessageId, timeout: u32, max: u32) -> Result<(), NotYours> {
        if self.is_own(id) {
            return self.channel.touch(&self.client, id.sequence(), timeout, max);
        }
        let feed = self.feed.as_ref().ok_or(NotYours::NotInFlight)?;
        feed.touch(self.now(), &self.client, id, timeout, max)
    }

    /// Give a message back without an answer.
    ///
    /// # Errors
    /// The client does not have the message.
    pub fn give_back(&self, id: MessageId, how: GiveBack) -> Result<(), NotYours> {
        if self.is_own(id) {
            return self.channel.give_back(&self.client, id.sequence(), how);
        }
        self.feed.as_ref().ok_or(NotYours::NotInFlight)?.give_back(&self.client, id, how)?;
        self.channel.moved();
        Ok(())
    }

    /// Make a message a dead letter now, and return whether that was done. It is not if the channel can have no dead
    /// letters.
    pub fn reject(&self, id: MessageId) -> bool {
        let is_rejected = self.channel.has_dead_letters() && self.give_back(id, GiveBack::Rejected).is_ok();
        self.client.requeue_count.fetch_add(u64::from(is_rejected), Ordering::Relaxed);
        is_rejected
    }

    /// If the client has a message: its owner, and when the client got it, in ms of node time.
    pub fn delivery(&self, id: MessageId) -> Option<(NodeId, u64)> {
        if self.is_own(id) {
            let slot = self.channel.delivery(&self.client, id.sequence())?;
            return Some((self.relays.mesh.node_id(), slot.delivered));
        }
        let (far_end, slot) = self.feed.as_ref()?.delivery(&self.client, id)?;
        Some((far_end.owner, slot.delivered))
    }

    /// Whether the client has a message whose attempt before this one has ended without an answer.
    pub fn follows_unanswered(&self, id: MessageId, attempts: u16) -> bool {
        let delivery = Delivery { sequence: id.sequence(), attempts };
        if self.is_own(id) {
            return self.channel.follows_unanswered(delivery);
        }
        self.feed.as_ref().is_some_and(|feed| feed.is_suspect(id, delivery))
    }

    /// Whether any consumer of this node has a message that came over a link from `owner`.
    pub fn is_relayed(&self, owner: NodeId, id: MessageId) -> bool {
        self.feed.as_ref().is_some_and(|feed| feed.is_held(owner, id))
    }

    /// Ask the owner of a relayed message to confirm all answers so far.
    pub fn confirm(&self, id: MessageId) -> Confirmation {
        self.feed.as_ref().map_or_else(Confirmation::never, |feed| feed.confirm(id))
    }

    /// Take all deliveries from the client, and leave them in flight at the nodes that serve their messages.
    pub fn detach(&self) {
        let now = self.now();
        let most = self.client.detached_max.load(Ordering::Relaxed);
        let left =
            |slot: Slot| u32::try_from(NodeMs(slot.deadline()).since(now)).unwrap_or(u32::MAX).min(most);
        let own =
            self.channel.deliveries(&self.client).into_iter().map(|(sequence, slot)| (sequence, left(slot)));
        self.channel.detach(&self.client, &Vec::from_iter(own));
        if let Some(feed) = &self.feed {
            feed.detach(now, &self.client);
        }
    }

    /// Whether it is worth waiting a moment, after [`take`](Self::take) has found nothing for a client with room.
    pub fn prospect(&self) -> Prospect {
        let (shown, view) = (self.relays.mesh.views_shown(), self.relays.mesh.view());
        let has_others = !self.relays.owners(&view, self.topic.name()).is_empty();
        let is_expected = has_others && self.feed.as_ref().is_some_and(|feed| feed.expects_messages(shown));
        if is_expected || self.client.wait_state() != WaitState::Waiting {
            Prospect::Coming
        } else if has_others {
            Prospect::Elsewhere
        } else {
            Prospect::Nothing
        }
    }

    /// The round trip to the farthest node that serves the topic. Zero if all are near.
    pub fn greatest_distance(&self) -> Duration {
        let mesh = &self.relays.mesh;
        let origins = self.relays.owners(&mesh.view(), self.topic.name());
        origins.values().map(|origin| mesh.transport().distance(origin.at.id)).max().unwrap_or_default()
    }

    /// Whether the channel has the policy `rate`.
    pub fn has_rate(&self) -> bool {
        self.channel.has_rate()
    }

    fn now(&self) -> NodeMs {
        self.relays.broker.clock().node_ms()
    }

    fn is_own(&self, id: MessageId) -> bool {
        id.node() == self.relays.tag
    }
}

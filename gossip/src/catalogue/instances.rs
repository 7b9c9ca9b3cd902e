//! The instances of topics and channels on this node: how they are announced, and how they follow their names.
//!
//! Stamps tell whether a delete applies to an instance. A crash loses the stamps of instances, so a deleted name
//! is saved with a flag, *doomed*, that says whether an instance of it had to go. Any other instance that the
//! journal brings back under a deleted name was made after the delete.

use std::time::Duration;

use bruit_wire::{ChannelName, TopicName};

use super::{Catalogue, DOOMED_MAX, RECOVERED_BY, Removal, boundaries::is_within};
use crate::{
    Command, LocalChange, LocalWhat, Name, Now,
    names::{Handle, Mark},
    stamp::Stamp,
};

/// How long after its deletion an instance may still come back from the journal if the node crashes.
const JOURNALLED_AFTER: Duration = Duration::from_secs(5);

/// A topic or channel on this node.
#[derive(Clone, Copy, Debug)]
pub(super) struct Instance {
    pub(super) number: u64,
    /// When it was made; a later delete applies to it.
    pub(super) since: Stamp,
}

/// The effects of this node's own changes, and of changed names.
impl Catalogue {
    pub(super) fn created(&mut self, now: Now, handle: Handle, change: &LocalChange) -> Option<bool> {
        let mark = self.names.mark(handle);
        // A channel with a live name joins the existing ones: gossip creates it wherever its topic is. It gets
        // their stamp, so that it does not outlive a delete that is on its way here.
        let joins = change.name.channel.is_some() && mark.is_live();
        let since = if joins { mark.made } else { self.clock.next(now) };
        self.local.insert(handle, Instance { number: change.number, since });
        if self.doomed.remove(&change.name).is_some() {
            self.name_changed(&change.name);
        }
        // Announce a topic for each node that creates it, so that a later delete gets a later stamp even if the
        // deleting node's clock is slow.
        if !joins && (mark.is_dead() || !change.name.is_ephemeral()) {
            self.mark(now, handle, &change.name, Mark { made: since, gone: Stamp::NEVER });
            self.announce(handle, &change.name);
        }
        self.want_channels(&change.name);
        self.follow_orders(&change.name);
        Some(true)
    }

    pub(super) fn recovered(&mut self, now: Now, handle: Handle, change: &LocalChange) -> Option<bool> {
        let name = &change.name;
        let mark = self.names.mark(handle);
        let was_deleted = self.deleted_at(name) > Stamp::NEVER;
        let is_new =
            change.what == LocalWhat::Recovered && !mark.is_live() && was_deleted && !self.is_doomed(name);
        let since = match mark.is_live() {
            true => mark.made,
            // The instance was made after the delete, and the node crashed before saving that.
            false if is_new => self.clock.next(now),
            false => Stamp::LOWEST,
        };
        self.local.insert(handle, Instance { number: change.number, since });
        if is_new || (mark == Mark::NONE && !was_deleted && !name.is_ephemeral()) {
            self.mark(now, handle, name, Mark { made: since, gone: Stamp::NEVER });
        }
        if is_new {
            self.announce(handle, name);
        }
        self.settle(now, handle, name);
        self.want_channels(name);
        Some(true)
    }

    pub(super) fn gone(&mut self, now: Now, handle: Handle, change: &LocalChange) -> Option<bool> {
        if self.local.get(&handle).is_some_and(|instance| instance.number != change.number) {
            return None;
        }
        self.local.remove(&handle);
        let doomed = self.doomed.range_mut(&change.name..);
        for (_, until) in doomed.take_while(|(name, _)| is_within(name, &change.name)) {
            *until = now.elapsed + JOURNALLED_AFTER;
        }
        if change.name.channel.is_none() {
            for (channel, _) in self.channels_of(&change.name.topic) {
                self.local.remove(&channel);
                self.hold(channel, false, false);
            }
        }
        Some(false)
    }

    /// Record in this node's fact that it holds a name, or no longer does.
    pub(super) fn state(&mut self, handle: Handle, held: bool) {
        let Some(fact) = self.facts.get_mut(&self.me) else { return };
        if crate::fact::holds(&fact.items, handle) == held {
            return;
        }
        let version = fact.contiguous + 1;
        fact.note(version);
        if fact.set(handle, version, held, &mut self.names).is_err() {
            self.left_out += 1;
        }
        if let Some(name) = self.names.name(handle) {
            self.outbox.push_held(self.me, fact.generation, version, name, held);
        }
        self.changed += 1;
        self.unhide_lost(self.me);
    }

    /// Mark a name as made now, whether or not it exists.
    pub(super) fn make(&mut self, now: Now, name: &Name) {
        let made = self.clock.next_positioned(now);
        self.make_at(now, name, made);
    }

    /// Create a name with stamps that have no positions.
    #[cfg(test)]
    pub(crate) fn create_by_time(&mut self, now: Now, name: &Name) {
        for name in super::lasting_with_topic(name) {
            let made = self.clock.next(now);
            self.make_at(now, &name, made);
        }
    }

    fn make_at(&mut self, now: Now, name: &Name, made: Stamp) {
        let Some(handle) = self.intern(name) else { return };
        self.mark(now, handle, name, Mark { made, gone: Stamp::NEVER });
        self.announce(handle, name);
        self.names.release(handle);
    }

    /// Merge a mark into a name and update the instances here. Return whether the mark was new.
    pub(super) fn mark(&mut self, now: Now, handle: Handle, name: &Name, mark: Mark) -> bool {
        let deleted_before = self.deleted_at(name);
        let was_live = self.names.mark(handle).is_live();
        let is_news = self.names.apply(handle, mark);
        if is_news {
            let deleted = self.deleted_at(name);
            if deleted > deleted_before && !deleted.is_positioned() {
                self.note_removal(
                    now,
                    Removal { name: name.clone(), until_ms: deleted.ms(), is_deletion: true },
                );
            }
            if deleted > deleted_before {
                self.note_deletion(name);
            }
            self.clock.observe(mark.latest());
            self.name_changed(name);
            if was_live && deleted == deleted_before {
                // Each new channel confirms its topic, which changes nothing for the topic's other channels.
                self.settle_one(now, handle, name);
            } else {
                self.end_orders(name);
                self.settle(now, handle, name);
            }
        }
        is_news
    }

    /// Make the instances on this node follow what is known of their names.
    fn settle(&mut self, now: Now, handle: Handle, name: &Name) {
        self.settle_one(now, handle, name);
        if name.channel.is_none() {
            for (channel, channel_name) in self.channels_of(&name.topic) {
                if self.local.contains_key(&channel) {
                    self.settle_one(now, channel, &channel_name);
                }
            }
        }
    }

    fn settle_one(&mut self, now: Now, handle: Handle, name: &Name) {
        let gone = self.deleted_at(name);
        let mark = self.names.mark(handle);
        let Some(instance) = self.local.get(&handle).copied() else {
            if mark.is_live() {
                self.want_channel(name);
            } else if gone > Stamp::NEVER && now.elapsed < RECOVERED_BY {
                self.doom(name, RECOVERED_BY);
            }
            return;
        };
        if gone >= instance.since {
            // A channel whose topic is gone went with it.
            if name.channel.is_none() || self.holds_topic(&name.topic) {
                self.commands.push_back(Command::Delete { name: name.clone(), number: instance.number });
            }
            self.local.remove(&handle);
            self.doom(name, Duration::MAX);
            // If the name was made again since, create the channel here. A topic comes with its first message.
            if mark.is_live() {
                self.want_channel(name);
            }
        } else if mark.is_dead() || (!mark.is_live() && gone > Stamp::NEVER && !name.is_ephemeral()) {
            self.names.apply(handle, Mark { made: instance.since, gone: Stamp::NEVER });
            self.name_changed(name);
            self.announce(handle, name);
        } else if !(instance.since.is_positioned() && mark.made.is_positioned()) {
            self.note_second_creation(name, instance.since, mark.made);
        }
    }

    /// Forget the orders for a name, and for the channels of a topic, that were given before it was deleted.
    fn end_orders(&mut self, name: &Name) {
        let gone = self.deleted_at(name);
        if gone == Stamp::NEVER {
            return;
        }
        self.forget_orders(name, gone);
        if name.channel.is_none() {
            for (_, channel) in self.channels_of(&name.topic) {
                self.forget_orders(&channel, gone);
            }
        }
    }

    /// When the name, or its topic, was last deleted.
    pub(crate) fn deleted_at(&self, name: &Name) -> Stamp {
        self.names.deleted_at(name)
    }

    /// When the name was last made, if it exists.
    pub(crate) fn made_at(&self, name: &Name) -> Option<Stamp> {
        let mark = self.names.mark_of(name.topic.as_str(), name.channel.as_ref().map(ChannelName::as_str));
        mark.is_live().then_some(mark.made)
    }

    fn is_doomed(&self, name: &Name) -> bool {
        let topic = Name::topic(name.topic.clone());
        // If only its topic was deleted, and the topic here is a later one, then so is the channel.
        let is_later = self.holds_topic(&name.topic) && self.deleted_at(name) == self.deleted_at(&topic);
        self.doomed.contains_key(&topic) || (self.doomed.contains_key(name) && !is_later)
    }

    fn doom(&mut self, name: &Name, until: Duration) {
        if self.doomed.len() < DOOMED_MAX || self.doomed.contains_key(name) {
            self.doomed.insert(name.clone(), until);
            self.name_changed(name);
        }
    }

    fn holds_topic(&self, topic: &TopicName) -> bool {
        self.names.find(topic.as_str(), None).is_some_and(|handle| self.local.contains_key(&handle))
    }

    /// Ask the broker for the channels that the mesh knows and a topic on this node lacks, ephemeral ones
    /// excepted.
    fn want_channels(&mut self, name: &Name) {
        if name.channel.is_some() {
            return;
        }
        for (handle, channel) in self.channels_of(&name.topic) {
            if self.names.mark(handle).is_live() && !self.local.contains_key(&handle) {
                self.want_channel(&channel);
            }
        }
    }

    fn want_channel(&mut self, name: &Name) {
        let Some(channel) = name.channel.clone().filter(|_| !name.is_ephemeral()) else { return };
        if self.holds_topic(&name.topic) {
            self.commands.push_back(Command::CreateChannel { topic: name.topic.clone(), channel });
        }
    }

    fn channels_of(&self, topic: &TopicName) -> Vec<(Handle, Name)> {
        let channels = self.names.channels(topic.as_str());
        channels.map(|(handle, channel, _)| (handle, Name::channel(topic.clone(), channel.clone()))).collect()
    }

    /// Broadcast the mark of a name that this node has changed.
    pub(super) fn announce(&mut self, handle: Handle, name: &Name) {
        self.outbox.push_mark(name, self.names.mark(handle));
    }

    /// Broadcast the marks of a name and of its topic.
    pub(crate) fn announce_with_topic(&mut self, name: &Name) {
        for name in super::lasting_with_topic(name) {
            let mark =
                self.names.mark_of(name.topic.as_str(), name.channel.as_ref().map(ChannelName::as_str));
            self.outbox.push_mark(&name, mark);
        }
    }
}

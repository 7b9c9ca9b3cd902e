//! Which of its channels a node lists in its fact.
//!
//! A durable channel is created wherever its topic is. So it is *implied* by the topic and the names, and its node does not list
//! it: all facts together would grow with hosts times channels. Likewise, an `#ephemeral` channel is *relayed* from wherever its topic
//! is, and only the nodes whose own users have asked for it list it. A fact has those, topics, the other channels of ephemeral topics,
//! and channels that the node had before their name was made.
//!
//! A node lists all its channels while it lacks one that would be implied. Its [note](super::storage) then says from which change
//! on the list is complete. Without that word, no reader concludes that a channel is missing.

use std::collections::{BTreeMap, BTreeSet};

use bruit_wire::ChannelName;

use super::{Catalogue, Statement};
use crate::{
    LocalChange, Name, NodeId, Now,
    fact::{Fact, Segment, holds},
    names::Handle,
};

/// What decides whether this node lists all its channels.
#[derive(Debug, Default)]
pub(super) struct Listing {
    /// The change of this node's fact from which on it does.
    pub(super) complete_from: Option<u64>,
    /// The channels that it holds and does not list. Each counts as a user of its name.
    implied: BTreeSet<Handle>,
    /// The channels that it holds only for the links of other nodes, whether it lists them or not.
    relayed: BTreeSet<Handle>,
    /// Channels that would be implied, and that it does not hold.
    lacked: BTreeSet<Name>,
}

impl Catalogue {
    /// Whether the others take this node to hold a name, unless it lists all its channels.
    pub(super) fn is_implied(&self, name: &Name) -> bool {
        let topic = self.names.find(name.topic.as_str(), None);
        let has_topic = self.facts.get(&self.me).zip(topic).is_some_and(|(fact, it)| holds(&fact.items, it));
        has_topic && self.find(name).is_some_and(|it| self.names.is_durable_channel(it))
    }

    /// Record that this node holds a name, or no longer does. List that unless it `is_implied`.
    pub(super) fn hold(&mut self, handle: Handle, held: bool, is_implied: bool) {
        if !held {
            self.listing.relayed.remove(&handle);
        }
        if self.listing.implied.contains(&handle) {
            if !held {
                self.listing.implied.remove(&handle);
                self.names.release(handle);
                self.changed += 1;
            }
            return;
        }

        let is_listed = self.facts.get(&self.me).is_some_and(|fact| holds(&fact.items, handle));
        if held && is_implied && !is_listed && self.listing.complete_from.is_none() {
            self.listing.implied.insert(handle);
            self.names.retain(handle);
            // Readers on this node look at the broker's channels with each view.
            self.changed += 1;
        } else {
            self.state(handle, held);
        }
    }

    /// Like [`local`](Self::local), for a channel that was `created` for the link of another node.
    pub(crate) fn note_relayed(&mut self, now: Now, created: &LocalChange) {
        self.tick(now);
        let Some(handle) = self.intern(&created.name) else { return };
        self.created(now, handle, created);
        self.listing.relayed.insert(handle);
        self.hold(handle, true, true);
        self.names.release(handle);
    }

    /// List a channel that was only relayed so far.
    pub(crate) fn note_own_use(&mut self, name: &Name) {
        let Some(handle) = self.find(name) else { return };
        if self.listing.relayed.remove(&handle) && self.listing.implied.remove(&handle) {
            self.state(handle, true);
            self.names.release(handle);
        }
    }

    /// Note that this node could not create a channel, or has lost it while its topic stays.
    pub(crate) fn note_lack(&mut self, name: &Name) {
        if self.lacks(name) {
            self.listing.lacked.insert(name.clone());
        }
    }

    /// Forget the lacks that have ended.
    pub(super) fn review_lacks(&mut self) {
        let mut lacked = std::mem::take(&mut self.listing.lacked);
        lacked.retain(|name| self.lacks(name));
        self.listing.lacked = lacked;
    }

    fn lacks(&self, name: &Name) -> bool {
        self.is_implied(name) && self.find(name).is_some_and(|it| !self.local.contains_key(&it))
    }

    fn find(&self, name: &Name) -> Option<Handle> {
        self.names.find(name.topic.as_str(), name.channel.as_ref().map(ChannelName::as_str))
    }

    /// Begin or cease to list all channels, if that is called for.
    pub(crate) fn review_listing(&mut self, now: Now) {
        self.list_all(now, !self.listing.lacked.is_empty());
    }

    pub(super) fn list_all(&mut self, now: Now, lists_all: bool) {
        if lists_all != self.listing.complete_from.is_some() {
            self.restate(lists_all);
            self.announce_listing(now);
        }
    }

    /// Write this node's fact anew, so that every copy is replaced as a whole. Only an exchange can do that. So no reader sees
    /// half a list, or the fact without its note.
    fn restate(&mut self, lists_all: bool) {
        let Some(fact) = self.facts.get(&self.me) else { return };
        let is_implied = |handle| self.names.name(handle).is_some_and(|name| self.is_implied(name));
        let stays = |handle| lists_all || !(is_implied(handle) || self.listing.relayed.contains(&handle));
        let items = fact.items.iter().map(|item| (item.handle, item.version, true));
        let (mut changes, dropped): (Vec<_>, Vec<_>) = items.partition(|(handle, ..)| stays(*handle));

        let added = std::mem::replace(&mut self.listing.implied, dropped.iter().map(|it| it.0).collect());
        let first = fact.contiguous + 1;
        changes.extend(added.iter().zip(first..).map(|(handle, version)| (*handle, version, true)));
        let all = first + added.len() as u64;
        let whole = Segment { upto: all, sure: all, all, full: true, changes, ..Segment::default() };

        let Some(fact) = self.facts.get_mut(&self.me) else { return };
        self.listing.implied.iter().for_each(|handle| self.names.retain(*handle));
        fact.take(whole, &mut self.names, |_| self.left_out += 1);
        added.into_iter().for_each(|handle| self.names.release(handle));

        self.outbox.push_head(self.me, fact.generation, all);
        self.listing.complete_from = lists_all.then_some(all);
        self.changed += 1;
    }

    /// Whether a fact has all channels of its owner.
    fn is_complete(&self, owner: NodeId, fact: &Fact) -> bool {
        let said = self.storages.get(&owner).filter(|said| said.generation == fact.generation);
        said.and_then(|said| said.complete_from).is_some_and(|from| from <= fact.contiguous)
            || fact.is_registrant()
    }

    /// The nodes for which no channel is implied, given what the members have `said`.
    pub(super) fn with_complete_lists(&self, said: &BTreeMap<NodeId, Statement>) -> BTreeSet<NodeId> {
        let listing = said.iter().filter(|(_, said)| said.complete_from.is_some()).map(|(node, _)| node);
        let has_arrived = |node: &NodeId| self.facts.get(node).is_some_and(|it| self.is_complete(*node, it));
        listing.copied().filter(has_arrived).collect()
    }
}

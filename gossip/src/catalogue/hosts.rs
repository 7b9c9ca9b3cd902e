//! Forgets what the catalogue has of a host that is no member: its fact, and its [status](Note::status_of).
//!
//! ```text
//!  a member --- down for its time, written off, or its address is reused ---> forgotten at once
//!  a stranger: heard of, but never a member here --- for a while -----------> forgotten
//! ```
//!
//! A fact is dropped by each node for itself. That lasts, because only the facts of members are passed on. A status is a note, of
//! which all nodes must have the same, so it is replaced by an empty one that expires.
//!
//! Forgetting may be a mistake, as in a partition. So a host that becomes a member again is heard at once, and a node that finds
//! its own status gone writes it again.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bytes::Bytes;

use super::{Catalogue, NewsKey, failovers::failover_key, notes::Note, storage::storage_key};
use crate::{NodeId, Now, digest::OWNERS_MAX, stamp::Stamp};

/// For how long a stranger's fact stays. News of a node can come before the node does.
const FACT_STAYS: Duration = Duration::from_secs(60);
/// The same for its status, which goes for all nodes. A new node hears only bit by bit of the members that are down.
const STATUS_STAYS: Duration = Duration::from_secs(3600);
/// Nodes that delete a note within the same hour write the same note, and so have nothing to exchange.
const HOUR_MS: u64 = 3_600_000;

/// What a host is to the mesh. When there is no room, the least goes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Presence {
    Stranger,
    /// A member that is down or has left.
    Away {
        since: Duration,
    },
    Live,
}

#[derive(Debug, Default)]
pub(super) struct Hosts {
    /// `None` in a catalogue that no mesh keeps informed. All hosts count as live there.
    members: Option<BTreeMap<NodeId, Presence>>,
    /// Since when each stranger has had a fact or a status here.
    strangers: BTreeMap<NodeId, Duration>,
    /// The generations whose facts were forgotten. A peer that has yet to forget them would bring them back.
    pub(super) forgotten: BTreeMap<NodeId, u64>,
    /// Those that were [outdated](crate::About::is_outdated) when they last spoke of themselves.
    outdated: BTreeSet<NodeId>,
    /// Notes of this node's own status that it has written again, and has yet to broadcast.
    restated: Vec<(NewsKey, Bytes)>,
}

impl Catalogue {
    /// Note that a node is a member. The first one to be named is this node.
    pub(crate) fn note_member(&mut self, node: NodeId, presence: Presence) {
        let before = self.hosts.members.get_or_insert_default().insert(node, presence);
        if before.is_none() || presence == Presence::Live {
            self.hosts.forgotten.remove(&node);
        }
    }

    /// Note the version in a fact that has changed.
    pub(super) fn note_version(&mut self, node: NodeId) {
        #[cfg(test)]
        if self.overlooks_versions {
            return;
        }
        if self.facts.get(&node).and_then(|fact| fact.about.as_ref()).is_some_and(|it| it.is_outdated()) {
            self.hosts.outdated.insert(node);
        } else {
            self.hosts.outdated.remove(&node);
        }
    }

    /// The hosts that may be outdated. This saves a look at every member for each packet.
    pub(crate) fn outdated(&self) -> impl Iterator<Item = NodeId> {
        self.hosts.outdated.iter().copied()
    }

    /// Forget a host that is no member any more. What it has said after this `generation` stays: it may be back elsewhere.
    pub(crate) fn forget_host(&mut self, now: Now, node: NodeId, generation: u64) {
        if let Some(members) = &mut self.hosts.members {
            members.remove(&node);
        }
        if self.facts.get(&node).is_some_and(|fact| fact.generation <= generation) {
            self.forget(node);
        }

        let pages = self.failovers.range((node, 0)..=(node, u8::MAX)).map(|((_, page), _)| *page);
        let keys = Vec::from_iter(pages.map(|page| failover_key(node, page)).chain([storage_key(node)]));
        for key in keys.into_iter().chain(self.pushes.keys_of(node)) {
            self.delete_status(now, &key, generation);
        }
    }

    /// Forget what a node held that is long gone. A later generation of the node is accepted again.
    pub fn forget(&mut self, owner: NodeId) {
        if owner == self.me {
            return;
        }
        let Some(mut fact) = self.facts.remove(&owner) else { return };
        fact.clear(&mut self.names);
        self.hosts.outdated.remove(&owner);
        if self.hosts.forgotten.len() >= OWNERS_MAX {
            self.hosts.forgotten.pop_first();
        }
        self.hosts.forgotten.insert(owner, fact.generation);
        self.changed += 1;
    }

    /// Forget the strangers whose time is up.
    pub(crate) fn forget_strangers(&mut self, now: Now) {
        let with_status = self.storages.keys().chain(self.failovers.keys().map(|(node, _)| node));
        let heard_of =
            self.facts.keys().chain(with_status).chain(self.pushes.all.values().flatten()).copied();
        let strangers = BTreeSet::from_iter(heard_of.filter(|node| self.is_stranger(*node)));

        let before = std::mem::take(&mut self.hosts.strangers);
        for node in strangers {
            let since = before.get(&node).copied().unwrap_or(now.elapsed);
            self.hosts.strangers.insert(node, since);
            if now.elapsed >= since + STATUS_STAYS {
                self.forget_host(now, node, u64::MAX);
            } else if now.elapsed >= since + FACT_STAYS {
                self.forget(node);
            }
        }
    }

    /// Whether a node is neither a member nor a [registrant](super::registrants), which goes with its node.
    pub(super) fn is_stranger(&self, node: NodeId) -> bool {
        self.presence(node) == Presence::Stranger
            && !self.facts.get(&node).is_some_and(|it| it.is_registrant())
    }

    fn presence(&self, node: NodeId) -> Presence {
        let Some(members) = &self.hosts.members else { return Presence::Live };
        members.get(&node).copied().unwrap_or(Presence::Stranger)
    }

    /// Make room for the fact of a node, if necessary by forgetting that of a lesser one. Return whether there is room.
    ///
    /// # Errors
    /// The node is live, and so are all others.
    pub(super) fn make_room_for(&mut self, node: NodeId) -> Result<bool, &'static str> {
        if self.facts.len() < OWNERS_MAX {
            return Ok(true);
        }
        let live = self.facts.iter().filter(|(node, _)| self.presence(**node) == Presence::Live);
        let registrants =
            live.filter_map(|(_, fact)| fact.about.as_ref()).flat_map(|about| &about.registrants);
        let registrants = BTreeSet::from_iter(registrants.copied());
        let presence = |node: NodeId| match registrants.contains(&node) {
            true => Presence::Live,
            false => self.presence(node),
        };

        let newcomer = presence(node);
        match self.facts.keys().map(|node| (presence(*node), *node)).min() {
            Some((least, other)) if least < newcomer => {
                self.forget(other);
                Ok(true)
            }
            _ if newcomer == Presence::Live => Err("too many nodes"),
            _ => Ok(false),
        }
    }

    /// Whether a further node's fact displaces another.
    pub(crate) fn is_full(&self) -> bool {
        self.facts.len() >= OWNERS_MAX
    }

    /// Delete a status, unless it is of a later life than this `generation`.
    fn delete_status(&mut self, now: Now, key: &[u8], generation: u64) {
        let its = self.notes.get(key).and_then(|bytes| Note::parse(&bytes)?.generation());
        if its.is_some_and(|its| its <= generation) {
            self.delete_note(now, key);
        }
    }

    /// Delete a note in a way that needs no broadcast, because each node does the same.
    pub(super) fn delete_note(&mut self, now: Now, key: &[u8]) {
        let Some(replaced) = self.stamp_of(key) else { return };
        let time = self.clock.time_ms(now);
        let just_after = Stamp::from_bits(replaced.bits().saturating_add(1));
        let stamp = Stamp::at(time.minus(time.0 % HOUR_MS)).max(just_after);
        self.keep_note(&Note { stamp, key, value: &[] }.to_bytes());
    }

    /// If a `heard` note would delete this node's present status, write that again instead. Return whether it has.
    pub(super) fn defend_status(&mut self, now: Now, heard: &Note<'_>) -> bool {
        if !heard.value.is_empty() || heard.status_of() != Some(self.me) {
            return false;
        }
        let (bytes, generation) =
            (self.notes.get(heard.key), self.facts.get(&self.me).map(|it| it.generation));
        let own = bytes.as_deref().and_then(Note::parse);
        let Some(own) = own.filter(|own| own.stamp < heard.stamp && own.generation() == generation) else {
            return false;
        };

        let bytes = Note { stamp: self.clock.next_apart(now, heard.stamp), ..own }.to_bytes();
        self.keep_note(&bytes);
        self.hosts.restated.push((NewsKey::of_note(heard.key), bytes.into()));
        true
    }

    /// Take the notes that [`defend_status`](Self::defend_status) has written, to broadcast them.
    pub(crate) fn take_restated(&mut self) -> Vec<(NewsKey, Bytes)> {
        std::mem::take(&mut self.hosts.restated)
    }
}

impl Note<'_> {
    /// The generation that a status is about. `None` if it is deleted.
    fn generation(&self) -> Option<u64> {
        self.value.first_chunk().map(|bytes| u64::from_le_bytes(*bytes))
    }
}

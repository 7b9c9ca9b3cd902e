//! Classic producers that have registered with a node, as an nsqd registers with an nsqlookupd.
//!
//! They do not speak gossip, so the node they registered with says what each of them holds: in a separate fact,
//! under an id drawn for the registration. The fact spreads like any other. The node lists the ids in what it says
//! about itself. A registrant that is no longer listed, or whose node is gone, is not shown, and is forgotten a
//! little later.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use super::Catalogue;
use crate::{
    About, Member, Name, NodeId, Now, Peer, REGISTRANTS_MAX,
    fact::{Fact, Items},
};

/// Each registration gets a new id, so it has only one generation.
const GENERATION: u64 = 1;
/// How long to keep a registrant that no node lists: the list may still be on its way.
const ORPHANED_FOR: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(super) struct Registrants {
    /// Registrants of this node.
    own: BTreeSet<NodeId>,
    /// Registrants that no node lists, and since when.
    orphans: BTreeMap<NodeId, Duration>,
}

impl Registrants {
    pub(super) fn own(&self) -> Vec<NodeId> {
        self.own.iter().copied().collect()
    }

    /// Whether this node writes the fact of `id`.
    pub(super) fn is_own(&self, id: NodeId) -> bool {
        self.own.contains(&id)
    }
}

impl Catalogue {
    /// Register a producer with this node, under an id that was never used before. If there are too many already,
    /// the producer is left out.
    pub fn register(&mut self, id: NodeId, about: About) {
        if self.facts.contains_key(&id) {
            return;
        }
        // It counts as much as this node does.
        if self.registrants.own.len() >= REGISTRANTS_MAX || self.make_room_for(self.me).is_err() {
            self.left_out += 1;
            return;
        }
        let (mut fact, about) = (Fact::new(GENERATION), super::news::fit_about(about));
        fact.note(1);
        fact.set_about(1, about.clone());
        self.facts.insert(id, fact);
        self.outbox.push_about(id, GENERATION, 1, about);
        self.registrants.own.insert(id);
        self.list_registrants();
    }

    /// Record that a producer registered here now holds a name, or no longer does. A name that it holds is
    /// created, as if by a user.
    pub fn registered(&mut self, now: Now, id: NodeId, name: &Name, held: bool) {
        if !self.registrants.is_own(id) {
            return;
        }
        if held {
            self.create(now, name);
        }
        let Some(handle) = self.intern(name) else { return };
        let Some(fact) = self.facts.get_mut(&id) else { return };
        if crate::fact::holds(&fact.items, handle) != held {
            let version = fact.contiguous + 1;
            fact.note(version);
            if fact.set(handle, version, held, &mut self.names).is_err() {
                self.left_out += 1;
            }
            self.outbox.push_held(id, GENERATION, version, name, held);
            self.changed += 1;
            self.unhide_lost(id);
        }
        self.names.release(handle);
    }

    /// Remove a producer that registered here.
    pub fn deregister(&mut self, id: NodeId) {
        if self.registrants.own.remove(&id) {
            self.list_registrants();
            self.forget(id);
        }
    }

    fn list_registrants(&mut self) {
        let about = self.facts.get(&self.me).and_then(|fact| fact.about.as_deref().cloned());
        self.set_about(about.unwrap_or_default());
    }

    /// A node in one of its generations, followed by its registrants.
    pub(super) fn with_registrants(
        &self,
        (owner, generation): (NodeId, u64),
    ) -> impl Iterator<Item = (NodeId, u64)> + use<'_> {
        let listed = self.listed(owner, generation).iter().map(|&id| (id, GENERATION));
        std::iter::once((owner, generation)).chain(listed)
    }

    /// The registrants that a node lists in this generation.
    fn listed(&self, owner: NodeId, generation: u64) -> &[NodeId] {
        let fact = self.facts.get(&owner).filter(|fact| fact.generation == generation);
        let about = fact.and_then(|fact| fact.about.as_deref());
        about.map_or(&[], |about| &about.registrants)
    }

    /// Whether any node lists `id` as its registrant. Looks at every node.
    pub(super) fn is_listed(&self, id: NodeId) -> bool {
        let mut abouts = self.facts.values().filter_map(|fact| fact.about.as_deref());
        abouts.any(|about| about.registrants.contains(&id))
    }

    /// Add the registrants of `host` to `shown`, if `host` is live.
    pub(super) fn show_registrants(&self, host: &Member, shown: &mut Vec<(Member, Items)>) {
        if !host.is_live() {
            return;
        }
        for id in self.listed(host.peer.id, host.peer.generation) {
            let Some(fact) = self.facts.get(id) else { continue };
            let from = fact.about.as_ref().and_then(|about| about.registered_from);
            let Some(gossip) = from else { continue };
            let peer = Peer { id: *id, generation: GENERATION, renewal: 0, gossip, mesh_port: 0 };
            let (about, since_ms) = (fact.about.clone(), host.since_ms);
            let registrant = Member { peer, state: host.state, about, rtt: None, since_ms };
            shown.push((registrant, Items::clone(&fact.items)));
        }
    }

    /// Forget registrants that no node lists any more.
    pub(super) fn forget_orphans(&mut self, now: Now) {
        let mut unlisted: BTreeSet<NodeId> =
            self.facts.iter().filter(|(_, fact)| fact.is_registrant()).map(|(id, _)| *id).collect();
        if unlisted.is_empty() {
            self.registrants.orphans.clear();
            return;
        }
        for about in self.facts.values().filter_map(|fact| fact.about.as_deref()) {
            for id in &about.registrants {
                unlisted.remove(id);
            }
        }
        let orphans = &mut self.registrants.orphans;
        orphans.retain(|id, _| unlisted.contains(id));
        for id in unlisted {
            orphans.entry(id).or_insert(now.elapsed);
        }
        let old = |since: &Duration| now.elapsed.saturating_sub(*since) >= ORPHANED_FOR;
        let forgotten: Vec<NodeId> =
            orphans.iter().filter(|(_, since)| old(since)).map(|(id, _)| *id).collect();
        for id in forgotten {
            self.forget(id);
        }
    }
}

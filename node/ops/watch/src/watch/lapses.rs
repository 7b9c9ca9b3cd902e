//! What is amiss with the messages of this node, and since when. The [conditions](super::conditions) judge it.

use std::{collections::BTreeMap, mem};

use bruit_broker::millis;
use bruit_gossip::{Member, NodeId, View};
use bruit_replication::ReplicationReport;
use tokio::time::Instant;

use super::{
    Watch,
    incidents::DAMAGED,
    members::keeps_copies,
    report::{Lapse, Lapses, Unserved},
};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    AtRisk,
    OneZone,
    Unserved(NodeId),
}

/// Since when each lapse has been found at every look.
pub(super) type Onsets = BTreeMap<Kind, Instant>;

impl Watch {
    /// The lapses that follow from this node's `copies`, given how many of its own messages are `copied` and unfinished, and how many
    /// `events` are.
    pub(super) fn lapses(&self, copied: u64, events: u64, copies: &ReplicationReport) -> Lapses {
        let (view, mut onsets) = (self.mesh.view(), self.onsets.lock());
        let before = mem::take(&mut *onsets);
        let mut lapse = |kind, messages: u64| {
            (messages > 0).then(|| {
                let since =
                    onsets.entry(kind).or_insert(before.get(&kind).copied().unwrap_or_else(Instant::now));
                Lapse { messages, for_ms: millis(since.elapsed()) }
            })
        };

        // A node that has retired has given its messages away.
        let is_exempt = self.replication.is_standalone() || self.has_retired(&view);
        // The event about a lapse would keep it up.
        let at_risk = if is_exempt { 0 } else { copies.at_risk.saturating_sub(events) };
        // A node that is meant to be alone has not even one copy of these.
        let unreadable = self.broker.repairs().unreadable_messages();
        let at_risk = at_risk.max(unreadable);
        let in_one_zone = if at_risk == 0 && is_in_one_zone(&view, copies) { copied } else { 0 };

        let is_orphan = |owner| !view.serves_itself(owner) && view.failover_nodes(owner).next().is_none();
        let idle = copies.owners.iter().filter(|owner| !owner.handed_out && is_orphan(owner.node));
        let unserved = idle.filter(|_| !self.mesh.members().has_left()).filter_map(|owner| {
            let lapse = lapse(Kind::Unserved(owner.node), owner.messages)?;
            Some(Unserved { owner: owner.node.to_string(), host: self.events.name(Some(owner.node)), lapse })
        });
        let unserved = unserved.collect();
        let owners = self.broker.replicas().owners().into_iter().map(NodeId::new);

        let mut incidents = self.incidents.lock().findings(self.now_ms());
        for damage in incidents.iter_mut().filter(|it| it.kind == DAMAGED && unreadable > 0) {
            damage.says += " Some are in blocks that fail with I/O errors, and no copy has come yet. Dismissing this \
                            gives them up.";
        }
        // This lock must not be held while that of the neighbours is taken.
        let mut sought = self.vanished.lock().findings();
        let (left_behind, just_left_behind) = self.left_behind();
        incidents.extend(left_behind);
        sought.extend(just_left_behind);
        Lapses {
            at_risk: lapse(Kind::AtRisk, at_risk),
            one_zone: lapse(Kind::OneZone, in_one_zone),
            unserved,
            incidents,
            sought,
            doubted: self.doubted(),
            kept: owners.filter(|owner| !view.serves_itself(*owner)).collect(),
        }
    }

    /// Whether this node was drained and has left.
    pub(crate) fn has_retired(&self, view: &View) -> bool {
        let about = view.member(view.me()).and_then(|me| me.about.as_ref());
        self.mesh.members().has_left() && about.is_some_and(|about| about.draining)
    }
}

/// Whether all complete replicas share this node's zone, while another zone of its region has a node that keeps copies.
fn is_in_one_zone(view: &View, copies: &ReplicationReport) -> bool {
    fn place(member: &Member) -> Option<(&str, &str)> {
        member.about.as_ref().map(|about| (&*about.topology_region, &*about.topology_zone))
    }
    let Some((region, zone)) = view.member(view.me()).and_then(place) else { return false };
    let complete = copies.holders.iter().filter(|replica| replica.complete);
    let places = Vec::from_iter(complete.filter_map(|replica| place(view.member(replica.node)?)));
    let mut keepers = view.members().iter().filter(|member| keeps_copies(view, member)).filter_map(place);
    !places.is_empty()
        && !zone.is_empty()
        && places.iter().all(|place| *place == (region, zone))
        && keepers.any(|other| other.0 == region && other.1 != zone && !other.1.is_empty())
}

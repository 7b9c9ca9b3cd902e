//! Turns away the nodes whose version is too old to work beside this one.
//!
//! Only what a node says about itself tells its version, and that comes after SWIM has taken it in. From then on, this node drops
//! all that this life of it sends, and shows it as down. To both, the other is then a member behind a partition: its replicas serve
//! its copies, and it counts as missing until it is back or forgotten. Its next life is heard again, and judged by what it says.
//!
//! No death is spread. Peers that still hear the node would have it refute each one, without end. Where none does, it fails its
//! probes like any other.

use std::{collections::BTreeMap, fmt};

use super::Mesh;
use crate::{
    Event, NodeId, Now, Output, Peer, codec,
    packet::Datagram,
    roster::{Entry, MEMBERS_MAX},
};

const COMPLAINT: &str = "from a version that is too old";

/// A life of a node that is turned away. As text, it says so with the remedy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outdated {
    /// The node.
    pub peer: Peer,
    hostname: String,
    version: String,
}

impl fmt::Display for Outdated {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { peer: Peer { id, gossip, .. }, hostname, version } = self;
        write!(f, "node {id} on {hostname} at {gossip} is turned away, since it {}", remedy(version))
    }
}

/// If a node of this `version` is turned away: the end of a sentence about it that says why, and what to do. Those are the
/// releases 0.1.0 to 0.6.0.
#[must_use]
pub fn too_old(version: &str) -> Option<String> {
    let minor = version.strip_prefix("0.")?.split_once('.')?.0.parse::<u32>().ok()?;
    (1..=6).contains(&minor).then(|| remedy(version))
}

fn remedy(version: &str) -> String {
    format!(
        "runs bruit {version}, which is too old for this mesh. Upgrade it to 0.7.0 first, or stop all nodes and upgrade them together"
    )
}

/// Each with the time at which it was turned away. They outlast their members, or each would join again once it is forgotten.
pub(super) type TurnedAway = BTreeMap<NodeId, (Outdated, Now)>;

impl Mesh {
    /// Return why a node is turned away, if it is. Serve none of its streams.
    #[must_use]
    pub fn outdated(&self, node: NodeId) -> Option<&Outdated> {
        self.turned_away.get(&node).map(|(outdated, _)| outdated)
    }

    /// Return since when this life of a node is turned away.
    pub(super) fn turned_away_since(&self, peer: &Peer) -> Option<Now> {
        let (outdated, since) = self.turned_away.get(&peer.id)?;
        (outdated.peer.generation == peer.generation).then_some(*since)
    }

    /// Whether a member counts as running outside of SWIM.
    pub(super) fn counts_as_live(&self, entry: &Entry) -> bool {
        entry.is_active() && self.turned_away_since(&entry.peer).is_none()
    }

    /// Turn away the running members that have said that they are outdated, and hear those again that have begun another life.
    pub(super) fn review_versions(&mut self, now: Now) {
        let running = |node| self.roster.best(node).filter(|it| it.is_active()).map(|it| it.peer);
        self.turned_away
            .retain(|node, (was, _)| running(*node).is_none_or(|it| it.generation == was.peer.generation));

        let unjudged = |node: &NodeId| *node != self.me.id && !self.turned_away.contains_key(node);
        for peer in Vec::from_iter(self.catalogue.outdated().filter(unjudged).filter_map(running)) {
            // What an earlier life has said does not count.
            let Some(about) = self.catalogue.about(peer.id, peer.generation).filter(|it| it.is_outdated())
            else {
                continue;
            };
            if self.turned_away.len() >= MEMBERS_MAX {
                self.turned_away.retain(|node, _| self.roster.best(*node).is_some());
            }
            let outdated =
                Outdated { peer, hostname: about.hostname.clone(), version: about.version.clone() };
            self.turned_away.insert(peer.id, (outdated.clone(), now));
            self.members_version += 1;
            self.complaints.insert(COMPLAINT, now.elapsed);
            self.outputs.push_back(Output::Event(Event::Outdated(outdated)));
        }
    }

    /// Whether to drop a datagram for its sender's version. Only SWIM's packets can show that it is in another life by now.
    pub(super) fn turns_away(&mut self, now: Now, sender: NodeId, datagram: Option<&Datagram<'_>>) -> bool {
        let Some(outdated) = self.outdated(sender).cloned() else { return false };
        if let Some(&Datagram::Swim { mut packet, .. }) = datagram
            && codec::take_header(&mut packet).is_some_and(|it| it.src.generation != outdated.peer.generation)
        {
            return false;
        }
        self.refuse(COMPLAINT);
        if self.admit_complaint(now, COMPLAINT) {
            self.outputs.push_back(Output::Event(Event::Outdated(outdated)));
        }
        true
    }

    /// Report what SWIM has concluded of a member, unless that is shown as down anyway.
    pub(super) fn report(&mut self, peer: Peer, event: fn(Peer) -> Event) {
        if self.turned_away_since(&peer).is_none() {
            self.outputs.push_back(Output::Event(event(peer)));
        }
    }
}

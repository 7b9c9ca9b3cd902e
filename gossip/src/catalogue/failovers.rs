//! Failovers: which nodes have copies of messages whose owner they hear nothing of.
//!
//! A node says so in a [note](super::notes). While the owner is away it serves them; an owner that is back asks it
//! what consumers have finished.
//!
//! ```text
//! key   5 | the node's id | page (u8), left out for the first one
//! value its generation (u64 LE) | ids of owners whose messages it serves | 0 | ids of others
//! ```
//!
//! Owners with a backlog come first.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::{Catalogue, NewsKey, notes::Note};
use crate::{Member, NodeId, Now, names::mix};

pub(super) const FAILOVER: u8 = 5;
/// Owners in one note: as many as fit into a piece of news.
const PAGE: usize = 45;
/// Most owners that one node names.
pub const FAILOVER_OWNERS_MAX: usize = 4_000;

/// By owner: the nodes that have copies of its messages, the preferred one first, and whether each serves any.
pub(crate) type FailoverNodes = BTreeMap<NodeId, Vec<(NodeId, bool)>>;

/// One page of what a node says.
#[derive(Debug)]
pub(super) struct FailoverNote {
    generation: u64,
    /// Each with whether the node serves its messages.
    owners: Vec<(NodeId, bool)>,
}

/// How much an owner's messages belong to a node: the living node with the highest rank comes first.
#[must_use]
pub const fn rank(owner: NodeId, node: NodeId) -> u64 {
    mix(owner.bits() ^ mix(node.bits()))
}

pub(super) fn failover_key(node: NodeId, page: u8) -> Vec<u8> {
    [FAILOVER].into_iter().chain(node.bits().to_le_bytes()).chain((page > 0).then_some(page)).collect()
}

impl Catalogue {
    /// Say of whose messages this node has copies. Return the notes to broadcast.
    pub(crate) fn announce_failovers(
        &mut self,
        now: Now,
        generation: u64,
        served: &[NodeId],
        others: &[NodeId],
    ) -> Vec<(NewsKey, Bytes)> {
        let owners =
            served.iter().map(|owner| (*owner, true)).chain(others.iter().map(|owner| (*owner, false)));
        let owners: Vec<_> = owners.take(FAILOVER_OWNERS_MAX).collect();
        let pages = (0..=u8::MAX).zip(owners.chunks(PAGE).chain(std::iter::repeat(&[][..])));
        pages.filter_map(|(page, owners)| self.write_page(now, generation, page, owners)).collect()
    }

    /// Write a page, unless it is unchanged. An empty one is deleted.
    fn write_page(
        &mut self,
        now: Now,
        generation: u64,
        page: u8,
        owners: &[(NodeId, bool)],
    ) -> Option<(NewsKey, Bytes)> {
        let known = self.failovers.get(&(self.me, page));
        if known.map_or(owners.is_empty(), |known| known.generation == generation && known.owners == owners) {
            return None;
        }
        let key = failover_key(self.me, page);
        let ids = |serves| owners.iter().filter(move |owner| owner.1 == serves).map(|owner| owner.0.bits());
        let words = [generation].into_iter().chain(ids(true)).chain([0]).chain(ids(false));
        let value: Vec<u8> =
            if owners.is_empty() { Vec::new() } else { words.flat_map(u64::to_le_bytes).collect() };
        let bytes = Note { stamp: self.stamp_for_status(now, &key), key: &key, value: &value }.to_bytes();
        self.keep_note(&bytes)?;
        Some((NewsKey::of_note(&key), bytes.into()))
    }

    /// Take in what a node says, if the note is about that.
    pub(super) fn note_failover(&mut self, note: &Note<'_>) {
        let [FAILOVER, rest @ ..] = note.key else { return };
        let Some((node, page @ ([] | [1..=u8::MAX]))) = rest.split_first_chunk() else { return };
        let key = (NodeId::new(u64::from_le_bytes(*node)), page.first().copied().unwrap_or(0));
        self.changed += 1;
        let Some((generation, owners)) = note.value.split_first_chunk() else {
            self.failovers.remove(&key);
            return;
        };
        let (owners, _) = owners.as_chunks();
        let mut serves = true;
        let owners = owners.iter().filter_map(|owner| {
            let owner = u64::from_le_bytes(*owner);
            serves &= owner != 0;
            (owner != 0).then_some((NodeId::new(owner), serves))
        });
        let failover = FailoverNote { generation: u64::from_le_bytes(*generation), owners: owners.collect() };
        self.failovers.insert(key, failover);
    }

    /// The failovers by these members, as far as they are live and have not started again since.
    pub(super) fn failover_nodes(&self, members: &[Member]) -> FailoverNodes {
        let mut failover_nodes = FailoverNodes::new();
        for member in members.iter().filter(|member| member.is_live()) {
            let pages = self.failovers.range((member.peer.id, 0)..=(member.peer.id, u8::MAX));
            let pages = pages.filter(|(_, page)| page.generation == member.peer.generation);
            for (owner, serves) in pages.flat_map(|(_, page)| &page.owners) {
                failover_nodes.entry(*owner).or_default().push((member.peer.id, *serves));
            }
        }
        for (owner, nodes) in &mut failover_nodes {
            nodes.sort_unstable_by_key(|(node, serves)| {
                std::cmp::Reverse((rank(*owner, *node), *node, *serves))
            });
            // An owner that moves to another page is on both until the second note arrives.
            nodes.dedup_by_key(|(node, _)| *node);
        }
        failover_nodes
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use bruit_wire::WallMs;

    use super::*;
    use crate::{
        About, MemberState, Peer,
        catalogue::tests::{Node, name},
    };

    const NOW: Now = Now { elapsed: Duration::from_secs(1), wall_ms: WallMs(1_800_000_001_000) };

    fn member(id: u64, generation: u64, state: MemberState) -> Member {
        let address = ([127, 0, 0, 1], 1).into();
        let peer = Peer { id: NodeId::new(id), generation, renewal: 0, gossip: address, mesh_port: 1 };
        Member { peer, state, about: None, rtt: None, since_ms: WallMs::ZERO }
    }

    #[test]
    fn only_a_live_node_in_its_present_life_serves_messages_of_others() {
        let mut one = Catalogue::new(NodeId::new(1), 4, About::default());
        let mut two = Catalogue::new(NodeId::new(2), 1, About::default());
        let (owner, other) = (NodeId::new(8), NodeId::new(9));
        let (_, note) = one.announce_failovers(NOW, 4, &[owner], &[other]).remove(0);
        two.hear_note(NOW, &note);
        let failover_nodes = |catalogue: &Catalogue, generation, state| {
            let failover_nodes = catalogue.failover_nodes(&[member(1, generation, state)]);
            failover_nodes.into_iter().map(|(owner, nodes)| (owner, nodes[0].1)).collect::<Vec<_>>()
        };
        assert_eq!(failover_nodes(&two, 4, MemberState::Suspect), [(owner, true), (other, false)]);
        assert_eq!(failover_nodes(&two, 5, MemberState::Alive), []);
        assert_eq!(failover_nodes(&two, 4, MemberState::Down), []);
        let (_, note) = one.announce_failovers(NOW, 4, &[], &[]).remove(0);
        two.hear_note(NOW, &note);
        assert_eq!(failover_nodes(&two, 4, MemberState::Alive), []);
        assert!(two.failovers.is_empty());
    }

    #[test]
    fn owners_beyond_one_note_are_named_up_to_the_limit() {
        let (mut one, mut two) = (Node::new(1).catalogue, Node::new(2).catalogue);
        let owners: Vec<_> = (10..).take(FAILOVER_OWNERS_MAX + 1).map(NodeId::new).collect();
        for (served, all) in [(1, 47), (100, owners.len()), (2, 3), (0, 0)] {
            for (_, note) in one.announce_failovers(NOW, 1, &owners[..served], &owners[served..all]) {
                two.hear_note(NOW, &note);
            }
            let named = two.failover_nodes(&[member(1, 1, MemberState::Alive)]);
            assert!(named.keys().eq(owners[..all].iter().take(FAILOVER_OWNERS_MAX)));
            assert_eq!(named.values().filter(|nodes| nodes[0].1).count(), served);
        }
    }

    #[test]
    fn a_topic_fails_over_although_its_owner_died_before_announcing_it() {
        let (mut replica, owner) = (Node::new(1), NodeId::new(8));
        replica.make(NOW, &name("t"));
        replica.catalogue.announce_failovers(NOW, 1, &[owner], &[]);
        let view =
            replica.catalogue.view(vec![member(1, 1, MemberState::Alive), member(8, 1, MemberState::Down)]);
        assert!(!view.missed(owner, "t"));
        assert_eq!(view.failed_over("t").collect::<Vec<_>>(), [owner]);
        assert_eq!(view.failed_over("other").count(), 0);
    }
}

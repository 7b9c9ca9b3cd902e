//! Failovers: which nodes have copies of messages whose owner they hear nothing of.
//!
//! A node says so in a [note](super::notes). While the owner is away it serves them; an owner that is back asks it
//! what consumers have finished.
//!
//! ```text
//! key   5 | the node's id
//! value its generation (u64 LE) | ids of owners whose messages it serves | 0 | ids of others
//! ```

use std::collections::BTreeMap;

use bytes::Bytes;

use super::{Catalogue, NewsKey, notes::Note};
use crate::{Member, NodeId, Now, names::mix};

const FAILOVER: u8 = 5;
/// Most owners that one node names: as many as fit into one piece of news.
pub const FAILOVER_OWNERS_MAX: usize = 64;

/// By owner: the nodes that have copies of its messages, the preferred one first, and whether each serves any.
pub(crate) type FailoverNodes = BTreeMap<NodeId, Vec<(NodeId, bool)>>;

/// What one node says.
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

impl Catalogue {
    /// Say of whose messages this node has copies. Return the note to broadcast.
    pub(crate) fn announce_failovers(
        &mut self,
        now: Now,
        generation: u64,
        served: &[NodeId],
        others: &[NodeId],
    ) -> Option<(NewsKey, Bytes)> {
        let key = [&[FAILOVER][..], &self.me.bits().to_le_bytes()].concat();
        let owners = served.iter().copied().chain([NodeId::new(0)]).chain(others.iter().copied());
        let owners = owners.take(FAILOVER_OWNERS_MAX).flat_map(|owner| owner.bits().to_le_bytes());
        let value: Vec<u8> = match (served, others) {
            // Nothing is left to say, so the note is deleted.
            ([], []) => Vec::new(),
            _ => generation.to_le_bytes().into_iter().chain(owners).collect(),
        };
        let bytes = Note { stamp: self.clock.next(now), key: &key, value: &value }.to_bytes();
        self.keep_note(&bytes)?;
        Some((NewsKey::of_note(&key), bytes.into()))
    }

    /// Take in what a node says, if the note is about that.
    pub(super) fn note_failover(&mut self, note: &Note<'_>) {
        let [FAILOVER, node @ ..] = note.key else { return };
        let Ok(node) = node.try_into().map(|node| NodeId::new(u64::from_le_bytes(node))) else { return };
        self.changed += 1;
        let Some((generation, owners)) = note.value.split_first_chunk() else {
            self.failovers.remove(&node);
            return;
        };
        let (owners, _) = owners.as_chunks();
        let mut serves = true;
        let owners = owners.iter().take(FAILOVER_OWNERS_MAX).filter_map(|owner| {
            let owner = u64::from_le_bytes(*owner);
            serves &= owner != 0;
            (owner != 0).then_some((NodeId::new(owner), serves))
        });
        let failover = FailoverNote { generation: u64::from_le_bytes(*generation), owners: owners.collect() };
        self.failovers.insert(node, failover);
    }

    /// The failovers by these members, as far as they are live and have not started again since.
    pub(super) fn failover_nodes(&self, members: &[Member]) -> FailoverNodes {
        let mut failover_nodes = FailoverNodes::new();
        for member in members.iter().filter(|member| member.is_live()) {
            let failover = self.failovers.get(&member.peer.id);
            let failover = failover.filter(|failover| failover.generation == member.peer.generation);
            for (owner, serves) in failover.iter().flat_map(|failover| &failover.owners) {
                failover_nodes.entry(*owner).or_default().push((member.peer.id, *serves));
            }
        }
        for (owner, nodes) in &mut failover_nodes {
            nodes.sort_unstable_by_key(|(node, _)| std::cmp::Reverse((rank(*owner, *node), *node)));
        }
        failover_nodes
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::{About, MemberState, Peer};

    const NOW: Now = Now { elapsed: Duration::from_secs(1), wall_ms: 1_800_000_001_000 };

    fn member(id: u64, generation: u64, state: MemberState) -> Member {
        let address = ([127, 0, 0, 1], 1).into();
        let peer = Peer { id: NodeId::new(id), generation, renewal: 0, gossip: address, mesh_port: 1 };
        Member { peer, state, about: None, rtt: None, since_ms: 0 }
    }

    #[test]
    fn only_a_live_node_in_its_present_life_hands_out_messages_of_others() {
        let mut one = Catalogue::new(NodeId::new(1), 4, About::default());
        let mut two = Catalogue::new(NodeId::new(2), 1, About::default());
        let (owner, other) = (NodeId::new(8), NodeId::new(9));
        let (_, note) = one.announce_failovers(NOW, 4, &[owner], &[other]).unwrap();
        two.hear_note(NOW, &note);
        let failover_nodes = |catalogue: &Catalogue, generation, state| {
            let failover_nodes = catalogue.failover_nodes(&[member(1, generation, state)]);
            failover_nodes.into_iter().map(|(owner, nodes)| (owner, nodes[0].1)).collect::<Vec<_>>()
        };
        assert_eq!(failover_nodes(&two, 4, MemberState::Suspect), [(owner, true), (other, false)]);
        assert_eq!(failover_nodes(&two, 5, MemberState::Alive), []);
        assert_eq!(failover_nodes(&two, 4, MemberState::Down), []);
        let (_, note) = one.announce_failovers(NOW, 4, &[], &[]).unwrap();
        two.hear_note(NOW, &note);
        assert_eq!(failover_nodes(&two, 4, MemberState::Alive), []);
        assert!(two.failovers.is_empty());
    }
}

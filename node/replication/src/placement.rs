//! Which node should keep copies, and which one no longer has to. Pure.
//!
//! The first is asked only when a replica is missing: whoever keeps copies goes on, so a node that joins moves nothing.

use bruit_gossip::{Member, NodeId, Peer, View, rank};
use tokio::time::Instant;

/// The best node that is not among `replicas`, if there is any.
///
/// Another host comes first, then one in the same region, since publishers wait for it, then one in another zone.
pub(super) fn choose(view: &View, replicas: &[NodeId], is_avoided: impl Fn(NodeId) -> bool) -> Option<Peer> {
    let me = view.member(view.me())?;
    let group: Vec<&Member> =
        replicas.iter().filter_map(|replica| view.member(*replica)).chain([me]).collect();
    let place = |member: &Member| {
        let about = member.about.as_deref();
        about.map(|about| (about.topology_region.clone(), about.topology_zone.clone())).unwrap_or_default()
    };
    let (region, _) = place(me);
    let candidates = view.members().iter().filter(|member| {
        let serves = member.about.as_ref().is_some_and(|about| about.tcp_port != 0 && !about.draining);
        let id = member.peer.id;
        member.is_live() && serves && id != me.peer.id && !replicas.contains(&id) && !is_avoided(id)
    });
    let best = candidates.max_by_key(|member| {
        let is_elsewhere = group.iter().all(|other| other.peer.gossip.ip() != member.peer.gossip.ip());
        let its = place(member);
        let is_apart = group.iter().all(|other| place(other) != its);
        (is_elsewhere, its.0 == region, is_apart, rank(me.peer.id, member.peer.id))
    });
    best.map(|member| member.peer)
}

/// A node that is passed over, since it refused copies or was late.
#[derive(Debug, Clone, Copy)]
pub(super) struct Avoided {
    pub(super) generation: u64,
    pub(super) until: Instant,
}

impl Avoided {
    /// Whether it still is, in its present generation. One that has started again may run another version.
    pub(super) fn lasts(self, now: Instant, generation: Option<u64>) -> bool {
        self.until > now && generation.is_none_or(|generation| generation == self.generation)
    }
}

/// A node that keeps copies for this one.
#[derive(Debug, Clone, Copy)]
pub(super) struct Candidate {
    pub(super) node: NodeId,
    pub(super) is_leaving: bool,
    /// It has said what it has, and handed over what this node lacked.
    pub(super) is_heard: bool,
    /// It has the whole backlog.
    pub(super) has_all: bool,
    /// It has all history; `None` while that is being checked or sent.
    pub(super) has_history: Option<bool>,
    /// It is about to forget its copies.
    pub(super) is_released: bool,
}

/// The replica of `owner` to release, if `wanted` others have everything and stay.
pub(super) fn surplus(owner: NodeId, replicas: &[Candidate], wanted: usize) -> Option<NodeId> {
    let unreleased = || replicas.iter().filter(|replica| !replica.is_released);
    let one = unreleased().min_by_key(|one| {
        (!one.is_leaving, one.has_all, one.has_history == Some(true), rank(owner, one.node))
    })?;
    let others = unreleased().filter(|other| other.node != one.node && other.has_all && !other.is_leaving);
    // History is given up only where it is known to be incomplete, and the others have taken what they will.
    let others = others.filter(|other| {
        matches!((other.has_history, one.has_history), (Some(true), _) | (Some(false), Some(false)))
    });
    // Until it is heard, it may have messages that even this node lacks.
    (one.is_heard && others.count() >= wanted).then_some(one.node)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_node_that_was_upgraded_is_asked_again_at_once() {
        let now = Instant::now();
        let refusing = Avoided { generation: 3, until: now + Duration::from_secs(60) };
        assert!(refusing.lasts(now, Some(3)) && refusing.lasts(now, None));
        assert!(!refusing.lasts(now, Some(4)));
        assert!(!refusing.lasts(refusing.until, Some(3)));
    }

    #[test]
    fn a_replica_is_released_only_while_enough_others_keep_everything() {
        let owner = NodeId::new(1);
        let replica = |node, has_all| Candidate {
            node: NodeId::new(node),
            is_leaving: false,
            is_heard: true,
            has_all,
            has_history: Some(true),
            is_released: false,
        };
        let (late, whole) = (replica(2, false), replica(3, true));
        assert_eq!(surplus(owner, &[late, whole], 1), Some(late.node));
        assert_eq!(surplus(owner, &[Candidate { is_heard: false, ..late }, whole], 1), None);
        // The released one catches up before it hears of that. The other one has to stay.
        let released = Candidate { is_released: true, has_all: true, ..late };
        assert_eq!(surplus(owner, &[released, whole], 1), None);
        assert_eq!(surplus(owner, &[late, late], 1), None);
        assert_eq!(surplus(owner, &[whole], 1), None);
        for has_history in [None, Some(false)] {
            let (only, other) =
                (Candidate { is_leaving: true, ..replica(4, true) }, Candidate { has_history, ..whole });
            assert_eq!(surplus(owner, &[only, other], 1), None, "only one has the history");
        }
        let leaving = Candidate { is_leaving: true, ..replica(4, true) };
        assert_eq!(surplus(owner, &[leaving, whole, late], 1), Some(leaving.node));
        assert_eq!(surplus(owner, &[leaving, late], 1), None);
    }
}

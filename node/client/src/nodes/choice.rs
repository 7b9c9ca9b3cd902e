//! The order in which a client prefers the nodes that it knows.
//!
//! To spread, each client draws a lot for each node, and prefers the lowest in its zone. It keeps the lots by the nodes' ids, so it
//! returns to its node after a restart, even at another address. Clients need not know of each other for that.
//!
//! **Invariant:** a newly found node takes no publisher from another of its zone. Messages have no order across nodes.

use std::{collections::BTreeMap, sync::Arc};

use bruit_fetch::is_loopback;
use bruit_wire::lookup::{Entrance, Reached};

use super::{node::Node, traffic::Traffic};

/// Most nodes that are kept beside the seeds, in the client's zone and outside of it.
const FOUND_MAX: usize = 8;
/// Beyond this many lots, those of absent nodes are dropped.
const LOTS_MAX: usize = 256;

/// When a client draws its node by lot. Otherwise it prefers its seeds, in their order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Spread {
    Never,
    /// If its first seed is the address of one node, on another host. Any other address may lead to the program's own node.
    IfDirect,
    /// Unless its first seed is on this host, and other nodes are not.
    UnlessLocal,
    Always,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Lot {
    /// Whether it was drawn after the first publish. It then comes behind the others.
    is_late: bool,
    number: u64,
}

pub(super) struct Choice {
    /// The seeds first.
    pub(super) nodes: Vec<Arc<Node>>,
    zone: Option<String>,
    spread: Spread,
    pub(super) is_spreading: bool,
    lots: BTreeMap<String, Lot>,
    pub(super) has_published: bool,
}

impl Choice {
    pub(super) fn new(seeds: Vec<Arc<Node>>, zone: Option<String>, spread: Spread) -> Self {
        let is_spreading = spread == Spread::Always;
        Self { nodes: seeds, zone, spread, is_spreading, lots: BTreeMap::new(), has_published: false }
    }

    /// The nodes that are worth trying, the best first.
    pub(super) fn in_order(&self, traffic: Traffic) -> Vec<Arc<Node>> {
        let mut nodes = Vec::from_iter(self.nodes.iter().filter(|node| !node.is_out_of_reach()).cloned());
        nodes.sort_by_cached_key(|node| {
            let (is_untried, lot) = (!node.is_seed && !node.has_answered(), self.lot(node));
            (
                node.has_failed(),
                node.is_avoided_for(traffic),
                is_untried,
                !self.is_near(node),
                lot.is_none(),
                lot,
            )
        });
        nodes
    }

    /// Decide whether to spread, from what has answered at `seed`.
    pub(super) fn consider(&mut self, seed: &Arc<Node>, reached: Reached, others: &[Entrance]) {
        let Some(first) = self.nodes.first() else { return };
        let (reached, address) = (Arc::ptr_eq(first, seed).then_some(reached), first.server().endpoint);
        let is_local =
            reached == Some(Reached::Locally) || address.path().is_some() || is_loopback(address.host());
        let are_all_local = !others.is_empty() && others.iter().all(|it| is_loopback(&it.host));
        self.is_spreading |= match self.spread {
            Spread::IfDirect => reached == Some(Reached::Directly),
            Spread::UnlessLocal => are_all_local || (reached.is_some() && !is_local),
            Spread::Never | Spread::Always => false,
        };
    }

    /// Add the nodes that were `found`. One is dropped only if it has failed, and the mesh has named others without it.
    pub(super) fn add(&mut self, found: Vec<Node>) {
        let is_same = |one: &Node, other: &Node| one.server().endpoint == other.server().endpoint;
        self.nodes.retain(|old| {
            old.is_seed || !old.has_failed() || found.is_empty() || found.iter().any(|new| is_same(old, new))
        });

        for new in found {
            let alike = self.nodes.iter().filter(|it| !it.is_seed && self.is_near(it) == self.is_near(&new));
            let has_room = alike.clone().count() < FOUND_MAX;
            let is_best =
                self.lot(&new).is_some_and(|lot| alike.filter_map(|it| self.lot(it)).all(|it| lot < it));
            match self.nodes.iter().find(|old| is_same(old, &new)) {
                Some(old) => old.update(new),
                None if has_room || is_best => self.nodes.push(new.into()),
                None => {}
            }
        }
    }

    /// Draw for the nodes that work and have no lot yet. A sidecar or a load balancer has no id, and so gets none.
    pub(super) fn draw_lots(&mut self, random: impl Fn() -> u64) {
        if self.lots.len() > LOTS_MAX {
            self.lots.retain(|id, _| self.nodes.iter().any(|node| node.first_id.get() == Some(id)));
        }
        let working =
            self.nodes.iter().filter(|it| self.is_spreading && it.has_answered() && !it.has_failed());
        for id in working.filter_map(|node| node.first_id.get()) {
            // The first is for the seed, which has had any publishes so far.
            let is_late = self.has_published && !self.lots.is_empty();
            self.lots.entry(id.clone()).or_insert_with(|| Lot { is_late, number: random() });
        }
    }

    /// Note that a node has failed, and return whether it was the one in use.
    pub(super) fn leave(&mut self, node: &Node) -> bool {
        let was_in_use = self.in_order(Traffic::Publish).first().is_some_and(|it| std::ptr::eq(&**it, node));
        node.set_failed(true);
        if was_in_use {
            // Publishes have to move anyway, so nodes that have joined since get their share.
            self.lots.values_mut().for_each(|lot| lot.is_late = false);
        }
        was_in_use
    }

    fn lot(&self, node: &Node) -> Option<Lot> {
        self.lots.get(node.first_id.get()?).copied()
    }

    fn is_near(&self, node: &Node) -> bool {
        self.zone.as_ref().is_some_and(|zone| node.is_in(zone))
    }
}

#[cfg(test)]
mod tests {
    use bruit_wire::lookup::Entrance;

    use super::*;
    use crate::nodes::node_address;

    fn entrance(host: &str) -> Entrance {
        Entrance { id: Some(host.to_owned()), host: host.to_owned(), http_port: 4151, ..Entrance::default() }
    }

    #[test]
    fn a_program_stays_with_the_node_on_its_host() {
        for (spread, seed, reached, expected) in [
            (Spread::IfDirect, "q1", Reached::Directly, true),
            (Spread::IfDirect, "q1", Reached::Locally, false),
            (Spread::IfDirect, "service", Reached::Indirectly, false),
            (Spread::UnlessLocal, "service", Reached::Indirectly, true),
            (Spread::UnlessLocal, "q1", Reached::Locally, false),
            (Spread::UnlessLocal, "127.0.0.1", Reached::Indirectly, false),
        ] {
            let node = Node::seed(node_address(seed).unwrap());
            let mut choice = Choice::new(vec![Arc::clone(&node)], None, spread);
            choice.consider(&node, reached, &[entrance("q2")]);
            assert_eq!(choice.is_spreading, expected, "{spread:?} {seed} {reached:?}");
        }
    }

    #[test]
    fn a_publisher_moves_to_a_new_node_only_once_its_own_fails() {
        let seed = node_address("service").unwrap();
        let mut choice = Choice::new(vec![Node::seed(seed.clone())], None, Spread::Always);
        for (host, number) in [("a", 3), ("b", 2), ("late", 1)] {
            choice.has_published = host == "late";
            let node = Node::named(&entrance(host), &seed, None, seed.token_rule).unwrap();
            node.hear();
            choice.add(vec![node]);
            choice.draw_lots(|| number);
        }
        let best = choice.in_order(Traffic::Publish).remove(0);
        assert_eq!(best.server().endpoint.host(), "b");
        choice.leave(&best);
        assert_eq!(choice.in_order(Traffic::Publish)[0].server().endpoint.host(), "late");
    }
}

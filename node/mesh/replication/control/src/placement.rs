//! Which nodes should keep an owner's copies.
//!
//! Among nodes that are about equally fast, the answer depends only on the members, so copies return to the same nodes after
//! restarts, whatever the order of starting. Each owner ranks the nodes differently, which spreads the copies evenly.

use std::{cmp::Reverse, time::Duration};

use bruit_gossip::{NodeId, rank};

use crate::facts::Node;

/// A node is much slower than another if it takes so many times as long, and so much longer. Busy hosts differ by less.
const SLOWER_TIMES: u32 = 3;
const SLOWER_BY: Duration = Duration::from_millis(25);

/// How likely a node is to confirm in time, the least likely first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Outlook {
    /// It keeps this node waiting right now.
    Silent,
    /// Its stream ended a moment ago, or it is suspected to be down.
    PassedOver,
    Good,
}

/// A node that could keep the copies.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Candidate<'a> {
    pub(crate) node: &'a Node,
    pub(crate) outlook: Outlook,
    /// Whether it has copies already, or has been a member for a while. Copies do not move to a newcomer for its rank alone:
    /// it may be gone again in a minute.
    pub(crate) is_established: bool,
    /// Whether nothing says that it would fail, even if it is passed over.
    pub(crate) is_usable: bool,
    pub(crate) latency: Latency,
}

/// What has been measured of a candidate.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Latency {
    /// Whether probes have found it much slower than another node.
    pub(crate) is_slow: bool,
    pub(crate) round_trip: Option<Duration>,
    /// If so, it takes probes to rank it lower. Its round trip is not enough.
    pub(crate) has_copies: bool,
}

/// How well a node meets the rules on hosts, regions and zones. Earlier fields matter more.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Fit {
    is_on_other_host: bool,
    is_in_region: bool,
    is_in_other_zone: bool,
}

impl Fit {
    fn of(node: &Node, server: &Node, chosen: &[&Node]) -> Self {
        let group = || chosen.iter().copied().chain([server]);
        Self {
            is_on_other_host: group().all(|other| other.peer.gossip.ip() != node.peer.gossip.ip()),
            is_in_region: place(node)[0] == place(server)[0],
            is_in_other_zone: group().all(|other| place(other) != place(node)),
        }
    }
}

/// The shortest round trip to some candidates, if there is a much longer one too.
#[derive(Clone, Copy)]
struct Nearest(Option<Duration>);

impl Nearest {
    fn among(candidates: &[Candidate<'_>]) -> Self {
        let round_trips = || candidates.iter().filter_map(|it| it.latency.round_trip);
        Self(round_trips().min().filter(|best| round_trips().any(|time| is_much_slower(time, *best))))
    }

    /// Where some nodes are far, one that has yet to be measured may be too.
    fn admits(self, latency: Latency) -> bool {
        let is_near = |best| latency.round_trip.is_some_and(|time| !is_much_slower(time, best));
        latency.has_copies || self.0.is_none_or(is_near)
    }
}

/// Whether a difference is worth moving copies for.
pub(crate) fn is_much_slower(time: Duration, best: Duration) -> bool {
    time >= best.saturating_mul(SLOWER_TIMES).max(best.saturating_add(SLOWER_BY))
}

/// The best `count` candidates for the copies that `server` has of `owner`, the best one first.
///
/// The rules come first: the outlook, and the [`Fit`]. Measured time decides among the nodes that
/// meet them best, and the rank among those that are about equally fast.
pub(crate) fn plan(
    owner: NodeId,
    server: &Node,
    mut candidates: Vec<Candidate<'_>>,
    count: usize,
) -> Vec<NodeId> {
    let mut chosen = Vec::new();
    while chosen.len() < count {
        let by_rules = |it: &Candidate<'_>| {
            let fit = Fit::of(it.node, server, &chosen);
            // A better outlook is no reason to leave a region in which a node works.
            let holds_region =
                it.is_usable && fit.is_on_other_host && fit.is_in_region && !server.region().is_empty();
            (holds_region, it.outlook, fit)
        };
        let Some(best) = candidates.iter().map(by_rules).max() else { break };
        let mut allowed = Vec::from_iter(candidates.iter().copied().filter(|it| by_rules(it) == best));
        if allowed.iter().all(|it| it.latency.is_slow) {
            // The stand-in of a slow replica is released again and again, and so would always be passed over.
            let would_do = |it: &Candidate<'_>| {
                it.is_usable
                    && !it.latency.is_slow
                    && by_rules(&Candidate { outlook: Outlook::Good, ..*it }) == best
            };
            allowed.extend(candidates.iter().copied().filter(would_do));
        }

        let nearest = Nearest::among(&allowed);
        let first = allowed.into_iter().max_by_key(|it| {
            (!it.latency.is_slow, nearest.admits(it.latency), it.is_established, rank(owner, it.node.peer.id))
        });
        let Some(Candidate { node, .. }) = first else { break };
        candidates.retain(|it| it.node.peer.id != node.peer.id);
        chosen.push(node);
    }
    chosen.iter().map(|node| node.peer.id).collect()
}

/// The `count` most promising candidates that the rules allow in the place of one of the server's own replicas.
pub(crate) fn alternatives(
    server: &Node,
    replica: &Node,
    mut candidates: Vec<Candidate<'_>>,
    count: usize,
) -> Vec<NodeId> {
    let fit = Fit::of(replica, server, &[]);
    candidates.retain(|it| it.is_usable && Fit::of(it.node, server, &[]) >= fit);

    // Unlike in a plan, a near node that was slow comes before a far one: it may have recovered.
    let nearest = Nearest::among(&candidates);
    candidates.sort_by_cached_key(|it| {
        Reverse((
            nearest.admits(it.latency),
            !it.latency.is_slow,
            it.is_established,
            rank(server.peer.id, it.node.peer.id),
        ))
    });
    candidates.iter().take(count).map(|it| it.node.peer.id).collect()
}

/// A node's region and zone, if it has such labels. Each step compares those of all members, and empty strings are slow to compare.
fn place(node: &Node) -> [Option<&String>; 2] {
    let labels = node.about.as_deref().map(|about| [&about.topology_region, &about.topology_zone]);
    labels.map_or([None; 2], |labels| labels.map(|label| (!label.is_empty()).then_some(label)))
}

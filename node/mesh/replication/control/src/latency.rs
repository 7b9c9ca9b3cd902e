//! Finds the nodes that are several times slower than others would be, as replicas of this one.
//!
//! Late confirmations only raise the question, since large batches or this node's own full line delay them too. *Probes* answer
//! it: the replica and its alternatives are timed at the same moment and in the same way, so what delays all of them cancels out.
//! No node is probed while confirmations are quick, or while nothing is published.
//!
//! Moving copies costs a whole backlog. So it takes [`LOOKS`] probes in a row to mark a node as slow, and the mark does not expire.
//! The node loses it by beating a later replica in the same way.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bruit_gossip::NodeId;

use crate::{
    Control, Time,
    facts::Facts,
    placement::{self, Latency, is_much_slower},
};

/// For how many looks in a row a node has to be slow. A pause spoils two or three.
const LOOKS: u32 = 5;
/// Most other nodes that are probed for one replica.
const ALTERNATIVES: usize = 3;
/// The time without probes after some that have found nothing.
const REST: Duration = Duration::from_secs(5);
/// How long a slow node is no alternative. That doubles with each mark, so copies cannot follow their own load from node to node.
const BARRED: Duration = Duration::from_secs(60);
const DOUBLINGS_MAX: u32 = 6;
/// For how long a replica's last confirmations are reported.
const REPORTED: Duration = Duration::from_secs(60);

/// What a node has taken to respond.
#[derive(Debug, Clone, Copy)]
pub struct Probe {
    pub round_trip: Duration,
    /// The time of its own latest syncs. `None` if it has made none.
    pub sync: Option<Duration>,
}

/// How long a replica takes to confirm a batch.
#[derive(Debug, Clone, Copy, Default)]
pub struct Wait {
    pub time: Duration,
    seen: Time,
    /// At how many looks in a row that was much longer than this node's own sync.
    long_looks: u32,
}

#[derive(Debug, Default)]
struct Record {
    is_slow: bool,
    marks: u32,
    barred_until: Time,
}

/// What has been measured of the other nodes.
#[derive(Debug, Default)]
pub(crate) struct Latencies {
    /// The shortest that gossip has shown. They cost nothing, but are too old and too few to take copies away from a node.
    round_trips: BTreeMap<NodeId, Duration>,
    own_sync: Duration,
    waits: BTreeMap<NodeId, Wait>,
    /// The replicas that are being probed, each with its alternatives.
    contests: BTreeMap<NodeId, Vec<NodeId>>,
    /// How many probes in a row each node has lost.
    losses: BTreeMap<NodeId, u32>,
    rests_until: Time,
    /// These outlast a node's restart, as its distance and its disk do.
    records: BTreeMap<NodeId, Record>,
}

impl Wait {
    /// Whether it has been much longer than this node's own sync for a while.
    pub const fn is_long(&self) -> bool {
        self.long_looks >= LOOKS
    }
}

impl Latencies {
    pub(crate) fn of(&self, node: NodeId, has_copies: bool) -> Latency {
        Latency {
            is_slow: self.records.get(&node).is_some_and(|record| record.is_slow),
            round_trip: self.round_trips.get(&node).copied(),
            has_copies,
        }
    }

    fn forget_former_members(&mut self, facts: &Facts) {
        self.round_trips.retain(|node, _| facts.nodes.contains_key(node));
        self.waits.retain(|node, _| facts.nodes.contains_key(node));
        self.records.retain(|node, _| facts.nodes.contains_key(node));
    }

    /// How long a publisher would wait with this replica. Both disks sync at the same time.
    fn expected(&self, probe: &Probe) -> Duration {
        probe.round_trip.saturating_add(probe.sync.unwrap_or(self.own_sync)).max(self.own_sync)
    }

    /// The nodes that have lost the contests, each with its winner.
    fn losers(&self, probes: &BTreeMap<NodeId, Probe>) -> BTreeMap<NodeId, NodeId> {
        let time = |node: &NodeId| probes.get(node).map(|probe| self.expected(probe));
        let mut losers = BTreeMap::new();
        for (replica, alternatives) in &self.contests {
            let timed = alternatives.iter().filter_map(|node| Some((time(node)?, *node)));
            let Some((best, winner)) = timed.min() else { continue };
            let has_lost = |node: &NodeId| time(node).is_some_and(|time| is_much_slower(time, best));
            if has_lost(replica) {
                // The slow alternatives too, or the copies would visit one after the other.
                let all = alternatives.iter().chain([replica]).copied();
                losers.extend(all.filter(has_lost).map(|node| (node, winner)));
            }
        }
        losers
    }

    /// Return whether that is news.
    fn mark_slow(&mut self, node: NodeId, now: Time) -> bool {
        let record = self.records.entry(node).or_default();
        let is_news = !std::mem::replace(&mut record.is_slow, true);
        if is_news {
            record.barred_until = now + BARRED * (1 << record.marks.min(DOUBLINGS_MAX));
            record.marks += 1;
        }
        is_news
    }
}

impl Control {
    /// Note the round trips that gossip has measured. Only each node's shortest counts, or a pause of the nearest one would
    /// make far ones look as good.
    pub fn rank_by_round_trips(&mut self, round_trips: impl Iterator<Item = (NodeId, Duration)>) {
        self.latencies.forget_former_members(&self.facts);
        for (node, time) in round_trips {
            let shortest = self.latencies.round_trips.entry(node).or_insert(time);
            *shortest = time.min(*shortest);
        }
    }

    /// Note each replica's quickest confirmation since the last look, about a second ago. Return the nodes to probe.
    pub fn note_waits(&mut self, waits: &BTreeMap<NodeId, Duration>, own_sync: Duration) -> BTreeSet<NodeId> {
        let now = self.facts.now;
        self.latencies.own_sync = own_sync;

        let mut contests = BTreeMap::new();
        for (&replica, &time) in waits {
            let is_long = is_much_slower(time, own_sync);
            let wait = self.latencies.waits.entry(replica).or_default();
            let long_looks = if is_long { wait.long_looks.saturating_add(1) } else { 0 };
            *wait = Wait { time, seen: now, long_looks };

            let is_leaving =
                self.latencies.of(replica, true).is_slow && !self.lane(self.facts.me).plan.contains(&replica);
            if !is_long {
                self.latencies.losses.remove(&replica);
            } else if !is_leaving && now >= self.latencies.rests_until {
                contests.insert(replica, self.alternatives_to(replica));
            }
        }

        contests.retain(|_, alternatives| !alternatives.is_empty());
        let probed = contests.keys().chain(contests.values().flatten()).copied().collect();
        self.latencies.contests = contests;
        probed
    }

    fn alternatives_to(&self, replica: NodeId) -> Vec<NodeId> {
        let Facts { me, now, nodes, .. } = &self.facts;
        let Some((server, replica)) = nodes.get(me).zip(nodes.get(&replica)) else { return Vec::new() };
        let is_barred = |node| self.latencies.records.get(&node).is_some_and(|it| *now < it.barred_until);
        let others =
            self.facts.keepers().filter(|node| node.peer.id != replica.peer.id && !is_barred(node.peer.id));
        let candidates = others.filter_map(|node| self.candidate(*me, node)).collect();
        placement::alternatives(server, replica, candidates, ALTERNATIVES)
    }

    /// Note the probes that [`Self::note_waits`] has asked for, as far as they were answered. Return the nodes that are slow now.
    pub fn note_probes(&mut self, probes: &BTreeMap<NodeId, Probe>) -> Vec<NodeId> {
        let (now, latencies) = (self.facts.now, &mut self.latencies);
        let losers = latencies.losers(probes);
        latencies.losses.retain(|node, _| losers.contains_key(node));
        if losers.is_empty() {
            latencies.rests_until = now + REST;
        }

        let mut marked = Vec::new();
        for (loser, winner) in losers {
            let losses = latencies.losses.entry(loser).or_default();
            *losses += 1;
            if *losses >= LOOKS {
                latencies.losses.remove(&loser);
                latencies.records.entry(winner).and_modify(|record| record.is_slow = false);
                marked.extend(latencies.mark_slow(loser, now).then_some(loser));
            }
        }
        marked
    }

    /// The replica whose confirmation has lately been the last one that publishers needed.
    pub fn awaited_replica(&self) -> Option<(NodeId, Wait)> {
        let counting = self.counting().into_iter().map(|id| self.streams[&id].peer.id);
        let waits = counting.filter_map(|node| Some((node, *self.latencies.waits.get(&node)?)));
        let mut waits = Vec::from_iter(waits.filter(|(_, wait)| self.facts.now < wait.seen + REPORTED));
        waits.sort_by_key(|(_, wait)| wait.time);
        waits.truncate(self.wishes.others_synced);
        waits.pop()
    }

    /// The nodes that rank last because they were slow.
    pub fn slow_nodes(&self) -> Vec<NodeId> {
        self.latencies.records.iter().filter(|(_, record)| record.is_slow).map(|(node, _)| *node).collect()
    }
}

//! What only the map and the wall need of a node: the rates of its links, and a tile for each of a few queues.

use std::{collections::BTreeMap, sync::Arc};

use bruit_broker::Topic;
use bruit_delivery::dead_letters::is_dead_letter_channel;
use bruit_fetch::escaped;
use bruit_gossip::NodeId;
use bruit_wire::ChannelName;
use serde::{Deserialize, Serialize};

use super::{
    Watch,
    charts::Measure,
    pasts::split_queue,
    report::{NodeReport, ReportQuery},
    rows::add_series,
    snapshot::{NodeRow, chosen_pasts},
    team::Team,
    tiles::{Links, Tile, Tiles},
};

/// Most tiles on a screen.
pub const TILES_MAX: usize = 24;

/// What is asked of a node beside a [`ReportQuery`].
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Extras {
    pub links: bool,
    /// The queues that get a tile, as `TOPIC` or `TOPIC/CHANNEL`.
    pub queues: Vec<String>,
    /// From when on their messages are counted: the viewer's midnight.
    pub since_ms: u64,
}

impl Extras {
    /// What to append to the query for another node.
    pub fn query(&self) -> String {
        match *self == Self::default() {
            true => String::new(),
            false => format!("&extras={}", escaped(serde_json::to_string(self).unwrap_or_default())),
        }
    }

    pub fn topics(&self) -> impl Iterator<Item = &str> {
        self.queues.iter().map(|queue| split_queue(queue).0)
    }
}

impl Watch {
    /// Add the extras to this node's report. A team gets its own queues, and no links.
    pub fn add_extras(
        &self,
        wanted: &ReportQuery,
        extras: &Extras,
        team: Option<&Team>,
        report: &mut NodeReport,
    ) {
        if extras.links && team.is_none() {
            let rates = Arc::clone(&self.rates.lock());
            report.links = Some(Links {
                copied_per_s: rates.copied_per_s as f32,
                delivered_per_s: rates
                    .relayed
                    .all()
                    .map(|(node, rate)| (NodeId::new(node), rate as f32))
                    .collect(),
                waiting: report.backlog.as_ref().map_or(0, |backlog| backlog.waiting),
            });
        }
        if extras.queues.is_empty() {
            return;
        }

        let mut tiles = Tiles { counted_from_ms: self.counted_from_ms(), ..Tiles::default() };
        for queue in
            extras.queues.iter().take(TILES_MAX).filter(|it| team.is_none_or(|team| team.sees_queue(it)))
        {
            let (topic, channel) = split_queue(queue);
            for log in self.served(Some(&[topic.to_owned()])) {
                if let Some(part) = self.tile(&log, channel, (wanted, extras.since_ms), team) {
                    tiles.queues.entry(queue.clone()).or_default().add(part);
                }
            }
        }
        report.tiles = Some(tiles);
    }

    /// Since when this node has counted, and no neighbour's count has ended. That one may be forgotten, and so in no list.
    fn counted_from_ms(&self) -> u64 {
        let (now_ms, view) = (self.now_ms(), self.mesh.view());
        let own = (now_ms - self.charts.lock().whole_ms(now_ms)).max(self.started_ms);
        self.pasts.lock().last_end_ms(|life| self.has_ended(&view, life)).map_or(own, |end| end.max(own))
    }

    /// The part of one log in the tile of its topic, or of a `channel`.
    fn tile(
        &self,
        log: &Topic,
        channel: &str,
        (wanted, since_ms): (&ReportQuery, u64),
        team: Option<&Team>,
    ) -> Option<Tile> {
        let (number, measure, total, waiting) = if channel.is_empty() {
            let is_counted = |name: &ChannelName| {
                !is_dead_letter_channel(name)
                    && team.is_none_or(|it| it.owns(log.name().as_str(), name.as_str()))
            };
            let channels = log.channels();
            let depths = channels.iter().filter(|it| is_counted(it.name())).map(|it| it.stats().depth);
            // A copy has its owner's count.
            let total = if log.key().is_replica() { 0 } else { log.stats().message_count };
            (log.number(), Measure::Published, total, log.stats().depth + depths.sum::<u64>())
        } else {
            let channel = log.channel(channel)?;
            let stats = channel.stats();
            (
                channel.number(),
                Measure::Finished,
                stats.finish_count.saturating_sub(channel.finished_elsewhere()),
                stats.depth,
            )
        };

        // A measurement replaces the rates under this lock, so each message is in the charts or beyond the last total.
        let charts = self.charts.lock();
        let rates = Arc::clone(&self.rates.lock());
        let counts = if channel.is_empty() { &rates.counts } else { &rates.succeeded };
        let count = charts.count_since(number, measure, since_ms) + rates.risen(counts, number, total);
        let counter = format!("{}.{:x}.{number:x}", self.mesh.node_id(), self.started_ms);
        Some(Tile {
            per_s: counts.rate(number),
            rates: charts.read(number, measure, wanted.range, wanted.until),
            counts: BTreeMap::from_iter((count > 0 && total > 0).then_some((counter, count))),
            waiting,
        })
    }
}

impl Tiles {
    /// Take the tiles out of the `reports` of the `nodes`, and add them up.
    pub fn of(
        extras: &Extras,
        now_ms: u64,
        nodes: &[NodeRow],
        reports: &mut BTreeMap<NodeId, NodeReport>,
    ) -> Self {
        let mut sum = Self { since_ms: extras.since_ms, ..Self::default() };
        for node in nodes.iter().filter(|node| node.takes_messages) {
            let report = node.id.parse().ok().and_then(|id| reports.get_mut(&id));
            let counted_from_ms = match report.and_then(|report| report.tiles.take()) {
                Some(part) => {
                    part.queues
                        .into_iter()
                        .for_each(|(queue, tile)| sum.queues.entry(queue).or_default().add(tile));
                    part.counted_from_ms
                }
                None if node.is_absent() => node.since_ms,
                None => now_ms,
            };
            sum.counted_from_ms = sum.counted_from_ms.max(counted_from_ms);
        }
        for (queue, lines) in chosen_pasts(nodes, reports).iter().flat_map(|past| &past.queues) {
            sum.queues.get_mut(queue).into_iter().for_each(|tile| add_series(&mut tile.rates, &lines.rates));
        }
        sum
    }
}

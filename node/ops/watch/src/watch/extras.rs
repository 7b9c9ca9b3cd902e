//! What only the map and the wall need of a node: the rates of its links, and a tile for each of a few queues.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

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
    tally::id_prefix,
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
            let served = report.copies.owners.iter().filter(|owner| owner.handed_out);
            let zones = served.filter_map(|it| Some((it.node, self.mesh.members().former_zone(it.node)?)));
            report.links = Some(Links {
                zones: zones.collect(),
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

        let mut tiles = Tiles { since_ms: extras.since_ms, ..Tiles::default() };
        let queues =
            extras.queues.iter().take(TILES_MAX).filter(|it| team.is_none_or(|team| team.sees_queue(it)));
        for queue in queues.clone() {
            let (topic, channel) = split_queue(queue);
            for log in self.served(Some(&[topic.to_owned()])) {
                self.count(&log);
                if let Some(part) = self.tile(&log, channel, wanted, team) {
                    tiles.queues.entry(queue.clone()).or_default().add(part);
                }
            }
        }
        self.add_counts(&mut tiles, queues);
        report.tiles = Some(tiles);
    }

    /// The part of one log in the tile of its topic, or of a `channel`.
    fn tile(&self, log: &Topic, channel: &str, wanted: &ReportQuery, team: Option<&Team>) -> Option<Tile> {
        let (number, measure, waiting) = if channel.is_empty() {
            let is_counted = |name: &ChannelName| {
                !is_dead_letter_channel(name)
                    && team.is_none_or(|it| it.owns(log.name().as_str(), name.as_str()))
            };
            let channels = log.channels();
            let depths = channels.iter().filter(|it| is_counted(it.name())).map(|it| it.stats().depth);
            (log.number(), Measure::Published, log.stats().depth + depths.sum::<u64>())
        } else {
            let channel = log.channel(channel)?;
            (channel.number(), Measure::Finished, channel.stats().depth)
        };

        let rates = Arc::clone(&self.rates.lock());
        Some(Tile {
            per_s: if channel.is_empty() { &rates.counts } else { &rates.succeeded }.rate(number),
            rates: self.charts.lock().read(number, measure, wanted.range, wanted.until),
            counts: BTreeMap::new(),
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
        let (mut counts, mut cut_off, mut whole) = (Vec::new(), Vec::new(), BTreeSet::new());
        let mut unheard = Vec::new();
        for node in nodes {
            let report = node.id.parse().ok().and_then(|id| reports.get_mut(&id));
            let Some(part) = report.and_then(|report| report.tiles.take()) else {
                unheard.extend(node.takes_messages.then_some(node));
                continue;
            };
            part.queues.into_iter().for_each(|(queue, tile)| sum.queues.entry(queue).or_default().add(tile));
            if node.takes_messages {
                sum.counted_from_ms = sum.counted_from_ms.max(part.counted_from_ms);
            }
            counts.extend(part.counts);
            cut_off.extend(part.cut_off);
            whole.extend(part.whole);
        }
        for (queue, counts) in counts {
            if let Some(tile) = sum.queues.get_mut(&queue) {
                tile.add_counts(counts);
            }
        }

        let has_handed_on = |node: &NodeRow| {
            let prefix = node.id.parse().map(|id| id_prefix((id, node.generation)));
            prefix.is_ok_and(|prefix| whole.iter().any(|process: &String| process.starts_with(&prefix)))
        };
        let unheard = unheard.into_iter().filter(|node| !has_handed_on(node));
        let gaps = unheard.map(|node| if node.is_absent() { node.since_ms } else { now_ms });
        let ends = cut_off.into_iter().filter(|(process, _)| !whole.contains(process)).map(|(_, end)| end);
        sum.counted_from_ms = gaps.chain(ends).fold(sum.counted_from_ms, u64::max);

        for (queue, lines) in chosen_pasts(nodes, reports).iter().flat_map(|past| &past.queues) {
            sum.queues.get_mut(queue).into_iter().for_each(|tile| add_series(&mut tile.rates, &lines.rates));
        }
        sum
    }
}

//! The whole mesh at one point in time: the merged reports of all nodes that answered.

use std::{cmp::Reverse, collections::BTreeMap, net::SocketAddr};

use bruit_cluster::ask::NodeName;
use bruit_gossip::{Member, MemberState, NodeId};
use bruit_replication::ReplicationReport;
use serde::{Deserialize, Serialize};

use super::{
    buffer_row::BufferRow,
    charts::{ChartRange, STEP_MS},
    collect::DEAD_LETTER_QUEUES_MAX,
    findings::{Condition, Finding},
    pasts::{self, split_queue},
    report::{Activity, Backlog, DeadLetters, HostFigures, Lapses, NodeReport, Past, ReportQuery, Sums},
    rows::{ChannelRow, ClientRow, Place, TopicRow, add_series},
    tiles::Links,
};
use crate::{
    events::event::{Event, LATEST, newest, without_repeats},
    namesakes::Whereabouts,
};

/// What a screen shows, and `/ui/data` answers.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Snapshot {
    /// When it was gathered, in milliseconds since 1970.
    pub now_ms: u64,
    pub chart: TimeAxis,
    pub sums: Sums,
    /// By host.
    pub nodes: Vec<NodeRow>,
    /// Members that were stopped or have left, and have not retired.
    pub stopped: Vec<NodeRow>,
    /// Topics of the mesh, and how many of them match what was looked for.
    pub topic_count: u64,
    pub found: u64,
    pub topics: Vec<TopicRow>,
    pub clients: Vec<ClientRow>,
    /// Channels with dead letters, those with most of them first.
    pub letters: Vec<DeadLetters>,
    /// Who did what, the latest first.
    pub activity: Vec<Activity>,
    /// What else happened, the oldest first.
    pub events: Vec<Event>,
    /// What was checked. Empty for a screen that has not asked for all that it takes.
    pub conditions: Vec<Condition>,
    /// Why conditions fail.
    pub findings: Vec<Finding>,
    /// What becomes a finding if it lasts.
    pub pending: Vec<Finding>,
    /// Why the answer is partial: a sentence for each live node that has not answered.
    pub unanswered: Vec<String>,
    /// Nodes or consumers that started too recently to know whether something is wrong.
    pub unsettled: Vec<String>,
    /// What to call the topics in it that are AMQP's.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub amqp_labels: BTreeMap<String, String>,
}

/// The time axis that all series share.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TimeAxis {
    range: ChartRange,
    /// Time between two points.
    pace_ms: u64,
    /// Time of the last point.
    until_ms: u64,
    /// When the first node began to measure. What is before is not known.
    since_ms: u64,
    /// From when on the series have the part of every node. Before, they are lower bounds, and a 0 says nothing.
    whole_from_ms: u64,
    /// Whether the present rates, and the present counts, lack a node's part in the same way.
    lacks_rates: bool,
    lacks_counts: bool,
}

impl TimeAxis {
    /// The axis for the sum of these nodes' series.
    fn of<'a>(
        wanted: &ReportQuery,
        now_ms: u64,
        nodes: impl Iterator<Item = &'a NodeRow>,
        pasts: &[Past],
    ) -> Self {
        let (range, until_ms) = (wanted.range, (wanted.until + 1) * STEP_MS);
        let mut axis =
            Self { range, pace_ms: range.pace_ms(), until_ms, since_ms: now_ms, ..Self::default() };
        let is_of_one_topic = wanted.topics.len() == 1 && !wanted.sums;
        for node in nodes {
            let up_ms = node.figures.uptime_s.saturating_mul(1000);
            axis.since_ms = axis.since_ms.min(now_ms.saturating_sub(up_ms));
            let whole_from_ms = if !node.takes_messages {
                0
            } else if node.is_absent() {
                // Its charts have gone with it, but it has done nothing since.
                axis.lacks_counts |= node.is_unserved || node.lost > 0;
                node.since_ms
            } else if !node.has_answered() {
                (axis.lacks_rates, axis.lacks_counts) = (true, true);
                now_ms
            } else if is_of_one_topic && node.topic.is_none() {
                0
            } else {
                axis.lacks_rates |= node.figures.lacks_rates;
                let charted_ms = node.figures.charted_ms.map_or(up_ms, |ms| ms.min(up_ms));
                // A new node has had no part in what came before it.
                if node.figures.is_new { 0 } else { now_ms.saturating_sub(charted_ms) }
            };
            // Its neighbours may have charted its last process.
            let has_ended = node.is_absent() || node.has_answered();
            let past = pasts.iter().rfind(|past| has_ended && past.life.0.to_string() == node.id);
            let charted_from_ms = past.and_then(|past| past.whole_from_ms).unwrap_or(u64::MAX);
            axis.whole_from_ms = axis.whole_from_ms.max(whole_from_ms.min(charted_from_ms));
        }
        axis
    }
}

/// A node, with its figures if it answered.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeRow {
    pub id: String,
    pub host: String,
    /// `alive`, `suspect`, `down` or `left`.
    pub state: String,
    /// When it entered this state.
    pub(crate) since_ms: u64,
    pub(crate) zone: String,
    #[serde(skip)]
    pub(crate) region: String,
    pub(crate) version: String,
    pub(crate) draining: bool,
    /// Where its own pages are, and where others join it.
    pub http: String,
    pub(crate) gossip: String,
    /// Where it takes questions from other nodes.
    pub(crate) quic: String,
    pub(crate) rtt_us: Option<u64>,
    /// Why there are no figures; empty if there are.
    pub why: String,
    /// Whether the last question got no response.
    #[serde(skip)]
    pub(crate) is_silent: bool,
    pub sums: Sums,
    #[serde(skip)]
    pub(crate) backlog: Option<Backlog>,
    pub(crate) figures: HostFigures,
    pub copies: ReplicationReport,
    /// What is worth knowing about its replicas, and breaks no condition.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<Finding>,
    #[serde(skip)]
    pub(crate) lapses: Option<Lapses>,
    /// Whether it has a port for clients, and whether it is willing and able to be a replica.
    #[serde(skip)]
    pub(crate) takes_messages: bool,
    #[serde(skip)]
    pub(crate) keeps_copies: bool,
    /// For how long it is awaited once it is gone, if it has said that its host does not come back.
    #[serde(skip)]
    pub(crate) temporary_ms: Option<u64>,
    /// The topics whose home it still is, if it cannot take their publishes.
    #[serde(skip)]
    pub(crate) homeless: Vec<String>,
    /// Whether it is away, and has a topic that no replica stands in for.
    #[serde(skip)]
    pub(crate) is_unserved: bool,
    /// Whether it does not speak AMQP, although that has declared something.
    #[serde(skip)]
    pub(crate) lacks_amqp: bool,
    /// The buffering sidecars of the whole mesh that are in trouble, if this is the node that was asked.
    #[serde(skip)]
    pub(crate) buffers: Vec<BufferRow>,
    /// What it holds of the topic that is shown.
    pub topic: Option<TopicRow>,
    /// Messages that it was last known to hold, if it is gone.
    pub(crate) lost: u64,
    /// Round trips to other nodes, µs.
    pub(crate) trips: BTreeMap<NodeId, u64>,
    /// Only for the map.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) links: Option<Links>,
    #[serde(skip)]
    pub(crate) generation: u64,
}

impl NodeRow {
    /// Describe a member that has not answered yet.
    pub(crate) fn of(member: &Member) -> Self {
        let about = member.about.as_deref().cloned().unwrap_or_default();
        let state = match member.state {
            MemberState::Alive => "alive",
            MemberState::Suspect => "suspect",
            MemberState::Down => "down",
            MemberState::Left => "left",
        };
        let address = about.broadcast_addresses.first().unwrap_or(&about.hostname);
        let http = if about.http_port == 0 { String::new() } else { at(address, about.http_port) };
        Self {
            id: member.peer.id.to_string(),
            host: NodeName::of(member).host,
            takes_messages: about.tcp_port != 0,
            quic: member.peer.mesh().to_string(),
            state: state.to_owned(),
            since_ms: member.since_ms.0,
            generation: member.peer.generation,
            zone: about.topology_zone,
            region: about.topology_region,
            version: about.version,
            draining: about.draining,
            http,
            gossip: member.peer.gossip.to_string(),
            rtt_us: member.rtt.map(|rtt| rtt.as_micros() as u64),
            ..Self::default()
        }
    }

    pub const fn has_answered(&self) -> bool {
        self.why.is_empty()
    }

    /// Whether it sends no copies to other regions.
    pub(crate) fn is_confined(&self) -> bool {
        self.figures.placement.as_ref().is_some_and(|placement| placement.within_region)
    }

    /// Whether it is down or has left. The node that is asked is there in any state.
    pub(crate) fn is_absent(&self) -> bool {
        !self.has_answered() && matches!(&*self.state, "down" | "left")
    }
}

/// `host:port`, with brackets around an IPv6 address.
fn at(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

impl ClientRow {
    fn connected_to(&mut self, node: &NodeRow) {
        self.node.clone_from(&node.host);
        self.at.clone_from(&node.id);

        // Every host has a 127.0.0.1, and our own clients call themselves HOST-PID or HOST:PID.
        let ip = self.host.parse().or_else(|_| self.host.parse().map(|it: SocketAddr| it.ip()));
        let machine = node.host.split([':', '@']).next().unwrap_or_default();
        let pid = self.host.strip_prefix(machine).and_then(|rest| rest.strip_prefix(['-', ':']));
        let is_process = self.agent.starts_with("bruit-") && pid.is_some_and(|it| it.parse::<u32>().is_ok());
        if is_process {
            self.host = machine.to_owned();
        } else if ip.is_ok_and(|ip| ip.to_canonical().is_loopback()) {
            self.host.clone_from(&node.host);
        }
    }
}

impl ChannelRow {
    /// Say of which node this is a part.
    fn held_by(&mut self, node: &NodeRow) {
        let (consumers, waiting) = (self.consumers, self.depth);
        let Some(screen) = self.screen_mut() else { return };
        screen.clients.iter_mut().for_each(|client| client.connected_to(node));
        let consumed_per_s = screen.consumed_per_s.take();
        let place = || Place { host: node.host.clone(), consumers, consumed_per_s, waiting };
        screen.places.extend((consumers + waiting > 0).then(place));
    }
}

/// The charts of the processes that have not reported themselves, as other nodes have them.
pub(super) fn chosen_pasts(nodes: &[NodeRow], reports: &BTreeMap<NodeId, NodeReport>) -> Vec<Past> {
    pasts::choose(reports.values().flat_map(|report| &report.pasts), |(id, generation)| {
        reports.contains_key(&id)
            && nodes.iter().any(|it| it.generation == generation && it.id.parse() == Ok(id))
    })
}

/// Give nodes that share a host name a name of their own.
pub(super) fn disambiguate(nodes: &mut [NodeRow]) {
    let whereabouts = |node: &NodeRow| Whereabouts {
        id: node.id.clone(),
        address: node.gossip.parse().ok().map(|it: SocketAddr| it.ip()),
        port: node.http.rsplit_once(':').and_then(|(_, port)| port.parse().ok()).unwrap_or(0),
    };
    let mut hosts: BTreeMap<String, Vec<Whereabouts>> = BTreeMap::new();
    nodes.iter().for_each(|node| hosts.entry(node.host.clone()).or_default().push(whereabouts(node)));
    for node in nodes {
        node.host = whereabouts(node).name(&node.host, &hosts[&node.host]);
    }
}

impl Snapshot {
    /// What waits for consumers, at all nodes.
    pub fn backlog(&self) -> Backlog {
        let mut sum = Backlog::empty();
        self.nodes.iter().filter_map(|node| node.backlog.as_ref()).for_each(|part| sum.add(part));
        sum
    }

    /// Leave out all but the topics that are `shown`, and the names and states of the nodes. A field that is added later is left out too.
    pub(crate) fn keep_topics(&mut self, is_shown: impl Fn(&str) -> bool) {
        let Self {
            now_ms,
            chart,
            nodes,
            topic_count,
            found,
            mut topics,
            mut clients,
            mut letters,
            mut findings,
            unanswered,
            ..
        } = std::mem::take(self);
        topics.retain(|row| is_shown(&row.topic));
        clients.retain(|row| !row.topic.is_empty() && is_shown(&row.topic));
        letters.retain(|row| is_shown(&row.topic));
        findings.retain(|it| matches!(&it.at[..], [place, topic, ..] if place != "mesh" && is_shown(topic)));
        let bare = |NodeRow { id, host, state, zone, http, why, topic, copies, backlog, .. }| NodeRow {
            // The rest of it counts the messages of all topics.
            copies: ReplicationReport {
                wanted: copies.wanted,
                have: copies.have,
                holders: copies.holders,
                ..ReplicationReport::default()
            },
            backlog,
            id,
            host,
            state,
            zone,
            http,
            why,
            topic,
            ..NodeRow::default()
        };
        let nodes = nodes.into_iter().map(bare).collect();
        *self = Self {
            now_ms,
            chart,
            nodes,
            topic_count,
            found,
            topics,
            clients,
            letters,
            findings,
            unanswered,
            ..Self::default()
        };
    }

    /// Add up the reports of `nodes`; those without one say why. The node `shown` keeps its own charts.
    pub fn of(
        wanted: &ReportQuery,
        shown: Option<&str>,
        now_ms: u64,
        mut nodes: Vec<NodeRow>,
        mut reports: BTreeMap<NodeId, NodeReport>,
    ) -> Self {
        disambiguate(&mut nodes);
        let pasts = if shown.is_none() { chosen_pasts(&nodes, &reports) } else { Vec::new() };
        let (mut sums, mut topics) = (Sums { change_per_s: Some(0.0), ..Sums::default() }, Vec::new());
        let (mut clients, mut activity, mut dead_letters) = (Vec::new(), Vec::new(), Vec::new());
        let mut events = Vec::new();
        let mut lost: BTreeMap<String, (u64, u64)> = BTreeMap::new();
        for node in &mut nodes {
            let Some(id) = node.id.parse().ok() else { continue };
            let Some(mut report) = reports.remove(&id) else { continue };
            sums.add(&report.sums);
            node.backlog = Some(report.backlog.unwrap_or_default());
            node.sums = report.sums;
            if shown != Some(&*node.id) {
                node.sums.forget_series();
            }
            (node.trips, node.links) = (report.trips, report.links);
            (node.copies, node.lapses) = (report.copies, report.lapses);
            dead_letters.append(&mut report.letters);
            events.append(&mut report.events);
            activity.append(&mut report.activity);
            node.figures = report.host;
            for (gone, asked_ms, held) in report.lost {
                let known = lost.entry(gone.to_string()).or_insert((asked_ms, held));
                *known = (*known).min((asked_ms, held));
            }
            report.topics.iter_mut().flat_map(|topic| &mut topic.channels).for_each(|it| it.held_by(node));
            report.clients.iter_mut().for_each(|client| client.connected_to(node));
            clients.append(&mut report.clients);
            if wanted.topics.len() == 1 {
                let own = report.topics.first().cloned();
                node.topic = own.map(|own| TopicRow { channels: Vec::new(), published: Vec::new(), ..own });
            }
            topics.append(&mut report.topics);
        }
        for node in nodes.iter_mut().filter(|node| node.is_absent()) {
            node.lost = lost.get(&node.id).map_or(0, |(_, held)| *held);
        }
        let measuring = nodes.iter().filter(|node| shown.is_none_or(|shown| shown == node.id));
        let chart = TimeAxis::of(wanted, now_ms, measuring, &pasts);
        let stopped = nodes.extract_if(.., |node| node.is_absent() && node.state == "left").collect();
        nodes.sort_by(|one, other| {
            (&one.zone, &one.host, &one.id).cmp(&(&other.zone, &other.host, &other.id))
        });
        clients.sort_by_key(|client: &ClientRow| Reverse(client.in_flight));
        activity.sort_by_key(|event: &Activity| Reverse(event.at_ms));
        activity.dedup();
        let mut merged = TopicRow::merge(topics);
        merged.values_mut().flat_map(|topic| &mut topic.channels).for_each(ChannelRow::merge_workers);
        // In the order in which they were asked for.
        let mut topics = Vec::from_iter(wanted.topics.iter().filter_map(|topic| merged.remove(topic)));
        topics.extend(merged.into_values().take(wanted.exclusive));
        let mut snapshot = Self {
            now_ms,
            chart,
            sums,
            nodes,
            stopped,
            topics,
            clients,
            letters: DeadLetters::merge(dead_letters, DEAD_LETTER_QUEUES_MAX),
            activity,
            events: without_repeats(newest(events, LATEST)),
            ..Self::default()
        };
        pasts.iter().for_each(|past| snapshot.add_past(past));
        snapshot
    }

    fn add_past(&mut self, past: &Past) {
        let Sums { published, finished, waited, .. } = &mut self.sums;
        add_series(published, &past.sums.published);
        add_series(finished, &past.sums.finished);
        add_series(waited, &past.sums.waited);
        // The backlog is summed from the nodes' parts, so any of them can carry this one.
        if let Some(backlog) = self.nodes.iter_mut().find_map(|node| node.backlog.as_mut()) {
            add_series(&mut backlog.waited, &past.backlog.waited);
        }

        let has_channel_charts = self.topics.len() == 1;
        for (queue, lines) in &past.queues {
            let (topic, channel) = split_queue(queue);
            let Some(topic) = self.topics.iter_mut().find(|it| it.topic == topic) else { continue };
            let row = topic.channels.iter_mut().find(|it| has_channel_charts && it.channel == channel);
            if let Some(screen) = row.and_then(ChannelRow::screen_mut) {
                add_series(&mut screen.finished, &lines.rates);
                add_series(&mut screen.waited, &lines.waited);
            } else if channel.is_empty() {
                add_series(&mut topic.published, &lines.rates);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(topic: &str, waiting: u64) -> NodeReport {
        let channel = ChannelRow { channel: "c".into(), depth: waiting, ..ChannelRow::default() };
        let sums = Sums { waiting, waited: vec![1.0, 2.0], ..Sums::default() };
        let topic = TopicRow { topic: topic.into(), waiting, channels: vec![channel], ..TopicRow::default() };
        NodeReport {
            sums,
            topics: vec![topic],
            lost: vec![(NodeId::new(3), 10, waiting)],
            ..NodeReport::default()
        }
    }

    fn node(id: u64, state: &str) -> NodeRow {
        let id = NodeId::new(id).to_string();
        NodeRow { id, host: "h".into(), http: "h:4151".into(), state: state.into(), ..NodeRow::default() }
    }

    #[test]
    fn series_are_whole_only_since_the_last_restart() {
        let mut nodes = [600, 30].map(|uptime_s| NodeRow {
            takes_messages: true,
            figures: HostFigures { uptime_s, ..HostFigures::default() },
            ..node(uptime_s, "alive")
        });
        let axis = |nodes: &[NodeRow]| {
            let axis = TimeAxis::of(&ReportQuery::default(), 1_000_000, nodes.iter(), &[]);
            (axis.since_ms, axis.whole_from_ms, axis.lacks_counts)
        };
        assert_eq!(axis(&nodes), (400_000, 970_000, false));
        nodes[1].figures.is_new = true;
        assert_eq!(axis(&nodes), (400_000, 400_000, false));
        nodes[1].why = "did not respond".into();
        assert_eq!(axis(&nodes), (400_000, 1_000_000, true));
    }

    #[test]
    fn a_client_beside_its_node_is_on_that_host() {
        let host_of = |(host, agent): (&str, &str)| {
            let mut client = ClientRow { host: host.into(), agent: agent.into(), ..ClientRow::default() };
            client.connected_to(&node(1, "alive"));
            client.host
        };
        let local =
            [("127.0.0.1", ""), ("[::1]:4000", ""), ("h-812", "bruit-python"), ("h:812", "bruit-typescript")];
        assert_eq!(local.map(host_of), ["h"; 4]);
        let others = [("10.0.0.7", ""), ("h-812", "curl"), ("pod-7", "bruit-python")];
        assert_eq!(others.map(host_of), others.map(|(host, _)| host));
    }

    #[test]
    fn the_reports_of_all_nodes_add_up_and_what_a_dead_one_held_is_remembered() {
        let mut nodes = vec![node(1, "alive"), node(2, "alive"), node(3, "down")];
        nodes[1].http = "h:4153".into();
        nodes[2].why = "is down".into();
        let reports = BTreeMap::from([(NodeId::new(1), report("t", 5)), (NodeId::new(2), report("t", 7))]);
        let wanted = ReportQuery { topics: vec!["t".into()], ..ReportQuery::default() };
        let snapshot = Snapshot::of(&wanted, None, 0, nodes, reports);
        assert_eq!((snapshot.sums.waiting, &snapshot.sums.waited[..]), (12, &[2.0, 4.0][..]));
        let topic = &snapshot.topics[0];
        assert_eq!((snapshot.topics.len(), topic.channels.len(), topic.channels[0].depth), (1, 1, 12));
        let held: Vec<_> =
            snapshot.nodes.iter().map(|node| node.topic.as_ref().map(|topic| topic.waiting)).collect();
        assert_eq!(held, [Some(7), Some(5), None]);
        assert_eq!(snapshot.nodes[2].lost, 5);
        assert_eq!(snapshot.nodes[0].host, "h:4153");
    }
}

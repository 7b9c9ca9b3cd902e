//! What the web UI and `bruit doctor` ask each node, and the report that it returns. Field names are part of the protocol
//! between versions.

use std::{cmp::Reverse, collections::BTreeMap, time::Duration};

use bruit_broker::millis;
use bruit_cluster::MeshLimit;
use bruit_cluster::ask::Request;
use bruit_fetch::escaped;
use bruit_gossip::NodeId;
use bruit_push::TroubledPush;
use bruit_replication::{Owner, ReplicationReport, placement::PlacementReport};
use serde::{Deserialize, Serialize};

use super::{
    charts::ChartRange,
    findings::Finding,
    rows::{ClientRow, TopicRow, add_series, brief, sum},
    sought::UnreadByTopic,
    tiles::{Links, Tiles},
};
use crate::events::event::{Change, Event};

/// What is asked of a node.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReportQuery {
    /// Topics of which every figure is wanted.
    pub topics: Vec<String>,
    /// The same for up to so many exclusive queues of AMQP.
    pub exclusive: usize,
    /// Only this channel of them, with its consumers.
    pub channel: Option<String>,
    /// Whether the sums of all queues are wanted.
    pub sums: bool,
    /// Whether they have to be of this very moment.
    pub fresh: bool,
    /// How many of the busiest and of the fullest topics to name, together with the sums.
    pub leaders: usize,
    /// Only those with this in their name, or in that of a channel.
    pub find: String,
    /// Whether all connections are wanted.
    pub clients: bool,
    /// Whether the round trips to all other nodes are wanted.
    pub trips: bool,
    /// Whether the audit log is wanted.
    pub activity: bool,
    /// Whether the latest events are wanted.
    pub events: bool,
    pub range: ChartRange,
    /// The last step of the charts.
    pub until: u64,
}

impl Request for ReportQuery {
    type Response = NodeReport;

    /// Nodes ask each other under the path of the web UI. The response is one node's report, and no screen.
    fn target(&self) -> (impl AsRef<str> + Send, String) {
        ("/ui/data", format!("wish={}", escaped(serde_json::to_string(self).unwrap_or_default())))
    }

    #[inline(never)]
    fn read_response(json: &[u8]) -> serde_json::Result<Option<NodeReport>> {
        serde_json::from_slice(json)
    }
}

/// What a node answers.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeReport {
    pub sums: Sums,
    /// Comes with the sums.
    pub(crate) backlog: Option<Backlog>,
    /// Whether the sums are a team's.
    pub(crate) is_for_team: bool,
    pub host: HostFigures,
    /// Nodes that are gone: how long ago this one last asked them, in ms, and how many messages they held then.
    pub(crate) lost: Vec<(NodeId, u64, u64)>,
    /// More about the same nodes.
    pub(crate) holdings: Vec<Holding>,
    /// The topics with most messages per second, and those with most messages waiting.
    pub busiest: Vec<(String, f64)>,
    pub fullest: Vec<(String, f64)>,
    /// Topics in which this node finds something wrong.
    pub troubled: Vec<String>,
    /// Channels with dead letters, those with most of them.
    pub(crate) letters: Vec<DeadLetters>,
    pub copies: ReplicationReport,
    /// Comes with the sums.
    pub(crate) lapses: Option<Lapses>,
    pub topics: Vec<TopicRow>,
    pub(crate) clients: Vec<ClientRow>,
    /// Round trips to other nodes, µs.
    pub(crate) trips: BTreeMap<NodeId, u64>,
    pub(crate) activity: Vec<Activity>,
    pub events: Vec<Event>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) pasts: Vec<Past>,
    /// These two come with the [extras](super::extras).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) links: Option<Links>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) tiles: Option<Tiles>,
}

/// A change as the Activity screen lists it.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Activity {
    pub at_ms: u64,
    pub(crate) topic: String,
    pub(crate) channel: String,
    #[serde(flatten)]
    pub(crate) change: Option<Change>,
    /// The host that got the request.
    pub node: String,
    /// The event's sentence, which has its counts and values.
    pub(crate) text: String,
}

impl Activity {
    pub(super) fn of(Event { at_ms, topic, channel, change, host, text, .. }: Event) -> Option<Self> {
        change.is_some().then_some(Self { at_ms, topic, channel, change, node: host, text })
    }
}

/// Dead letters of a channel, on one node or on all of them.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct DeadLetters {
    pub topic: String,
    /// The channel in which they failed, or to which they were moved.
    pub channel: String,
    /// The channel that has them now.
    pub(crate) held_in: String,
    pub count: u64,
    /// How many there were an hour ago.
    pub(crate) before: u64,
    /// Age of the oldest one, from when it was published.
    pub oldest_ms: Option<u64>,
}

/// One process of a node, by its generation.
pub(super) type Life = (NodeId, u64);

/// The charts of a process that has ended.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Past {
    pub(super) life: Life,
    /// From when on they lack nothing. `None` if they have only some of its queues.
    pub(super) whole_from_ms: Option<u64>,
    /// Of the queues that the viewer may see.
    pub(super) sums: Sums,
    pub(super) backlog: Backlog,
    pub(super) queues: BTreeMap<String, Lines>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Lines {
    #[serde(serialize_with = "brief")]
    pub(super) rates: Vec<f32>,
    #[serde(serialize_with = "brief")]
    pub(super) waited: Vec<f32>,
}

/// Figures of all queues of a node, or of all nodes.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Sums {
    pub published_per_s: f64,
    pub finished_per_s: f64,
    pub waiting: u64,
    pub in_flight: u64,
    pub deferred: u64,
    pub connections: u64,
    /// By how much the number of waiting messages grows; `None` if that is not known yet.
    pub change_per_s: Option<f64>,
    /// Series of the charts.
    #[serde(serialize_with = "brief")]
    pub published: Vec<f32>,
    #[serde(serialize_with = "brief")]
    pub finished: Vec<f32>,
    #[serde(serialize_with = "brief")]
    pub waited: Vec<f32>,
}

/// The part of [`Sums::waiting`] that waits for consumers, and so without dead letters.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Backlog {
    pub(crate) waiting: u64,
    pub(crate) change_per_s: Option<f64>,
    #[serde(serialize_with = "brief")]
    pub(crate) waited: Vec<f32>,
}

impl Backlog {
    pub(crate) fn empty() -> Self {
        Self { change_per_s: Some(0.0), ..Self::default() }
    }

    pub(crate) fn add(&mut self, other: &Self) {
        self.waiting += other.waiting;
        self.change_per_s = sum(self.change_per_s, other.change_per_s);
        add_series(&mut self.waited, &other.waited);
    }
}

/// A node's process and disk.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct HostFigures {
    pub(crate) uptime_s: u64,
    /// For how long its charts lack nothing. `None` if the node was not asked.
    pub(crate) charted_ms: Option<u64>,
    /// Whether it has never run before, and has charted everything since its start.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_new: bool,
    /// Whether it has not run for long enough to have rates.
    pub(crate) lacks_rates: bool,
    pub(crate) journal_bytes: u64,
    /// Space left for it on the disk; `None` if unknown.
    pub(crate) free_bytes: Option<u64>,
    /// Space that all files take on that disk.
    pub(crate) used_bytes: Option<u64>,
    /// The space that publishes leave free.
    pub min_free_bytes: u64,
    /// Why publishes are refused, if they are.
    pub refusing: Option<String>,
    /// Why writes hang or keep failing, if they do.
    pub(crate) disk_fault: Option<String>,
    /// Whether it has nodes to join, and has reached none since it started.
    pub(crate) is_seeking: bool,
    /// For how many ms it has known why it does not reach its mesh, and why.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) obstacle: Option<(u64, String)>,
    /// For how many ms its publishes have had to wait, why, and what ends that.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) waiting: Option<(u64, String)>,
    /// For how many ms others have not reached the address that it announces, and what to do.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) wrong_address: Option<(u64, String)>,
    /// Why it stays out of a mesh that it reaches.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) refusal_to_join: Option<String>,
    /// A host that has lately sent it packets with another secret or cluster name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) foreign_sender: Option<String>,
    /// For how many ms it has been on probation, or been turned away by a node that is, and what to do.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) probation: Option<(u64, String)>,
    /// For how long its policies have dropped nothing because it is unsure of them, ms.
    pub(crate) unsure_ms: Option<u64>,
    /// By how much its clock is ahead of its peers', ms, if nothing expires for that reason.
    pub(crate) held_by_clock_ms: Option<i64>,
    /// For how many ms messages have waited for a route that they missed, and why.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) stuck_routes: Option<(u64, String)>,
    /// The live members that it cannot reach.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) unreachable: Option<Unreachable>,
    /// `None` if the node was not asked.
    pub(crate) placement: Option<PlacementReport>,
    /// The channels that it pushes, and that wait for their application.
    pub(crate) paused_pushes: Vec<TroubledPush>,
    /// Those that go on, although their last request has failed.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) failing_pushes: Vec<TroubledPush>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) limits: Vec<LimitReached>,
    /// `None` if nothing is known of the node.
    pub(crate) guards: Option<Guards>,
    pub(crate) admission: AdmissionReport,
    pub(crate) secrets: SecretsReport,
    /// The quotas that are nearly used up.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) tight_quotas: Vec<bruit_broker::QuotaUsage>,
    /// Which messages of an nsqd lie in its directory without having been taken over, and what to do.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) nsqd_backlog: Option<String>,
    /// The keys of `dedupe`, if they take most of their memory.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) tight_keys: Option<bruit_broker::KeyUsage>,
    /// Topics that refuse publishes, each with a full channel and for how many ms that has been full.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) full_channels: Vec<(String, String, u64)>,
    /// The node's clock, in milliseconds since 1970.
    pub(crate) now_ms: u64,
}

/// The member that a node has not reached for the longest time, and how many more it does not reach.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Unreachable {
    pub(crate) host: String,
    pub(crate) quic: String,
    pub(crate) for_ms: u64,
    pub(crate) others: usize,
}

/// A node's tokens and certificates. Files are named by their flags.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct SecretsReport {
    /// Two nodes have the same tokens if they have one of these in common.
    pub(crate) tokens: Vec<String>,
    pub(crate) tokens_age_ms: u64,
    pub(crate) rejected: Vec<String>,
    /// For how long the authorisation servers have been failing, and the fetches of the issuer's keys.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) server_outage_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) issuer_outage_ms: Option<u64>,
    /// Why it can verify no token of its issuer, and for how many ms if it may be only starting.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) unverifiable: Option<(String, Option<u64>)>,
    /// Of the mesh certificate: see [`TrustDigests`](bruit_layers::certificates::TrustDigests).
    pub(crate) signers: Vec<u32>,
    pub(crate) trusted: Vec<u32>,
    /// In seconds since 1970.
    pub(crate) validities: Vec<(String, std::ops::Range<i64>)>,
}

/// A limit that a node has run into in its dealings with others. It words that itself, so a later release can add more.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct LimitReached {
    pub(crate) kind: String,
    pub(crate) says: String,
    pub(crate) for_ms: u64,
}

impl LimitReached {
    pub(super) fn of_members(lasted: Duration) -> Self {
        let says = "has reached its limit of known nodes, so it forgets those that are away before their time. Give hosts that \
                    come and go a shorter --forget-after.";
        Self { kind: "member_limit".to_owned(), says: says.to_owned(), for_ms: lasted.as_millis() as u64 }
    }

    pub(super) fn of((limit, lasted): (MeshLimit, Duration)) -> Self {
        let (kind, says) = match limit {
            MeshLimit::Links => (
                "link_limit",
                "has reached its limit of links to other nodes, so its consumers miss some messages until links are idle. \
                 Spread its channels over more nodes.",
            ),
            MeshLimit::Guests => (
                "guest_limit",
                "has reached its limit of links from other nodes, so some of its messages wait until links are idle. \
                 Spread its topics over more nodes.",
            ),
            MeshLimit::Trunks => (
                "tcp_limit",
                "has reached its limit of TCP connections with other nodes. Further ones use QUIC, which takes more CPU. \
                 Raise `ulimit -n`.",
            ),
            MeshLimit::Owners => (
                "owner_limit",
                "has reached its limit of nodes that it keeps copies for. Let more nodes keep copies.",
            ),
        };
        Self { kind: kind.to_owned(), says: says.to_owned(), for_ms: millis(lasted) }
    }
}

/// Whom a node serves without a token, and whom it has refused.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct AdmissionReport {
    pub(crate) has_tokens: bool,
    /// The addresses that need no token, as in `--trust`.
    pub(crate) trust: String,
    /// Why it serves nobody, if that is so.
    pub(crate) closed: Option<String>,
    /// What has to be set before a rollout may go on.
    pub(crate) unprepared: Vec<String>,
    /// The addresses of the latest clients that it has refused for lack of a valid token.
    pub(crate) refused: Vec<std::net::IpAddr>,
}

/// Whether a node asks for a token on each way in. `None` where it has no such way.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Guards {
    pub(crate) clients: Option<bool>,
    /// Requests over HTTP that change something, and those that only read.
    pub(crate) changes: Option<bool>,
    pub(crate) reads: Option<bool>,
}

/// A node's part in the conditions on messages.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Lapses {
    /// Messages with too few copies.
    pub(crate) at_risk: Option<Lapse>,
    /// Messages whose copies are all in this node's zone, although another one could have them.
    pub(crate) one_zone: Option<Lapse>,
    pub(crate) unserved: Vec<Unserved>,
    /// Losses and damage that nobody has dismissed, and what stops have left behind.
    pub(crate) incidents: Vec<Finding>,
    /// Nodes that have just vanished, and whose copies this one is looking for.
    pub(crate) sought: Vec<Finding>,
    /// The ids of the neighbours that had messages without a replica when they were last asked.
    pub(crate) doubted: Vec<String>,
    /// The absent owners of which anything is stored here, if only that their messages are finished.
    pub(crate) kept: Vec<NodeId>,
}

#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Lapse {
    pub(crate) messages: u64,
    pub(crate) for_ms: u64,
}

/// Copies of an absent owner that neither this node serves nor another.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Unserved {
    pub(crate) owner: String,
    pub(crate) host: String,
    pub(crate) lapse: Lapse,
}

/// What a node that is gone last held, in sum.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Holding {
    pub(crate) node: NodeId,
    pub(crate) as_of_ms: u64,
    /// Its unread messages, and those of them that a replica may lack.
    pub(crate) unread: u64,
    pub(crate) uncopied: u64,
    /// The part of `uncopied` for which replicas can be asked.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) sought: UnreadByTopic,
    /// The nodes of which it kept unread messages, and how many of those it may have been the last to have.
    pub(crate) owners: Vec<Owner>,
    pub(crate) exposed: u64,
}

impl ReportQuery {
    /// Whether the broadcast channels of a topic are one row. They are not if channels are sought by name.
    pub fn folds_broadcasts(&self) -> bool {
        self.channel.is_none() && (self.find.is_empty() || self.topics.len() != 1)
    }
}

impl NodeReport {
    /// Leave out the queues, of a node whose messages another one reports.
    pub fn forget_queues(&mut self) {
        self.sums = Sums { connections: self.sums.connections, change_per_s: Some(0.0), ..Sums::default() };
        (self.backlog, self.letters, self.topics) = (Some(Backlog::empty()), Vec::new(), Vec::new());
        self.tiles.iter_mut().for_each(|tiles| tiles.queues.clear());
        self.links.iter_mut().for_each(|links| links.waiting = 0);
    }
}

impl Sums {
    pub(crate) fn forget_series(&mut self) {
        for series in [&mut self.published, &mut self.finished, &mut self.waited] {
            *series = Vec::new();
        }
    }

    pub fn add(&mut self, other: &Self) {
        self.published_per_s += other.published_per_s;
        self.finished_per_s += other.finished_per_s;
        self.waiting += other.waiting;
        self.in_flight += other.in_flight;
        self.deferred += other.deferred;
        self.connections += other.connections;
        self.change_per_s = sum(self.change_per_s, other.change_per_s);
        add_series(&mut self.published, &other.published);
        add_series(&mut self.finished, &other.finished);
        add_series(&mut self.waited, &other.waited);
    }
}

impl DeadLetters {
    /// Sum the dead letters of each channel, the largest first.
    pub(crate) fn merge(all: Vec<Self>, most: usize) -> Vec<Self> {
        let mut merged: BTreeMap<(String, String), Self> = BTreeMap::new();
        for queue in all {
            let sum = merged.entry((queue.topic.clone(), queue.held_in.clone())).or_insert_with(|| Self {
                count: 0,
                before: 0,
                ..queue.clone()
            });
            sum.count += queue.count;
            sum.before += queue.before;
            sum.oldest_ms = sum.oldest_ms.max(queue.oldest_ms);
        }
        let mut merged: Vec<Self> = merged.into_values().collect();
        merged.sort_by_key(|queue| Reverse(queue.count));
        merged.truncate(most);
        merged
    }
}

/// Add up the values by name, and return the `count` largest names first.
pub fn top(named: impl Iterator<Item = (String, f64)>, count: usize) -> Vec<String> {
    let mut sums: BTreeMap<String, f64> = BTreeMap::new();
    named.for_each(|(name, value)| *sums.entry(name).or_default() += value);
    let mut sums: Vec<(String, f64)> = sums.into_iter().collect();
    sums.sort_by(|(_, one), (_, other)| other.total_cmp(one));
    sums.into_iter().take(count).map(|(name, _)| name).collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn unknown_fields_of_a_report_are_ignored_and_missing_ones_are_zero() {
        let report: super::NodeReport =
            serde_json::from_str(r#"{"sums":{"waiting":5,"colour":"red"},"later":[1]}"#).unwrap();
        assert_eq!((report.sums.waiting, report.sums.in_flight, report.topics.len()), (5, 0, 0));
    }
}

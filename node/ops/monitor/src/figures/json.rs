//! `/stats` as JSON.
//!
//! nsqadmin and nsq_stat crash if a latency object is missing or a count is not an integer, so the shape is
//! exactly nsqd's. bruit only adds keys, which every reader ignores.

use bruit_broker::JournalStats;
use bruit_config::{BRUIT_VERSION, NSQ_VERSION};
use bruit_delivery::client::ClientStats;
use bruit_gossip::NodeId;
use bruit_parts::stats::Figures;
use bruit_replication::ReplicationReport;
use bruit_watch::watch::rows::{ChannelRow, Latency, TopicRow};
use bruit_wire::compress::Compression;
use futures_util::{Stream, stream};
use serde::{Serialize, Serializer, ser::SerializeMap};

use super::{GO_MEMORY, NodeFigures, durability_name, unix_seconds};
use crate::json_parts::{filled, item};

/// The parts of the answer, with the names of Go's memory figures if `memory` is set.
pub fn render(
    figures: Figures<impl IntoIterator<Item = TopicRow>>,
    memory: bool,
    unclaimed_count: impl Fn(&str) -> u64,
) -> impl Stream<Item = Vec<u8>> {
    let outline = item(&Outline::of(&figures, memory));
    let topic =
        move |row: TopicRow| item(&TopicJson { row: &row, unclaimed_count: unclaimed_count(&row.topic) });
    filled(outline, "topics", stream::iter(figures.topics.into_iter().flatten().map(topic)))
}

/// The answer without its topics.
#[derive(Serialize)]
struct Outline<'a> {
    version: &'a str,
    health: String,
    start_time: u64,
    topics: Option<[(); 0]>,
    #[serde(skip_serializing_if = "Option::is_none")]
    memory: Option<Memory>,
    producers: Option<Vec<Nsq<'a, ClientStats>>>,
    bruit_version: &'a str,
    durability: &'a str,
    journal: &'a JournalStats,
    mesh: MeshJson,
    copies: &'a ReplicationReport,
}

impl<'a> Outline<'a> {
    fn of<T>(figures: &'a Figures<T>, memory: bool) -> Self {
        let Figures { node, topics, producers } = figures;
        Self {
            version: NSQ_VERSION,
            health: node.health(),
            start_time: unix_seconds(node.started),
            topics: topics.as_ref().map(|_| []),
            memory: memory.then_some(Memory),
            // nsqd sends `null` if there are none.
            producers: (!producers.is_empty()).then(|| each(producers)),
            bruit_version: BRUIT_VERSION,
            durability: durability_name(node.durability),
            journal: &node.journal,
            mesh: MeshJson::of(node),
            copies: &node.copies,
        }
    }
}

/// A row or a client under nsqd's keys, in nsqd's order.
struct Nsq<'a, T>(&'a T);

fn each<T>(all: &[T]) -> Vec<Nsq<'_, T>> {
    all.iter().map(Nsq).collect()
}

/// Write an entry unless it is 0, false or empty, as Go's `omitempty` does.
fn unless_empty<M: SerializeMap, T>(map: &mut M, key: &str, value: T) -> Result<(), M::Error>
where
    T: Serialize + Default + PartialEq,
{
    if value == T::default() { Ok(()) } else { map.serialize_entry(key, &value) }
}

struct TopicJson<'a> {
    row: &'a TopicRow,
    unclaimed_count: u64,
}

impl Serialize for TopicJson<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let (row, stats) = (self.row, &self.row.local.stats);
        let mut map = serializer.serialize_map(None)?;
        map.serialize_entry("topic_name", &row.topic)?;
        map.serialize_entry("channels", &each(&row.channels))?;
        map.serialize_entry("depth", &row.depth)?;
        map.serialize_entry("backend_depth", &stats.backend_depth)?;
        map.serialize_entry("message_count", &stats.message_count)?;
        map.serialize_entry("message_bytes", &stats.message_bytes)?;
        unless_empty(&mut map, "repeat_count", stats.repeat_count)?;
        unless_empty(&mut map, "unrouted_count", stats.unrouted_count)?;
        unless_empty(&mut map, "unclaimed_count", self.unclaimed_count)?;
        map.serialize_entry("paused", &stats.paused)?;
        map.serialize_entry("e2e_processing_latency", &LatencyJson::of(row.local.latency.as_ref()))?;
        map.serialize_entry("durability", row.local.durability)?;
        map.end()
    }
}

impl Serialize for Nsq<'_, ChannelRow> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let (row, local, stats) = (self.0, &self.0.local, &self.0.local.stats);
        let [in_zone, in_region, elsewhere] = stats.delivered;
        let mut map = serializer.serialize_map(None)?;
        map.serialize_entry("channel_name", &row.channel)?;
        map.serialize_entry("depth", &row.depth)?;
        map.serialize_entry("backend_depth", &stats.backend_depth)?;
        map.serialize_entry("in_flight_count", &row.in_flight)?;
        map.serialize_entry("deferred_count", &row.deferred)?;
        map.serialize_entry("message_count", &stats.message_count)?;
        unless_empty(&mut map, "zone_local_msg_count", in_zone)?;
        unless_empty(&mut map, "region_local_msg_count", in_region)?;
        unless_empty(&mut map, "global_msg_count", elsewhere)?;
        map.serialize_entry("requeue_count", &stats.requeue_count)?;
        map.serialize_entry("timeout_count", &stats.timeout_count)?;
        map.serialize_entry("client_count", &stats.client_count)?;
        map.serialize_entry("clients", &local.clients.as_deref().map(each))?;
        map.serialize_entry("paused", &stats.paused)?;
        map.serialize_entry("e2e_processing_latency", &LatencyJson::of(local.latency.as_ref()))?;
        unless_empty(&mut map, "oldest_ms", row.oldest_ms)?;
        // What policies and commands have done since the start.
        unless_empty(&mut map, "given_count", stats.redelivery_count)?;
        unless_empty(&mut map, "finish_count", stats.finish_count)?;
        unless_empty(&mut map, "expired_count", stats.expired_count)?;
        unless_empty(&mut map, "dropped_count", stats.dropped_count)?;
        unless_empty(&mut map, "dead_count", stats.dead_count)?;
        unless_empty(&mut map, "full", stats.full)?;
        // `depth` counts this node's messages alone.
        unless_empty(&mut map, "waiting_elsewhere", row.waiting_elsewhere())?;
        if !local.links.is_empty() {
            map.serialize_entry("relays", &local.links)?;
        }
        // Other nodes that consume for their own clients. NSQ's tools must not count them.
        unless_empty(&mut map, "relay_client_count", stats.relay_client_count)?;
        if !local.relay_clients.is_empty() {
            map.serialize_entry("relay_clients", &each(&local.relay_clients))?;
        }
        map.end()
    }
}

impl Serialize for Nsq<'_, ClientStats> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let (stats, tls) = (self.0, self.0.tls.as_ref());
        let mut map = serializer.serialize_map(None)?;
        map.serialize_entry("client_id", &stats.client_id)?;
        map.serialize_entry("hostname", &stats.hostname)?;
        map.serialize_entry("version", "V2")?;
        map.serialize_entry("remote_address", &stats.remote_address)?;
        map.serialize_entry("state", &stats.state)?;
        map.serialize_entry("ready_count", &stats.ready_count)?;
        map.serialize_entry("in_flight_count", &stats.in_flight_count)?;
        map.serialize_entry("message_count", &stats.message_count)?;
        map.serialize_entry("finish_count", &stats.finish_count)?;
        map.serialize_entry("requeue_count", &stats.requeue_count)?;
        map.serialize_entry("connect_ts", &unix_seconds(stats.connected))?;
        map.serialize_entry("sample_rate", &stats.sample_rate)?;
        map.serialize_entry("deflate", &matches!(stats.compression, Some(Compression::Deflate { .. })))?;
        map.serialize_entry("snappy", &(stats.compression == Some(Compression::Snappy)))?;
        map.serialize_entry("user_agent", &stats.user_agent)?;
        if let Some(identity) = &stats.identity {
            map.serialize_entry("authed", &true)?;
            unless_empty(&mut map, "auth_identity", identity.name.as_str())?;
            unless_empty(&mut map, "auth_identity_url", identity.url.as_str())?;
        }
        map.serialize_entry("topology_zone", &stats.topology_zone)?;
        map.serialize_entry("topology_region", &stats.topology_region)?;
        map.serialize_entry("tls", &tls.is_some())?;
        map.serialize_entry("tls_cipher_suite", tls.map_or("", |(_, suite)| suite))?;
        map.serialize_entry("tls_version", tls.map_or("", |(version, _)| version))?;
        map.serialize_entry("tls_negotiated_protocol", "")?;
        // In Go, this is true for every handshake.
        map.serialize_entry("tls_negotiated_protocol_is_mutual", &tls.is_some())?;
        let counts =
            stats.pub_counts.iter().map(|(topic, count)| PubCount { topic: topic.as_str(), count: *count });
        unless_empty(&mut map, "pub_counts", Vec::from_iter(counts))?;
        map.end()
    }
}

#[derive(PartialEq, Serialize)]
struct PubCount<'a> {
    topic: &'a str,
    count: u64,
}

/// Always an object; `percentiles` is `null` if there are none.
#[derive(Serialize)]
struct LatencyJson {
    count: u64,
    percentiles: Option<Vec<Percentile>>,
}

#[derive(Serialize)]
struct Percentile {
    /// In Go's format: 1 instead of 1.0.
    #[serde(serialize_with = "shortest")]
    quantile: f64,
    /// Nanoseconds.
    value: u64,
}

impl LatencyJson {
    fn of(latency: Option<&Latency>) -> Self {
        let percentile = |&(quantile, value): &(f64, u64)| Percentile { quantile, value };
        Self {
            count: latency.map_or(0, |latency| latency.count),
            percentiles: latency.map(|latency| latency.quantiles.iter().map(percentile).collect()),
        }
    }
}

fn shortest<S: Serializer>(number: &f64, serializer: S) -> Result<S::Ok, S::Error> {
    if number.fract() == 0.0 {
        serializer.serialize_u64(*number as u64)
    } else {
        serializer.serialize_f64(*number)
    }
}

/// Figures that Go's runtime reports about its heap. Readers need the keys; the values have no meaning here.
struct Memory;

impl Serialize for Memory {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(GO_MEMORY.iter().chain(&["gc_total_runs"]).map(|name| (name, 0)))
    }
}

/// This node's view of the mesh; `/mesh/stats` has more.
#[derive(Serialize)]
struct MeshJson {
    node: NodeId,
    enabled: bool,
    alive: u64,
    suspect: u64,
    down: u64,
    left: u64,
    /// Lifeguard's local health score; 0 is healthy.
    health: u32,
}

impl MeshJson {
    fn of(node: &NodeFigures) -> Self {
        let mesh = &node.mesh.mesh;
        Self {
            node: node.id,
            enabled: node.mesh.enabled,
            alive: mesh.alive,
            suspect: mesh.suspect,
            down: mesh.down,
            left: mesh.left,
            health: mesh.health,
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use std::time::UNIX_EPOCH;

    use super::*;
    use crate::figures::example;

    fn written(figures: &example::Example, memory: bool) -> String {
        example::joined(render(figures.clone(), memory, |_| 0))
    }

    fn shown(figures: &example::Example) -> Value {
        serde_json::from_str(&written(figures, true)).unwrap()
    }

    #[test]
    fn the_keys_come_in_the_order_of_nsqd() {
        let text = written(&example::figures(), true);
        let keys = [
            "version",
            "health",
            "start_time",
            "topics",
            "topic_name",
            "channels",
            "channel_name",
            "depth",
            "backend_depth",
            "in_flight_count",
            "deferred_count",
            "message_count",
            "requeue_count",
            "timeout_count",
            "client_count",
            "clients",
            "client_id",
            "hostname",
            "remote_address",
            "state",
            "ready_count",
            "finish_count",
            "connect_ts",
            "sample_rate",
            "deflate",
            "snappy",
            "user_agent",
            "topology_zone",
            "topology_region",
            "tls",
            "tls_cipher_suite",
            "tls_version",
            "tls_negotiated_protocol",
            "tls_negotiated_protocol_is_mutual",
            "paused",
            "e2e_processing_latency",
            "message_bytes",
            "memory",
            "heap_objects",
            "gc_total_runs",
            "producers",
            "pub_counts",
        ];
        let first_seen =
            keys.map(|key| text.find(&format!("\"{key}\":")).unwrap_or_else(|| panic!("no {key}")));
        assert!(first_seen.is_sorted(), "{text}");
    }

    #[test]
    fn what_bruit_adds_comes_after_what_nsqd_says() {
        let text = written(&example::figures(), true);
        let mesh = r#""mesh":{"node":"0000000000000001","enabled":false,"alive":0,"suspect":0,"down":0,"left":0,"health":0},"copies":{"wanted":0,"have":0,"at_risk":0,"history_at_risk":0,"lone_oks":0,"extra_holders":[],"holders":[],"owners":[]}}"#;
        assert!(text.ends_with(mesh), "{text}");
    }

    #[test]
    fn latency_is_always_an_object() {
        let shown = shown(&example::figures());
        let expected = json!({"count": 0, "percentiles": null});
        assert_eq!(shown["topics"][0]["e2e_processing_latency"], expected);
        assert_eq!(shown["topics"][0]["channels"][0]["e2e_processing_latency"], expected);
    }

    #[test]
    fn percentiles_are_shown_as_go_shows_them() {
        let mut figures = example::figures();
        let latency = Latency { count: 3, quantiles: vec![(1.0, 7_000), (0.99, 6_000)] };
        figures.topics.as_mut().unwrap()[0].local.latency = Some(latency);
        let text = written(&figures, true);
        let expected = r#""e2e_processing_latency":{"count":3,"percentiles":[{"quantile":1,"value":7000},{"quantile":0.99,"value":6000}]}"#;
        assert!(text.contains(expected), "{text}");
    }

    #[test]
    fn nothing_is_told_apart_from_not_asked_for() {
        let mut figures = example::figures();
        figures.topics.as_mut().unwrap()[0].channels[0].local.clients = None;
        figures.producers.clear();
        let without: Value = serde_json::from_str(&written(&figures, false)).unwrap();
        assert_eq!(without["topics"][0]["channels"][0]["clients"], Value::Null);
        assert_eq!(without["topics"][0]["channels"][0]["client_count"], 1);
        assert_eq!(without["producers"], Value::Null);
        assert_eq!(without.get("memory"), None);
        figures.topics = Some(Vec::new());
        assert_eq!(shown(&figures)["topics"], json!([]));
        figures.topics = None;
        assert_eq!(shown(&figures)["topics"], Value::Null);
    }

    #[test]
    fn deliveries_are_counted_by_distance_and_only_where_there_were_any() {
        let mut figures = example::figures();
        let keys = ["zone_local_msg_count", "region_local_msg_count", "global_msg_count"];
        let none = shown(&figures)["topics"][0]["channels"][0].clone();
        assert!(keys.iter().all(|key| none.get(key).is_none()), "{none}");
        figures.topics.as_mut().unwrap()[0].channels[0].local.stats.delivered = [1, 2, 3];
        let text = written(&figures, true);
        let expected = r#""message_count":1001,"zone_local_msg_count":1,"region_local_msg_count":2,"global_msg_count":3,"requeue_count":0,"#;
        assert!(text.contains(expected), "{text}");
    }

    #[test]
    fn what_policies_do_is_shown_only_where_they_do_it() {
        let mut figures = example::figures();
        let keys = ["given_count", "expired_count", "dropped_count", "dead_count", "full"];
        let none = shown(&figures)["topics"][0]["channels"][0].clone();
        assert!(keys.iter().all(|key| none.get(key).is_none()), "{none}");
        let stats = &mut figures.topics.as_mut().unwrap()[0].channels[0].local.stats;
        (stats.redelivery_count, stats.expired_count, stats.dropped_count, stats.dead_count) = (1, 2, 3, 4);
        stats.full = true;
        let some = shown(&figures)["topics"][0]["channels"][0].clone();
        assert_eq!(keys.map(|key| some[key].clone()), [json!(1), json!(2), json!(3), json!(4), json!(true)]);
    }

    #[test]
    fn links_are_shown_only_where_there_are_any() {
        let mut figures = example::figures();
        assert_eq!(shown(&figures)["topics"][0]["channels"][0].get("relays"), None);
        figures.topics.as_mut().unwrap()[0].channels[0].local.links = vec![example::link()];
        let expected = json!([{
            "node": "0000000000000002", "address": "127.0.0.1:4161", "state": "open", "credit": 50,
            "in_flight": 3, "received": 20, "finished": 17, "waiting": 4, "rtt_us": 180,
        }]);
        assert_eq!(shown(&figures)["topics"][0]["channels"][0]["relays"], expected);
    }

    #[test]
    fn nodes_that_consume_for_others_are_no_clients() {
        let mut figures = example::figures();
        let channel = &mut figures.topics.as_mut().unwrap()[0].channels[0];
        channel.local.relay_clients = vec![example::client("h3", "bruit-relay/1", 4161, UNIX_EPOCH)];
        channel.local.stats.relay_client_count = 1;
        let shown = shown(&figures)["topics"][0]["channels"][0].clone();
        assert_eq!((&shown["client_count"], shown["clients"].as_array().map(Vec::len)), (&json!(1), Some(1)));
        assert_eq!(shown["clients"][0]["hostname"], "h2");
        assert_eq!(
            (&shown["relay_client_count"], &shown["relay_clients"][0]["hostname"]),
            (&json!(1), &json!("h3"))
        );
    }

    #[test]
    fn a_consumer_has_no_publish_counts() {
        let shown = shown(&example::figures());
        assert_eq!(shown["topics"][0]["channels"][0]["clients"][0].get("pub_counts"), None);
        assert_eq!(shown["producers"][0]["pub_counts"], json!([{"topic": "t", "count": 3}]));
    }
}

//! `bruit export --plan`: the nodes, settings and load of a running mesh, as the parts of a plan.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use anyhow::{Context, Result};
use bruit_access::http_client::escaped;
use bruit_chaos::json::{list, number, text};
use bruit_wire::show_size;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::http::Http;

/// How often, and how far apart, consumers are asked whether they are at work.
const SAMPLES: usize = 30;
const PAUSE: Duration = Duration::from_millis(67);
/// The settings that a plan takes over. They decide how a node behaves under faults, and none of them is a secret.
const SETTINGS: [&str; 16] = [
    "copies",
    "copies-synced",
    "durability",
    "finish-delay",
    "gossip-profile",
    "max-body-size",
    "max-msg-size",
    "max-msg-timeout",
    "min-free-disk",
    "msg-timeout",
    "policy",
    "relay",
    "segment-size",
    "topic-copies",
    "topic-durability",
    "when-alone",
];

/// The names that a plan has used. Nodes, zones, channels and clients share them.
struct Names(BTreeSet<String>);

/// What the consumers of one channel were seen to do.
#[derive(Default)]
struct Consumers {
    count: u64,
    ready: u64,
    /// The time for which they held messages, summed over all of them, and how many they finished meanwhile.
    busy: Duration,
    finished: u64,
}

/// Write a plan around the `definitions` of a mesh, which has these `channels` in each topic.
///
/// # Errors
/// The node cannot be reached, or refuses.
pub(super) async fn plan(
    http: &Http,
    channels: &BTreeMap<&str, &BTreeSet<String>>,
    definitions: &str,
) -> Result<String> {
    let mut names = Names(["all", "any", "consumers", "producers", "program"].map(str::to_owned).into());
    names.0.extend(channels.values().copied().flatten().cloned());
    let mesh = http.json("/ui/data?trips=1&again=1").await?;
    let mut plan = nodes(list(&mesh["nodes"]), &mut names)? + &hosts(list(&mesh["nodes"]));
    plan += &format!("\n{}\n{definitions}", settings(&http.json("/mesh/settings").await?));
    let (before, began) = (http.json("/mesh/queues").await?, Instant::now());
    let consumers = watch_consumers(http).await?;
    for earlier in list(&before["topics"]) {
        let topic = text(&earlier["topic"]);
        if channels.contains_key(topic) && topic != bruit_broker::EVENTS {
            let now =
                http.json(&format!("/ui/data?range=1d&again=1&fresh=1&topic={}", escaped(topic))).await?;
            plan.extend(producer(earlier, &now["topics"][0], began.elapsed(), &mut names));
        }
    }
    for ((topic, channel), Consumers { count, ready, busy, finished }) in consumers {
        if count > 0 && channels.get(topic.as_str()).is_some_and(|it| it.contains(&channel)) {
            let takes = format!("{:.2}ms", busy.as_secs_f64() * 1000.0 / finished.max(1) as f64);
            let remark = if finished == 0 {
                "they finished nothing just now: fill this in"
            } else {
                "estimated from a short sample"
            };
            let (name, count, ready) =
                (names.claim(&format!("{topic}-{channel}")), count.min(1000), ready.clamp(1, 2500));
            plan += &format!(
                "\n[consumers.{name}]\nchannel = \"{topic}/{channel}\"\ncount = {count}\ntakes = {takes:?}  # {remark}\nready = {ready}\n"
            );
        }
    }
    Ok(plan)
}

/// A first question to ask, and the nodes by zone.
fn nodes(nodes: &[Value], names: &mut Names) -> Result<String> {
    let mut zones: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for node in nodes {
        zones.entry(text(&node["zone"])).or_default().push(names.claim(text(&node["host"])));
    }
    let (mut table, mut victim) = (String::new(), None);
    for (zone, members) in &zones {
        let name = if zones.len() == 1 { "all".to_owned() } else { names.claim(zone) };
        table += &format!("{name} = {members:?}\n");
        victim = Some(if zones.len() == 1 { members[0].clone() } else { name });
    }
    let victim = victim.context("the mesh reports no nodes")?;
    Ok(format!(
        "# Ask your own question in the next three lines: bruit help simulating\nlength = \"5m\"\n\
         faults = [\"1m power-off {victim} for 1m\"]\nexpect = {{ refused = 0 }}\n\n[nodes]\n{table}"
    ))
}

/// The least free space on any disk, and half the median round trip between zones.
fn hosts(nodes: &[Value]) -> String {
    let mut table = "\n[hosts]\nsync = \"1ms\"  # not measured\n".to_owned();
    if let Some(free) = nodes.iter().filter_map(|node| node["figures"]["free_bytes"].as_u64()).min() {
        table += &format!("disk = {:?}\n", show_size(free >> 20 << 20));
    }
    let pairs = nodes.iter().flat_map(|one| nodes.iter().map(move |other| (one, other)));
    let apart = pairs.filter(|(one, other)| one["zone"] != other["zone"]);
    let mut trips =
        Vec::from_iter(apart.filter_map(|(one, other)| one["trips"][text(&other["id"])].as_u64()));
    trips.sort_unstable();
    if let Some(micros) = trips.get(trips.len() / 2) {
        table += &format!("distance = \"{}ms\"\n", micros.div_ceil(2000).min(1000));
    }
    table
}

fn settings(all: &Value) -> String {
    let mut table = "[settings]\n".to_owned();
    for name in SETTINGS {
        // `bruit dev --chaos` has other defaults for these two.
        let matters = all[name]["origin"] != "default" || ["msg-timeout", "gossip-profile"].contains(&name);
        if let Some(value) = all[name]["value"].as_str().filter(|_| matters) {
            table += &format!("{} = {}\n", name.replace('-', "_"), toml::Value::from(value));
        }
    }
    table
}

/// The producer of a topic, at the rate of its busiest five minutes of the last day, or at the present one if that is higher.
fn producer(earlier: &Value, topic: &Value, between: Duration, names: &mut Names) -> Option<String> {
    let (name, messages) = (text(&topic["topic"]), number(&topic["message_count"]));
    let size = number(&topic["message_bytes"]).checked_div(messages)?.min(1 << 20);
    let present = messages.saturating_sub(number(&earlier["message_count"])) as f64 / between.as_secs_f64();
    let rate = list(&topic["published"]).iter().filter_map(Value::as_f64).fold(present, f64::max).max(1.0);
    Some(format!(
        "\n[producers.{}]\ntopic = {name:?}\nrate = \"{rate:.0}/s\"\nsize = {size}\n",
        names.claim(name)
    ))
}

/// Sample the consumers of each topic and channel.
async fn watch_consumers(http: &Http) -> Result<BTreeMap<(String, String), Consumers>> {
    let mut channels: BTreeMap<_, Consumers> = BTreeMap::new();
    let mut seen = BTreeMap::new();
    for _ in 0..SAMPLES {
        sleep(PAUSE).await;
        let (mesh, now) = (http.json("/ui/data?clients=1&again=1&fresh=1").await?, Instant::now());
        channels.values_mut().for_each(|consumers| consumers.count = 0);
        for client in list(&mesh["clients"]) {
            let [topic, channel, node, address] =
                ["topic", "channel", "at", "address"].map(|key| text(&client[key]).to_owned());
            let (consumers, finished) =
                (channels.entry((topic, channel)).or_default(), number(&client["finished"]));
            consumers.count += 1;
            consumers.ready = consumers.ready.max(number(&client["ready"]));
            if let Some((then, before)) = seen.insert((node, address), (now, finished)) {
                consumers.finished = consumers.finished.saturating_add(finished.saturating_sub(before));
                consumers.busy += if client["in_flight"] == 0 { Duration::ZERO } else { now - then };
            }
        }
    }
    Ok(channels)
}

impl Names {
    /// Take a free name that resembles `wanted`, and needs no quotes in TOML.
    fn claim(&mut self, wanted: &str) -> String {
        let plain =
            wanted.chars().take(56).map(|c| if c.is_ascii_alphanumeric() || c == '_' { c } else { '-' });
        let stem = if wanted.is_empty() { "unnamed".to_owned() } else { plain.collect() };
        let mut choices = [stem.clone()].into_iter().chain((2..).map(|number| format!("{stem}-{number}")));
        choices.find(|name| self.0.insert(name.clone())).unwrap_or_default()
    }
}

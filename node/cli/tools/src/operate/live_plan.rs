//! `bruit export --plan`: the nodes, settings and load of a running mesh, as the parts of a plan.

mod places;
mod producers;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use anyhow::Result;
use bruit_fetch::escaped;
use bruit_plans::json::{list, number, text};
use bruit_policy::{Policies, Policy};
use bruit_wire::human::span;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use self::producers::{load, producers, without_routed};
use crate::client::http::Http;

/// How often, and how far apart, consumers are asked whether they are at work.
const SAMPLES: usize = 30;
const PAUSE: Duration = Duration::from_millis(67);
/// Above this share of the samples, being at work says nothing about how much more a consumer could do.
const NEVER_IDLE: f64 = 0.9;
/// The settings that a plan takes over. They decide how a node behaves under faults, and none of them is a secret.
const SETTINGS: [&str; 20] = [
    "copies",
    "copies-synced",
    "copies-within-region",
    "durability",
    "finish-delay",
    "forget-after",
    "gossip-profile",
    "hold-copies",
    "keep-routed",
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

/// The names that a plan has used. Nodes, zones, regions, channels and clients share them.
struct Names(BTreeSet<String>);

/// What the consumers of one channel were seen to do.
#[derive(Default)]
struct Consumers {
    /// As a plan names it, unless it is NSQ's.
    protocol: Option<&'static str>,
    count: u64,
    ready: u64,
    /// Seconds, summed over all of them: for how long they were watched, and for how long they held any message.
    watched: f64,
    busy: f64,
    /// Seconds, summed over the messages that they held.
    held: f64,
    finished: u64,
}

/// Write a plan around the `definitions` of a mesh, which has these `channels` in each topic.
///
/// # Errors
/// The node cannot be reached, or refuses.
pub(crate) async fn plan(
    http: &Http,
    channels: &BTreeMap<&str, &BTreeSet<String>>,
    definitions: &str,
) -> Result<String> {
    let mut names = Names(["all", "any", "consumers", "producers", "program"].map(str::to_owned).into());
    names.0.extend(channels.values().copied().flatten().cloned());
    let mesh = http.json("/ui/data?trips=1&again=1").await?;
    let members =
        Vec::from_iter(list(&mesh["nodes"]).iter().map(|node| (names.claim(text(&node["host"])), node)));
    let mut plan = places::places(&members, &http.json("/mesh/members").await?, &mut names)?;

    let shared = http.json("/mesh/settings").await?;
    plan += &format!("\n{}", settings(&shared));
    for (name, node) in &members {
        plan += &match http.json(&format!("/mesh/settings?at={}", escaped(text(&node["id"])))).await {
            Ok(own) => own_settings(name, &own, &shared),
            Err(_) => format!("\n# check this: {name} did not respond, and may have other settings\n"),
        };
    }
    plan += &format!("\n{definitions}");

    let (before, began) = (http.json("/mesh/queues").await?, Instant::now());
    let consumers = watch_consumers(http).await?;
    let mut loads = Vec::new();
    for earlier in list(&before["topics"]) {
        let topic = text(&earlier["topic"]);
        if channels.contains_key(topic) && topic != bruit_policy::EVENTS {
            let now =
                http.json(&format!("/ui/data?range=1d&again=1&fresh=1&topic={}", escaped(topic))).await?;
            loads.extend(load(earlier, &now["topics"][0], began.elapsed()));
        }
    }
    let shared = super::policy::shared(http).await?.into_iter();
    let shared = Vec::from_iter(shared.map(|(pattern, key, value)| Policy { pattern, key, value }));
    let policies = Policies::new(shared.iter().cloned());
    let mut loads = without_routed(loads, &policies);
    for load in &mut loads {
        load.add_keys(http, &shared, &policies).await;
    }
    if members.len() > 1 {
        plan += "\n# Traffic depends on where clients run: give them a node, zone or region with at = \"NAME\".\n";
    }
    plan += &producers(&loads, &mut names);
    for ((topic, channel), consumers) in consumers {
        let Consumers { count, ready, .. } = consumers;
        if (count > 0 || consumers.protocol.is_some())
            && channels.get(topic.as_str()).is_some_and(|it| it.contains(&channel))
        {
            let (takes, remark) = consumers.takes();
            let takes = format!("{:.2}ms", takes * 1000.0);
            let (name, count, ready) = (
                names.claim(&format!("{topic}-{channel}")),
                count.clamp(1, 1000),
                ready.clamp(1, if consumers.protocol.is_some() { 100 } else { 2500 }),
            );
            plan += &format!(
                "\n[consumers.{name}]\nchannel = \"{topic}/{channel}\"\ncount = {count}\ntakes = {takes:?}  # {remark}\nready = {ready}\n"
            );
            plan.extend(
                consumers.protocol.map(|protocol| {
                    format!("protocol = {protocol:?}  # all workers at a node count as one\n")
                }),
            );
        }
    }
    Ok(plan)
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

/// The table of the settings in which a node differs from the `shared` ones, if there are any.
fn own_settings(node: &str, own: &Value, shared: &Value) -> String {
    let differs = |name: &&str| !own[name].is_null() && own[name]["value"] != shared[name]["value"];
    let line = |name: &str| {
        format!("{} = {}\n", name.replace('-', "_"), toml::Value::from(text(&own[name]["value"])))
    };
    let lines = String::from_iter(SETTINGS.into_iter().filter(differs).map(line));
    if lines.is_empty() { lines } else { format!("\n[settings.{node}]\n{lines}") }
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
            let program = text(&client["agent"]).split('/').next().unwrap_or_default();
            // The workers at a node share one consumer, which outlasts them by a minute.
            let is_abandoned =
                program == "bruit-pull" && number(&client["ready"]) + number(&client["in_flight"]) == 0;
            consumers.count += u64::from(text(&client["via"]).is_empty() && !is_abandoned);
            consumers.protocol = match (text(&client["via"]), program) {
                // A plan's consumers speak SQS only to the channel of that name.
                ("SQS", _) if client["channel"] == "sqs" => Some("sqs"),
                ("SQS" | "HTTP", _) => Some("http"),
                (_, "bruit-push") => Some("push"),
                _ => consumers.protocol,
            };
            consumers.ready = consumers.ready.max(number(&client["ready"]));
            // A worker's messages are counted with that shared consumer.
            if text(&client["via"]).is_empty()
                && let Some((then, before)) = seen.insert((node, address), (now, finished))
            {
                consumers.finished = consumers.finished.saturating_add(finished.saturating_sub(before));
                let (seconds, in_flight) = ((now - then).as_secs_f64(), number(&client["in_flight"]));
                consumers.watched += seconds;
                consumers.busy += if in_flight == 0 { 0.0 } else { seconds };
                consumers.held += seconds * in_flight as f64;
            }
        }
    }
    Ok(channels)
}

impl Consumers {
    /// The seconds that a message takes one of them, and how sure that is. A plan's consumer works on one message at a
    /// time, so one that works on many is described as that many times quicker.
    fn takes(&self) -> (f64, String) {
        if self.finished == 0 {
            return (self.busy, "they finished nothing just now: fill this in".to_owned());
        }
        let finished = self.finished as f64;
        if self.busy <= self.watched * NEVER_IDLE {
            return (self.busy / finished, "estimated from a short sample".to_owned());
        }

        // Never idle, and yet with room for more: they keep up, by working on several at once.
        let (at_once, ready) = (self.held / self.busy, self.ready as f64);
        if (2.0..ready / 2.0).contains(&at_once) {
            let each = self.held / finished;
            let remark = format!(
                "check this: each holds {at_once:.0} messages for {}, and is assumed to manage {ready} at once",
                span((each * 1000.0) as u64)
            );
            return (each / ready, remark);
        }
        (self.busy / finished, "check this: they were never idle, so they may be quicker".to_owned())
    }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_consumer_that_is_never_idle_and_has_room_is_taken_to_work_on_many_at_once() {
        let takes = |busy, held| {
            Consumers { protocol: None, count: 1, ready: 100, watched: 2.0, busy, held, finished: 80 }.takes()
        };
        let (half_idle, concurrent, swamped) = (takes(1.0, 1.5), takes(2.0, 24.0), takes(2.0, 200.0));
        assert_eq!([half_idle.0, concurrent.0, swamped.0], [0.0125, 0.003, 0.025]);
        assert!(concurrent.1.contains("12 messages for 300 ms") && swamped.1.contains("never idle"));
    }
}

//! For `bruit config check`: the policies of the running node that mean something else after an upgrade from 0.7.0.
//!
//! That node is the old one, so this asks only what 0.7.0 answers.

use std::{
    collections::BTreeMap,
    net::{Ipv4Addr, Ipv6Addr, SocketAddr},
};

use bruit_broker::ReplicationConfig;
use bruit_fetch::HttpServer;
use bruit_layers::TlsRequired;
use bruit_policy::{ERRORS, EVENTS, HOME, Policies, Policy, plain_key};
use bruit_settings::Settings;
use bruit_watch::watch::rows::TopicRow;
use bruit_wire::{
    Endpoint, TopicName,
    human::{grouped, span},
    nsq::MESSAGE_OVERHEAD,
};
use serde_json::Value;

use crate::client::{http::Http, node, queues};

/// The keys of a topic that 0.7.0 remembers. It forgets older ones, and so has never refused a publish for them.
const FORMER_KEYS_MAX: u64 = 1_000_000;

/// The settings with which the node will run.
struct Upgraded<'a> {
    /// Which topics it replicates.
    copies: &'a ReplicationConfig,
    /// The keys of `dedupe` that it will have room for.
    keys_max: u64,
}

/// What has come of asking the node.
#[derive(Debug, PartialEq, Eq)]
pub enum Asked {
    /// Nothing responds at this address, as before a first start.
    Nobody(String),
    /// A sentence for each thing that needs a look.
    Warnings(Vec<String>),
}

/// Where a node with these settings takes requests from its own host.
fn server(Settings { config, .. }: &Settings) -> Option<HttpServer> {
    if let Some(socket) = &config.sockets.http {
        return Endpoint::unix(socket.to_str()?).map(HttpServer::plain);
    }
    match config.http_address.filter(|_| config.tls.required != TlsRequired::Everywhere) {
        Some(address) => on_this_host(address, false),
        None => on_this_host(config.https_address?, true),
    }
}

/// How this host reaches a node that listens at `address`. `None` if its port is picked at each start.
fn on_this_host(mut address: SocketAddr, is_secure: bool) -> Option<HttpServer> {
    if address.ip().is_unspecified() {
        address.set_ip(if address.is_ipv4() {
            Ipv4Addr::LOCALHOST.into()
        } else {
            Ipv6Addr::LOCALHOST.into()
        });
    }
    let mut server = HttpServer::plain(Endpoint::from(address));
    server.secure = is_secure;
    (address.port() != 0).then_some(server)
}

/// Ask the node that `BRUIT_NODE` names, or else the one with these settings.
///
/// # Errors
/// That variable holds no address.
pub async fn ask(settings: &Settings) -> anyhow::Result<Asked> {
    node::read_variable()?;
    let config = &settings.config;
    let upgraded = Upgraded { copies: &config.copies, keys_max: config.limits.max_dedupe_keys as u64 };
    Ok(match node::in_variable().cloned().or_else(|| server(settings)) {
        Some(server) => ask_at(&Http::new(server).trusting_loopback(), &upgraded).await,
        None => Asked::Warnings(Vec::new()),
    })
}

async fn ask_at(http: &Http, upgraded: &Upgraded<'_>) -> Asked {
    let Ok(info) = http.get("/info").await else { return Asked::Nobody(http.server().to_string()) };
    let mut all = Vec::new();
    let checked = async {
        let info = info.json()?;
        let version = info["bruit_version"].as_str().unwrap_or_default();
        if bruit_gossip::too_old(version).is_some() {
            all.push(format!(
                "the running node is of bruit {version}, and this version turns such peers away. Upgrade its mesh to 0.7.0 \
                 first, or stop all nodes and upgrade them together"
            ));
        }
        if is_older(version) {
            all.extend(warnings(http, upgraded).await?);
        }
        anyhow::Ok(())
    };
    if let Err(error) = checked.await {
        all.push(format!("the running node's policies were not checked for the upgrade: {error}"));
    }
    Asked::Warnings(all)
}

/// Whether a version is 0.7 or earlier.
fn is_older(version: &str) -> bool {
    let minor = version.strip_prefix("0.").and_then(|rest| rest.split('.').next()?.parse::<u32>().ok());
    minor.is_some_and(|minor| minor <= 7)
}

async fn warnings(http: &Http, upgraded: &Upgraded<'_>) -> anyhow::Result<Vec<String>> {
    let text = |row: &Value, field: &str| row[field].as_str().unwrap_or_default().to_owned();
    let policy =
        |row| Policy { pattern: text(row, "pattern"), key: text(row, "key"), value: text(row, "value") };
    let listed = Vec::from_iter(rows(&http.json("/policies").await?, "policies").map(policy));
    let mut warnings = Vec::from_iter(listed.iter().filter_map(keep_without_size));
    if !listed.iter().any(|policy| ["dedupe", "order"].contains(&plain_key(&policy.key))) {
        return Ok(warnings);
    }

    let (queues, usage) = (queues::all(http).await?, http.json("/usage").await?);
    let policies = Policies::new(listed.into_iter());
    let mut stored = BTreeMap::<String, u64>::new();
    for row in rows(&usage, "usage") {
        *stored.entry(text(row, "topic")).or_default() += row["bytes"].as_u64().unwrap_or(0);
    }
    let mut all_keys = 0_u64;
    for topic in queues.topics.iter().filter(|it| ![EVENTS, ERRORS].contains(&it.topic.as_str())) {
        let name = &topic.topic;
        if let Some(within) = policies.dedupe(name).map(|dedupe| dedupe.within) {
            let keys = keys_of(topic, stored.get(name).copied().unwrap_or(0), within, &policies);
            all_keys = all_keys.saturating_add(keys);
            warnings.extend(is_near(keys, FORMER_KEYS_MAX).then(|| {
                format!(
                    "{name} has about {} keys in its dedupe of {}: none is forgotten early any more, and the node refuses \
                     publishes at {} in all topics; shorten the window, or raise --max-memory, if they can get there",
                    grouped(keys as f64),
                    span(within),
                    grouped(upgraded.keys_max as f64)
                )
            }));
        }
        warnings.extend(cause_of_home(topic, &policies, upgraded.copies).map(|cause| {
            format!(
                "{name} gains a home because of {cause}: one node will store all its publishes; to keep them at each node: \
                 bruit policy set '{name}' home=any"
            )
        }));
    }
    if is_near(all_keys, upgraded.keys_max) {
        let [keys, limit] = [all_keys, upgraded.keys_max].map(|count| grouped(count as f64));
        warnings.push(format!(
            "the mesh has about {keys} keys for dedupe, and this node refuses publishes if it gets {limit} of them: \
             shorten the windows, or raise --max-memory"
        ));
    }
    warnings.extend(
        queues.missing.iter().map(|node| format!("the topics of {} were not checked: {}", node.at, node.why)),
    );
    Ok(warnings)
}

fn rows<'a>(document: &'a Value, field: &str) -> impl Iterator<Item = &'a Value> {
    document[field].as_array().into_iter().flatten()
}

const fn is_near(count: u64, limit: u64) -> bool {
    count >= limit / 4 * 3
}

fn keep_without_size(policy: &Policy) -> Option<String> {
    let Policy { pattern, value, .. } = policy;
    // The events were never evicted.
    let is_age = plain_key(&policy.key) == "keep" && pattern != EVENTS && bruit_policy::span(value).is_some();
    is_age.then(|| {
        format!(
            "keep={value} of {pattern} has no size: a full disk will refuse publishes, and no longer drop that history; to \
             limit it: bruit policy set '{pattern}' 'keep={value} SIZE'"
        )
    })
}

/// Estimate the messages of the last `within` ms, from the present rate, and from the bytes that are `stored`. Those cover the
/// window, unless `keep` says otherwise.
fn keys_of(topic: &TopicRow, stored: u64, within: u64, policies: &Policies) -> u64 {
    let size = topic.message_bytes / topic.message_count.max(1) + MESSAGE_OVERHEAD as u64;
    let covered = policies.written_keep(&topic.topic).and_then(|keep| keep.age).unwrap_or(within).max(1);
    let by_bytes = (stored / size) as f64 * within as f64 / covered as f64;
    let by_rate = topic.published_per_s * within as f64 / 1000.0;
    (by_bytes.max(by_rate) as u64).min(topic.message_count)
}

/// The policy that gives a home to a topic which has none in 0.7.0.
fn cause_of_home(topic: &TopicRow, policies: &Policies, copies: &ReplicationConfig) -> Option<String> {
    let (name, parsed) = (topic.topic.as_str(), TopicName::new(&topic.topic).ok()?);
    let is_decided =
        policies.is_fifo(name) || policies.about(name, None).iter().any(|it| plain_key(&it.key) == HOME);
    let is_replicated = match policies.copies(name, copies.copies) {
        Some(wanted) => wanted > 1 && copies.copies > 1 && !parsed.is_ephemeral(),
        None => copies.covers(&parsed),
    };
    if is_decided || !is_replicated {
        return None;
    }
    if policies.dedupe(name).is_some() {
        return Some("dedupe".to_owned());
    }
    let mut lasting = topic.channels.iter().map(|it| &it.channel).filter(|it| !it.ends_with("#ephemeral"));
    lasting
        .find(|it| policies.order(name, it).is_some())
        .map(|channel| format!("the order of its channel {channel}"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::fake_node::FakeNode;

    async fn warnings_of(responses: &[(u16, Value)]) -> Vec<String> {
        let node = FakeNode::start().await;
        let copies =
            ReplicationConfig { uncopied: vec!["local*".to_owned()], ..ReplicationConfig::default() };
        let upgraded = Upgraded { copies: &copies, keys_max: 5_000_000 };
        let http = Http::new(HttpServer::plain(node.address.clone()));
        let answers = async {
            for (status, body) in responses {
                node.answer(*status, &body.to_string()).await;
            }
        };
        match tokio::join!(ask_at(&http, &upgraded), answers).0 {
            Asked::Warnings(warnings) => warnings,
            Asked::Nobody(_) => panic!("the node has responded"),
        }
    }

    #[tokio::test]
    async fn a_node_that_is_too_old_for_a_rolling_upgrade_is_named() {
        let of = async |version: &str| {
            warnings_of(&[(200, json!({"bruit_version": version})), (200, json!({"policies": []}))]).await
        };
        assert!(of("0.6.0").await.concat().contains("0.7.0 first, or stop all nodes"));
        assert!(of("0.7.0").await.is_empty());
    }

    #[tokio::test]
    async fn each_policy_that_changes_its_meaning_is_named_and_no_other() {
        let policies = [
            ("log", "keep", "7d"),
            ("declared", "default:keep", "1h"),
            ("sized", "keep", "7d 50GiB"),
            ("*pay*", "dedupe", "24h by body"),
            ("pay-any", "home", "any"),
            ("pay-one", "home", "one"),
            ("pay-single", "copies", "1"),
            ("jobs.fifo", "dedupe", "5m by header:aws.dedupe"),
            ("*/sorted*", "order", "all"),
        ];
        let policies =
            policies.map(|(pattern, key, value)| json!({"pattern": pattern, "key": key, "value": value}));
        let topics = [
            ("pay", "c", 900_000),
            ("pay-any", "c", 900_000),
            ("pay-one", "c", 0),
            ("pay-single", "c", 0),
            ("pay#ephemeral", "c", 0),
            ("local-pay", "c", 0),
            ("jobs.fifo", "sorted", 0),
            ("orders", "sorted", 0),
            ("looked-at", "sorted#ephemeral", 0),
            ("plain", "c", 0),
        ];
        let topics = topics.map(|(topic, channel, count)| {
            json!({"topic": topic, "message_count": count, "message_bytes": count * 10, "channels": [{"channel": channel}]})
        });
        let warnings = warnings_of(&[
            (200, json!({"bruit_version": "0.7.0"})),
            (200, json!({"policies": policies})),
            (200, json!({"topics": topics})),
            (200, json!({"usage": [{"topic": "pay", "bytes": 45_000_000}, {"topic": "pay-any", "bytes": 45_000}]})),
        ])
        .await;
        assert_eq!(
            Vec::from_iter(warnings.iter().filter_map(|it| it.split(':').next())),
            [
                "keep=7d of log has no size",
                "keep=1h of declared has no size",
                "pay has about 900,000 keys in its dedupe of 24 h",
                "pay gains a home because of dedupe",
                "orders gains a home because of the order of its channel sorted",
            ]
        );
    }

    #[tokio::test]
    async fn an_upgraded_node_is_asked_nothing_more_and_a_refusal_is_a_warning() {
        assert!(warnings_of(&[(200, json!({"bruit_version": "0.10.0"}))]).await.is_empty());
        let refused = warnings_of(&[(401, json!({"message": "UNAUTHORIZED"}))]).await;
        assert!(refused[0].contains("were not checked") && refused[0].contains("BRUIT_TOKEN"), "{refused:?}");
    }
}

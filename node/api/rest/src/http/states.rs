//! In every state, findings, `/mesh/queues`, `/metrics` and `/ping` agree.

use std::{sync::atomic::Ordering, time::Duration};

use serde_json::Value;

use super::fixture::{Clock, Fixture};

/// What each place says.
#[derive(Debug, PartialEq)]
struct Told {
    /// The web UI and `bruit doctor`.
    findings: Vec<String>,
    /// `bruit channels`: queues with what is wrong.
    queues: Vec<String>,
    /// `/metrics`, in the same form, and whether the node is healthy.
    metrics: Vec<String>,
    healthy: bool,
    /// `/ping`
    ping: (u16, String),
}

async fn told(node: &Fixture) -> Told {
    let json = async |target| serde_json::from_str::<Value>(&node.read(target).await.1).unwrap();
    let list = |of: &Value| of.as_array().unwrap().clone();
    let text = |of: &Value| of.as_str().unwrap_or_default().to_owned();
    let snapshot = json("/ui/data?rows=10&sort=both&fresh=1").await;
    let findings = list(&snapshot["findings"]);
    let findings = findings.iter().map(|one| format!("{} {}", text(&one["what"]), text(&one["says"])));
    let mut queues = Vec::new();
    for topic in list(&json("/mesh/queues").await["topics"]) {
        let name = text(&topic["topic"]);
        queues.push((format!("{name}/"), text(&topic["trouble"])));
        for channel in list(&topic["channels"]) {
            queues.push((format!("{name}/{}", text(&channel["channel"])), text(&channel["trouble"])));
        }
    }
    let queues = queues.into_iter().filter(|(_, trouble)| !trouble.is_empty());
    let (_, metrics) = node.read("/metrics").await;
    let troubles = metrics.lines().filter_map(|line| {
        let parts: Vec<&str> = line.strip_prefix("bruit_trouble{")?.split('"').collect();
        Some(format!("{}/{} {}", parts[1], parts[3], parts[5]))
    });
    Told {
        findings: findings.collect(),
        queues: queues.map(|(queue, trouble)| format!("{queue} {trouble}")).collect(),
        metrics: troubles.collect(),
        healthy: metrics.contains("\nbruit_healthy 1\n"),
        ping: node.read("/ping").await,
    }
}

#[tokio::test]
async fn a_queue_that_nobody_reads_is_named_everywhere_once_its_messages_are_old() {
    let (clock, env) = Clock::start();
    let node = Fixture::start_in(env).await;
    for target in
        ["/topic/create?topic=t", "/channel/create?topic=t&channel=c", "/pub?topic=t", "/pub?topic=u"]
    {
        assert_eq!(node.post(target, "x").await.0, 200);
    }
    node.watch.measure().await;
    let well =
        Told { findings: vec![], queues: vec![], metrics: vec![], healthy: true, ping: (200, "OK".into()) };
    assert_eq!(told(&node).await, well);
    clock.0.fetch_add(600_000, Ordering::Relaxed);
    node.watch.measure().await;
    let names = ["t/c unread", "u/ unread"].map(str::to_owned).to_vec();
    let findings = [
        "t / c has no consumer. 1 message waits.",
        "u has no channel. 1 message waits. If it needs no channel, set the policy unclaimed.",
    ];
    let mut told = told(&node).await;
    told.findings.sort_unstable();
    let findings = findings.map(str::to_owned).to_vec();
    assert_eq!(told, Told { findings, queues: names.clone(), metrics: names, ..well });
}

#[tokio::test]
async fn a_full_disk_is_told_with_one_reason() {
    let (_, env) = Clock::start();
    let node = Fixture::start_with(env, u64::MAX).await;
    while node.read("/ping").await.0 == 200 {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    let told = told(&node).await;
    let (status, why) = &told.ping;
    let why = why.strip_prefix("NOK - ").unwrap();
    assert_eq!(
        (*status, told.healthy, &told.findings),
        (500, false, &vec![format!("vm refuses publishes: {why}.")])
    );
}

#[tokio::test]
async fn an_emptied_channel_has_no_oldest_message_anywhere() {
    let (clock, env) = Clock::start();
    let node = Fixture::start_in(env).await;
    for target in ["/topic/create?topic=t", "/channel/create?topic=t&channel=c", "/pub?topic=t"] {
        assert_eq!(node.post(target, "x").await.0, 200);
    }
    clock.0.fetch_add(600_000, Ordering::Relaxed);
    node.watch.measure().await;
    let has_oldest = async || {
        let queues: Value = serde_json::from_str(&node.read("/mesh/queues").await.1).unwrap();
        let zero = "oldest_seconds{topic=\"t\",channel=\"c\"} 0\n";
        [
            queues["topics"][0]["channels"][0]["oldest_ms"].is_u64(),
            node.topics("").await[0]["channels"][0]["oldest_ms"].is_u64(),
            !node.read("/metrics").await.1.contains(zero),
        ]
    };
    assert_eq!(has_oldest().await, [true; 3]);
    node.post("/channel/empty?topic=t&channel=c", "").await;
    assert_eq!(has_oldest().await, [false; 3]);
}

//! nsqadmin's JSON API below `/api/`.

use std::collections::{BTreeMap, BTreeSet};

use axum::response::Response;
use bruit_fetch::{HttpServer, escaped};
use bruit_http::reply;
use bruit_wire::{ChannelName, TopicName};
use http::{Method, StatusCode, request::Parts};
use percent_encoding::percent_decode_str;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::{
    stats::{sum_of, topics_of, total},
    upstream::{Failure, Producer, Round, http_endpoint, list},
};

type Answer = Result<Value, Failure>;

/// The body of a request that changes something.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Change {
    topic: String,
    channel: String,
    action: String,
}

/// Answer a request for `path`, which follows `/api/`. `now` is in seconds since 1970.
pub(crate) async fn answer(round: &Round<'_>, head: &Parts, path: &str, body: &[u8], now: u64) -> Response {
    match route(round, head, path, body, now).await {
        Ok(mut answer) => {
            answer["message"] = round.message().into();
            reply::json(&answer)
        }
        Err(Failure { status, message, hint }) => reply::hinted(reply::message(status, &message), hint),
    }
}

async fn route(round: &Round<'_>, head: &Parts, path: &str, body: &[u8], now: u64) -> Answer {
    let decoded = Vec::from_iter(path.split('/').map(|part| percent_decode_str(part).decode_utf8_lossy()));
    let path: Vec<&str> = decoded.iter().map(AsRef::as_ref).collect();
    let change = || serde_json::from_slice::<Change>(body).map_err(|_| invalid("INVALID_BODY"));
    let is_inactive = head.uri.query().unwrap_or_default().split('&').any(|pair| pair == "inactive=true");
    match (head.method.as_str(), path.as_slice()) {
        ("GET", ["topics"]) if is_inactive => inactive_topics(round).await,
        ("GET", ["topics"]) => Ok(json!({ "topics": topic_names(round).await? })),
        ("POST", ["topics"]) => create(round, &change()?).await,
        (method, ["topics", topic, channel @ ..]) if channel.len() <= 1 => {
            let queue = Queue::new(topic, channel.first().copied())?;
            match method {
                "GET" => queue.stats(round, now).await,
                "DELETE" => queue.change(round, "delete").await,
                "POST" => match change()?.action.as_str() {
                    action @ ("pause" | "unpause" | "empty") => queue.change(round, action).await,
                    _ => Err(invalid("INVALID_ACTION")),
                },
                _ => Err(Failure::new(StatusCode::METHOD_NOT_ALLOWED, "METHOD_NOT_ALLOWED")),
            }
        }
        ("GET", ["nodes"]) => nodes(round).await,
        ("GET", ["nodes", name]) => node(round, name, now).await,
        ("DELETE", ["nodes", name]) => tombstone(round, name, &change()?.topic).await,
        ("GET", ["counter"]) => counter(round, now).await,
        _ => Err(absent("NOT_FOUND")),
    }
}

/// A topic, or one of its channels.
struct Queue<'a> {
    topic: &'a str,
    channel: Option<&'a str>,
}

impl<'a> Queue<'a> {
    fn new(topic: &'a str, channel: Option<&'a str>) -> Result<Self, Failure> {
        TopicName::new(topic).map_err(|_| invalid("INVALID_TOPIC"))?;
        channel.map(ChannelName::new).transpose().map_err(|_| invalid("INVALID_CHANNEL"))?;
        Ok(Self { topic, channel })
    }

    fn query(&self) -> String {
        let channel = self.channel.map(|channel| format!("&channel={}", escaped(channel)));
        format!("topic={}{}", escaped(self.topic), channel.unwrap_or_default())
    }

    fn target(&self, action: &str) -> String {
        format!("/{}/{action}?{}", self.channel.map_or("topic", |_| "channel"), self.query())
    }

    async fn stats(&self, round: &Round<'_>, now: u64) -> Answer {
        let producers = round.producers(Some(self.topic)).await?;
        let query = format!("&{}&include_clients={}", self.query(), self.channel.is_some());
        let topics = stats(round, &producers, &query, now).await?;
        match self.channel {
            None => total(&topics).ok_or_else(no_producer),
            Some(_) => {
                total(&Vec::from_iter(channels(&topics).cloned())).ok_or_else(|| absent("CHANNEL_NOT_FOUND"))
            }
        }
    }

    async fn change(&self, round: &Round<'_>, action: &str) -> Answer {
        let (producers, lookupds) = (round.producers(Some(self.topic)).await?, &round.upstreams.lookupds);
        if action == "delete" && !lookupds.is_empty() {
            round.ask(lookupds, Method::POST, &self.target(action)).await?;
        } else if producers.is_empty() {
            return Err(no_producer());
        }
        round.ask(&servers(&producers), Method::POST, &self.target(action)).await?;
        Ok(json!({}))
    }
}

async fn create(round: &Round<'_>, change: &Change) -> Answer {
    let queue = Queue::new(&change.topic, Some(change.channel.as_str()).filter(|name| !name.is_empty()))?;
    let named = Vec::from_iter(round.upstreams.all().cloned());
    round.ask(&named, Method::POST, &Queue { channel: None, ..queue }.target("create")).await?;
    if queue.channel.is_some() {
        round.ask(&round.upstreams.lookupds, Method::POST, &queue.target("create")).await?;
        let producers = round.producers(Some(queue.topic)).await?;
        round.ask(&servers(&producers), Method::POST, &queue.target("create")).await?;
    }
    Ok(json!({}))
}

async fn topic_names(round: &Round<'_>) -> Result<BTreeSet<String>, Failure> {
    match round.upstreams.lookupds.as_slice() {
        [] => active_topics(round).await,
        lookupds => Ok(names(&round.ask(lookupds, Method::GET, "/topics").await?, "topics")),
    }
}

async fn active_topics(round: &Round<'_>) -> Result<BTreeSet<String>, Failure> {
    Ok(names(round.producers(None).await?.iter().map(|producer| &producer.about), "topics"))
}

/// The topics that no nsqd has, with their channels.
async fn inactive_topics(round: &Round<'_>) -> Answer {
    let mut topics = BTreeMap::new();
    for topic in &topic_names(round).await? - &active_topics(round).await? {
        let target = format!("/channels?topic={}", escaped(&topic));
        let channels = names(&round.ask(&round.upstreams.lookupds, Method::GET, &target).await?, "channels");
        topics.insert(topic, (!channels.is_empty()).then_some(channels));
    }
    Ok(json!({ "topics": topics }))
}

async fn nodes(round: &Round<'_>) -> Answer {
    let mut nodes = Vec::from_iter(round.producers(None).await?.into_iter().map(|producer| producer.about));
    let version = |node: &Value| -> Vec<u64> {
        node["version"]
            .as_str()
            .unwrap_or_default()
            .split(['.', '-'])
            .map_while(|part| part.parse().ok())
            .collect()
    };
    let newest = nodes.iter().map(version).max().unwrap_or_default();
    for node in &mut nodes {
        node["out_of_date"] = (version(node) < newest).into();
        let describe =
            |(at, topic): (usize, _)| json!({ "topic": topic, "tombstoned": node["tombstones"][at] == true });
        node["topics"] = list(&node["topics"]).enumerate().map(describe).collect();
    }
    Ok(json!({ "nodes": nodes }))
}

async fn node(round: &Round<'_>, name: &str, now: u64) -> Answer {
    let topics = stats(round, &[producer(round, name).await?], "", now).await?;
    let (messages, clients) = (sum_of(&topics, "message_count"), sum_of(channels(&topics), "client_count"));
    Ok(json!({ "node": name, "topics": topics, "total_messages": messages, "total_clients": clients }))
}

/// Take a topic away from one nsqd.
async fn tombstone(round: &Round<'_>, name: &str, topic: &str) -> Answer {
    let (queue, producer) = (Queue::new(topic, None)?, producer(round, name).await?);
    let hide = format!("{}&node={}", queue.target("tombstone"), escaped(name));
    round.ask(&round.upstreams.lookupds, Method::POST, &hide).await?;
    // Without `nodes=here`, a bruit node would delete the topic in the whole mesh.
    round.ask(&[producer.server], Method::POST, &format!("{}&nodes=here", queue.target("delete"))).await?;
    Ok(json!({}))
}

async fn counter(round: &Round<'_>, now: u64) -> Answer {
    let topics = stats(round, &round.producers(None).await?, "&include_clients=false", now).await?;
    let row = |channel: &Value| {
        let key = ["topic_name", "channel_name", "node"];
        let fields = key.into_iter().chain(["message_count"]).map(|field| (field, channel[field].clone()));
        (key.map(|field| channel[field].as_str().unwrap_or_default()).join(":"), Value::from_iter(fields))
    };
    Ok(json!({ "stats": Value::from_iter(channels(&topics).map(row)) }))
}

/// Find a producer by its HTTP address. Callers cannot name any other server.
async fn producer(round: &Round<'_>, name: &str) -> Result<Producer, Failure> {
    let is_meant = |it: &Producer| {
        http_endpoint(&it.about).iter().chain([&it.server.endpoint]).any(|at| at.to_string() == name)
    };
    round.producers(None).await?.into_iter().find(is_meant).ok_or_else(|| absent("NODE_NOT_FOUND"))
}

/// The topics of each producer, one after the other.
async fn stats(
    round: &Round<'_>,
    producers: &[Producer],
    query: &str,
    now: u64,
) -> Result<Vec<Value>, Failure> {
    let answers = round.ask(&servers(producers), Method::GET, &format!("/stats?format=json{query}")).await?;
    Ok(producers.iter().zip(answers).flat_map(|(producer, stats)| topics_of(producer, stats, now)).collect())
}

fn channels(topics: &[Value]) -> impl Iterator<Item = &Value> {
    topics.iter().flat_map(|topic| list(&topic["channels"])).filter(|channel| channel.is_object())
}

fn servers(producers: &[Producer]) -> Vec<HttpServer> {
    producers.iter().map(|producer| producer.server.clone()).collect()
}

fn names<'a>(answers: impl IntoIterator<Item = &'a Value>, key: &str) -> BTreeSet<String> {
    answers
        .into_iter()
        .flat_map(|answer| list(&answer[key]))
        .filter_map(Value::as_str)
        .map(str::to_owned)
        .collect()
}

fn invalid(code: &str) -> Failure {
    Failure::new(StatusCode::BAD_REQUEST, code)
}

fn absent(code: &str) -> Failure {
    Failure::new(StatusCode::NOT_FOUND, code)
}

fn no_producer() -> Failure {
    Failure::new(StatusCode::BAD_GATEWAY, "UPSTREAM_ERROR: failed to query any nsqd: none has this topic")
}

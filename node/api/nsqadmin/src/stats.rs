//! From the `/stats` of several nsqds to the objects of nsqadmin's API. Pure.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use crate::upstream::{Producer, list};

const LATENCY: &str = "e2e_processing_latency";

/// The topics in one producer's `/stats`, with the fields that nsqadmin adds. `now` is in seconds since 1970.
pub(crate) fn topics_of(producer: &Producer, mut stats: Value, now: u64) -> Vec<Value> {
    let node = json!(producer.server.endpoint.to_string());
    let label = |queue: &mut Value| {
        queue["node"] = node.clone();
        queue["hostname"] = producer.about["hostname"].clone();
        queue["memory_depth"] = count(&queue["depth"]).saturating_sub(count(&queue["backend_depth"])).into();
        queue[LATENCY] = latency(std::slice::from_ref(queue));
        queue["nodes"] = Value::Null;
    };
    let topics = objects(&mut stats, "topics").map(|topic| {
        label(topic);
        let name = topic["topic_name"].clone();
        for channel in objects(topic, "channels") {
            label(channel);
            channel["topic_name"] = name.clone();
            for client in objects(channel, "clients") {
                client["node"] = node.clone();
                client["connected"] =
                    now.saturating_sub(count(&client["connect_ts"])).saturating_mul(1_000_000_000).into();
            }
        }
        topic.take()
    });
    topics.collect()
}

/// Add up one topic or one channel over the nodes that have it. `None` if none has.
pub(crate) fn total(parts: &[Value]) -> Option<Value> {
    let mut sum = json!({ "node": "*", "hostname": "", "nodes": parts, LATENCY: latency(parts) });
    for (key, first) in parts.first()?.as_object()? {
        let mut values = parts.iter().map(|part| &part[key]);
        sum[key] = match key.as_str() {
            "topic_name" | "channel_name" => first.clone(),
            "paused" => values.any(|paused| paused == true).into(),
            "clients" => values.flat_map(list).cloned().collect(),
            "channels" => {
                grouped(values.flat_map(list), "channel_name").filter_map(|parts| total(&parts)).collect()
            }
            _ if ["depth", "_count", "_bytes"].iter().any(|end| key.ends_with(end)) => {
                sum_of(parts, key).into()
            }
            _ => continue,
        };
    }
    Some(sum)
}

/// The sum of a field.
pub(crate) fn sum_of<'a>(objects: impl IntoIterator<Item = &'a Value>, key: &str) -> u64 {
    objects.into_iter().map(|object| count(&object[key])).fold(0, u64::saturating_add)
}

/// Each quantile's range over `queues`, and its mean weighted by their message counts.
fn latency(queues: &[Value]) -> Value {
    let latencies = || queues.iter().map(|queue| &queue[LATENCY]);
    let samples = latencies().flat_map(|latency| {
        list(&latency["percentiles"])
            .map(|it| json!({ "quantile": it["quantile"], "value": it["value"], "count": latency["count"] }))
    });
    let samples: Vec<Value> = samples.collect();
    let merge = |samples: Vec<Value>| {
        let values = || samples.iter().map(|sample| count(&sample["value"]));
        let messages = sum_of(&samples, "count");
        let weighted: f64 =
            samples.iter().map(|it| count(&it["value"]) as f64 * count(&it["count"]) as f64).sum();
        let mean = (weighted / messages.max(1) as f64) as u64;
        json!({
            "quantile": samples[0]["quantile"], "count": messages,
            "value": mean, "average": mean, "min": values().min(), "max": values().max(),
        })
    };
    let percentiles: Vec<Value> = grouped(samples.iter(), "quantile").map(merge).collect();
    json!({ "count": sum_of(latencies(), "count"), "percentiles": (!percentiles.is_empty()).then_some(percentiles) })
}

fn grouped<'a>(objects: impl Iterator<Item = &'a Value>, key: &str) -> impl Iterator<Item = Vec<Value>> {
    let mut groups: BTreeMap<String, Vec<Value>> = BTreeMap::new();
    for object in objects {
        groups.entry(object[key].to_string()).or_default().push(object.clone());
    }
    groups.into_values()
}

/// The objects in an array field. Only objects can be indexed for writing without a panic.
fn objects<'a>(parent: &'a mut Value, key: &str) -> impl Iterator<Item = &'a mut Value> {
    parent.get_mut(key).and_then(Value::as_array_mut).into_iter().flatten().filter(|item| item.is_object())
}

fn count(value: &Value) -> u64 {
    value.as_u64().unwrap_or_default()
}

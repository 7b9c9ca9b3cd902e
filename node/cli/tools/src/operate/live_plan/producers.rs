//! The producers of an exported plan: their rates, and the keys in their messages. No key's value gets into the plan.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    iter,
    time::Duration,
};

use bruit_fetch::escaped;
use bruit_plans::json::{list, number, text};
use bruit_policy::{Key, Policies, Policy, Trial};
use bruit_queues::messages::{
    message::{MESSAGES_MAX, Message},
    tail::Page,
};
use bruit_wire::TopicName;
use serde_json::Value;

use super::Names;
use crate::client::http::Http;

/// A simulation bundles messages only as far as its quietest producer allows. One with this share of the load is no hindrance.
const QUIETEST_SHARE: f64 = 1.0 / 3000.0;
/// The rates of two topics are sampled apart, so a rest below this share is noise.
const NOISE: f64 = 0.2;
/// How many values a key is assumed to have if no message shows it.
const ASSUMED_VALUES: usize = 100;

/// What is published to one topic.
pub(super) struct Load {
    topic: String,
    per_second: f64,
    size: u64,
    /// The lines about its keys.
    keys: String,
}

/// The load of a topic, at the rate of its busiest five minutes of the last day, or at the present one if that is higher.
pub(super) fn load(earlier: &Value, topic: &Value, between: Duration) -> Option<Load> {
    let messages = number(&topic["message_count"]);
    let size = number(&topic["message_bytes"]).checked_div(messages)?.min(1 << 20);
    let present = messages.saturating_sub(number(&earlier["message_count"])) as f64 / between.as_secs_f64();
    let per_second = list(&topic["published"]).iter().filter_map(Value::as_f64).fold(present, f64::max);
    Some(Load { topic: text(&topic["topic"]).to_owned(), per_second, size, keys: String::new() })
}

pub(super) fn producers(loads: &[Load], names: &mut Names) -> String {
    let total: f64 = loads.iter().map(|load| load.per_second).sum();
    let least = (total * QUIETEST_SHARE).clamp(1.0 / 60.0, 1.0);
    let mut tables = String::new();
    for Load { topic, per_second, size, keys } in loads {
        let rate = match per_second.max(least) {
            rate if rate < 10.0 => format!("{:.0}/m", rate * 60.0),
            rate => format!("{rate:.0}/s"),
        };
        let remark = if *per_second < least { "  # rounded up" } else { "" };
        let name = names.claim(topic);
        tables += &format!(
            "\n[producers.{name}]\ntopic = {topic:?}\nrate = {rate:?}{remark}\nsize = {size}\n{keys}"
        );
    }
    tables
}

/// Take from each load what the plan's routes will bring to its topic, and leave out those that only routes feed.
pub(super) fn without_routed(mut loads: Vec<Load>, policies: &Policies) -> Vec<Load> {
    // A source reaches more topics than its targets do.
    loads.sort_by_cached_key(|load| Reverse(reached_from(&load.topic, policies).len()));
    let mut routed = BTreeMap::<String, f64>::new();
    loads.retain_mut(|load| {
        if let Some(brought) = routed.get(&load.topic) {
            if load.per_second - brought <= load.per_second * NOISE {
                return false;
            }
            load.per_second -= brought;
        }
        for target in reached_from(&load.topic, policies) {
            *routed.entry(target).or_default() += load.per_second;
        }
        true
    });
    loads
}

/// A topic, and those to which routes bring a message that meets no condition.
fn reached_from(topic: &str, policies: &Policies) -> Vec<String> {
    let Ok(topic) = TopicName::new(topic) else { return Vec::new() };
    let reached = policies.route(&topic, iter::once(b"{}"[..].into())).unwrap_or_default();
    reached.iter().map(|it| it.topic.to_string()).collect()
}

impl Load {
    /// Give its messages the keys that policies read on their way, with as many values as the latest messages have.
    pub(super) async fn add_keys(&mut self, http: &Http, all: &[Policy], policies: &Policies) {
        let topics = reached_from(&self.topic, policies);
        let on_its_way =
            all.iter().map(Policy::plain).filter(|it| topics.iter().any(|topic| it.matches_topic(topic)));
        let (mut lines, mut sample) = (BTreeMap::new(), None);
        for policy in on_its_way {
            let Policy { pattern, key: name, value } = &policy;
            match Trial::of(&policy) {
                None | Some(Trial::Key(Key::Body)) => {}
                Some(Trial::Key(key) | Trial::Priority(key)) if !matches!(key, Key::UpTo(_)) => {
                    if sample.is_none() {
                        sample = Some(latest_messages(http, &self.topic).await);
                    }
                    let values = values_of(&key, name, sample.as_deref().unwrap_or_default());
                    let written = value.split_once("by ").unwrap_or_default().1.trim().to_owned();
                    if name == "dedupe" || !lines.contains_key(&written) {
                        lines.insert(written, values);
                    }
                }
                Some(_) => {
                    self.keys += &format!(
                        "# check this: its messages lack what {name} of {pattern} looks for; `file` can supply that\n"
                    )
                }
            }
        }
        if lines.keys().any(|key| key.starts_with("header:")) {
            self.keys += "protocol = \"http\"\n";
        }
        self.keys.extend(lines.iter().map(|(key, values)| format!("keys.{key:?} = {values}\n")));
    }
}

/// None if the token may not read them.
async fn latest_messages(http: &Http, topic: &str) -> Vec<Message> {
    let page = http.json(&format!("/mesh/messages?topic={}&last={MESSAGES_MAX}", escaped(topic))).await;
    let page = page.ok().and_then(|page| serde_json::from_value::<Page>(page).ok());
    page.into_iter().flat_map(|page| page.messages).map(|it| it.value).collect()
}

/// How many values the key of a policy has, as TOML with a comment.
fn values_of(key: &Key, policy: &str, sample: &[Message]) -> String {
    let read = |message: &Message| match key {
        Key::Header(name) => {
            Some(message.headers.as_ref()?.get(&name.to_ascii_lowercase())?.clone().into_bytes())
        }
        key => Some(key.read(&message.bytes()?[..])?.into_owned()),
    };
    match BTreeSet::from_iter(sample.iter().filter_map(read)).len() {
        _ if policy == "dedupe" => "\"unique\"".to_owned(),
        0 => format!("{ASSUMED_VALUES}  # check this: no recent message shows it"),
        count => format!("{count}  # in the last {} messages", sample.len()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_topic_keeps_only_the_load_that_routes_do_not_bring() {
        let route =
            |(from, to)| bruit_policy::Route::new(from, to, bruit_policy::When::Always).unwrap().to_policy();
        let policies = Policies::new([("z", "b"), ("b", "a")].into_iter().map(route));
        let loads = [("a", 30.0), ("b", 10.5), ("z", 10.0)].map(|(topic, per_second)| Load {
            topic: topic.to_owned(),
            per_second,
            size: 1,
            keys: String::new(),
        });
        let left = without_routed(loads.into(), &policies);
        assert_eq!(
            Vec::from_iter(left.iter().map(|it| (it.topic.as_str(), it.per_second))),
            [("z", 10.0), ("a", 20.0)]
        );
    }

    #[test]
    fn a_quiet_topic_keeps_its_rate_unless_that_would_keep_a_busy_one_from_being_bundled() {
        let write = |rates: [f64; 2]| {
            let loads = rates.map(|per_second| Load {
                topic: "t".to_owned(),
                per_second,
                size: 1,
                keys: String::new(),
            });
            producers(&loads, &mut Names(BTreeSet::new()))
        };
        assert!(write([0.1, 50.0]).contains("rate = \"6/m\"\n"));
        assert!(write([0.1, 12_000.0]).contains("rate = \"60/m\"  # rounded up\n"));
    }
}

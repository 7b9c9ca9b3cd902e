//! The queues of the whole mesh, as any of its nodes reports them at `GET /mesh/queues`.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    fmt::{self, Display},
    process::ExitCode,
};

use bruit_cluster::ask::NodeName;
use bruit_fetch::escaped;
use bruit_gossip::NodeId;
use bruit_watch::watch::rows::{ChannelRow, TopicRow};
use bruit_wire::{
    ChannelName, TopicName,
    human::{counted, grouped},
};
use serde::Deserialize;
use serde_json::Value;
use strsim::damerau_levenshtein;

use super::{
    http::{self, Http},
    queue_name::QueueName,
};
use crate::terminal::{
    exit::{NOT_FOUND, exit_code, stop},
    table,
};

/// Most queues that a sentence names.
const NAMED_MAX: usize = 5;
/// Most names to suggest for an unknown one.
const SUGGESTED_MAX: usize = 3;

/// Every queue, and the nodes that did not report theirs.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Queues {
    /// The id of the node that answered.
    node: Option<NodeId>,
    pub(crate) topics: Vec<TopicRow>,
    pub(crate) missing: Vec<Missing>,
}

/// A node that did not answer, or is down.
#[derive(Debug, Deserialize)]
pub(crate) struct Missing {
    #[serde(flatten)]
    pub(crate) at: NodeName,
    pub(crate) why: String,
    /// What the node was last known to hold.
    #[serde(default)]
    topics: Vec<TopicRow>,
}

/// Unread messages by queue: `topic/channel`, or `topic` for messages that no channel has received yet.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Unread(BTreeMap<String, u64>);

/// Request the queues of one topic, as JSON. `None` if the mesh does not know the topic.
///
/// # Errors
/// As [`Http::json`].
pub(crate) async fn document_of(http: &Http, topic: &TopicName) -> anyhow::Result<Option<Value>> {
    http.json_if_known(&format!("/mesh/queues?topic={}", escaped(topic.as_str()))).await
}

/// Request every queue of the mesh.
///
/// # Errors
/// As [`Http::json`] and [`Queues::read`].
pub(crate) async fn all(http: &Http) -> anyhow::Result<Queues> {
    Queues::read(&http.json("/mesh/queues").await?)
}

/// Return what was `found` about a queue. If the mesh does not know the queue, suggest similar names and stop the command.
pub(crate) async fn known<T>(http: &Http, queue: &QueueName, found: Option<T>) -> anyhow::Result<T> {
    if let Some(found) = found {
        return Ok(found);
    }
    // Without an answer there are no suggestions, but the name is still unknown.
    let queues = all(http).await.unwrap_or_default();
    queues.check_name(queue, false)?;
    Err(stop(
        NOT_FOUND,
        queues.unknown(queue.topic.as_str(), queue.channel.as_ref().map(ChannelName::as_str)),
    ))
}

impl Queues {
    /// Read an answer to `/mesh/queues`.
    ///
    /// # Errors
    /// The document has another form.
    pub(crate) fn read(document: &Value) -> anyhow::Result<Self> {
        http::read(document, "reports its queues")
    }

    /// Keep only one topic, or one channel of it.
    pub(crate) fn keep(&mut self, topic: &str, channel: Option<&str>) {
        self.lists().for_each(|topics| topics.retain(|known| known.topic == topic));
        self.retain(|_, row| channel.is_none() || row.map(|row| row.channel.as_str()) == channel);
    }

    /// Keep only the `wanted` channels of each topic. `None` stands for the messages that no channel has received yet.
    pub(crate) fn retain(&mut self, wanted: impl Fn(&str, Option<&ChannelRow>) -> bool) {
        for row in self.lists().flatten() {
            if !wanted(&row.topic, None) {
                row.depth = 0;
            }
            row.channels.retain(|channel| wanted(&row.topic, Some(channel)));
        }
    }

    /// The topics of the nodes that answered, and those of each node that did not.
    fn lists(&mut self) -> impl Iterator<Item = &mut Vec<TopicRow>> {
        [&mut self.topics].into_iter().chain(self.missing.iter_mut().map(|missing| &mut missing.topics))
    }

    /// The channels of the nodes that answered, with their topics.
    pub(crate) fn channels(&self) -> impl Iterator<Item = (&TopicRow, &ChannelRow)> {
        self.topics.iter().flat_map(|topic| topic.channels.iter().map(move |channel| (topic, channel)))
    }

    /// Whether any node has a channel.
    pub(crate) fn has_channels(&self) -> bool {
        self.known_topics().any(|topic| !topic.channels.is_empty())
    }

    /// Unread messages of all nodes, including what missing nodes were last known to hold.
    pub(crate) fn unread(&self) -> Unread {
        Unread::of(self.known_topics(), ChannelRow::unfinished)
    }

    /// Unread messages of all nodes that no channel has received yet.
    pub(crate) fn unread_outside_channels(&self) -> Unread {
        let mut unread = self.unread();
        unread.0.retain(|queue, _| !queue.contains('/'));
        unread
    }

    /// Unread messages that the answering node holds itself.
    pub(crate) fn unread_here(&self) -> Unread {
        self.unread_here_of(self.topics.iter())
    }

    /// What is unread here in the topics of which a replica has all its messages, or in the others.
    pub(crate) fn unread_here_if_copied(&self, is_copied: bool) -> Unread {
        let copied = |row: &TopicRow| {
            row.nodes.iter().any(|part| Some(part.at.node) == self.node && part.value.copied)
        };
        self.unread_here_of(self.topics.iter().filter(|row| copied(row) == is_copied))
    }

    fn unread_here_of<'a>(&self, topics: impl Iterator<Item = &'a TopicRow>) -> Unread {
        Unread::of(topics, |row| {
            let own = row.nodes.iter().filter(|part| Some(part.at.node) == self.node);
            own.map(|part| part.value.unfinished()).sum()
        })
    }

    /// Unread messages that the answering node holds in queues without any consumer.
    pub(crate) fn unread_of_nobody(&self) -> Unread {
        let mut unread = self.unread_here();
        for (topic, channel) in self.channels().filter(|(_, channel)| channel.consumers > 0) {
            unread.0.remove(&format!("{}/{}", topic.topic, channel.channel));
        }
        unread
    }

    /// Some `unread` messages in words, which show whether all nodes have counted.
    pub(crate) fn counted(&self, unread: &Unread) -> String {
        format!("{}{}", at_least(&self.missing), unread.list("unread message"))
    }

    /// The nodes that have not counted, as the end of a sentence.
    pub(crate) fn uncounted(&self) -> String {
        let clause = |Missing { at, .. }: &Missing| format!("; {at} did not respond, and may have more");
        self.missing.iter().map(clause).collect()
    }

    /// The consumers that are connected, in words: `2 consumers of orders/billing`.
    pub(crate) fn consumers(&self) -> Option<String> {
        let consumers = Unread::of(self.topics.iter(), |row| row.consumers);
        (!consumers.is_empty()).then(|| consumers.list("consumer"))
    }

    /// The exit code of a command that shows the queues: an answer without some nodes is partial.
    pub(crate) fn exit_code(&self) -> ExitCode {
        exit_code(&self.missing)
    }

    pub(super) fn known_topics(&self) -> impl Iterator<Item = &TopicRow> {
        self.topics.iter().chain(self.missing.iter().flat_map(|missing| &missing.topics))
    }

    fn unknown(&self, topic: &str, channel: Option<&str>) -> String {
        match channel {
            Some(channel) if self.known_topics().any(|known| known.topic == topic) => {
                format!("the topic {topic} has no channel {channel}{}", self.similar_channels(topic, channel))
            }
            _ => format!("the mesh does not know the topic {topic}{}", self.similar_topics(topic)),
        }
    }

    fn channels_of<'a>(&'a self, topic: &'a str) -> impl Iterator<Item = &'a str> {
        let rows = self.known_topics().filter(move |known| known.topic == topic);
        rows.flat_map(|row| &row.channels).map(|known| known.channel.as_str())
    }

    pub(crate) fn knows_channel(&self, topic: &str, channel: &str) -> bool {
        self.channels_of(topic).any(|known| known == channel)
    }

    /// Suggest channels for a name that a topic does not have, as the end of a sentence.
    pub(crate) fn similar_channels(&self, topic: &str, channel: &str) -> String {
        suggestion(channel, self.channels_of(topic))
    }

    /// Suggest topics for a name that the mesh does not know, as the end of a sentence.
    pub(crate) fn similar_topics(&self, topic: &str) -> String {
        if let Some(exchange) = self.known_topics().find(|known| known.amqp_name.as_deref() == Some(topic)) {
            return format!("; did you mean '{}'?", table::printable(&exchange.label()));
        }
        let labels = Vec::from_iter(self.known_topics().map(TopicRow::label));
        suggestion(topic, labels.iter().map(|label| &**label))
    }
}

/// What comes before a count that lacks the `missing` nodes.
pub(crate) const fn at_least<T>(missing: &[T]) -> &'static str {
    if missing.is_empty() { "" } else { "at least " }
}

/// Suggest names that were probably meant by `wanted`, the nearest first, as the end of a sentence.
fn suggestion<'a>(wanted: &str, known: impl Iterator<Item = &'a str>) -> String {
    let distances = known.map(|name| (damerau_levenshtein(name, wanted), name));
    let near: BTreeSet<(usize, &str)> =
        distances.filter(|(distance, name)| *distance <= (name.len() / 3).max(1)).collect();
    let names: Vec<&str> = near.into_iter().take(SUGGESTED_MAX).map(|(_, name)| name).collect();
    if names.is_empty() {
        return String::new();
    }
    format!("; did you mean {}?", table::printable(&names.join(" or ")))
}

impl Missing {
    /// Unread messages that the node was last known to hold.
    pub(crate) fn unread(&self) -> Unread {
        Unread::of(self.topics.iter(), ChannelRow::unfinished)
    }
}

impl Display for Missing {
    /// Writes a line such as `h4, down for 2 min: 499 messages of invoices/bill`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let unread = self.unread();
        let held = if unread.is_empty() { "no known messages".to_owned() } else { unread.list("message") };
        write!(f, "{}, {}: {held}", self.at, table::printable(&self.why))
    }
}

impl Unread {
    /// Count the messages of `topics` and their channels, of which `count` says how many matter.
    fn of<'a>(topics: impl Iterator<Item = &'a TopicRow>, count: impl Fn(&ChannelRow) -> u64) -> Self {
        let mut unread = BTreeMap::new();
        for topic in topics {
            let own = (topic.topic.clone(), count(&topic.outside_channels()));
            let channels = topic
                .channels
                .iter()
                .map(|channel| (format!("{}/{}", topic.topic, channel.channel), count(channel)));
            for (queue, messages) in [own].into_iter().chain(channels).filter(|(_, messages)| *messages > 0) {
                *unread.entry(queue).or_default() += messages;
            }
        }
        Self(unread)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&str, u64)> {
        self.0.iter().map(|(queue, messages)| (queue.as_str(), *messages))
    }

    pub(crate) fn total(&self) -> u64 {
        self.0.values().sum()
    }

    /// List the queues, those with most messages first: `499 messages of invoices/bill, 12 of orders`. `noun` is
    /// the singular of what is counted.
    pub(crate) fn list(&self, noun: &str) -> String {
        let mut queues: Vec<(&String, u64)> = self.0.iter().map(|(queue, count)| (queue, *count)).collect();
        queues.sort_by_key(|(_, messages)| Reverse(*messages));
        let rest: u64 = queues.iter().skip(NAMED_MAX).map(|(_, messages)| messages).sum();
        let mut parts: Vec<String> = Vec::new();
        for (queue, messages) in queues.into_iter().take(NAMED_MAX) {
            let messages = if parts.is_empty() { counted(messages, noun) } else { grouped(messages as f64) };
            parts.push(format!("{messages} of {queue}"));
        }
        if rest > 0 {
            parts.push(format!("{} of other queues", grouped(rest as f64)));
        }
        table::printable(&parts.join(", "))
    }
}

/// An answer to `/mesh/queues`: `orders/billing` with two consumers, and `h4`, which is down.
#[cfg(test)]
pub(crate) fn example() -> Value {
    serde_json::json!({ "node": "000000000000000a", "new": 1,
        "topics": [
            { "topic": "orders", "paused": false, "depth": 0, "message_count": 1234, "in_per_s": 12.7,
              "nodes": [{ "node": "000000000000000a", "host": "h1", "depth": 0, "message_count": 1234, "paused": false },
                        { "node": "000000000000000b", "host": "h2", "depth": 0, "message_count": 9, "paused": false }],
              "channels": [
                { "channel": "billing", "depth": 1099, "in_flight": 3, "deferred": 0, "consumers": 2,
                  "paused": false, "out_per_s": 10.0, "oldest_ms": 120_000, "nodes": [
                    { "node": "000000000000000a", "host": "h1", "depth": 1090, "in_flight": 3, "deferred": 0,
                      "consumers": 2, "paused": false, "oldest_ms": 120_000 },
                    { "node": "000000000000000b", "host": "h2", "depth": 9, "in_flight": 0, "deferred": 0,
                      "consumers": 0, "paused": false, "oldest_ms": null }] }] }],
        "missing": [
            { "node": "000000000000000d", "host": "h4", "why": "down for 2 min", "as_of_ms": 130_000, "topics": [
                { "topic": "invoices", "depth": 0, "channels": [
                    { "channel": "bill", "depth": 498, "in_flight": 0, "deferred": 1 }] }] }] })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::terminal::exit::IN_PART;

    #[test]
    fn a_missing_node_is_shown_with_what_it_was_last_known_to_hold() {
        let queues = Queues::read(&example()).unwrap();
        assert_eq!(queues.missing[0].to_string(), "h4, down for 2 min: 499 messages of invoices/bill");
        assert_eq!(queues.exit_code(), ExitCode::from(IN_PART));
        let silent = serde_json::json!({ "node": "000000000000000e", "host": "", "why": "no\u{1b} response", "topics": [] });
        assert_eq!(
            Missing::deserialize(&silent).unwrap().to_string(),
            "000000000000000e, no response: no known messages"
        );
        assert_eq!(Queues::default().exit_code(), ExitCode::SUCCESS);
    }

    #[test]
    fn unread_messages_are_counted_on_all_nodes_or_on_the_one_that_answers() {
        let mut queues = Queues::read(&example()).unwrap();
        assert_eq!(queues.unread().list("message"), "1,102 messages of orders/billing, 499 of invoices/bill");
        assert_eq!(queues.unread_here().list("unread message"), "1,093 unread messages of orders/billing");
        queues.keep("invoices", Some("bill"));
        assert!(queues.has_channels());
        assert_eq!((queues.unread().total(), queues.unread_here().total()), (499, 0));
        queues.keep("invoices", Some("none"));
        assert!(!queues.has_channels() && queues.unread().is_empty());
    }

    #[test]
    fn a_long_list_of_queues_is_cut_short() {
        let unread = Unread((1..=8).map(|count| (format!("t{count}"), count)).collect());
        let list = "8 messages of t8, 7 of t7, 6 of t6, 5 of t5, 4 of t4, 6 of other queues";
        assert_eq!(unread.list("message"), list);
        assert_eq!(Unread([("t".to_owned(), 1)].into()).list("message"), "1 message of t");
    }

    #[test]
    fn similar_names_are_suggested_for_an_unknown_one() {
        let queues = Queues::read(&example()).unwrap();
        for (topic, channel, text) in [
            ("ordres", None, "the mesh does not know the topic ordres; did you mean orders?"),
            ("invoice", Some("bill"), "the mesh does not know the topic invoice; did you mean invoices?"),
            ("orders", Some("biling"), "the topic orders has no channel biling; did you mean billing?"),
            ("invoices", Some("audit"), "the topic invoices has no channel audit"),
        ] {
            assert_eq!(queues.unknown(topic, channel), text);
        }
        let topics = ["payments", "orders.eu", "orders", "orders"];
        assert_eq!(suggestion("orderss", topics.into_iter()), "; did you mean orders or orders.eu?");
        let topics = ["mail4", "mail3", "mail2", "mail1"];
        assert_eq!(suggestion("mail", topics.into_iter()), "; did you mean mail1 or mail2 or mail3?");
    }
}

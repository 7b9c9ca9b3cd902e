//! An event as JSON. Programs read it, so fields may be added but not changed.

use serde::{Deserialize, Serialize};

/// How many changes, and how many other events, a screen gets.
pub(crate) const LATEST: usize = 200;

/// Something that happened in the mesh.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Event {
    /// Unique in the mesh.
    pub id: String,
    /// When it happened, in milliseconds since 1970.
    pub at_ms: u64,
    /// Its kind, such as `node_down`.
    pub event: String,
    pub level: Level,
    /// A sentence for people.
    pub text: String,
    /// The node that recorded it.
    pub node: String,
    pub host: String,
    /// The id of the node that it is about, if that is another one.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub subject: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub topic: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub channel: String,
    /// The kind of finding that began or ended.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub finding: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub messages: Option<u64>,
    #[serde(flatten)]
    pub change: Option<Change>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Level {
    Error,
    Warning,
    #[default]
    #[serde(other)]
    Info,
}

/// Who changed what.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    /// The words of the endpoint's path: `channel pause`.
    pub what: String,
    /// The node, client or policy pattern that the request named.
    pub on: String,
    /// The token's identity, or the name that the request gave.
    pub who: String,
    /// The client's IP address.
    pub from: String,
}

impl Event {
    pub fn new(event: &str, level: Level, text: String) -> Self {
        Self { event: event.to_owned(), level, text, ..Self::default() }
    }

    /// `None` for a message that is not an event. Older nodes let anybody publish to the topic.
    pub fn parse(body: &[u8]) -> Option<Self> {
        let event: Self = serde_json::from_slice(body).ok()?;
        [&event.id, &event.event, &event.text, &event.node]
            .iter()
            .all(|field| !field.is_empty())
            .then_some(event)
    }
}

/// The newest `count` events, oldest first, each once. Several replicas may have returned the same one.
pub fn newest(mut events: Vec<Event>, count: usize) -> Vec<Event> {
    events.sort_by(|one, other| (one.at_ms, &one.id).cmp(&(other.at_ms, &other.id)));
    events.dedup_by(|one, other| one.id == other.id);
    events.split_off(events.len().saturating_sub(count))
}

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

    /// `None` for a message that is not an event. The topic may store such ones from before it was reserved.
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

/// Leave out each stop or return that another node has just recorded too. The events are the oldest first.
///
/// Nodes of different versions do not rely on each other to record those, and a node records its own start in any case.
pub(crate) fn without_repeats(events: Vec<Event>) -> Vec<Event> {
    const SAME_MS: u64 = 60_000;
    let mut kept = Vec::<Event>::new();
    for event in events {
        let Some((subject, state)) = event.change_of_state() else {
            kept.push(event);
            continue;
        };
        let last = kept.iter_mut().rfind(|it| it.change_of_state().is_some_and(|it| it.0 == subject));
        let is_same = |it: &&mut Event| {
            it.node != event.node
                && it.change_of_state().is_some_and(|it| it.1 == state)
                && event.at_ms.abs_diff(it.at_ms) < SAME_MS
        };
        match last.filter(is_same) {
            // A return also says for how long the node was away.
            Some(last) if last.event == "node_started" => *last = Event { at_ms: last.at_ms, ..event },
            Some(_) => {}
            None => kept.push(event),
        }
    }
    kept
}

impl Event {
    /// The node and its new state, if that is what has happened.
    fn change_of_state(&self) -> Option<(&str, &str)> {
        match self.event.as_str() {
            "node_started" => Some((&self.node, "node_back")),
            state @ ("node_back" | "node_down" | "node_stopped" | "node_retired") => {
                Some((&self.subject, state))
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stop_or_return_is_listed_once_however_many_nodes_record_it() {
        let listed = |all: &[(u64, &str, &str)]| {
            let event = |(second, node, kind): &(u64, &str, &str)| {
                let (node, event, subject) = ((*node).to_owned(), format!("node_{kind}"), "c".to_owned());
                Event { at_ms: second * 1000, node, event, subject, ..Event::default() }
            };
            Vec::from_iter(without_repeats(all.iter().map(event).collect()).into_iter().map(|it| it.event))
        };
        let restart = [
            (0, "a", "stopped"),
            (1, "b", "stopped"),
            (3, "c", "started"),
            (4, "b", "back"),
            (4, "a", "back"),
        ];
        assert_eq!(listed(&restart), ["node_stopped", "node_back"]);
        let twice =
            [(0, "a", "down"), (1, "a", "back"), (2, "b", "down"), (3, "c", "started"), (4, "c", "started")];
        assert_eq!(listed(&twice).len(), twice.len());
    }
}

//! What a token with the permission `manage` and no scope may see of the watch. Whatever is not named here is hidden. Pure.
//!
//! Other nodes are told whose question it is, so that they sum, rank and cap only the team's queues. Nothing relies on that:
//! the node that was asked filters all answers again.

use std::sync::Arc;

use bruit_fetch::escaped;
use bruit_wire::auth::Grant;

use super::{
    buffer_row::Owner,
    findings::Finding,
    rows::{ClientRow, TopicRow},
};
use crate::events::event::{Change, Event};

/// Longest parameter for other nodes, in bytes. A URL has at most 64 KiB, and names topics too.
const PARAMETER_MAX: usize = 16 * 1024;

/// The findings about nodes that concern every team, with sentences that have no names and counts of others.
const OF_NODES: [(&str, &str); 8] = [
    ("down", "is down."),
    ("stopped", "has left and not returned."),
    ("refusing", "refuses publishes."),
    ("disk_low", "is low on disk space."),
    ("disk_stuck", "cannot write."),
    ("lost", "has lost messages, which may be of any team."),
    ("missing", "may have lost messages, which may be of any team."),
    ("unserved", "has messages that no node serves, which may be of any team."),
];
/// Those that name queues. For a team they are made from its own queues alone.
const OF_OWN_QUEUES: [&str; 3] = ["no_home", "push_paused", "push_failing"];

/// The owner of such a token.
#[derive(Debug, Clone)]
pub struct Team(Arc<Grant>);

impl Team {
    pub const fn new(grant: Arc<Grant>) -> Self {
        Self(grant)
    }

    /// What to append to the query for another node. Nothing if the team has too many patterns.
    pub fn query(&self) -> String {
        let query = format!("&team={}", escaped(self.0.managed_as_reply()));
        if query.len() > PARAMETER_MAX { String::new() } else { query }
    }

    /// Read the parameter `team` of another node's request.
    pub fn parse(parameter: &str) -> Option<Self> {
        Grant::parse(parameter.as_bytes()).ok().map(|grant| Self(Arc::new(grant)))
    }

    /// Whose buffering sidecars it sees.
    pub fn owner(&self) -> Owner {
        Owner::of(&self.0)
    }

    /// Whether it manages some channel of a topic, and so sees what is published there.
    pub fn sees(&self, topic: &str) -> bool {
        self.0.manages_part_of(topic)
    }

    /// Whether it manages a channel, or the whole topic if `channel` is empty. Both may be patterns.
    pub fn owns(&self, topic: &str, channel: &str) -> bool {
        !topic.is_empty() && self.0.manages(topic, Some(channel).filter(|it| !it.is_empty()))
    }

    /// The same for `TOPIC/CHANNEL`, or whether it sees `TOPIC`.
    pub(super) fn sees_queue(&self, queue: &str) -> bool {
        queue.split_once('/').map_or_else(|| self.sees(queue), |(topic, channel)| self.owns(topic, channel))
    }

    /// A topic's row without the channels of others.
    pub fn topic(&self, mut row: TopicRow) -> Option<TopicRow> {
        if !self.sees(&row.topic) {
            return None;
        }
        if !self.owns(&row.topic, "") {
            row.channels.retain(|it| self.owns(&row.topic, &it.channel));
            row.channel_count = row.channels.len() as u64;
            row.waiting = row.depth + row.channels.iter().map(|it| it.depth).sum::<u64>();
            (row.trouble, row.local.latency) = (None, None);
        }
        Some(row)
    }

    /// Whether a client consumes one of its channels, or publishes under its identity.
    pub(super) fn has_client(&self, client: &ClientRow) -> bool {
        match client.topic.is_empty() {
            true => !client.identity.is_empty() && client.identity == self.0.identity,
            false => self.owns(&client.topic, &client.channel),
        }
    }

    /// Whether a change was made to one of its queues, or to a policy or route whose pattern lies within them.
    pub(super) fn has_change(&self, topic: &str, channel: &str, change: &Change) -> bool {
        if topic.is_empty() && change.what.starts_with("policies ") {
            let (topics, channels) = change.on.split_once('/').unwrap_or((&change.on, ""));
            return self.owns(topics, channels);
        }
        self.owns(topic, channel)
    }

    /// An event as the team may read it.
    pub fn event(&self, event: &Event) -> Option<Event> {
        let Event { topic, channel, host, .. } = event;
        match (event.event.as_str(), &event.change) {
            (_, Some(change)) => self.has_change(topic, channel, change).then(|| event.clone()),
            _ if !self.owns(topic, channel) => None,
            // The quota may be a shared one.
            ("finding_began", _) if event.finding.starts_with("quota_") => {
                let how = if event.finding == "quota_full" { "full" } else { "nearly full" };
                Some(Event {
                    text: format!("{topic} on {host} takes most of a {how} quota"),
                    ..event.clone()
                })
            }
            ("finding_began" | "finding_ended", _) => Some(event.clone()),
            // Its text and count cover other topics too.
            ("history_evicted", _) => {
                let text = format!("{host} has deleted the oldest history of {topic}, to make room");
                Some(Event { text, messages: None, ..event.clone() })
            }
            _ => None,
        }
    }

    /// A finding as the team may read it.
    pub(super) fn finding(&self, finding: Finding) -> Option<Finding> {
        let [screen, topic, channel] = [0, 1, 2].map(|part| finding.at.get(part).map_or("", String::as_str));
        match screen {
            "topics" | "letters" => self.owns(topic, channel).then_some(finding),
            // These are made from its own sidecars alone.
            "clients" if finding.condition == "buffers" => Some(finding),
            "mesh" if OF_OWN_QUEUES.contains(&finding.kind.as_str()) => Some(finding),
            "mesh" => {
                let (_, says) = OF_NODES.into_iter().find(|(kind, _)| *kind == finding.kind)?;
                Some(Finding { says: says.to_owned(), messages: None, dismissible: false, ..finding })
            }
            _ => None,
        }
    }
}

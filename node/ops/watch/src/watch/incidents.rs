//! Findings about the past: lost messages, damaged records and clones. No measurement can end them, so they stay until somebody
//! dismisses them.
//!
//! The events are the memory. A replica that serves the events of an absent node takes over its open losses.

use std::collections::{BTreeMap, BTreeSet};

use bruit_replication::RESTORED;
use bruit_wire::human::{bytes, counted};

use super::{
    Watch,
    findings::{Finding, Severity},
};
use crate::events::event::{Event, Level};

/// How often an event tells of evicted history at most, and how many topics it names.
const EVICTIONS_EVERY_MS: u64 = 60_000;
const EVICTIONS_NAMED: usize = 5;
/// The kinds of finding: messages are gone, they are gone unless an absent node has them, and records are damaged.
pub(super) const LOST: &str = "lost";
pub(super) const MISSING: &str = "missing";
pub(super) const DAMAGED: &str = "damaged";
/// A copy of a data directory was started beside another.
pub(super) const CLONED: &str = "cloned";
/// The event about a node that is back without some of its messages. Its being back does not end that incident.
pub(super) const ROLLED_BACK: &str = "messages_rolled_back";
/// Most incidents that are remembered, open or not. The oldest give way, dismissed ones first.
const KEPT_MAX: usize = 200;

/// A node has at most one incident of each class.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Class {
    Loss,
    Damage,
    Clone,
}

impl Class {
    pub(super) fn of(kind: &str) -> Self {
        match kind {
            DAMAGED => Self::Damage,
            CLONED => Self::Clone,
            _ => Self::Loss,
        }
    }
}

#[derive(Default)]
pub(super) struct Incidents {
    /// The latest event about each node's loss, damage and clones. One that is only informative has ended the incident.
    latest: BTreeMap<(String, Class), Event>,
    /// The numbers of the topics whose events have been read.
    read: BTreeSet<u64>,
    /// The counts of damaged records and of messages fetched back that events have told.
    told: (u64, u64),
    /// The node time from which evictions are told again.
    evictions_due: u64,
}

pub(super) fn is_incident(event: &Event) -> bool {
    [LOST, MISSING, DAMAGED, CLONED].contains(&&*event.finding)
}

/// The id of the node that an event is about.
fn subject(event: &Event) -> &str {
    if event.subject.is_empty() { &event.node } else { &event.subject }
}

/// The name with which an event's text begins, and the rest.
fn parts(event: &Event) -> (&str, &str) {
    event.text.split_once(' ').unwrap_or_default()
}

impl Incidents {
    fn note(&mut self, event: Event) {
        let key = (subject(&event).to_owned(), Class::of(&event.finding));
        if self.latest.get(&key).is_none_or(|known| known.at_ms <= event.at_ms) {
            self.latest.insert(key, event);
        }
        if self.latest.len() > KEPT_MAX {
            let oldest =
                self.latest.iter().min_by_key(|(_, event)| (event.level != Level::Info, event.at_ms));
            if let Some(key) = oldest.map(|(key, _)| key.clone()) {
                self.latest.remove(&key);
            }
        }
    }

    fn open(&self) -> impl Iterator<Item = &Event> {
        self.latest.values().filter(|event| event.level != Level::Info)
    }

    /// Whether the loss of a node's messages is still a finding.
    pub(super) fn has_loss_of(&self, id: &str) -> bool {
        self.open().any(|event| Class::of(&event.finding) == Class::Loss && event.subject == id)
    }

    pub(super) fn findings(&self, now_ms: u64) -> Vec<Finding> {
        let finding = |event: &Event| Finding {
            severity: if Class::of(&event.finding) == Class::Loss { Severity::Bad } else { Severity::Warn },
            kind: event.finding.clone(),
            at: vec!["mesh".to_owned(), subject(event).to_owned()],
            what: parts(event).0.to_owned(),
            says: format!("{}.", parts(event).1),
            for_ms: Some(now_ms.saturating_sub(event.at_ms)),
            messages: event.messages,
            dismissible: true,
            ..Finding::default()
        };
        self.open().map(finding).collect()
    }
}

impl Watch {
    /// Record an event that begins or ends an incident.
    pub(super) fn record_incident(&self, event: Event) {
        let event = Event { node: self.mesh.node_id().to_string(), ..event };
        let mut incidents = self.incidents.lock();
        // The clock may have been set back since the last event about the same.
        let same = incidents.latest.values().filter(|known| subject(known) == subject(&event));
        let at_ms = same.map(|known| known.at_ms.saturating_add(1)).fold(self.now_ms(), u64::max);
        incidents.note(Event { at_ms, ..event.clone() });
        drop(incidents);
        self.events.record(Event { at_ms, ..event });
        *self.active.lock() = None;
    }

    /// End the incidents of the node with this id or name. Return how many there were.
    pub fn dismiss(&self, node: &str) -> u64 {
        let is_this_node = node == self.mesh.node_id().to_string() || node == self.events.name(None);
        // More messages can turn up in a bad block whose finding was dismissed before.
        let gives_up = is_this_node && self.broker.repairs().unreadable_messages() > 0;
        if is_this_node {
            self.broker.repairs().give_up_unreadable();
        }
        let ended = self.end_incidents(|event| {
            let what = match Class::of(&event.finding) {
                Class::Loss => "loss of",
                Class::Damage => "damage on",
                Class::Clone => "cloning of",
            };
            let (name, _) = parts(event);
            (subject(event) == node || name == node).then(|| format!("the {what} {name} was dismissed"))
        });
        ended.max(gives_up.into())
    }

    /// End the losses whose messages `have_turned_up`.
    pub(super) fn end_losses(&self, have_turned_up: impl Fn(&Event) -> bool) {
        self.end_incidents(|event| {
            have_turned_up(event).then(|| format!("the messages of {} have turned up", parts(event).0))
        });
    }

    /// End the incidents for which `ending` has a sentence, and count them.
    fn end_incidents(&self, ending: impl Fn(&Event) -> Option<String>) -> u64 {
        let end = |began: &Event| {
            let event = Event::new("finding_ended", Level::Info, ending(began)?);
            Some(Event { finding: began.finding.clone(), subject: began.subject.clone(), ..event })
        };
        let ended: Vec<Event> = self.incidents.lock().open().filter_map(end).collect();
        let count = ended.len() as u64;
        ended.into_iter().for_each(|event| self.record_incident(event));
        count
    }

    /// Read the incidents of the event topics that are new here: this node's at its start, and others' in a failover.
    pub(super) async fn read_incidents(&self) {
        let me = self.mesh.node_id().to_string();
        let topics = Vec::from_iter(self.events.topics());
        self.incidents.lock().read.retain(|number| topics.iter().any(|topic| topic.number() == *number));
        for topic in topics {
            if self.incidents.lock().read.contains(&topic.number()) {
                continue;
            }
            // The damage on another node's disk has gone with it, and so has a clone.
            let wanted = |event: &Event| {
                is_incident(event) && (Class::of(&event.finding) == Class::Loss || event.node == me)
            };
            let Ok(events) = self.events.search_in(&topic, wanted, 2 * KEPT_MAX).await else { continue };
            let mut incidents = self.incidents.lock();
            incidents.read.insert(topic.number());
            events.into_iter().for_each(|event| incidents.note(event));
        }
    }

    /// Record new damage and repairs, and end the losses that have turned out to be none.
    pub(super) fn update_incidents(&self) {
        let (view, host) = (self.mesh.view(), self.events.name(None));
        self.end_losses(|event| {
            let Ok(id) = event.subject.parse() else { return false };
            let is_found = event.finding == MISSING && view.orphaned_replicas(id).next().is_some();
            event.event != ROLLED_BACK && (view.serves_itself(id) || is_found)
        });

        let now = (self.broker.journal_stats().damaged_records, self.broker.fetched_back());
        let told = std::mem::replace(&mut self.incidents.lock().told, now);
        if now.0 > told.0 {
            let records = counted(now.0, "damaged record");
            let text = format!(
                "{host} has found {records} on its disk. Messages in them are lost unless they have a copy"
            );
            self.record_incident(Event {
                finding: DAMAGED.to_owned(),
                ..Event::new("journal_damaged", Level::Error, text)
            });
        }
        if now.1 > told.1 {
            let messages = now.1 - told.1;
            let text = format!("{host} has fetched {} back from its replicas", counted(messages, "message"));
            self.events.record(Event {
                messages: Some(messages),
                ..Event::new("messages_fetched", Level::Info, text)
            });
        }
        let is_damaged = self.incidents.lock().open().any(|event| event.finding == DAMAGED);
        self.broker.repairs().note_open_damage(is_damaged);
        self.record_evictions(&host);
    }

    /// Record what history was deleted for lack of space. A node can go on like that for months, so it is summed up.
    fn record_evictions(&self, host: &str) {
        let now = self.broker.clock().now();
        if now < self.incidents.lock().evictions_due {
            return;
        }
        let mut evicted = Vec::from_iter(self.broker.take_evicted());
        evicted.sort_by_key(|(_, gone)| std::cmp::Reverse(gone.bytes));
        let Some((largest, _)) = evicted.first() else { return };
        self.incidents.lock().evictions_due = now + EVICTIONS_EVERY_MS;

        let (named, others) = evicted.split_at(evicted.len().min(EVICTIONS_NAMED));
        let mut parts =
            Vec::from_iter(named.iter().map(|(topic, gone)| format!("{} of {topic}", bytes(gone.bytes))));
        if !others.is_empty() {
            let size = bytes(others.iter().map(|(_, gone)| gone.bytes).sum());
            parts.push(format!("{size} of {}", counted(others.len() as u64, "other topic")));
        }
        let cause = match evicted.iter().filter(|(_, gone)| gone.is_for_quota).count() {
            0 => "the disk is nearly full",
            count if count == evicted.len() => "a quota is reached",
            _ => "the disk is nearly full and a quota is reached",
        };
        let text = format!("{host} has deleted its oldest history, because {cause}: {}", parts.join(", "));
        tracing::warn!("{text}");
        self.events.record(Event {
            topic: largest.to_string(),
            messages: Some(evicted.iter().map(|(_, gone)| gone.messages).sum()),
            ..Event::new("history_evicted", Level::Warning, text)
        });
    }

    /// Record that the data directory comes from a backup, if this is its first start since.
    pub(super) async fn record_restore(&self) {
        let (disk, dir) = (&self.env.disk, &self.config.data_path);
        if disk.read_small(dir, RESTORED, 1).await.is_ok_and(|marker| marker.is_some()) {
            let host = self.events.name(None);
            let text =
                format!("{host} was restored from a backup. Later messages are lost unless they have a copy");
            self.events.record(Event::new("node_restored", Level::Warning, text));
            // If that fails, the next start only says it again.
            drop(disk.remove(&dir.join(RESTORED)).await);
        }
    }
}

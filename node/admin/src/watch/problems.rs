//! Records when this node's findings begin and end, and when its messages are at risk.
//!
//! The events are also the memory: after a restart, whatever began and has not ended is still open.

use std::collections::BTreeMap;

use bruit_broker::{EVENTS, Refused, dead_letter_channel};
use bruit_wire::{
    ChannelName,
    human::{counted, span},
};
use tokio::time::Instant;

use super::{
    Watch,
    snapshot::{Finding, NodeRow, Severity, Snapshot},
};
use crate::events::event::{Event, Level};

/// Most open problems with queues. Further ones are recorded when others have ended.
const OPEN_MAX: usize = 100;
/// How many events about problems are read at the start.
const RESTORED_MAX: usize = 10_000;
const AT_RISK: &str = "at_risk";

/// Open problems by kind, topic and channel.
pub(super) struct Problems(BTreeMap<[String; 3], Open>);

struct Open {
    began: Event,
    /// When it was first found gone, by both clocks.
    gone: Option<(Instant, u64)>,
}

impl Problems {
    pub(super) async fn restore(watch: &Watch) -> Self {
        let (me, mut open) = (watch.mesh.node_id().to_string(), BTreeMap::new());
        let past = watch.events.search(|event| event.node == me && !event.finding.is_empty(), RESTORED_MAX);
        for event in past.await.unwrap_or_default() {
            match event.level {
                Level::Info => open.remove(&key(&event)),
                _ => open.insert(key(&event), Open { began: event, gone: None }),
            };
        }
        let channels = open.keys().filter_map(|[kind, topic, channel]| {
            let (topic, channel) = (watch.broker.topic(topic)?, ChannelName::new(channel).ok()?);
            match kind.as_str() {
                "unread" => topic.channel(channel.as_str()),
                "dead_letters" => topic.channel(dead_letter_channel(topic.name(), &channel)?.as_str()),
                _ => None,
            }
        });
        *watch.inherited.lock() = channels.map(|channel| channel.number()).collect();
        Self(open)
    }

    pub(super) fn update(&mut self, watch: &Watch) {
        let (host, now_ms) = (watch.events.name(None), watch.now_ms());
        let mut current: BTreeMap<_, _> = current(watch, &host).map(|event| (key(&event), event)).collect();
        self.0.retain(|key, open| {
            open.gone = current.remove(key).is_none().then(|| open.gone.unwrap_or((Instant::now(), now_ms)));
            // A problem that comes and goes is one problem.
            let over = open.gone.filter(|(since, _)| since.elapsed() >= watch.config.alarms.settled);
            over.map(|(_, at_ms)| watch.events.record(ended(&open.began, &host, at_ms))).is_none()
        });
        for (key, event) in current {
            if self.0.len() < OPEN_MAX || event.topic.is_empty() {
                let began = Event { at_ms: now_ms, ..event };
                watch.events.record(began.clone());
                self.0.insert(key, Open { began, gone: None });
            }
        }
    }
}

fn key(event: &Event) -> [String; 3] {
    [&event.finding, &event.topic, &event.channel].map(String::clone)
}

/// What `bruit doctor` would say if this were the only node, and whether its messages lack replicas.
fn current(watch: &Watch, host: &str) -> impl Iterator<Item = Event> {
    let active = watch.active();
    let mut here = Snapshot {
        now_ms: watch.now_ms(),
        nodes: vec![NodeRow { host: host.to_owned(), figures: watch.host(), ..NodeRow::default() }],
        topics: active.topics.iter().filter(|row| row.troubles().next().is_some()).cloned().collect(),
        letters: active.dead_letters.clone(),
        ..Snapshot::default()
    };
    here.diagnose(&watch.config.alarms);
    // A drain refuses publishes on purpose, and must not page anybody.
    let draining = Refused::Draining.to_string();
    here.findings.retain(|finding| !finding.says.contains(&draining));
    let unread_events =
        active.topics.iter().find(|row| row.topic == EVENTS).map_or(0, |row| row.unfinished());
    let at_risk = active.copies.at_risk.saturating_sub(unread_events);
    let risk = (at_risk > 0 && !watch.replication.is_alone()).then(|| {
        let text = format!("{host} has {} with too few copies", counted(at_risk, "unread message"));
        Event {
            finding: AT_RISK.to_owned(),
            messages: Some(at_risk),
            ..Event::new("copies_at_risk", Level::Warning, text)
        }
    });
    here.findings.into_iter().map(move |finding| began(finding, host)).chain(risk)
}

fn began(Finding { severity, kind, at, what, says, .. }: Finding, host: &str) -> Event {
    // A node's own findings have an empty id in their path.
    let [topic, channel] = [1, 2].map(|part| at.get(part).cloned().unwrap_or_default());
    let place = if topic.is_empty() { what } else { format!("{} on {host}", what.replace(' ', "")) };
    let level = if severity == Severity::Bad { Level::Error } else { Level::Warning };
    let text = format!("{place} {}", says.trim_end_matches('.'));
    Event { finding: kind, topic, channel, ..Event::new("finding_began", level, text) }
}

fn ended(began: &Event, host: &str, at_ms: u64) -> Event {
    let [finding, topic, channel] = key(began);
    let queue = format!("{} on {host}", format!("{topic}/{channel}").trim_end_matches('/'));
    let what = match finding.as_str() {
        AT_RISK => format!("{host} no longer has messages at risk"),
        "refusing" => format!("{host} accepts publishes again"),
        "disk_low" => format!("{host} no longer warns about its disk"),
        "dead_letters" => format!("{queue} has no new dead letters"),
        trouble => format!("{queue} is no longer {trouble}"),
    };
    let kind = if finding == AT_RISK { "copies_safe" } else { "finding_ended" };
    let text = format!("{what}, after {}", span(at_ms.saturating_sub(began.at_ms)));
    Event { at_ms, finding, topic, channel, ..Event::new(kind, Level::Info, text) }
}

//! Checks the conditions against what this node knows by itself, and records when findings begin and end.
//!
//! The events are also the memory: after a restart, whatever began and has not ended is still open.

use std::collections::BTreeMap;

use bruit_delivery::dead_letters::dead_letter_channel;
use bruit_wire::{ChannelName, human::span};
use tokio::time::Instant;

use super::{
    Watch,
    findings::{Finding, Severity},
    incidents::is_incident,
    left_behind::LEFT_BEHIND,
    membership::reporter,
    report::HostFigures,
    snapshot::{Snapshot, disambiguate},
};
use crate::events::event::{Event, Level};

/// Most open problems with queues. Further ones are recorded when others have ended.
const OPEN_MAX: usize = 100;
/// How many events about problems are read at the start.
const RESTORED_MAX: usize = 10_000;
const AT_RISK: &str = "at_risk";

/// Open problems by kind, topic, channel and the other node that they are about.
pub(super) struct Problems(BTreeMap<[String; 4], Open>);

struct Open {
    began: Event,
    /// When it was first found gone, by both clocks.
    gone: Option<(Instant, u64)>,
}

impl Problems {
    pub(super) async fn restore(watch: &Watch) -> Self {
        let (me, mut open) = (watch.mesh.node_id().to_string(), BTreeMap::new());
        let is_problem = |event: &Event| event.node == me && !event.finding.is_empty() && !is_incident(event);
        let past = watch.events.search(is_problem, RESTORED_MAX);
        for event in past.await.unwrap_or_default() {
            match event.level {
                Level::Info => open.remove(&key(&event)),
                _ => open.insert(key(&event), Open { began: event, gone: None }),
            };
        }
        let channels = open.keys().filter_map(|[kind, topic, channel, _]| {
            let (topic, channel) = (watch.broker.topic(topic)?, ChannelName::new(channel).ok()?);
            match kind.as_str() {
                "unread" => topic.channel(channel.as_str()),
                "dead_letters" => topic
                    .channel(dead_letter_channel(topic.name(), &channel)?.as_str())
                    .or_else(|| topic.channel(channel.as_str())),
                _ => None,
            }
        });
        *watch.inherited.lock() = channels.map(|channel| channel.number()).collect();
        Self(open)
    }

    pub(super) fn update(&mut self, watch: &Watch) {
        let (host, now_ms, view) = (watch.events.name(None), watch.now_ms(), watch.mesh.view());
        let me = view.me().to_string();
        let Snapshot { findings, pending, .. } = watch.here();
        // Members that go down and incidents have events of their own. Sidecars have none, or any token could fill the log.
        let events = |findings: Vec<Finding>| {
            let lasting = findings
                .into_iter()
                .filter(|it| it.kind != "down" && !it.dismissible && it.condition != "buffers");
            BTreeMap::from_iter(
                lasting.map(|finding| began(watch, finding, &me, &host)).map(|event| (key(&event), event)),
            )
        };
        let (mut current, pending) = (events(findings), events(pending));
        self.0.retain(|key, open| {
            let lasts =
                current.remove(key).is_some() || pending.contains_key(key) || is_undecided(watch, key);
            open.gone = (!lasts).then(|| open.gone.unwrap_or((Instant::now(), now_ms)));
            // A problem that comes and goes is one problem.
            let over = open.gone.filter(|(since, _)| since.elapsed() >= watch.config.alarms.settled);
            over.map(|(_, at_ms)| watch.events.record(ended(watch, &open.began, &host, at_ms))).is_none()
        });
        for (key, event) in current {
            // Many nodes may find the same about another one.
            let is_mine = event.finding == LEFT_BEHIND
                || event.subject.parse().ok().is_none_or(|other| reporter(&view, other) == view.me());
            if is_mine && (self.0.len() < OPEN_MAX || event.topic.is_empty()) {
                let began = Event { at_ms: now_ms, ..event };
                watch.events.record(began.clone());
                self.0.insert(key, Open { began, gone: None });
            }
        }
    }
}

impl Watch {
    /// What `bruit doctor` would say if it asked no other node: of this one everything, and of the others what gossip and
    /// its neighbours have told.
    pub fn here(&self) -> Snapshot {
        let (active, view, now_ms) = (self.active(), self.mesh.view(), self.now_ms());
        let stranded = self.stranded();
        let mut nodes = self.member_rows(&view);
        for node in &mut nodes {
            let Ok(id) = node.id.parse() else { continue };
            if id == view.me() {
                node.figures = HostFigures { now_ms, ..self.host() };
                (node.copies, node.lapses) = (active.copies.clone(), Some(active.lapses.clone()));
            } else if node.is_absent() {
                node.lost = stranded.iter().find(|(gone, ..)| *gone == id).map_or(0, |(.., held)| *held);
            } else {
                node.figures = self.figures_of(id, now_ms).unwrap_or_default();
            }
        }
        disambiguate(&mut nodes);
        let mut here = Snapshot {
            now_ms,
            stopped: nodes.extract_if(.., |node| node.is_absent() && node.state == "left").collect(),
            nodes,
            topics: active.troubled.clone(),
            letters: active.dead_letters.clone(),
            ..Snapshot::default()
        };
        here.diagnose(&self.config.alarms, &self.broker.policies());
        here
    }
}

fn key(event: &Event) -> [String; 4] {
    [&event.finding, &event.topic, &event.channel, &event.subject].map(String::clone)
}

/// Whether a queue's trouble was only left out of the last look. Or whether a channel that was behind or failing has only escaped
/// the rule: messages still wait, and its consumers are gone, paused, too new to judge or in other trouble.
fn is_undecided(watch: &Watch, [kind, topic, channel, _]: &[String; 4]) -> bool {
    let Some(topic) = watch.active_row(topic) else { return false };
    if topic.troubles().any(|(name, trouble)| name == channel && trouble.name() == kind) {
        return true;
    }
    if !matches!(kind.as_str(), "behind" | "failing") {
        return false;
    }
    topic.channels.iter().find(|row| row.channel == *channel && row.depth > 0).is_some_and(|row| {
        let is_judged = row.served_ms.is_some() && !row.unsettled && !row.paused && !topic.paused;
        !is_judged || (kind == "behind" && row.trouble.is_some())
    })
}

fn began(
    watch: &Watch,
    Finding { severity, kind, at, what, says, messages, .. }: Finding,
    me: &str,
    host: &str,
) -> Event {
    let [screen, first, second] = [0, 1, 2].map(|part| at.get(part).cloned().unwrap_or_default());
    let level = if severity == Severity::Bad { Level::Error } else { Level::Warning };
    let name = if kind == AT_RISK { "copies_at_risk" } else { "finding_began" };
    let event = |place: String| {
        let text = format!("{place} {}", says.trim_end_matches('.'));
        Event { finding: kind.clone(), messages, ..Event::new(name, level, text) }
    };
    match screen.as_str() {
        "mesh" if first == me => event(what),
        "mesh" => Event { subject: first, ..event(what) },
        _ => {
            let queue = what.replace(' ', "");
            let labelled = queue.strip_prefix(&first).map(|rest| watch.label(&first) + rest);
            Event {
                topic: first,
                channel: second,
                ..event(format!("{} on {host}", labelled.unwrap_or(queue)))
            }
        }
    }
}

fn ended(watch: &Watch, began: &Event, host: &str, at_ms: u64) -> Event {
    let [finding, topic, channel, subject] = key(began);
    let queue = format!("{} on {host}", format!("{}/{channel}", watch.label(&topic)).trim_end_matches('/'));
    let node = began.text.split(' ').next().filter(|_| !subject.is_empty()).unwrap_or(host);
    let what = match finding.as_str() {
        AT_RISK => format!("{node} no longer has messages at risk"),
        "one_zone" => format!("{node} no longer has messages in one zone only"),
        "policies_held" => format!("{node} is sure of its policies again"),
        "expiry_held" => format!("{node} no longer suspends expiry for its clock"),
        "push_paused" => format!("{node} no longer waits for its application"),
        "push_failing" => format!("{node} no longer gets only failures from its application"),
        "unserved" => format!("{node} no longer has messages that wait for a node to serve them"),
        "left_behind" => format!("the search for what {node} has left behind has ended"),
        "stopped" => format!("{node} is no longer awaited"),
        "no_seed" => format!("{node} no longer looks for its mesh"),
        "other_mesh" => format!("{node} no longer stays out of a mesh"),
        "probation" => format!("{node} is no longer kept apart by a probation"),
        "unreachable" => format!("{node} reaches all live nodes again"),
        "waiting" => format!("publishes wait no longer at {node}"),
        "route_stuck" => format!("{node} no longer has messages that wait for a route"),
        "refusing" => format!("{node} accepts publishes again"),
        "disk_stuck" => format!("{node} can write again"),
        "disk_low" => format!("{node} no longer warns about its disk"),
        "clock" | "version" => format!("{node} no longer has an odd {finding}"),
        "no_amqp" => format!("{node} no longer hinders AMQP"),
        "unguarded" => format!("{node} is no longer more open than others"),
        "link_limit" | "guest_limit" | "tcp_limit" | "owner_limit" | "member_limit" => {
            format!("{node} is below its limit again")
        }
        "file_rejected" => format!("{node} has accepted its files"),
        "tokens_unverifiable" => format!("{node} can verify tokens again"),
        "certificate_expired" => format!("{node} has a valid certificate again"),
        "certificate_expiring" => format!("{node} no longer has a certificate that is about to expire"),
        "quota_full" => format!("{queue} no longer takes most of a full quota"),
        "quota_low" => format!("{queue} no longer takes most of a nearly full quota"),
        "dedupe_full" => format!("{node} has room for keys of dedupe again"),
        "dedupe_low" => format!("{node} no longer warns about its keys of dedupe"),
        "nsqd_backlog" => format!("{node} no longer has messages that an nsqd has left"),
        "dead_letters" => format!("{queue} has no new dead letters"),
        trouble => format!("{queue} is no longer {trouble}"),
    };
    let kind = if finding == AT_RISK { "copies_safe" } else { "finding_ended" };
    let text = format!("{what}, after {}", span(at_ms.saturating_sub(began.at_ms)));
    Event { at_ms, finding, topic, channel, subject, ..Event::new(kind, Level::Info, text) }
}

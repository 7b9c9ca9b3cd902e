//! Records events about nodes: started, down, stopped, back, retired, and served by a replica.
//!
//! Every node sees a member change, but only one should record it: the member's predecessor in the ring of ids. If that node
//! dies at about the same time, the next one steps in.

use std::{collections::BTreeMap, mem, time::Duration};

use bruit_gossip::{Member, MemberState, NodeId, View};
use bruit_policy::EVENTS;
use bruit_wire::human::{counted, span};
use tokio::time::Instant;

use super::Watch;
use crate::events::event::{Event, Level};

/// A reporter that is declared down within this time may have died before it recorded the event.
const STANDBY: Duration = Duration::from_secs(15);

#[derive(Default)]
pub(super) struct Membership {
    has_started: bool,
    /// The members that this node has seen alive, as they were at their last change.
    members: BTreeMap<NodeId, Member>,
    delegated: Vec<Delegated>,
    /// Names of former members whose messages this node still has.
    retired: BTreeMap<NodeId, String>,
    /// Absent owners that this node serves, with their host if they had unfinished messages.
    serving: BTreeMap<NodeId, Option<String>>,
}

/// An event that another node is expected to record.
struct Delegated {
    event: Event,
    subject: NodeId,
    reporter: NodeId,
    at: Instant,
}

impl Membership {
    pub(super) fn update(&mut self, watch: &Watch, view: &View) {
        if watch.mesh.members().has_left() {
            return self.members.clear();
        }
        // A single node on which nothing has ever happened needs no events topic.
        let has_peers = || view.members().iter().filter(|member| member.about.is_some()).count() > 1;
        if !self.has_started && (has_peers() || watch.broker.topic(EVENTS).is_some()) {
            self.has_started = true;
            let at_ms = watch.now_ms().saturating_sub(watch.started.elapsed().as_millis() as u64);
            let text = format!("{} started", watch.events.name(None));
            watch.events.record(Event { at_ms, ..Event::new("node_started", Level::Info, text) });
        }
        self.delegated.retain(|one| one.at.elapsed() < STANDBY);
        let is_down = |id| view.member(id).is_some_and(|member| member.state == MemberState::Down);
        let orphans = self.delegated.extract_if(.., |one| is_down(one.reporter));
        let mut events: Vec<_> = orphans.map(|one| (one.subject, one.event)).collect();
        events.extend(self.changes(watch, view));
        for (subject, event) in events {
            match reporter(view, subject) {
                me if me == view.me() => watch.events.record(with_stranded(watch, subject, event)),
                reporter => self.delegated.push(Delegated { event, subject, reporter, at: Instant::now() }),
            }
        }
        self.record_failovers(watch, view);
    }

    fn changes(&mut self, watch: &Watch, view: &View) -> Vec<(NodeId, Event)> {
        let (mut events, now_ms) = (Vec::new(), watch.now_ms());
        self.members.retain(|id, known| {
            let now = view.member(*id);
            if now.is_none() {
                self.retired.insert(*id, watch.events.name_of(known));
            }
            if let Some((kind, level, what)) = change(known, now, now_ms, || departure(watch, known)) {
                let event = Event::new(kind, level, format!("{} {what}", watch.events.name_of(known)));
                events.push((*id, Event { at_ms: now_ms, subject: id.to_string(), ..event }));
            }
            // A member that is gone may have lost its host name.
            now.map(|now| *known = Member { about: now.about.clone().or(known.about.take()), ..*now })
                .is_some()
        });
        for member in view.members().iter().filter(|member| member.is_live() && member.peer.id != view.me()) {
            self.members.entry(member.peer.id).or_insert_with(|| member.clone());
        }
        events
    }

    fn record_failovers(&mut self, watch: &Watch, view: &View) {
        let record = |kind, owner: NodeId, messages, what| {
            let event = Event::new(kind, Level::Info, format!("{} {what}", watch.events.name(None)));
            watch.events.record(Event { subject: owner.to_string(), messages, ..event });
        };
        let mut before = mem::take(&mut self.serving);
        let owners = watch.broker.replicas().owners();
        self.retired.retain(|id, _| owners.contains(&id.bits()));
        for owner in owners.into_iter().map(NodeId::new) {
            if view.failover_nodes(owner).next().is_none_or(|first| first.peer.id != view.me()) {
                continue;
            }
            let host = before.remove(&owner).unwrap_or_else(|| {
                let keys = watch.broker.replicas().keys_of(owner.bits());
                let keys = keys.filter(|key| !watch.broker.is_reserved(key.name().as_str()));
                let unread = keys.map(|key| watch.broker.replicas().unfinished(&key)).sum();
                if unread == 0 {
                    return None;
                }
                let host =
                    self.retired.get(&owner).cloned().unwrap_or_else(|| watch.events.name(Some(owner)));
                let what = format!("took over {} from {host}", counted(unread, "unfinished message"));
                record("failover_began", owner, Some(unread), what);
                Some(host)
            });
            self.serving.insert(owner, host);
        }
        for (owner, host) in before.into_iter().filter_map(|(owner, host)| Some((owner, host?))) {
            record("failover_ended", owner, None, format!("no longer serves the messages of {host}"));
        }
    }
}

/// Add how many unfinished messages of an absent node were last known to have no replica, if any.
fn with_stranded(watch: &Watch, subject: NodeId, mut event: Event) -> Event {
    let topics =
        watch.last_known(None).into_iter().filter(|gone| gone.node == subject).flat_map(|gone| gone.topics);
    let stranded: u64 = topics.filter(|topic| !topic.copied).map(|topic| topic.unfinished()).sum();
    if stranded > 0 && event.level == Level::Error {
        event.text += &format!("; it last had {} without a copy", counted(stranded, "unfinished message"));
        event.messages = Some(stranded);
    }
    event
}

/// Why the mesh has dropped a member.
enum Departure {
    /// It has said that it has handed over its messages.
    Retired,
    /// It has left for good without saying that, or others have given up on it.
    WrittenOff,
    /// Another node has its address, or it has been down for too long.
    Unannounced,
}

fn departure(watch: &Watch, member: &Member) -> Departure {
    if watch.mesh.departures().has_retired(&member.peer) {
        Departure::Retired
    } else if watch.mesh.departures().was_written_off(member.peer.id) {
        Departure::WrittenOff
    } else {
        Departure::Unannounced
    }
}

/// What has happened to a member. `now` is `None` once the mesh has dropped it.
fn change(
    before: &Member,
    now: Option<&Member>,
    now_ms: u64,
    departure: impl Fn() -> Departure,
) -> Option<(&'static str, Level, String)> {
    let lasted = now_ms.saturating_sub(before.since_ms.0);
    let has_left_for_good = || match departure() {
        // However late that news comes, and also if the node was taken for dead meanwhile.
        Departure::Retired => true,
        // A node may say that it leaves just before it says that this is for good.
        Departure::WrittenOff => before.is_live() || (before.state == MemberState::Left && lasted < 1000),
        Departure::Unannounced => false,
    };
    Some(match now {
        None if has_left_for_good() => ("node_retired", Level::Info, "was retired".to_owned()),
        // Another node has taken its address before anybody missed it.
        None if before.is_live() => ("node_down", Level::Error, "went down".to_owned()),
        Some(now) if now.is_live() != before.is_live() => match now.state {
            MemberState::Down => ("node_down", Level::Error, "went down".to_owned()),
            MemberState::Left => ("node_stopped", Level::Info, "stopped".to_owned()),
            _ => ("node_back", Level::Info, format!("is back after {}", span(lasted))),
        },
        _ => return None,
    })
}

/// The node that records events about `subject`. Only nodes of this version that have the topic are relied on.
pub(super) fn reporter(view: &View, subject: NodeId) -> NodeId {
    let version = |id| view.member(id)?.about.as_ref().map(|about| &about.version);
    let others = view.producers(EVENTS).into_iter().map(|producer| producer.member.peer.id);
    let candidates = others.filter(|id| *id != subject && version(*id) == version(view.me()));
    candidates.chain([view.me()]).min_by_key(|id| subject.bits().wrapping_sub(id.bits())).unwrap_or(view.me())
}

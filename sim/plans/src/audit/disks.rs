//! Follows each acknowledged message until it is finished, and compares that with what the disks hold.
//!
//! Whatever looks wrong has to look so for a while before it counts: the nodes need time to notice a fault, and a change
//! may reach two disks at different moments.

mod idle;
mod sighting;
mod told;

use std::collections::BTreeMap;

use bruit_policy::bounds::Then;
use bruit_wire::human::counted;
use futures_util::future::LocalBoxFuture;

use self::{
    idle::IdleOwners,
    sighting::{Sighting, Suspicion},
};
use super::{
    Check, Violations,
    schedule::{Schedule, before},
};
use crate::{
    attempts::Attempt,
    evidence::News,
    excuse::{Excuse, first_excuse},
    fault::{Api, Fault, Kind},
    loss::{self, Terms},
    operations::{Operation, Verb},
    plan::topic_of,
};

/// How often the disks are read.
pub const INTERVAL_MS: u64 = 5000;
/// How long the mesh may take to notice that a copy is missing. A failover begins within half of that.
const NOTICE_MS: u64 = 30_000;
/// How long it may take to find damage, however large the backlog is.
pub const DAMAGE_FOUND_MS: u64 = 60_000;
/// How long it may take to notice that a node is down.
const DOWN_NOTICED_MS: u64 = 10_000;
/// How long it may take to put copies where they belong, or to serve what an ailing node cannot.
const REPAIR_MS: u64 = 60_000;

/// The checks that judge each open message at each reading.
const OF_EACH_MESSAGE: [Check; 6] =
    [Check::Stored, Check::Copies, Check::Damage, Check::Finished, Check::Zones, Check::Served];

/// The disks of all nodes, by their positions. Messages are named by the fingerprints of their bodies.
pub trait Disks {
    /// Read all disks as they are now. The questions below are answered from that.
    fn read(&mut self) -> LocalBoxFuture<'_, ()>;

    /// What a start of the node would find of a message.
    fn copy(&self, node: usize, topic: &str, body: u64) -> Copy;

    /// What the node's disk says of a message in a channel, whether or not it has the message.
    fn standing(&self, node: usize, topic: &str, channel: &str, body: u64) -> DiskState;

    /// Whether a message has never been seen in a topic, and some disk has it in another.
    fn is_on_its_way_to(&self, _topic: &str, _body: u64) -> bool {
        false
    }

    /// Whether a node has any message, finished or not, of a topic of the owner with this id.
    fn has_copies(&self, _node: usize, _owner: &str, _topic: &str) -> bool {
        false
    }

    /// The owners and sequence numbers under which a message was ever stored, for a trace.
    fn numbers_of(&self, _body: u64) -> String {
        String::new()
    }

    /// Whether a message is in one of a node's `latest` segments, which are read anew.
    fn has_just_written(&mut self, node: usize, body: u64, latest: usize) -> bool;
}

/// One disk's copy of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Copy {
    Absent,
    /// Its record cannot be read any more.
    Damaged,
    Intact,
}

/// What one disk says of a message in a channel.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskState {
    /// It is unfinished there, or the disk says nothing.
    Open,
    Finished,
    DeadLetter,
    /// Several attempts at a publish have stored it, and only some of them are dead letters.
    PartlyDead,
}

/// An acknowledged message that some channel still owes.
struct Open {
    topic: String,
    /// The node that acknowledged it.
    asked: String,
    /// The nodes that may have stored it: that one, unless the topic has a home.
    owners: Vec<usize>,
    sent: u64,
    /// When its owner had it. A publish may wait for a home.
    taken: u64,
    /// On how many disks it has to be.
    wanted: usize,
    /// The earliest time at which it can be delivered.
    due: u64,
    /// The time by which it is due for certain. A node defers from when it takes the message, which a stall delays.
    due_by: u64,
    /// The channels that owe it, and whether each has delivered it.
    queues: BTreeMap<String, bool>,
    /// Since when each check has found it wrong, without a break.
    wrong_since: BTreeMap<Check, u64>,
}

#[derive(Default)]
pub struct DiskAudit {
    open: BTreeMap<u64, Open>,
    /// The channels that have delivered a message before its `OK`, and how often each has finished it. A node that was
    /// stalled may give that `OK` after another one has taken the publisher's retry.
    early: BTreeMap<u64, BTreeMap<String, u64>>,
    /// When each channel last delivered a message that had been waiting for long, or that a replay had brought back.
    catching_up: BTreeMap<String, u64>,
    /// By channel and finished message: when the latest replay began after which it has come again.
    replayed: BTreeMap<(String, u64), u64>,
    /// By channel and message: when those are due that it need not deliver, and has not.
    excused: BTreeMap<(String, u64), u64>,
    /// By channel and body: how often one was delivered that its publisher has sent more than once.
    resent: BTreeMap<(String, u64), usize>,
    idle_owners: IdleOwners,
}

impl DiskAudit {
    pub fn hear(
        &mut self,
        news: News,
        schedule: &Schedule<'_>,
        disks: &mut dyn Disks,
        now: u64,
        violations: &mut Violations,
    ) {
        match news {
            News::Acknowledged(topic, index) => {
                self.follow(schedule, &topic, index, violations);
                check_acknowledgement(schedule, disks, &topic, index, violations);
            }
            News::Delivered(queue, body) => {
                tracing::debug!("audit: {queue} delivers {body:x}");
                self.note_resent(schedule, &queue, body, now);
                let Some(message) = self.open.get_mut(&body).filter(|it| it.queues.contains_key(&queue))
                else {
                    self.note_replayed(schedule, &queue, body, now);
                    if let Some(due) = self.excused.remove(&(queue.clone(), body)) {
                        self.note_progress(schedule, &queue, due, now);
                    }
                    self.early.entry(body).or_default().entry(queue).or_insert(0);
                    return;
                };
                message.queues.insert(queue.clone(), true);
                let due = message.due;
                self.note_progress(schedule, &queue, due, now);
            }
            News::Finished(queue, body) => {
                tracing::debug!("audit: {queue} finishes {body:x}");
                let queue = queue.strip_suffix(".dead").unwrap_or(&queue);
                if self.open.get_mut(&body).and_then(|message| message.queues.remove(queue)).is_none() {
                    *self.early.entry(body).or_default().entry(queue.to_owned()).or_insert(0) += 1;
                }
            }
        }
    }

    /// Note the delivery of a message that was `due` at some time.
    fn note_progress(&mut self, schedule: &Schedule<'_>, queue: &str, due: u64, now: u64) {
        // In a sorted channel, old messages rightly wait for new ones.
        let is_sorted = ["priority", "fair"].iter().any(|key| schedule.plan.policy(queue, key).is_some());
        if now > due + NOTICE_MS || is_sorted {
            self.catching_up.insert(queue.to_owned(), now);
        }
    }

    /// A publish that has failed or timed out may be stored all the same, so a publisher's retries can make a backlog of one
    /// body. It counts once for each time that it was sent, so that repeats excuse nothing.
    fn note_resent(&mut self, schedule: &Schedule<'_>, queue: &str, body: u64, now: u64) {
        let attempts = schedule.ledger.attempts.get(topic_of(queue));
        let Some(attempts) = attempts.filter(|it| it.of(body).nth(1).is_some()) else { return };
        let deliveries = self.resent.entry((queue.to_owned(), body)).or_default();
        let attempt = attempts.of(body).nth(*deliveries);
        *deliveries += 1;
        if let Some(Attempt { sent, .. }) = attempt {
            let defer = attempts.deferral(body).map_or(0, |it| it.end() - it.start());
            self.note_progress(schedule, queue, sent + defer, now);
        }
    }

    /// Consumers that work through a replay are not idle. Each message counts once, so that repeats excuse nothing.
    fn note_replayed(&mut self, schedule: &Schedule<'_>, queue: &str, body: u64, now: u64) {
        let replays =
            schedule.ledger.operations.iter().filter(|it| it.verb == Verb::Replay && it.is_about(queue));
        if let Some(began) = replays.map(|it| it.sent).max()
            && self.replayed.insert((queue.to_owned(), body), began) != Some(began)
        {
            self.catching_up.insert(queue.to_owned(), now);
        }
    }

    /// Begin to follow the messages of a publish. A consumer may have been quicker than its `OK`.
    fn follow(&mut self, schedule: &Schedule<'_>, topic: &str, index: usize, found: &mut Violations) {
        let Schedule { plan, ledger, .. } = schedule;
        let publish = &ledger.acknowledged[topic][index];
        let channels = plan.channels.iter().filter(|queue| topic_of(queue) == topic);
        let channels = Vec::from_iter(channels.map(|queue| {
            let is_followed =
                loss::obstacle(plan, ledger, queue).is_none() && !loss::drops_failures(plan, ledger, queue);
            (queue, is_followed, Terms::of(plan, ledger, queue, publish.answered))
        }));

        let wanted = schedule.wanted_copies(topic);
        let owners = schedule.possible_owners(topic, &publish.party.node, &(publish.sent..=publish.answered));
        let taken = if plan.has_home(topic) { publish.answered } else { publish.sent };
        for &body in &publish.bodies {
            let mut early = self.early.remove(&body).unwrap_or_default();
            let mut queues = BTreeMap::new();
            let attempt = Attempt { body, sent: publish.sent };
            for (queue, is_followed, terms) in &channels {
                // A publish that a removal may have taken must not use up the FIN of its retry.
                let excuse = terms.excuse(attempt, publish.sent + publish.defer).or(first_excuse! {
                    !is_followed => NotFollowed,
                    terms.may_be_dropped_at_first(attempt) => ChangeUnheard,
                    terms.may_repeat(attempt, |_| true) => Deduplicated,
                });
                found.judge(Check::Stored, 1);
                if let Some(excuse) = excuse {
                    found.excuse(Check::Stored, excuse);
                    if !early.contains_key(*queue) {
                        self.excused.insert(((*queue).clone(), body), publish.sent + publish.defer);
                    }
                    continue;
                }

                // Each FIN settles one `OK`.
                match early.get_mut(*queue) {
                    Some(fins) if *fins > 0 => *fins -= 1,
                    delivered => {
                        // Deliveries of a body that was acknowledged before may have been of either message.
                        let earlier = self.open.get(&body).and_then(|earlier| earlier.queues.get(*queue));
                        queues.insert((*queue).clone(), delivered.is_some() || earlier == Some(&true));
                    }
                }
            }
            if early.values().any(|fins| *fins > 0) {
                self.early.insert(body, early);
            }

            tracing::debug!(
                "audit: {} acknowledges {body:x}, sent at {} ms",
                publish.party.node,
                publish.sent
            );
            // A repeat that no channel is owed leaves the first message of its body as it is.
            if queues.is_empty() {
                continue;
            }
            let message = Open {
                topic: topic.to_owned(),
                asked: publish.party.node.clone(),
                owners: owners.clone(),
                sent: publish.sent,
                taken,
                wanted,
                due: publish.sent + publish.defer,
                due_by: if publish.defer > 0 { publish.answered + publish.defer } else { taken },
                queues,
                wrong_since: BTreeMap::new(),
            };
            self.open.insert(body, message);
        }
    }

    /// Judge every open message by the disks, which have just been read.
    pub fn look(&mut self, schedule: &Schedule<'_>, disks: &dyn Disks, now: u64, found: &mut Violations) {
        self.close(schedule, now, found);
        self.idle_owners.look(schedule, disks, now, found);
        OF_EACH_MESSAGE.into_iter().for_each(|check| found.judge(check, self.open.len()));

        // How many messages lack a copy, by the check and the nodes that would have to say so.
        let mut short: BTreeMap<(Check, Vec<usize>), (u64, String)> = BTreeMap::new();
        for (&body, message) in &mut self.open {
            if may_await_route(schedule, message, now) && disks.is_on_its_way_to(&message.topic, body) {
                found.excuse(Check::Stored, Excuse::CreationUnheard);
                continue;
            }
            let nodes = 0..schedule.plan.nodes.len();
            let holders: Vec<usize> =
                nodes.filter(|node| disks.copy(*node, &message.topic, body) == Copy::Intact).collect();
            let sighting = Sighting { schedule, disks, now, body, message, holders };

            let mut wrong_since = BTreeMap::new();
            let mut since =
                |check| *wrong_since.entry(check).or_insert(*message.wrong_since.get(&check).unwrap_or(&now));
            for (check, suspicion) in sighting.suspicions(&self.catching_up) {
                let text = match suspicion {
                    Suspicion::Wrong(text) => text,
                    Suspicion::Excused(excuse) => {
                        found.excuse(check, excuse);
                        continue;
                    }
                };
                tracing::debug!("audit: {body:x} {text}; {}", sighting.details());
                let is_of_copies = matches!(check, Check::Copies | Check::Damage);
                let patience = if is_of_copies { sighting.time_to_notice() } else { INTERVAL_MS };
                if now - since(check) < patience {
                    continue;
                }
                let text = format!("{} {text}", sighting.subject());
                if is_of_copies {
                    short.entry((check, sighting.holders.clone())).or_insert((0, text)).0 += 1;
                } else {
                    found.accuse(check, now, None, || text);
                }
            }
            if let Some(check) = sighting.to_tell() {
                sighting.judge_verdict(check, since(check), found);
            }
            message.wrong_since = wrong_since;
        }

        for ((check, holders), (count, example)) in short {
            let reports = holders.iter().filter_map(|node| schedule.evidence.at_risk.get(node));
            let reported: u64 = reports.map(|(_, at_risk)| at_risk).sum();
            let excuse = holders.iter().find_map(|node| why_unaware(schedule, *node, now));
            for _ in reported..count {
                found.accuse(check, now, excuse, || {
                    let count = counted(count, "such message");
                    format!("{example}. There is a total of {count}, and {reported} at risk")
                });
            }
        }
    }

    /// Forget the messages that are finished everywhere, or were removed on purpose.
    fn close(&mut self, Schedule { plan, ledger, .. }: &Schedule<'_>, now: u64, found: &mut Violations) {
        let terms = BTreeMap::from_iter(
            plan.channels.iter().map(|queue| (queue, Terms::of(plan, ledger, queue, now))),
        );
        // A channel may have come within reach of its `max-depth` since the publish.
        let unfollowed = Vec::from_iter(
            plan.channels.iter().filter(|queue| loss::obstacle(plan, ledger, queue).is_some()),
        );
        self.open.retain(|&body, Open { queues, sent, due, .. }| {
            queues.retain(|queue, is_delivered| {
                let excuse = terms[queue].excuse(Attempt { body, sent: *sent }, *due);
                let excuse = excuse.or(first_excuse! { unfollowed.contains(&queue) => NotFollowed });
                if excuse.is_some() && !*is_delivered {
                    self.excused.insert((queue.clone(), body), *due);
                }
                excuse.inspect(|excuse| found.excuse(Check::Stored, *excuse)).is_none()
            });
            !queues.is_empty()
        });
    }
}

/// Whether a node may have taken a message without knowing its route, and may not have made up for that yet.
fn may_await_route(schedule: &Schedule<'_>, message: &Open, now: u64) -> bool {
    let is_troubled = |at| schedule.any(&before(at, NOTICE_MS), |fault| !fault.nodes().is_empty());
    let refuses = |queue: &String| {
        topic_of(queue) == message.topic
            && matches!(schedule.plan.bounds(queue).max_depth, Some((_, Then::Refuse)))
    };
    schedule.plan.sources(&message.topic).next().is_some()
        && is_troubled(message.taken)
        && (is_troubled(now) || schedule.plan.channels.iter().any(refuses))
}

/// Why a node's latest count of messages at risk need not be complete.
fn why_unaware(schedule: &Schedule<'_>, node: usize, now: u64) -> Option<Excuse> {
    let period = before(now, NOTICE_MS);
    let is_deaf = |fault: &Fault| {
        fault.nodes().contains(&node) && matches!(fault.kind, Kind::Stall | Kind::HangDisk | Kind::FailDisk)
    };
    let has_answered = schedule.evidence.at_risk.get(&node).is_some_and(|(at, _)| at + INTERVAL_MS > now);
    first_excuse! {
        !has_answered || !schedule.is_up(node, &period) || schedule.any(&period, is_deaf) => NodeUnwell,
        // The node that has just gone may have got its copies since the last reading.
        schedule.ledger.outages.iter().any(|it| before(now, DOWN_NOTICED_MS).contains(&it.from_ms)) => RecentFault,
    }
}

/// In a calm mesh, a message is on a second disk at the moment of its `OK`.
fn check_acknowledgement(
    schedule: &Schedule<'_>,
    disks: &mut dyn Disks,
    topic: &str,
    index: usize,
    violations: &mut Violations,
) {
    let plan = schedule.plan;
    let publish = &schedule.ledger.acknowledged[topic][index];
    let Some((asked, &body)) = schedule.position(&publish.party.node).zip(publish.bodies.last()) else {
        return;
    };
    violations.judge(Check::CalmCopies, 1);
    // Reading the disks for each `OK` takes long, so this excuse comes before the look.
    if !schedule.is_calm(publish.answered) {
        return violations.excuse(Check::CalmCopies, Excuse::NotCalm);
    }

    // A large commit fills several segments. Reading all of them for every message would take too long.
    let has_home = plan.has_home(topic);
    let mut is_in = |latest| {
        // Without a home, the node that answers has the first copy.
        let has_it =
            |node: &usize| (*node == asked && !has_home) || disks.has_just_written(*node, body, latest);
        (0..plan.nodes.len()).filter(has_it).nth(1).is_some()
    };
    if is_in(2) || is_in(usize::MAX) {
        return;
    }

    let attempt = Attempt { body, sent: publish.sent };
    let deletes_it = |it: &Operation| {
        let is_meanwhile = it.sent <= publish.answered && it.ended() >= publish.sent;
        // DeleteQueue takes a topic along with its only channel.
        let is_last_queue = || {
            plan.channels.iter().all(|queue| topic_of(queue) != topic || it.is_about(queue))
                && schedule.any(&(it.sent..=it.sent), |fault| {
                    fault.steps().any(|step| {
                        step.kind == Kind::Delete && step.over == Api::Sqs && it.is_about(&step.name)
                    })
                })
        };
        it.verb == Verb::Delete
            && it.topic == topic
            && is_meanwhile
            && (it.channel.is_none() || is_last_queue())
    };
    let period = publish.sent..=publish.answered;
    let owners = schedule.possible_owners(topic, &publish.party.node, &period);
    let waits_for_none = |owner: &usize| plan.config_of(*owner).copies.others_synced() == 0;
    let excuse = first_excuse! {
        owners.iter().any(waits_for_none) || schedule.wanted_copies(topic) < 2 => OneCopy,
        schedule.ledger.operations.iter().any(deletes_it) => TopicDeleted,
        schedule.ledger.attempts.get(topic).is_some_and(|all| all.may_repeat(attempt, |_| true)) => Deduplicated,
        owners.iter().any(|owner| schedule.candidates(*owner, &period).next().is_none()) => NoCandidate,
        schedule.has_busy_line(&period) => BusyLine,
    };
    violations.accuse(Check::CalmCopies, publish.answered, excuse, || {
        format!("{} gives an OK on one disk, although another node could keep a copy", publish.party.node)
    });
}

#[cfg(test)]
mod tests;

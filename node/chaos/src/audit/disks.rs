//! Follows each acknowledged message until it is finished, and compares that with what the disks hold.
//!
//! Whatever looks wrong has to look so for a while before it counts: the nodes need time to notice a fault, and a change
//! may reach two disks at different moments.

mod told;

use std::collections::BTreeMap;

use bruit_wire::human::{counted, span};
use futures_util::future::LocalBoxFuture;

use super::{
    Check, Violations,
    schedule::{Schedule, before},
};
use crate::{
    evidence::News,
    fault::{Fault, Kind},
    loss::{self, removed_until},
    operations::{Operation, Verb},
    plan::{Plan, topic_of},
    report::clock,
};

/// How often the disks are read.
pub(crate) const INTERVAL_MS: u64 = 5000;
/// How long the mesh may take to notice that a copy is missing. A failover begins within half of that.
const NOTICE_MS: u64 = 30_000;
/// How much longer it may take for each unfinished message if the copy is damaged. Nodes read 32 small records a second back.
pub(crate) const READ_BACK_MS: u64 = 32;
/// How long it may take to notice that a node is down.
const DOWN_NOTICED_MS: u64 = 10_000;
/// How long it may take to put copies where they belong, or to serve what an ailing node cannot.
const REPAIR_MS: u64 = 60_000;

/// The disks of all nodes, by their positions. Messages are named by the fingerprints of their bodies.
pub trait Disks {
    /// Read all disks as they are now. The questions below are answered from that.
    fn read(&mut self) -> LocalBoxFuture<'_, ()>;

    /// What a start of the node would find of a message.
    fn copy(&self, node: usize, topic: &str, body: u64) -> Copy;

    /// What the node's disk says of a message in a channel, whether or not it has the message.
    fn standing(&self, node: usize, topic: &str, channel: &str, body: u64) -> Standing;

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
pub enum Standing {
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
    owner: String,
    sent: u64,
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
pub(crate) struct DiskAudit {
    open: BTreeMap<u64, Open>,
    /// The channels that have delivered a message before its `OK`, and how often each has finished it. A node that was
    /// stalled may give that `OK` after another one has taken the publisher's retry.
    early: BTreeMap<u64, BTreeMap<String, u64>>,
    /// When each channel last delivered a message that had been waiting for long, or that a replay had brought back.
    catching_up: BTreeMap<String, u64>,
    /// By channel and finished message: when the latest replay began after which it has come again.
    replayed: BTreeMap<(String, u64), u64>,
}

/// One message, at one reading of the disks.
struct Sighting<'a> {
    schedule: &'a Schedule<'a>,
    disks: &'a dyn Disks,
    now: u64,
    body: u64,
    message: &'a Open,
    /// The nodes that have it intact.
    holders: Vec<usize>,
    /// How many messages are unfinished in all.
    backlog: u64,
}

impl DiskAudit {
    pub(crate) fn hear(
        &mut self,
        news: News,
        schedule: &Schedule<'_>,
        disks: &mut dyn Disks,
        now: u64,
        violations: &mut Violations,
    ) {
        match news {
            News::Acknowledged(topic, index) => {
                self.follow(schedule, &topic, index);
                check_acknowledgement(schedule, disks, &topic, index, violations);
            }
            News::Delivered(queue, body) => {
                tracing::debug!("audit: {queue} delivers {body:x}");
                let Some(message) = self.open.get_mut(&body).filter(|it| it.queues.contains_key(&queue))
                else {
                    self.note_replayed(schedule, &queue, body, now);
                    self.early.entry(body).or_default().entry(queue).or_insert(0);
                    return;
                };
                message.queues.insert(queue.clone(), true);
                if now > message.due + NOTICE_MS {
                    self.catching_up.insert(queue, now);
                }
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
    fn follow(&mut self, Schedule { plan, ledger, .. }: &Schedule<'_>, topic: &str, index: usize) {
        let publish = &ledger.acknowledged[topic][index];
        let is_audited = |queue: &&String| {
            topic_of(queue) == topic
                && loss::obstacle(plan, queue).is_none()
                && !loss::drops_failures(plan, queue)
                // A publish that a removal may have taken must not use up the FIN of its retry.
                && removed_until(ledger, queue).is_none_or(|until| publish.sent > until)
                && !loss::was_beyond_partition(plan, ledger, queue, &publish.party.node, publish.sent)
        };
        let audited = Vec::from_iter(plan.channels.iter().filter(is_audited));
        for &body in &publish.bodies {
            let mut early = self.early.remove(&body).unwrap_or_default();
            let mut queues = BTreeMap::new();
            for queue in &audited {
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
            let message = Open {
                topic: topic.to_owned(),
                owner: publish.party.node.clone(),
                sent: publish.sent,
                due: publish.sent + publish.defer,
                due_by: if publish.defer > 0 { publish.answered + publish.defer } else { publish.sent },
                queues,
                wrong_since: BTreeMap::new(),
            };
            self.open.insert(body, message);
        }
    }

    /// Judge every open message by the disks, which have just been read.
    pub(crate) fn look(
        &mut self,
        schedule: &Schedule<'_>,
        disks: &dyn Disks,
        now: u64,
        found: &mut Violations,
    ) {
        self.close(schedule);

        // How many messages lack a copy, by the check and the nodes that would have to say so.
        let mut short: BTreeMap<(Check, Vec<usize>), (u64, String)> = BTreeMap::new();
        let backlog = self.open.len() as u64;
        for (&body, message) in &mut self.open {
            let nodes = 0..schedule.plan.nodes.len();
            let holders: Vec<usize> =
                nodes.filter(|node| disks.copy(*node, &message.topic, body) == Copy::Intact).collect();
            let sighting = Sighting { schedule, disks, now, body, message, holders, backlog };
            let wrongs = sighting.wrongs(&self.catching_up);

            let mut wrong_since = BTreeMap::new();
            for (check, patience, text) in wrongs {
                let since =
                    *wrong_since.entry(check).or_insert(*message.wrong_since.get(&check).unwrap_or(&now));
                tracing::debug!("audit: {body:x} {text}; {}", sighting.details());
                if now - since < patience {
                    continue;
                }
                let text = format!("{} {text}", sighting.subject());
                if matches!(check, Check::Copies | Check::Damage) {
                    short.entry((check, sighting.holders.clone())).or_insert((0, text)).0 += 1;
                } else {
                    found.add(check, now, text);
                }
            }
            if let Some(check) = sighting.to_tell() {
                let since =
                    *wrong_since.entry(check).or_insert(*message.wrong_since.get(&check).unwrap_or(&now));
                if let Some(text) = sighting.is_untold(check, since) {
                    found.add(check, now, format!("{} {text}", sighting.subject()));
                }
            }
            message.wrong_since = wrong_since;
        }

        for ((check, holders), (count, example)) in short {
            let reported: Option<u64> = holders.iter().map(|node| at_risk(schedule, *node, now)).sum();
            if let Some(reported) = reported.filter(|reported| *reported < count) {
                let count = counted(count, "such message");
                found.add(
                    check,
                    now,
                    format!("{example}. There is a total of {count}, and {reported} at risk"),
                );
            }
        }
    }

    /// Forget the messages that are finished everywhere, or were removed on purpose.
    fn close(&mut self, Schedule { plan, ledger, .. }: &Schedule<'_>) {
        let removed: BTreeMap<&String, Option<u64>> =
            plan.channels.iter().map(|queue| (queue, removed_until(ledger, queue))).collect();
        self.open.retain(|_, Open { queues, sent, .. }| {
            queues.retain(|queue, _| removed[queue].is_none_or(|until| *sent > until));
            !queues.is_empty()
        });
    }
}

impl Sighting<'_> {
    fn subject(&self) -> String {
        let Open { topic, owner, sent, .. } = self.message;
        format!("a message of {topic} that {owner} acknowledged at {}.{:03}", clock(*sent), sent % 1000)
    }

    /// What is wrong with the message now: each check, for how long that may be so, and the end of a sentence.
    fn wrongs(&self, catching_up: &BTreeMap<String, u64>) -> Vec<(Check, u64, String)> {
        let wrongs = [
            self.is_gone().map(|text| (Check::Stored, INTERVAL_MS, text)),
            self.lacks_copies().map(|(check, text)| (check, NOTICE_MS + self.read_back_ms(), text)),
            self.is_called_finished().map(|text| (Check::Finished, INTERVAL_MS, text)),
            self.is_in_one_zone().map(|text| (Check::Zones, INTERVAL_MS, text)),
            self.is_stranded(catching_up).map(|text| (Check::Served, INTERVAL_MS, text)),
        ];
        wrongs.into_iter().flatten().collect()
    }

    /// How long a node may take to come across the message's record, if that may have been damaged.
    fn read_back_ms(&self) -> u64 {
        let may_be_damaged = self.schedule.any(&(self.message.sent..=self.now), |it| it.kind == Kind::Damage);
        if may_be_damaged { self.backlog * READ_BACK_MS } else { 0 }
    }

    fn nodes(&self) -> std::ops::Range<usize> {
        0..self.schedule.plan.nodes.len()
    }

    /// Its numbers, and what each disk says of it.
    fn details(&self) -> String {
        let says = |queue| (queue, Vec::from_iter(self.standings(queue).map(|(_, standing)| standing)));
        let standings = Vec::from_iter(self.message.queues.keys().map(|queue| says(queue.as_str())));
        format!("stored as {}; {standings:?}", self.disks.numbers_of(self.body))
    }

    fn holder_names(&self) -> String {
        Vec::from_iter(self.holders.iter().map(|node| self.schedule.name(*node))).join(" and ")
    }

    fn standings(&self, queue: &str) -> impl Iterator<Item = (usize, Standing)> {
        let (topic, channel) = queue.split_once('/').unwrap_or_default();
        self.nodes().map(move |node| (node, self.disks.standing(node, topic, channel, self.body)))
    }

    fn is_gone(&self) -> Option<String> {
        // A plan that does not wait for the mesh may take the last copy itself.
        let is_reckless =
            |fault: &Fault| fault.kind.harms_disk() && fault.kind != Kind::Drain && !fault.when_safe;
        let is_excused = || {
            wanted_copies(self.schedule.plan, &self.message.topic) < 2
                || self.schedule.any(&(self.message.sent..=self.now), is_reckless)
        };
        let queue = self.message.queues.keys().next()?;
        (self.holders.is_empty() && !is_excused())
            .then(|| format!("is unfinished in {queue}, and on no disk"))
    }

    fn lacks_copies(&self) -> Option<(Check, String)> {
        let wanted = wanted_copies(self.schedule.plan, &self.message.topic);
        // Nodes that are down cannot say anything.
        let can_tell = |node: &usize| self.schedule.is_up(*node, &(self.now..=self.now));
        if !(1..wanted).contains(&self.holders.len()) || !self.holders.iter().all(can_tell) {
            return None;
        }
        let is_damaged =
            |node: &usize| self.disks.copy(*node, &self.message.topic, self.body) == Copy::Damaged;
        Some(match self.nodes().find(is_damaged).map(|node| self.schedule.name(node)) {
            Some(node) => {
                (Check::Damage, format!("is damaged on {node}, and intact only on {}", self.holder_names()))
            }
            None => (Check::Copies, format!("is only on {}", self.holder_names())),
        })
    }

    fn is_called_finished(&self) -> Option<String> {
        let is_clock_right = || !self.schedule.any(&(0..=self.now), |fault| fault.kind == Kind::Clock);
        self.message.queues.iter().find_map(|(queue, is_delivered)| {
            let says = |wanted| self.standings(queue).find(|(_, it)| *it == wanted).map(|(node, _)| node);
            let (node, what) = match says(Standing::DeadLetter) {
                // Nobody can have failed at it yet.
                Some(node) if self.now < self.message.due && !is_delivered && is_clock_right() => {
                    (node, "is not due, but a dead letter")
                }
                Some(_) => return None,
                // That may be an earlier attempt, which was due earlier.
                None if says(Standing::PartlyDead).is_some() => return None,
                None => (says(Standing::Finished)?, "was finished by nobody, but is finished"),
            };
            // A second partition may have made the first one long since the message was acknowledged.
            let (Schedule { plan, ledger, .. }, Open { owner, sent, .. }) = (self.schedule, self.message);
            (!loss::was_beyond_partition(plan, ledger, queue, owner, *sent))
                .then(|| format!("{what} in {queue} on the disk of {}", self.schedule.name(node)))
        })
    }

    fn is_in_one_zone(&self) -> Option<String> {
        let zone = |node: usize| &self.schedule.plan.nodes[node].1;
        let [first, _, ..] = self.holders[..] else { return None };
        let period = before(self.now, REPAIR_MS);
        let is_spread = self.holders.iter().any(|node| zone(*node) != zone(first));
        if is_spread || self.now < REPAIR_MS || !self.schedule.is_steady(&period) {
            return None;
        }
        let elsewhere = self.schedule.candidates(first, &period).find(|node| zone(*node) != zone(first))?;
        let are_well = self.holders.iter().all(|node| self.schedule.is_well(*node, &period));
        are_well.then(|| {
            let (holders, other) = (self.holder_names(), self.schedule.name(elsewhere));
            format!("is only on {holders}, in zone {}, although {other} is in another", zone(first))
        })
    }

    fn is_stranded(&self, catching_up: &BTreeMap<String, u64>) -> Option<String> {
        let (schedule, period) = (self.schedule, before(self.now, REPAIR_MS));
        if self.now < self.message.due_by + REPAIR_MS || schedule.has_turnover(&period) {
            return None;
        }
        let holder = self.holders.iter().find(|node| schedule.is_well(**node, &period))?;
        let is_stranded = |(queue, is_delivered): &(&String, &bool)| {
            // A disk that was broken before the period began is no excuse: the copy on the other one is well.
            let delays = |fault: &Fault| match fault.kind {
                Kind::FailDisk | Kind::HangDisk => fault.at.as_millis() as u64 > *period.start(),
                Kind::Partition | Kind::Stall | Kind::Delay | Kind::SlowDisk => true,
                _ => fault.hits_consumers_of(queue),
            };
            !**is_delivered
                && schedule.plan.keeps_consuming(queue)
                && catching_up.get(*queue).is_none_or(|at| at + NOTICE_MS < self.now)
                && !schedule.any(&period, delays)
                && !schedule.any(&(0..=self.now), |fault| fault.kind == Kind::Clock)
                && self
                    .standings(queue)
                    .all(|(_, standing)| matches!(standing, Standing::Open | Standing::Finished))
        };
        let (queue, _) = self.message.queues.iter().find(is_stranded)?;
        let (waited, holder) = (span(self.now - self.message.due), schedule.name(*holder));
        Some(format!("has not reached the idle consumers of {queue} for {waited}, although {holder} has it"))
    }
}

/// How many disks each message of a topic has to be on. Topics with rules of their own are held to one.
fn wanted_copies(plan: &Plan, topic: &str) -> usize {
    let has_own_rule = plan.policies_of(topic).iter().any(|it| matches!(&*it.key, "copies" | "durability"));
    let configs = (0..plan.nodes.len()).map(|node| &plan.config_of(node).copies);
    let each = configs.map(|it| if has_own_rule || !it.uncopied.is_empty() { 1 } else { it.copies });
    each.min().unwrap_or(1)
}

/// What a node has just said is at risk. `None` if it has not answered, or could not have noticed everything yet.
fn at_risk(schedule: &Schedule<'_>, node: usize, now: u64) -> Option<u64> {
    let period = before(now, NOTICE_MS);
    let is_deaf = |fault: &Fault| {
        fault.nodes().contains(&node) && matches!(fault.kind, Kind::Stall | Kind::HangDisk | Kind::FailDisk)
    };
    let (said_at, count) = *schedule.evidence.at_risk.get(&node)?;
    // The node that has just gone may have got its copies since the last reading.
    if schedule.ledger.outages.iter().any(|it| before(now, DOWN_NOTICED_MS).contains(&it.from_ms)) {
        return None;
    }
    (said_at + INTERVAL_MS > now && schedule.is_up(node, &period) && !schedule.any(&period, is_deaf))
        .then_some(count)
}

/// In a calm mesh, a message is on a second disk at the moment of its `OK`.
fn check_acknowledgement(
    schedule: &Schedule<'_>,
    disks: &mut dyn Disks,
    topic: &str,
    index: usize,
    violations: &mut Violations,
) {
    let (plan, publish) = (schedule.plan, &schedule.ledger.acknowledged[topic][index]);
    let Some((owner, &body)) = schedule.position(&publish.party.node).zip(publish.bodies.last()) else {
        return;
    };
    if plan.config_of(owner).copies.others_synced() == 0 || !schedule.is_calm(publish.answered) {
        return;
    }
    // A message that is deleted with its topic as it is stored has nothing to be copied for.
    let deletes_it = |it: &Operation| {
        let is_meanwhile = it.sent <= publish.answered && it.ended() >= publish.sent;
        it.verb == Verb::Delete && it.topic == topic && it.channel.is_none() && is_meanwhile
    };
    if schedule.ledger.operations.iter().any(deletes_it) {
        return;
    }

    // A large commit fills several segments. Reading all of them for every message would take too long.
    let others = || (0..plan.nodes.len()).filter(|node| *node != owner);
    let mut is_in = |latest| others().any(|node| disks.has_just_written(node, body, latest));
    if is_in(2) || is_in(usize::MAX) || wanted_copies(plan, topic) < 2 {
        return;
    }
    let candidate = schedule.candidates(owner, &(publish.sent..=publish.answered)).next();
    if let Some(candidate) = candidate.map(|node| schedule.name(node)) {
        let text =
            format!("{} gives an OK on one disk, although {candidate} could keep a copy", publish.party.node);
        violations.add(Check::CalmCopies, publish.answered, text);
    }
}

#[cfg(test)]
mod tests;

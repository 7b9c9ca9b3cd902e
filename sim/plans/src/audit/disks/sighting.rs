//! What looks wrong with one message at one reading of the disks, and what excuses it.

use std::collections::BTreeMap;

use bruit_wire::human::span;

use super::{Copy, DAMAGE_FOUND_MS, DiskState, Disks, INTERVAL_MS, NOTICE_MS, Open, REPAIR_MS};
use crate::{
    audit::{Check, Schedule, backoff::is_behind_backoff, schedule::before},
    excuse::{Excuse, first_excuse},
    fault::{Fault, Kind},
    loss::first_creation,
    operations::{REJOIN_MS, Verb},
    report::clock,
};

/// One message, at one reading of the disks.
pub(super) struct Sighting<'a> {
    pub(super) schedule: &'a Schedule<'a>,
    pub(super) disks: &'a dyn Disks,
    pub(super) now: u64,
    pub(super) body: u64,
    pub(super) message: &'a Open,
    /// The nodes that have it intact.
    pub(super) holders: Vec<usize>,
}

/// Something that looks wrong. The greatest of several is the worst.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Suspicion {
    Excused(Excuse),
    /// The end of a sentence about the message.
    Wrong(String),
}

impl Suspicion {
    fn new(excuse: Option<Excuse>, text: impl FnOnce() -> String) -> Self {
        excuse.map_or_else(|| Self::Wrong(text()), Self::Excused)
    }
}

impl Sighting<'_> {
    pub(super) fn subject(&self) -> String {
        let Open { topic, asked, sent, .. } = self.message;
        format!("a message of {topic} that {asked} acknowledged at {}.{:03}", clock(*sent), sent % 1000)
    }

    /// What looks wrong with the message now.
    pub(super) fn suspicions(&self, catching_up: &BTreeMap<String, u64>) -> Vec<(Check, Suspicion)> {
        let queues = || self.message.queues.iter();
        let finished =
            queues().filter_map(|(queue, is_delivered)| self.is_called_finished(queue, *is_delivered));
        let undelivered = queues().filter(|(_, is_delivered)| !**is_delivered);
        let stranded =
            undelivered.filter_map(|(queue, _)| self.is_stranded(queue, catching_up.get(queue).copied()));
        let suspicions = [
            self.is_gone().map(|it| (Check::Stored, it)),
            self.lacks_copies(),
            finished.max().map(|it| (Check::Finished, it)),
            self.is_in_one_zone().map(|it| (Check::Zones, it)),
            stranded.max().map(|it| (Check::Served, it)),
        ];
        suspicions.into_iter().flatten().collect()
    }

    /// How long the mesh may take to notice that the message lacks a copy.
    pub(super) fn time_to_notice(&self) -> u64 {
        if self.has_seen(|fault| fault.kind == Kind::Damage) { DAMAGE_FOUND_MS } else { NOTICE_MS }
    }

    /// Whether such a fault has been in force since the publish.
    fn has_seen(&self, holds: impl Fn(&Fault) -> bool) -> bool {
        self.schedule.any(&(self.message.sent..=self.now), holds)
    }

    /// Whether the message is deferred, and wrong clocks can have moved its due time by `off_ms`.
    fn may_be_due_off_by(&self, off_ms: u64) -> bool {
        let life = self.message.sent..=self.now;
        let jumps = self.schedule.during(&life).filter(|(fault, _)| fault.kind == Kind::Clock);
        let error_ms: u64 = jumps.map(|(fault, _)| fault.by.as_millis() as u64).sum();
        self.message.due > self.message.sent && off_ms < error_ms
    }

    pub(super) fn nodes(&self) -> std::ops::Range<usize> {
        0..self.schedule.plan.nodes.len()
    }

    /// Its numbers, and what each disk says of it.
    pub(super) fn details(&self) -> String {
        let says = |queue| (queue, Vec::from_iter(self.standings(queue).map(|(_, standing)| standing)));
        let standings = Vec::from_iter(self.message.queues.keys().map(|queue| says(queue.as_str())));
        format!("stored as {}; {standings:?}", self.disks.numbers_of(self.body))
    }

    fn holder_names(&self) -> String {
        Vec::from_iter(self.holders.iter().map(|node| self.schedule.name(*node))).join(" and ")
    }

    fn standings(&self, queue: &str) -> impl Iterator<Item = (usize, DiskState)> {
        let (topic, channel) = queue.split_once('/').unwrap_or_default();
        self.nodes().map(move |node| (node, self.disks.standing(node, topic, channel, self.body)))
    }

    fn is_gone(&self) -> Option<Suspicion> {
        let queue = self.message.queues.keys().next().filter(|_| self.holders.is_empty())?;
        let takes_disk = |fault: &Fault| fault.kind.harms_disk() && fault.kind != Kind::Drain;
        let policies = self.schedule.plan.policies_of(&self.message.topic);
        let is_unsynced = policies.iter().any(|it| it.key == "durability" && it.value == "os");
        let excuse = first_excuse! {
            self.message.wanted < 2 && self.has_seen(takes_disk) => OneCopy,
            is_unsynced && self.has_seen(|fault| fault.kind == Kind::PowerOff) => Unsynced,
            self.has_seen(Fault::is_reckless) => UnsafeFault,
        };
        Some(Suspicion::new(excuse, || format!("is unfinished in {queue}, and on no disk")))
    }

    pub(super) fn lacks_copies(&self) -> Option<(Check, Suspicion)> {
        if !(1..self.message.wanted).contains(&self.holders.len()) {
            return None;
        }
        let can_tell = |node: &usize| self.schedule.is_up(*node, &(self.now..=self.now));
        let excuse = first_excuse! {
            !self.holders.iter().all(can_tell) => NodeUnwell,
            self.message.queues.keys().all(|queue| self.holders.iter().all(|node| self.cannot_have_heard(*node, queue))) => CreationUnheard,
        };
        let is_damaged =
            |node: &usize| self.disks.copy(*node, &self.message.topic, self.body) == Copy::Damaged;
        Some(match self.nodes().find(is_damaged).map(|node| self.schedule.name(node)) {
            Some(node) => {
                let text = || format!("is damaged on {node}, and intact only on {}", self.holder_names());
                (Check::Damage, Suspicion::new(excuse, text))
            }
            None => (Check::Copies, Suspicion::new(excuse, || format!("is only on {}", self.holder_names()))),
        })
    }

    /// Whether faults have kept a node apart from the one that made a channel, ever since a client was first told of that.
    /// Once the maker's disk has gone, the nodes that have kept theirs stand for it.
    fn cannot_have_heard(&self, node: usize, queue: &str) -> bool {
        let schedule = self.schedule;
        let Some((made, maker)) = first_creation(schedule.plan, schedule.ledger, queue) else { return false };
        let were_apart = |at| {
            let has_disk = |other: &usize| !schedule.is_replaced(*other, &(made..=at));
            let is_apart = |other| self.are_apart(node, other, at);
            match has_disk(&maker) {
                true => is_apart(maker),
                false => self.nodes().filter(|other| *other != node).filter(has_disk).all(is_apart),
            }
        };
        node != maker && (made..self.now).step_by(INTERVAL_MS as usize).chain([self.now]).all(were_apart)
    }

    /// Whether faults keep two nodes from talking `at` some time, or have done so a moment ago.
    fn are_apart(&self, one: usize, other: usize, at: u64) -> bool {
        let parts = |fault: &Fault| match fault.kind {
            Kind::Partition => fault.separates(one, other) || fault.separates(other, one),
            Kind::Stall | Kind::Delay | Kind::Throttle | Kind::SlowCpu => {
                fault.nodes().contains(&one) || fault.nodes().contains(&other)
            }
            _ => false,
        };
        let (schedule, period) = (self.schedule, before(at, REJOIN_MS));
        schedule.any(&period, parts) || !schedule.is_up(one, &period) || !schedule.is_up(other, &period)
    }

    /// A node whose disk says this of the message.
    fn who_says(&self, queue: &str, wanted: DiskState) -> Option<&str> {
        self.standings(queue).find(|(_, it)| *it == wanted).map(|(node, _)| self.schedule.name(node))
    }

    fn is_called_finished(&self, queue: &str, is_delivered: bool) -> Option<Suspicion> {
        if let Some(node) = self.who_says(queue, DiskState::DeadLetter) {
            // Nobody can have failed at it yet.
            let early_ms = self.message.due.checked_sub(self.now + 1).filter(|_| !is_delivered)?;
            let excuse = first_excuse! {
                self.may_be_due_off_by(early_ms) => DueByWrongClock,
                self.schedule.has_request(queue, &(self.message.sent..=self.now), |verb| verb == Verb::Promote) => Promoted,
            };
            let text = || format!("is not due, but a dead letter in {queue} on the disk of {node}");
            return Some(Suspicion::new(excuse, text));
        }
        let node = self.who_says(queue, DiskState::Finished)?;
        let mut saying =
            self.standings(queue).filter(|(_, it)| *it == DiskState::Finished).map(|(node, _)| node);
        let is_unheard = |node| self.cannot_have_heard(node, queue);
        let excuse = first_excuse! {
            self.who_says(queue, DiskState::PartlyDead).is_some() => OtherAttempt,
            self.message.owners.iter().copied().any(is_unheard) || saying.all(is_unheard) => CreationUnheard,
        };
        let text = || format!("was finished by nobody, but is finished in {queue} on the disk of {node}");
        Some(Suspicion::new(excuse, text))
    }

    fn is_in_one_zone(&self) -> Option<Suspicion> {
        let schedule = self.schedule;
        let zone = |node: usize| &schedule.plan.nodes[node].1;
        let [first, _, ..] = self.holders[..] else { return None };
        let is_near = |node: usize| schedule.plan.region_of(node) == schedule.plan.region_of(first);
        let is_elsewhere = |node: usize| zone(node) != zone(first) || !is_near(node);
        if self.holders.iter().copied().any(is_elsewhere) || !self.nodes().any(is_elsewhere) {
            return None;
        }
        let period = before(self.now, REPAIR_MS);
        let excuse = first_excuse! {
            self.now < REPAIR_MS || !schedule.is_steady(&period) => RecentFault,
            !schedule.candidates(first, &period).any(|node| is_near(node) && is_elsewhere(node)) => NoCandidate,
            !self.holders.iter().all(|node| schedule.is_well(*node, &period)) => NodeUnwell,
        };
        Some(Suspicion::new(excuse, || {
            format!(
                "is only on {}, in zone {}, although another zone is up",
                self.holder_names(),
                zone(first)
            )
        }))
    }

    /// Judge a channel that has not delivered the message, and was last seen `catching_up` then.
    fn is_stranded(&self, queue: &str, catching_up: Option<u64>) -> Option<Suspicion> {
        let late_ms = self.now.checked_sub(self.message.due_by + REPAIR_MS)?;
        if self.who_says(queue, DiskState::DeadLetter).is_some() {
            return None;
        }
        let schedule = self.schedule;
        let period = before(self.now, REPAIR_MS);
        let delays = |fault: &Fault| match fault.kind {
            // A disk that was broken before the period began is no excuse: the copy on the other one is well.
            Kind::FailDisk | Kind::HangDisk => fault.at.as_millis() as u64 > *period.start(),
            kind => matches!(
                kind,
                Kind::Partition | Kind::Stall | Kind::Delay | Kind::Throttle | Kind::SlowCpu | Kind::SlowDisk
            ),
        };
        let stops_consumers = |fault: &Fault| fault.hits_consumers_of(queue) || fault.pauses(queue);
        let excuse = first_excuse! {
            schedule.any(&period, stops_consumers) || !schedule.plan.keeps_consuming(queue) => ConsumersAway,
            catching_up.is_some_and(|at| self.now <= at + NOTICE_MS) => CatchingUp,
            !self.holders.iter().any(|node| schedule.is_well(*node, &period)) => NodeUnwell,
            schedule.has_turnover(&period) || schedule.any(&period, delays) => RecentFault,
            self.may_be_due_off_by(late_ms) => DueByWrongClock,
            self.who_says(queue, DiskState::PartlyDead).is_some() => OtherAttempt,
            is_behind_backoff(schedule, queue, self.body, self.now) => BehindBackoff,
        };
        Some(Suspicion::new(excuse, || {
            let waited = span(self.now - self.message.due);
            let holders = self.holder_names();
            format!("has not reached the idle consumers of {queue} for {waited}, although it is on {holders}")
        }))
    }
}

//! What the faults of a run allow: which nodes were well when, and for how long the mesh was calm.

use std::{cell::OnceCell, collections::BTreeSet, ops::RangeInclusive};

use bruit_policy::Policies;
use bruit_wire::TopicName;

use super::lines;
pub(super) use crate::plan::{HEAL_MS, KNOWN_AFTER_MS};
use crate::{
    attempts::Ordering,
    evidence::Evidence,
    fault::{Fault, Kind},
    ledger::{Ledger, Outage, Shutdown},
    line::QUEUE,
    loss::stranded::is_stranded,
    operations::Verb,
    plan::{Plan, SQS_CHANNEL, is_fifo, topic_of},
};

/// From when until when, in milliseconds since the plan began.
pub(super) type Period = RangeInclusive<u64>;

/// How long after a node's return the others may still lack what it has, or it what they have.
const CATCH_UP_MS: u64 = 5000;
/// How long a node may go on storing publishes after it was told to stop.
const STOP_MS: u64 = 1500;
/// Hosts that are slower than this make a replica late without any fault.
const SLOW_MS: u128 = 100;

/// The faults of a run, as they really happened.
pub struct Schedule<'a> {
    pub(super) plan: &'a Plan,
    pub(super) ledger: &'a Ledger,
    pub(super) evidence: &'a Evidence,
    /// The positions of the faults that have not ended. The ledger has only their planned ends.
    in_force: BTreeSet<usize>,
    /// The positions of the faults `throttle` whose lines still carry the load. They excuse only what `link_rate` would.
    harmless: Vec<usize>,
    busy_lines: OnceCell<Vec<Period>>,
    is_quick: OnceCell<bool>,
}

/// The `length_ms` up to `at`.
pub(super) const fn before(at: u64, length_ms: u64) -> Period {
    at.saturating_sub(length_ms)..=at
}

pub(super) fn overlap(one: &Period, other: &Period) -> bool {
    one.start() <= other.end() && other.start() <= one.end()
}

impl<'a> Schedule<'a> {
    /// `None` unless the run is audited.
    pub fn new(plan: &'a Plan, ledger: &'a Ledger, in_force: BTreeSet<usize>) -> Option<Self> {
        let is_harmless = |fault: &Fault| fault.link_rate.is_some_and(|rate| plan.is_carried_by(rate));
        let harmless = ledger.faults.iter().filter(|(_, (fault, _))| is_harmless(fault));
        let harmless = harmless.map(|(position, _)| *position).collect();
        let (busy_lines, is_quick) = Default::default();
        Some(Self {
            plan,
            ledger,
            evidence: ledger.evidence.as_ref()?,
            in_force,
            harmless,
            busy_lines,
            is_quick,
        })
    }

    fn faults(&self) -> impl Iterator<Item = (&'a Fault, Period)> {
        let faults = self.ledger.faults.iter().filter(|(position, _)| !self.harmless.contains(position));
        faults.map(|(position, (fault, end))| {
            let end = if self.in_force.contains(position) { u64::MAX } else { *end };
            (fault, fault.at.as_millis() as u64..=end)
        })
    }

    /// The faults that were in force at some time of `period`, each with how long it lasted.
    pub(super) fn during(&self, period: &Period) -> impl Iterator<Item = (&'a Fault, Period)> {
        self.faults().filter(move |(_, lasts)| overlap(lasts, period))
    }

    /// Whether a fault of which `holds` is true was in force at some time of `period`.
    pub(super) fn any(&self, period: &Period, holds: impl Fn(&Fault) -> bool) -> bool {
        // What happens to a buffer's disk excuses no node.
        self.during(period).any(|(fault, _)| !fault.hits_disk_of_buffer() && holds(fault))
    }

    /// Whether a fault may have ended a link of an ephemeral channel. That forgets its leases and latest FINs, and catches up late.
    pub(super) fn may_have_resumed(&self, queue: &str) -> bool {
        queue.contains("#ephemeral") && self.faults().next().is_some()
    }

    pub(super) fn name(&self, node: usize) -> &'a str {
        &self.plan.nodes[node].0
    }

    pub(super) fn position(&self, name: &str) -> Option<usize> {
        self.plan.nodes.iter().position(|(node, _)| node == name)
    }

    /// Whether one process of a node ran throughout `period`.
    pub(super) fn is_up(&self, node: usize, period: &Period) -> bool {
        let adds = |fault: &Fault| fault.kind == Kind::Add && fault.nodes().contains(&node);
        let is_added = !self.plan.adds(node)
            || self.faults().any(|(fault, lasts)| adds(fault) && lasts.end() < period.start());
        let mut outages = self.ledger.outages.iter().filter(|outage| outage.node == self.name(node));
        is_added && !outages.any(|it| overlap(&(it.from_ms..=it.until_ms.unwrap_or(u64::MAX)), period))
    }

    /// Whether a node ran throughout `period`, and no fault hindered it.
    pub(super) fn is_well(&self, node: usize, period: &Period) -> bool {
        let hinders = |fault: &Fault| {
            fault.nodes().contains(&node) && !matches!(fault.kind, Kind::Backup | Kind::Damage | Kind::Clock)
        };
        self.is_up(node, period) && !self.any(period, hinders)
    }

    /// The nodes that could have kept copies for `owner` throughout `period`.
    pub(super) fn candidates(
        &self,
        owner: usize,
        period: &Period,
    ) -> impl Iterator<Item = usize> + use<'_, 'a> {
        let period = period.start().saturating_sub(KNOWN_AFTER_MS)..=*period.end();
        (0..self.plan.nodes.len()).filter(move |node| {
            // A disk of a given size may be too full for copies.
            let takes_copies = self.plan.may_copy(owner, *node) && self.plan.disk_of(*node).is_none();
            takes_copies && self.is_well(*node, &period)
        })
    }

    /// The nodes that may have stored what the node `asked` has taken during `period`. No client is told which one is the home.
    pub(super) fn possible_owners(&self, topic: &str, asked: &str, period: &Period) -> Vec<usize> {
        if !self.plan.has_home(topic) {
            return Vec::from_iter(self.position(asked));
        }
        // The one that has answered ran, however long it has taken to stop.
        BTreeSet::from_iter(self.running(period).chain(self.position(asked))).into_iter().collect()
    }

    /// The nodes that ran at some time of `period`.
    pub(super) fn running(&self, period: &Period) -> impl Iterator<Item = usize> {
        (0..self.plan.nodes.len()).filter(move |node| !self.is_down(*node, period))
    }

    /// Whether a node was down throughout `period`.
    fn is_down(&self, node: usize, period: &Period) -> bool {
        let is_covered = |it: &Outage| {
            // A node that is told to stop still answers what it has begun.
            let from_ms = it.from_ms + if it.kind == Kind::Restart { STOP_MS } else { 0 };
            let from_ms = self.shutdown_of(it).map_or(from_ms, |shutdown| *shutdown.took.end());
            from_ms < *period.start() && it.until_ms.is_none_or(|until| until > *period.end())
        };
        self.ledger.outages.iter().any(|it| it.node == self.name(node) && is_covered(it))
    }

    /// Whether a node's disk was lost, retired, restored or damaged during `period`.
    pub(super) fn harms_disk_of(&self, node: usize, period: &Period) -> bool {
        self.any(period, |fault| fault.kind.harms_disk() && fault.nodes().contains(&node))
    }

    /// Whether a node has gone with its disk during `period`, so that an empty one takes its place.
    pub(super) fn is_replaced(&self, node: usize, period: &Period) -> bool {
        let mut outages = self.ledger.outages.iter().filter(|outage| outage.node == self.name(node));
        outages.any(|it| {
            matches!(it.kind, Kind::Drain | Kind::Destroy | Kind::Replace) && period.contains(&it.from_ms)
        })
    }

    /// What puts the messages of a `topic/channel` into lines, if anything does.
    pub(super) fn ordering(&self, queue: &str) -> Option<Ordering> {
        let (topic, channel) = queue.split_once('/')?;
        if is_fifo(topic) && channel == SQS_CHANNEL {
            return Some(Ordering::Group);
        }
        let policy = self.plan.policies_of(queue).into_iter().find(|it| it.key == "order")?;
        Some(Ordering::Policy(policy.pattern))
    }

    /// The key by which a channel orders a body, if that is known.
    pub(super) fn order_key(&self, queue: &str, body: u64, ordering: &Ordering) -> Option<u64> {
        let attempts = self.ledger.attempts.get(topic_of(queue))?;
        let line = attempts.line(attempts.of(body).next()?, ordering);
        // What has reached a FIFO queue by another protocol is in no group.
        line.or(matches!(ordering, Ordering::Group).then_some(body))
    }

    /// How many disks each message of a topic has to be on, whichever node serves it.
    pub(super) fn wanted_copies(&self, topic: &str) -> usize {
        let policies = Policies::new(self.plan.policies.iter().cloned());
        let configs = (0..self.plan.nodes.len()).map(|node| &self.plan.config_of(node).copies);
        let each = configs.map(|config| match policies.copies(topic, config.copies) {
            Some(copies) if copies > 1 && config.copies > 1 => copies.max(config.copies),
            None if TopicName::new(topic).is_ok_and(|name| config.covers(&name)) => config.copies,
            _ => 1,
        });
        each.min().unwrap_or(1)
    }

    /// Whether enough nodes could have kept copies for `owner` throughout `period`, also those that policies ask for.
    pub(super) fn has_candidates(&self, owner: usize, period: &Period) -> bool {
        let copies = self.plan.config_of(owner).copies.copies.max(self.plan.most_copies());
        self.candidates(owner, period).count() + 1 >= copies
    }

    /// Whether a node has retired by `at` behind a partition, and all that could hear of it lost their disks before that ended.
    pub(super) fn has_unwitnessed_drain(&self, at: u64) -> bool {
        let outages = || self.ledger.outages.iter();
        let drains = outages().filter(|it| it.kind == Kind::Drain && it.from_ms <= at);
        drains.filter_map(|it| Some((self.position(&it.node)?, it.from_ms))).any(|(drained, left)| {
            let mut partitions =
                self.faults().filter(|(fault, lasts)| fault.kind == Kind::Partition && lasts.contains(&left));
            partitions.any(|(partition, lasts)| {
                let forgets = |node: usize| {
                    outages().any(|it| {
                        it.node == self.name(node) && it.kind.harms_disk() && lasts.contains(&it.from_ms)
                    })
                };
                let (cut_off, witnesses): (Vec<usize>, Vec<usize>) =
                    (0..self.plan.nodes.len()).partition(|node| partition.separates(drained, *node));
                !cut_off.is_empty() && witnesses.into_iter().all(forgets)
            })
        })
    }

    /// Whether a node was added, or has come back from a drain as a new one, and been cut off from all others from then until
    /// `at`. The mesh cannot know that it exists.
    pub(super) fn is_stranger(&self, node: usize, at: u64) -> bool {
        let drains =
            self.ledger.outages.iter().filter(|it| it.kind == Kind::Drain && it.node == self.name(node));
        let isolates = |fault: &Fault| {
            let mut others = (0..self.plan.nodes.len()).filter(|other| *other != node);
            fault.kind == Kind::Partition && others.all(|other| fault.separates(node, other))
        };
        // A clone has the id of a member.
        let adds = |it: &Fault| it.kind == Kind::Add && it.original().is_none() && it.nodes().contains(&node);
        let additions = self.faults().filter(|(fault, _)| adds(fault)).map(|(_, lasts)| *lasts.start());
        drains.filter_map(|it| it.until_ms).chain(additions).any(|started| {
            self.faults()
                .any(|(fault, lasts)| isolates(fault) && lasts.contains(&started) && lasts.contains(&at))
        })
    }

    /// Whether a node stopped while another that keeps copies was away or had only just come back, and both matter in `period`.
    pub(super) fn has_two_away(&self, period: &Period) -> bool {
        self.has_pair_away(period, |_, _| true)
    }

    /// The same, but not if both were scaled in. Those pass on their messages and their homes, if not their leases.
    pub(super) fn has_two_away_unprepared(&self, period: &Period) -> bool {
        self.has_pair_away(period, |one, other| !(self.is_scaled_in(one) && self.is_scaled_in(other)))
    }

    /// The stop with which an outage has begun, if the host got SIGTERM before it lost its disk.
    pub(super) fn shutdown_of(&self, outage: &Outage) -> Option<&'a Shutdown> {
        let mut shutdowns = self.ledger.shutdowns.iter();
        shutdowns.find(|it| self.name(it.node) == outage.node && it.took.contains(&outage.from_ms))
    }

    /// Whether a node that stays was in reach of that stop.
    fn is_scaled_in(&self, outage: &Outage) -> bool {
        self.shutdown_of(outage).is_some_and(|it| !is_stranded(self.plan, self.ledger, it))
    }

    fn has_pair_away(&self, period: &Period, counts: impl Fn(&Outage, &Outage) -> bool) -> bool {
        let end = |it: &Outage| it.until_ms.map_or(u64::MAX, |until| until + CATCH_UP_MS);
        let outages = || {
            self.ledger.outages.iter().filter(|it| it.from_ms <= *period.end() && end(it) >= *period.start())
        };
        // A node that has retired has handed everything on.
        let keeps_copies = |it: &&Outage| {
            it.kind != Kind::Drain
                && self.position(&it.node).is_some_and(|node| self.plan.config_of(node).copies.hold)
        };
        outages().filter(keeps_copies).any(|replica| {
            outages().any(|other| {
                let overlaps = other.from_ms <= end(replica) && replica.from_ms <= end(other);
                other.node != replica.node && overlaps && counts(replica, other)
            })
        })
    }

    /// Whether a node went down or came back during `period`.
    pub(super) fn has_turnover(&self, period: &Period) -> bool {
        let changes = self.ledger.outages.iter().flat_map(|it| [Some(it.from_ms), it.until_ms]);
        changes.flatten().any(|at| period.contains(&at)) || self.any(period, |fault| fault.kind == Kind::Add)
    }

    /// Whether nothing happened to the nodes during `period`. Some may have been down all along.
    pub(super) fn is_steady(&self, period: &Period) -> bool {
        let disturbs = |fault: &Fault| match fault.kind {
            Kind::Backup
            | Kind::Restart
            | Kind::Kill
            | Kind::PowerOff
            | Kind::Destroy
            | Kind::Replace
            | Kind::Restore => false,
            Kind::Clock => false,
            _ => !fault.nodes().is_empty(),
        };
        !self.has_turnover(period) && !self.any(period, disturbs)
    }

    /// Whether no fault but a wrong clock hit any node during `period`, or shortly before.
    pub(super) fn is_whole(&self, period: &Period) -> bool {
        let lately = period.start().saturating_sub(HEAL_MS)..=*period.end();
        self.is_quick() && !self.any(&lately, |it| !it.nodes().is_empty() && it.kind != Kind::Clock)
    }

    /// Whether a request about a `topic/channel` or its topic may have taken effect during `period`.
    pub(super) fn has_request(&self, queue: &str, period: &Period, holds: impl Fn(Verb) -> bool) -> bool {
        let mut requests = self.ledger.operations.iter().filter(|it| holds(it.verb) && it.is_about(queue));
        requests.any(|it| overlap(&(it.sent..=self.ledger.heard_by(it)), period))
    }

    /// Whether a `disconnect` may have dropped what a consumer sent `at` some time. It waits for the next message.
    pub(super) fn may_be_disconnected(&self, queue: &str, at: u64) -> bool {
        self.any(&(0..=at), |it| {
            it.kind == Kind::Disconnect && (it.hits_consumers_of(queue) || !it.nodes().is_empty())
        })
    }

    /// The least time that any consumer of a `topic/channel` has for a message.
    pub(super) fn shortest_lease_ms(&self, queue: &str) -> u64 {
        let (topic, channel) = queue.split_once('/').unwrap_or_default();
        let timeout_ms = |node| self.plan.config_of(node).limits.msg_timeout.as_millis() as u64;
        let leases =
            self.plan.stages(queue, "lease").filter_map(|it| it.lease(topic, channel)).map(u64::from);
        (0..self.plan.nodes.len()).map(timeout_ms).chain(leases).min().unwrap_or(0)
    }

    /// Whether everything up to `at` was something that an operator does on an ordinary day.
    pub(super) fn is_calm(&self, at: u64) -> bool {
        self.is_calm_but_for(at, |_| false)
    }

    /// The same, apart from the faults of which `is_left_out` is true.
    pub(super) fn is_calm_but_for(&self, at: u64, is_left_out: impl Fn(&Fault) -> bool) -> bool {
        self.is_quick() && !self.any(&(0..=at), |fault| !fault.is_orderly() && !is_left_out(fault))
    }

    /// Whether disks and links are fast enough for no node to be late without a fault.
    pub(super) fn is_quick(&self) -> bool {
        *self.is_quick.get_or_init(|| {
            (self.plan.sync + self.plan.farthest()).as_millis() < SLOW_MS
                && self.plan.link_rates().min().is_none_or(|rate| self.plan.is_carried_by(rate))
        })
    }

    /// Whether a line has needed some of `period` for what was published.
    pub(super) fn has_busy_line(&self, period: &Period) -> bool {
        let busy = || self.busy_lines.get_or_init(|| lines::busy_periods(self.plan, self.ledger));
        self.plan.has_link_rates() && busy().iter().any(|busy| overlap(busy, period))
    }

    /// The longest round trip between two nodes `at` some time, with a full queue if a line has one.
    pub(super) fn round_trip_ms(&self, at: u64) -> u64 {
        let queue = lines::thinnest(self.plan, self.ledger, at).map(|_| QUEUE);
        (2 * self.plan.farthest() + queue.unwrap_or_default()).as_millis() as u64
    }
}

//! What the faults of a run allow: which nodes were well when, and for how long the mesh was calm.

use std::{collections::BTreeSet, ops::RangeInclusive};

use crate::{
    evidence::Evidence,
    fault::{Fault, Kind, Target},
    ledger::Ledger,
    plan::Plan,
};

/// From when until when, in milliseconds since the plan began.
pub(super) type Period = RangeInclusive<u64>;

/// How long a node has to be up before others can be expected to know and use it.
const KNOWN_AFTER_MS: u64 = 5000;
/// Hosts that are slower than this make a replica late without any fault.
const SLOW_MS: u128 = 100;

/// The faults of a run, as they really happened.
pub(crate) struct Schedule<'a> {
    pub(super) plan: &'a Plan,
    pub(super) ledger: &'a Ledger,
    pub(super) evidence: &'a Evidence,
    /// The positions of the faults that have not ended. The ledger has only their planned ends.
    in_force: BTreeSet<usize>,
}

/// The `length_ms` up to `at`.
pub(super) const fn before(at: u64, length_ms: u64) -> Period {
    at.saturating_sub(length_ms)..=at
}

fn overlap(one: &Period, other: &Period) -> bool {
    one.start() <= other.end() && other.start() <= one.end()
}

impl<'a> Schedule<'a> {
    /// `None` unless the run is audited.
    pub(crate) fn new(plan: &'a Plan, ledger: &'a Ledger, in_force: BTreeSet<usize>) -> Option<Self> {
        Some(Self { plan, ledger, evidence: ledger.evidence.as_ref()?, in_force })
    }

    fn faults(&self) -> impl Iterator<Item = (&'a Fault, Period)> {
        self.ledger.faults.iter().map(|(position, (fault, end))| {
            let end = if self.in_force.contains(position) { u64::MAX } else { *end };
            (fault, fault.at.as_millis() as u64..=end)
        })
    }

    /// Whether a fault of which `holds` is true was in force at some time of `period`.
    pub(super) fn any(&self, period: &Period, holds: impl Fn(&Fault) -> bool) -> bool {
        self.faults().any(|(fault, lasts)| overlap(&lasts, period) && holds(fault))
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
            fault.nodes().contains(&node) && !matches!(fault.kind, Kind::Backup | Kind::Damage)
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
            let takes_copies = self.plan.config_of(*node).copies.hold && self.plan.disk_of(*node).is_none();
            *node != owner && takes_copies && self.is_well(*node, &period)
        })
    }

    /// The periods in which a node runs that cannot have heard the news of `told`, which takes `spread_ms` to spread.
    ///
    /// Those know it that were up throughout `told`. Others learn it by being up beside one that knows, and a node forgets
    /// it with its disk.
    pub(super) fn ignorance_of(&self, told: &Period, spread_ms: u64) -> Vec<Period> {
        const STEP_MS: u64 = 1000;
        let nodes = || 0..self.plan.nodes.len();
        let mut informed = BTreeSet::from_iter(nodes().filter(|node| self.is_up(*node, told)));
        let changes = self.ledger.outages.iter().flat_map(|it| [Some(it.from_ms), it.until_ms]).flatten();
        let last = changes.max().unwrap_or(0).max(*told.end()) + spread_ms + STEP_MS;

        let mut periods = Vec::new();
        for now in (*told.end()..=last).step_by(STEP_MS as usize) {
            let (step, spread) = (before(now, STEP_MS), before(now, spread_ms));
            let lost =
                self.ledger.outages.iter().filter(|it| it.kind.harms_disk() && step.contains(&it.from_ms));
            for node in lost.filter_map(|it| self.position(&it.node)) {
                informed.remove(&node);
            }

            let is_spreading = informed.iter().any(|node| self.is_up(*node, &spread));
            if is_spreading {
                informed.extend(nodes().filter(|node| self.is_up(*node, &spread)));
            }
            let is_ignorant = |node| !informed.contains(&node) && self.is_up(node, &(now..=now));
            if !is_spreading && nodes().any(is_ignorant) {
                // After the last change, nothing can tell it any more.
                let until = if now + STEP_MS > last { u64::MAX } else { now + STEP_MS };
                periods.push(*step.start()..=until);
            }
        }
        periods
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

    /// Whether a node has come back from a drain as a new one, and been cut off from all others from then until `at`. The mesh
    /// cannot know that it exists.
    pub(super) fn is_stranger(&self, node: usize, at: u64) -> bool {
        let drains =
            self.ledger.outages.iter().filter(|it| it.kind == Kind::Drain && it.node == self.name(node));
        let isolates = |fault: &Fault| {
            let mut others = (0..self.plan.nodes.len()).filter(|other| *other != node);
            fault.kind == Kind::Partition && others.all(|other| fault.separates(node, other))
        };
        drains.filter_map(|it| it.until_ms).any(|started| {
            self.faults()
                .any(|(fault, lasts)| isolates(fault) && lasts.contains(&started) && lasts.contains(&at))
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
            Kind::Backup | Kind::Restart | Kind::Kill | Kind::PowerOff | Kind::Destroy | Kind::Restore => {
                false
            }
            _ => !fault.nodes().is_empty(),
        };
        !self.has_turnover(period) && !self.any(period, disturbs)
    }

    /// Whether everything up to `at` was something that an operator does on an ordinary day.
    pub(super) fn is_calm(&self, at: u64) -> bool {
        let is_orderly = |fault: &Fault| match fault.kind {
            Kind::Restart | Kind::Drain | Kind::Add | Kind::Backup => true,
            Kind::Kill => matches!(fault.target, Target::Consumers(_)),
            kind => kind.is_of_queues(),
        };
        let is_quick = (self.plan.sync + self.plan.distance).as_millis() < SLOW_MS;
        is_quick && !self.any(&(0..=at), |fault| !is_orderly(fault))
    }
}

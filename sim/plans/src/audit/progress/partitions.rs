//! What a partition leaves of `progress`: everything once it has healed, and beside a single broken link what that does not cut off.

use super::waits::{Wait, Waits};
use crate::{
    audit::schedule::{HEAL_MS, Period, Schedule},
    fault::{Detail, Fault, Kind},
    plan::topic_of,
};

/// The partitions of a run, as they bear on one channel.
pub(super) struct Partitions<'a> {
    schedule: &'a Schedule<'a>,
    waits: &'a Waits,
    /// How long the channel may take to adapt when one begins or ends.
    grace_ms: u64,
    /// Whether a message may be at another node than the one that has answered its publish.
    has_home: bool,
}

/// Whether a fault is one of those partitions.
pub(super) fn is_judged(fault: &Fault) -> bool {
    fault.kind == Kind::Partition && !fault.nodes().is_empty() && fault.detail == Detail::Plain
}

impl<'a> Partitions<'a> {
    pub(super) fn of(schedule: &'a Schedule<'a>, queue: &str, waits: &'a Waits) -> Self {
        let (plan, topic) = (schedule.plan, topic_of(queue));
        // A delivery or a FIN that was cut off holds its key and its permit until its lease ends.
        let holds_others = schedule.ordering(queue).is_some() || plan.policy(queue, "concurrency").is_some();
        let grace_ms = HEAL_MS + if holds_others { waits.retry_ms } else { 0 };
        let has_home = plan.sources(topic).chain([topic]).any(|it| plan.has_home(it));
        Self { schedule, waits, grace_ms, has_home }
    }

    /// A message that waits throughout `window`, and that no partition keeps from a consumer at `node`.
    pub(super) fn wait_in_reach(&self, window: &Period, node: Option<usize>) -> Option<&'a Wait> {
        let lately = window.start().saturating_sub(self.grace_ms)..=*window.end();
        let mut recent = self.schedule.during(&lately).filter(|(fault, _)| is_judged(fault));
        let Some((partition, lasts)) = recent.next() else { return self.waits.throughout(window) };

        let has_settled = lasts.start() + self.grace_ms <= *window.start() && lasts.contains(window.end());
        let is_alone = recent.next().is_none() && self.are_all_in_place(&(*lasts.start()..=*window.end()));
        let node =
            node.filter(|_| has_settled && is_alone && !self.has_home && self.is_one_link(partition))?;
        self.waits
            .all_throughout(window)
            .find(|wait| wait.asked.is_some_and(|owner| !parts(partition, owner, node)))
    }

    /// Whether each node ran throughout `period`, and so served its own messages.
    fn are_all_in_place(&self, period: &Period) -> bool {
        (0..self.schedule.plan.nodes.len()).all(|node| self.schedule.is_up(node, period))
            && !self.schedule.any(&(0..=*period.end()), |fault| fault.kind == Kind::Drain)
    }

    /// Whether a partition parts just two nodes, which a third one keeps in the mesh.
    fn is_one_link(&self, partition: &Fault) -> bool {
        let nodes = self.schedule.plan.nodes.len();
        let pairs = (0..nodes).flat_map(|one| (0..one).map(move |other| (one, other)));
        nodes > 2 && pairs.filter(|(one, other)| parts(partition, *one, *other)).count() == 1
    }
}

fn parts(partition: &Fault, one: usize, other: usize) -> bool {
    partition.separates(one, other) || partition.separates(other, one)
}

//! The checks `bindings` and `exclusive`: a confirmed publish reaches every queue whose `bind-ok` came before it, at whichever
//! nodes the two were made, and no queue whose binding does not match it.
//!
//! ```text
//! queue        bind ── bind-ok ━━━━━━━━━━━━━━━━━━━━━━━━━━━━━━━━━━ unbind is sent
//! publishes                    ├─ sent and confirmed here: owed ─┤
//! ```

use std::collections::BTreeSet;

use super::{
    Check, Schedule, Violations,
    schedule::{HEAL_MS, Period},
};
use crate::{
    exchanges::{BoundQueue, Confirmed},
    excuse::{Excuse, first_excuse},
    fault::{Fault, Kind},
    ledger::Ledger,
    loss::{stranded, versions::Versions},
    operations::{Operation, REJOIN_MS},
    plan::Plan,
    report::clock,
};

/// How long a message may take without faults.
const DELIVERY_MS: u64 = 3000;

pub(super) fn judge(schedule: &Schedule<'_>, found: &mut Violations) {
    for exchange in schedule.evidence.exchanges.values() {
        for (name, queue) in &exchange.queues {
            let judged = Judged { schedule, name, queue };
            exchange.confirmed.iter().for_each(|publish| judged.publish(publish, found));
            judged.connection(found);
        }
    }
}

/// Whether a queue still lacks a message that it is owed.
pub fn misses_bound(plan: &Plan, ledger: &Ledger) -> bool {
    let mut found = Violations::default();
    if let Some(schedule) = Schedule::new(plan, ledger, BTreeSet::new()) {
        judge(&schedule, &mut found);
    }
    !found.first.is_empty()
}

struct Judged<'a> {
    schedule: &'a Schedule<'a>,
    name: &'a str,
    queue: &'a BoundQueue,
}

impl Judged<'_> {
    fn publish(&self, publish: &Confirmed, found: &mut Violations) {
        let Self { schedule, name, queue } = *self;
        let check = if queue.owner.is_some() { Check::Exclusive } else { Check::Bindings };
        let has_arrived = queue.received.contains(&publish.body);
        let what = || {
            format!("a publish that {} has confirmed at {} ms", schedule.name(publish.node), publish.answered)
        };
        if has_arrived && !queue.matches(publish) {
            found.accuse(check, publish.answered, None, || {
                format!("{name} gets {}, with another key", what())
            });
        }

        let Some(bind) = self.bind_before(publish).filter(|_| queue.matches(publish)) else { return };
        found.judge(check, 1);
        if !has_arrived {
            found.accuse(check, publish.answered, self.excuse(bind, publish), || {
                let unbind = queue.unbinds.iter().find(|it| it.sent > publish.answered);
                let unbound = unbind.map(|it| format!(" and unbound at {} ms", it.sent)).unwrap_or_default();
                let (node, bound) = (schedule.name(bind.node), bind.over());
                format!("{name}, bound at {node} at {bound} ms{unbound}, misses {}", what())
            });
        }
    }

    /// The first request whose binding has stood throughout a publish, as far as clients were told.
    fn bind_before(&self, publish: &Confirmed) -> Option<&Operation> {
        let BoundQueue { binds, unbinds, ended, .. } = self.queue;
        let stands = |bind: &&Operation| {
            bind.over() < publish.sent
                && !unbinds.iter().any(|it| (bind.over()..=publish.answered).contains(&it.sent))
        };
        binds.iter().find(stands).filter(|_| ended.is_none_or(|ended| publish.answered < ended))
    }

    fn excuse(&self, bind: &Operation, publish: &Confirmed) -> Option<Excuse> {
        let Schedule { plan, ledger, .. } = *self.schedule;
        let ended = self.ended().filter(|ended| {
            *ended <= self.deadline(publish) || self.schedule.has_busy_line(&(publish.sent..=*ended))
        });
        let mut earlier = self.queue.unbinds.iter().filter(|it| it.sent < bind.over());
        let is_lasting = self.queue.owner.is_none();
        first_excuse! {
            ended.is_some() && is_lasting => Removed,
            ended.is_some() => ConsumersAway,
            self.queue.owner.is_some_and(|owner| self.has_stopped_apart(publish, owner)) => StoppedApart,
            earlier.any(|unbind| !Versions { plan, ledger }.wins_over(bind, Some(unbind))) => BeforeRoute,
            is_lasting && self.is_lost_unheard(bind, publish) => LostUnheard,
            self.is_unbound_unheard(bind, publish) => UnboundUnheard,
            is_lasting && Some(publish.sent) <= stranded::excused_until(plan, ledger) => Stranded,
        }
    }

    /// When its consumer has stopped. One whose host has lost power may not have noticed.
    fn ended(&self) -> Option<u64> {
        let Self { schedule, queue, .. } = *self;
        let bound = queue.binds.first().map_or(0, |it| it.sent);
        let outages = schedule.ledger.outages.iter().filter(|it| it.from_ms >= bound);
        let of_owner = outages.filter(|it| queue.owner.is_some_and(|owner| it.node == schedule.name(owner)));
        of_owner.map(|it| it.from_ms).chain(queue.ended).min()
    }

    /// When the faults have left time to deliver a message.
    fn deadline(&self, publish: &Confirmed) -> u64 {
        let usual = publish.answered + DELIVERY_MS + 10 * self.schedule.round_trip_ms(publish.sent);
        let hinders = |fault: &Fault| match self.queue.owner {
            Some(owner) => hinders(fault, [publish.node, owner]),
            // Its consumer may be at any node.
            None => !fault.nodes().is_empty() && !matches!(fault.kind, Kind::Backup | Kind::Clock),
        };
        self.outlast(publish.sent.saturating_sub(HEAL_MS)..=usual, hinders)
    }

    /// The end of a `period`, put off by each such fault that begins before it.
    fn outlast(&self, period: Period, holds: impl Fn(&Fault) -> bool) -> u64 {
        let since = *period.start()..=u64::MAX;
        let faults = self.schedule.during(&since).filter(|(it, _)| holds(it));
        let faults = BTreeSet::from_iter(faults.map(|(_, lasts)| lasts.into_inner()));
        let put_off = |end: u64, (from, until): (u64, u64)| {
            if from <= end { end.max(until.saturating_add(HEAL_MS)) } else { end }
        };
        faults.into_iter().fold(*period.end(), put_off)
    }

    /// Whether the publisher's node has stopped before it was in touch with the `owner` again. It had the message in memory.
    fn has_stopped_apart(&self, publish: &Confirmed, owner: usize) -> bool {
        let cuts_off = |fault: &Fault| !fault.kind.stops() && hinders(fault, [publish.node, owner]);
        let around = publish.sent.saturating_sub(REJOIN_MS)..=publish.answered;
        publish.node != owner
            && self.schedule.any(&around, cuts_off)
            && !self.schedule.is_up(publish.node, &(publish.answered..=self.outlast(around, cuts_off)))
    }

    /// Whether the node of the publish, or that of the binding, has lost its disk before faults let all nodes hear of the binding.
    fn is_lost_unheard(&self, bind: &Operation, publish: &Confirmed) -> bool {
        let Self { schedule, .. } = *self;
        let heard = schedule.ledger.heard_by(bind);
        // A drain waits for the routes that its node has missed, and for the mesh while that is cut off alone.
        let others = || (0..schedule.plan.nodes.len()).filter(|it| *it != publish.node);
        let isolates = |fault: &Fault| {
            fault.kind == Kind::Partition && others().all(|other| hinders(fault, [publish.node, other]))
        };
        let drain_waits = schedule.any(&(publish.sent..=heard), isolates);
        let takes_publish = |fault: &Fault| {
            fault.kind.harms_disk()
                && !(fault.kind == Kind::Drain && drain_waits)
                && fault.nodes().contains(&publish.node)
        };
        publish.sent <= heard
            && publish.node != bind.node
            && schedule.any(&(publish.sent..=heard), takes_publish)
            || heard > bind.over() && schedule.harms_disk_of(bind.node, &(bind.sent..=heard))
    }

    /// Whether the binding was removed before faults let the node of the publish join the mesh.
    fn is_unbound_unheard(&self, bind: &Operation, publish: &Confirmed) -> bool {
        let Self { schedule, .. } = *self;
        let sent = Operation { sent: publish.sent, answered: Some(publish.answered), ..Operation::default() };
        let before_joining = publish.answered..=schedule.ledger.heard_by(&sent);
        publish.node != bind.node
            && schedule.is_stranger(publish.node, publish.answered)
            && self.queue.unbinds.iter().any(|it| before_joining.contains(&it.sent))
    }

    /// A node that closed connections at will would owe exclusive queues nothing.
    fn connection(&self, found: &mut Violations) {
        let Self { schedule, name, queue } = *self;
        let Some((error, at)) = queue.error.as_ref().zip(queue.ended) else { return };
        found.judge(Check::Exclusive, 1);
        let excuse = first_excuse! { !schedule.is_whole(&(at..=at + DELIVERY_MS)) => RecentFault };
        found.accuse(Check::Exclusive, at, excuse, || {
            format!("the connection of {name} ends at {} without a cause: {error}", clock(at))
        });
    }
}

/// Whether a fault may keep a message from passing between two nodes.
fn hinders(fault: &Fault, [one, other]: [usize; 2]) -> bool {
    match fault.kind {
        Kind::Backup | Kind::Clock => false,
        Kind::Partition => fault.separates(one, other) || fault.separates(other, one),
        _ => fault.nodes().contains(&one) || fault.nodes().contains(&other),
    }
}

#[cfg(test)]
mod tests;

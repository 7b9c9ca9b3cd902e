//! Checks the mesh itself, in plans that say `audit = true`. Pure.
//!
//! A loss needs a bug and then a fault that hits the right disk at the right time. These checks find the bug alone:
//! [`disks`] compares what is stored with what was acknowledged while the run goes on, and [`changes`], [`conduct`], [`home`],
//! [`leases`], [`pace`], [`progress`], [`queue`], [`read`] and [`removed`] judge afterwards what the nodes said and did. What looks wrong passes only with an [`Excuse`],
//! for which they ask the [`schedule`] of faults.

mod buffers;
mod changes;
mod conduct;
mod disks;
mod home;
mod leases;
mod lines;
mod outage;
mod pace;
mod progress;
mod queue;
mod read;
mod removed;
mod schedule;

use std::collections::{BTreeMap, BTreeSet};

pub use self::disks::{Copy, DiskState, Disks};
pub(crate) use self::{
    disks::{DAMAGE_FOUND_MS, DiskAudit, INTERVAL_MS},
    schedule::Schedule,
};
use crate::{
    excuse::{Excuse, Tally},
    ledger::{Event, Ledger},
    plan::Plan,
    report::{Report, clock},
};

/// Something that an audit holds the mesh to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Check {
    /// An unfinished message is on some disk.
    Stored,
    /// It is on as many disks as was asked, or reported at risk.
    Copies,
    /// A message with a damaged copy is on enough other disks, or reported at risk.
    Damage,
    /// No disk says that it is finished.
    Finished,
    /// Its copies are in two zones, if that is possible.
    Zones,
    /// It is delivered if a healthy node has it.
    Served,
    /// A node finds its replicas once the mesh is steady.
    Protected,
    /// A node takes publishes once the mesh is steady.
    Accepting,
    /// What was deleted or emptied stays away.
    Removed,
    /// An application that is down costs its messages no attempt.
    Outage,
    /// No two messages of a channel have one id.
    Ids,
    /// With a home, the messages of a key come one after the other, whichever nodes took them.
    Order,
    /// With a home, a publish that repeats an earlier one adds nothing, whichever nodes took them.
    Once,
    /// A channel delivers no faster than its policy says.
    Rate,
    /// No more of its messages are worked on at once than its policy says.
    Concurrency,
    /// No message is delivered while one of a higher priority waits.
    Priority,
    /// In a calm mesh, no consumer is idle while a message could be delivered.
    Progress,
    /// A reader that keeps its position gets each message once.
    Read,
    /// A node stops serving an absent owner that has nothing left.
    Forgotten,
    /// `bruit doctor` says that messages are lost.
    ToldLost,
    /// It says that they lack a copy.
    ToldAtRisk,
    /// It says that no running node has them.
    ToldUnserved,
    /// It names nothing that has no cause.
    FalseAlarm,
    /// A calm mesh gives no `OK` on one disk.
    CalmCopies,
    /// A calm mesh refuses nothing.
    CalmRefusals,
    /// A calm mesh takes an owner over once.
    CalmTakeovers,
    /// A calm mesh answers each publish that it stores.
    CalmAnswers,
    /// A calm mesh repeats only what was in flight.
    CalmRepeats,
    /// In a calm mesh a message stays hidden until its lease ends, and its receipt works.
    CalmLeases,
    /// It does not come again after its ack has succeeded.
    CalmAcks,
    /// In a whole mesh, changing a filter repeats nothing that was finished.
    FilterRepeats,
    /// In the end all nodes have the same policies, and declarations have not mixed.
    Policies,
    /// An MPUB arrives whole or not at all.
    Batches,
    /// They rise with each delivery.
    Attempts,
    /// No deferred message comes before its time.
    Early,
    /// No consumer has more messages than its RDY.
    Ready,
    /// A paused queue delivers nothing.
    Paused,
    /// The mesh counts the messages that a channel has.
    Counts,
    /// A buffer forwards messages in the order in which it has acknowledged them.
    BufferOrder,
    /// It gives each a key of its own, which stays the same.
    BufferKeys,
    /// It forwards whenever nothing hinders it.
    BufferProgress,
}

impl Check {
    /// Its name in a report's `failed`.
    pub(crate) const fn key(self) -> &'static str {
        match self {
            Self::Stored => "stored",
            Self::Copies => "copies",
            Self::Damage => "damage",
            Self::Finished => "finished",
            Self::Zones => "zones",
            Self::Served => "served",
            Self::Protected => "protected",
            Self::Accepting => "accepting",
            Self::Removed => "removed",
            Self::Outage => "outage",
            Self::Ids => "ids",
            Self::Order => "order",
            Self::Once => "once",
            Self::Rate => "rate",
            Self::Concurrency => "concurrency",
            Self::Priority => "priority",
            Self::Progress => "progress",
            Self::Read => "read",
            Self::Forgotten => "forgotten",
            Self::ToldLost => "told_lost",
            Self::ToldAtRisk => "told_at_risk",
            Self::ToldUnserved => "told_unserved",
            Self::FalseAlarm => "false_alarm",
            Self::CalmCopies => "calm_copies",
            Self::CalmRefusals => "calm_refusals",
            Self::CalmTakeovers => "calm_takeovers",
            Self::CalmAnswers => "calm_answers",
            Self::CalmRepeats => "calm_repeats",
            Self::CalmLeases => "calm_leases",
            Self::CalmAcks => "calm_acks",
            Self::FilterRepeats => "filter_repeats",
            Self::Policies => "policies",
            Self::Batches => "batches",
            Self::Attempts => "attempts",
            Self::Early => "early",
            Self::Ready => "ready",
            Self::Paused => "paused",
            Self::Counts => "counts",
            Self::BufferOrder => "buffer_order",
            Self::BufferKeys => "buffer_keys",
            Self::BufferProgress => "buffer_progress",
        }
    }
}

/// What the checks have found.
#[derive(Debug, Clone, Default)]
pub(crate) struct Violations {
    /// The first violation of each check. Later ones usually have the same cause.
    first: BTreeMap<Check, Event>,
    tally: Tally,
}

impl Violations {
    /// Count the `cases` that a check looks at.
    fn judge(&mut self, check: Check, cases: usize) {
        self.tally.judge(check.key(), cases as u64);
    }

    fn excuse(&mut self, check: Check, excuse: Excuse) {
        self.tally.excuse(check.key(), excuse, 1);
    }

    /// Record a case that looks wrong. Without an excuse, it is a violation.
    fn accuse(&mut self, check: Check, at_ms: u64, excuse: Option<Excuse>, text: impl FnOnce() -> String) {
        if let Some(excuse) = excuse {
            self.excuse(check, excuse);
        } else if self.first.get(&check).is_none_or(|first| at_ms < first.at_ms) {
            self.first.insert(check, Event { at_ms, text: text() });
        }
    }

    #[cfg(test)]
    fn checks(&self) -> Vec<Check> {
        self.first.keys().copied().collect()
    }
}

#[cfg(test)]
impl crate::scene::Scene {
    /// The checks of a `judge` that fail.
    fn failures(&self, judge: impl Fn(&Schedule<'_>, &mut Violations)) -> Vec<Check> {
        let mut found = Violations::default();
        judge(&Schedule::new(&self.plan, &self.ledger, BTreeSet::new()).unwrap(), &mut found);
        found.checks()
    }
}

impl Report {
    /// Add the findings of the audit: the `violations` on the disks, and those that follow from the ledger.
    pub(crate) fn judge_audit(&mut self, plan: &Plan, ledger: &Ledger, mut violations: Violations) {
        let Some(schedule) = Schedule::new(plan, ledger, BTreeSet::new()) else { return };
        conduct::judge(&schedule, &mut violations);
        outage::judge(&schedule, &mut violations);
        for queue in &plan.channels {
            removed::judge(&schedule, queue, &mut violations);
            leases::judge(&schedule, queue, &mut violations);
            home::order::judge(&schedule, queue, &mut violations);
            home::once::judge(&schedule, queue, &mut violations);
            pace::judge(&schedule, queue, &mut violations);
            queue::judge(&schedule, queue, &mut violations);
            progress::judge(&schedule, queue, &mut violations);
        }
        buffers::judge(&schedule, &mut violations);
        changes::judge(&schedule, &mut violations);
        read::judge(&schedule, &mut violations);

        self.checks.add(&violations.tally);
        for (check, Event { at_ms, text }) in violations.first {
            self.fail(check.key(), &format!("{}: at {}, {text}", check.key(), clock(at_ms)));
            self.noticed_ms.insert(check.key(), at_ms);
            self.events.push(Event { at_ms, text: format!("WRONG: {text}") });
        }
        self.events.sort_by_key(|event| event.at_ms);
        if !plan.is_simulated() {
            self.notes
                .push("The disks were not audited: only a simulation can read them all at once.".to_owned());
        }
    }
}

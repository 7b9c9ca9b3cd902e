//! Checks the mesh itself, in plans that say `audit = true`. Pure.
//!
//! A loss needs a bug and then a fault that hits the right disk at the right time. These checks find the bug alone:
//! [`disks`] compares what is stored with what was acknowledged while the run goes on, and [`bindings`], [`changes`], [`conduct`], [`departures`], [`home`],
//! [`leases`], [`pace`], [`progress`], [`pub_sub`], [`queue`], [`read`], [`recovery`], [`removed`] and [`two_disks`] judge afterwards what the nodes said and did. What looks wrong passes only with an [`Excuse`],
//! for which they ask the [`schedule`] of faults.

mod backoff;
mod bindings;
mod buffers;
mod changes;
mod conduct;
mod departures;
mod disks;
mod home;
mod leases;
mod lines;
mod outage;
mod pace;
mod progress;
mod pub_sub;
mod queue;
mod read;
mod recovery;
mod removed;
mod schedule;
mod two_disks;

use std::collections::{BTreeMap, BTreeSet};

pub use self::disks::{Copy, DiskState, Disks};
pub use self::{
    bindings::misses_bound,
    departures::Aftermath,
    disks::{DAMAGE_FOUND_MS, DiskAudit, INTERVAL_MS},
    pub_sub::misses_pub_sub,
    queue::misses_replayed,
    schedule::Schedule,
};
use crate::{
    excuse::{Excuse, Tally},
    ledger::{Event, Ledger},
    plan::Plan,
    report::{Report, clock},
};

/// Declare the checks with their names, so that none can be missing from the list.
macro_rules! checks {
    ($($(#[$doc:meta])* $check:ident => $key:literal,)+) => {
        /// Something that an audit holds the mesh to.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub(crate) enum Check {
            $($(#[$doc])* $check,)+
        }

        impl Check {
            pub(crate) const ALL: &[Self] = &[$(Self::$check),+];

            /// Its name in a report's `failed`.
            pub(crate) const fn key(self) -> &'static str {
                match self {
                    $(Self::$check => $key,)+
                }
            }
        }
    };
}

checks! {
    /// An unfinished message is on some disk.
    Stored => "stored",
    /// It is on as many disks as was asked, or reported at risk.
    Copies => "copies",
    /// An `OK` is on one disk only if the settings accept that, or the node knew that it was alone.
    TwoDisks => "two_disks",
    /// A message with a damaged copy is on enough other disks, or reported at risk.
    Damage => "damage",
    /// No disk says that it is finished.
    Finished => "finished",
    /// Its copies are in two zones, if that is possible.
    Zones => "zones",
    /// It is delivered if a healthy node has it.
    Served => "served",
    /// A node finds its replicas once the mesh is steady.
    Protected => "protected",
    /// A node takes publishes once the mesh is steady.
    Accepting => "accepting",
    /// What was deleted or emptied stays away.
    Removed => "removed",
    /// An application that is down costs its messages no attempt.
    Outage => "outage",
    /// No two messages of a channel have one id.
    Ids => "ids",
    /// With a home, the messages of a key come one after the other, whichever nodes took them.
    Order => "order",
    /// With a home, a publish that repeats an earlier one adds nothing, whichever nodes took them.
    Once => "once",
    /// A channel delivers no faster than its policy says.
    Rate => "rate",
    /// No more of its messages are worked on at once than its policy says.
    Concurrency => "concurrency",
    /// No message is delivered while one of a higher priority waits.
    Priority => "priority",
    /// In a calm mesh, no consumer is idle while a message could be delivered.
    Progress => "progress",
    /// Soon after a stall or a restart, `OK` means two disks again and deliveries flow.
    Recovery => "recovery",
    /// A reader that keeps its position gets each message once.
    Read => "read",
    /// A node stops serving an absent owner that has nothing left.
    Forgotten => "forgotten",
    /// `bruit doctor` says that messages are lost.
    ToldLost => "told_lost",
    /// It says that they lack a copy.
    ToldAtRisk => "told_at_risk",
    /// It says that no running node has them.
    ToldUnserved => "told_unserved",
    /// It names nothing that has no cause.
    FalseAlarm => "false_alarm",
    /// A calm mesh gives no `OK` on one disk.
    CalmCopies => "calm_copies",
    /// A calm mesh refuses nothing.
    CalmRefusals => "calm_refusals",
    /// A calm mesh takes an owner over once.
    CalmTakeovers => "calm_takeovers",
    /// A calm mesh answers each publish that it stores.
    CalmAnswers => "calm_answers",
    /// A calm mesh repeats only what was in flight.
    CalmRepeats => "calm_repeats",
    /// In a calm mesh a message stays hidden until its lease ends, and its receipt works.
    CalmLeases => "calm_leases",
    /// It does not come again after its ack has succeeded.
    CalmAcks => "calm_acks",
    /// In a whole mesh, changing a filter repeats nothing that was finished.
    FilterRepeats => "filter_repeats",
    /// In the end all nodes have the same policies, and declarations have not mixed.
    Policies => "policies",
    /// An MPUB arrives whole or not at all.
    Batches => "batches",
    /// They rise with each delivery.
    Attempts => "attempts",
    /// No deferred message comes before its time.
    Early => "early",
    /// No consumer has more messages than its RDY.
    Ready => "ready",
    /// A paused queue delivers nothing.
    Paused => "paused",
    /// The mesh counts the messages that a channel has.
    Counts => "counts",
    /// What a replay has brought back stays until it is finished again.
    Replayed => "replayed",
    /// A buffer forwards messages in the order in which it has acknowledged them.
    BufferOrder => "buffer_order",
    /// It gives each a key of its own, which stays the same.
    BufferKeys => "buffer_keys",
    /// It forwards whenever nothing hinders it.
    BufferProgress => "buffer_progress",
    /// An ephemeral channel gets all that is published while its consumer stays.
    Broadcast => "broadcast",
    /// It gets nothing older.
    BroadcastStart => "broadcast_start",
    /// The policy `unused` deletes no channel that is in use.
    InUse => "in_use",
    /// It deletes one that is not.
    Unused => "unused",
    /// A topic's first channel gets its backlog.
    Backlog => "backlog",
    /// That is no older than the policy `unclaimed` allows.
    Unclaimed => "unclaimed",
    /// Nothing stays of a host that is gone for good.
    Growth => "growth",
    /// A publish that AMQP confirms reaches every lasting queue that was bound before it.
    Bindings => "bindings",
    /// It reaches every such exclusive queue, while that keeps its connection.
    Exclusive => "exclusive",
}

impl Tally {
    /// The names of all checks that count their cases.
    pub fn all_checks() -> impl Iterator<Item = &'static str> {
        Check::ALL.iter().map(|check| check.key()).chain([crate::loss::CHECK])
    }
}

/// What the checks have found.
#[derive(Debug, Clone, Default)]
pub struct Violations {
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
    pub fn judge_audit(&mut self, plan: &Plan, ledger: &Ledger, mut violations: Violations) {
        let Some(schedule) = Schedule::new(plan, ledger, BTreeSet::new()) else { return };
        conduct::judge(&schedule, &mut violations);
        departures::judge(&schedule, &mut violations);
        outage::judge(&schedule, &mut violations);
        for queue in &plan.channels {
            removed::judge(&schedule, queue, &mut violations);
            home::once::judge(&schedule, queue, &mut violations);
            pace::judge(&schedule, queue, &mut violations);
            queue::judge(&schedule, queue, &mut violations);
            if !schedule.may_have_resumed(queue) {
                leases::judge(&schedule, queue, &mut violations);
                home::order::judge(&schedule, queue, &mut violations);
                progress::judge(&schedule, queue, &mut violations);
            }
        }
        bindings::judge(&schedule, &mut violations);
        buffers::judge(&schedule, &mut violations);
        changes::judge(&schedule, &mut violations);
        pub_sub::judge(&schedule, &mut violations);
        read::judge(&schedule, &mut violations);
        recovery::judge(&schedule, &mut violations);
        two_disks::judge(&schedule, &mut violations);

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

//! What a check or the log of the work can have seen of a run. Whatever else has happened to the program, it was not tested. Pure.

use super::{
    Run,
    jobs::{self, Job},
    work::{Log, Work, times},
};
use crate::{conduct::OUTSIDER, outside::Outside, timing::Moment};

/// `Ok` if the program has met a situation, and otherwise why not.
pub(super) type Found = Result<(), &'static str>;

const NO_LOG: &str = "CHAOS_DONE_FILE has no record of the work";

/// The harm that a situation may do.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Shown {
    Loss,
    /// Work that is logged as `idempotent` does not show it.
    Repeats,
}

pub(super) struct Seen<'a> {
    pub(super) run: &'a Run<'a>,
    pub(super) log: &'a Log<'a>,
    channels: Vec<Channel<'a>>,
}

/// A channel whose work is checked or logged.
struct Channel<'a> {
    queue: &'a str,
    work: Option<&'a Work<'a>>,
    jobs: Vec<Job<'a>>,
}

impl<'a> Seen<'a> {
    pub(super) fn of(run: &'a Run<'a>, log: &'a Log<'a>) -> Self {
        let queues = run.ledger.channels.keys().map(|queue| (queue, log.work.get(queue.as_str())));
        let seen = queues.filter(|(_, work)| work.is_some() || run.ledger.conduct.has_check);
        // In a log, work that is repeated after a retry without a key fails nothing.
        let jobs = if run.ledger.conduct.has_check { jobs::with_retries } else { jobs::of };
        let channels = seen.map(|(queue, work)| Channel { queue, work, jobs: jobs(run, queue) }).collect();
        Self { run, log, channels }
    }

    pub(super) const fn outside(&self) -> &'a Outside {
        &self.run.ledger.outside
    }

    /// A check of the program's data sees all its work. A log shows only what it has lines for.
    pub(super) const fn has_check(&self) -> bool {
        self.run.ledger.conduct.has_check
    }

    fn has_record(&self) -> Found {
        (self.has_check() || !self.log.work.is_empty()).ok_or(NO_LOG)
    }

    /// The jobs at which such harm would show.
    pub(super) fn jobs(&self, harm: Shown) -> impl Iterator<Item = &Job<'a>> {
        let shows_all = self.has_check() || harm == Shown::Loss;
        self.channels.iter().flat_map(move |Channel { work, jobs, .. }| {
            let counts =
                move |job: &Job<'_>| work.is_some_and(|work| job.iter().any(|it| times(work, it) > 0));
            jobs.iter().filter(move |job| shows_all || counts(job))
        })
    }

    /// Whether one of those has met something.
    pub(super) fn job(&self, harm: Shown, has_met: impl Fn(&Job<'_>) -> bool, missed: &'static str) -> Found {
        self.has_record()?;
        let can_show = self.has_check() || self.jobs(harm).next().is_some();
        can_show.ok_or("no work is logged that must not be repeated")?;
        self.jobs(harm).any(has_met).ok_or(missed)
    }

    /// The same for the jobs of a `topic/channel` together.
    pub(super) fn channel(&self, has_met: impl Fn(&str, &[Job<'_>]) -> bool, missed: &'static str) -> Found {
        self.has_record()?;
        self.channels.iter().any(|it| has_met(it.queue, &it.jobs)).ok_or(missed)
    }

    pub(super) fn moment(&self, moment: Moment, missed: &'static str) -> Found {
        self.has_record()?;
        self.outside().timing.made.contains(&moment).ok_or(missed)
    }

    pub(super) fn publishes(&self) -> Found {
        self.outside().has_published.ok_or("the program does not publish")
    }

    pub(super) fn gets_oks(&self) -> Found {
        self.publishes()?;
        let mut acknowledged = self.run.ledger.acknowledged.values().flatten();
        acknowledged.any(|it| it.party.client == OUTSIDER).ok_or("the run has seen no OK for the program")
    }
}

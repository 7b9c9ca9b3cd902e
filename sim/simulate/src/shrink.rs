//! Finds the smallest plan that fails in the same way.

use std::{fmt, time::Duration};

use anyhow::Result;
use bruit_machine::shrink::fewest;
use bruit_plans::{fault::Fault, plan::Plan, report::Report};

use crate::run::Outcome;

const RUNS_MAX: u32 = 60;
const THOROUGH_RUNS_MAX: u32 = 150;
/// The work that a quick search may do, in deliveries times nodes. A limit in seconds would make its result depend on the machine.
const BUDGET: u64 = 1_500_000;
/// A simulated second costs about as much as this many deliveries.
const SECOND: u64 = 20;
/// The time that a shortened plan has before its first fault, and after its last.
const LEAD: Duration = Duration::from_secs(1);
const TAIL: Duration = Duration::from_secs(10);

/// How long a search may take.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Effort {
    /// Somebody waits for it.
    Quick,
    Thorough,
}

/// The result of a search. It is displayed as a sentence and the faults.
#[derive(Debug)]
pub struct Smallest {
    pub plan: Plan,
    /// Its run, if it is smaller than the original.
    pub outcome: Option<Outcome>,
    faults: Vec<Fault>,
    /// How many faults the original has.
    of: usize,
    gave_up: bool,
}

struct Search<'a> {
    smallest: Smallest,
    failure: &'a Report,
    run: &'a dyn Fn(&Plan) -> Result<Outcome>,
    effort: Effort,
    runs: u32,
    spent: u64,
}

/// Leave out faults of `plan`, and shorten those that are left, while `run` still ends with the same `failure`.
pub fn shrink(
    plan: &Plan,
    failure: &Report,
    effort: Effort,
    run: &dyn Fn(&Plan) -> Result<Outcome>,
) -> Smallest {
    let faults = plan.schedule(failure.seed);
    let smallest = Smallest { plan: plan.clone(), outcome: None, of: faults.len(), faults, gave_up: false };
    let mut search = Search { smallest, failure, run, effort, runs: 0, spent: 0 };
    search.end_when_noticed();
    let length = search.smallest.plan.length;
    let mut faults = fewest(search.smallest.faults.clone(), |faults| search.keep_if_failing(faults, length));
    let idle = faults.first().map_or(Duration::ZERO, |first| first.at.saturating_sub(LEAD));
    faults.iter_mut().for_each(|fault| fault.at -= idle);
    if !idle.is_zero() {
        search.keep_if_failing(&faults, length - idle);
    }
    search.cut_tail();
    for index in 0..faults.len() {
        while search.halve(index) {}
    }
    search.smallest
}

impl Search<'_> {
    /// An audit says when it failed. Nothing after that can be needed, and shorter runs make the search cheaper.
    fn end_when_noticed(&mut self) {
        let noticed = self.failure.failed.first().and_then(|check| self.failure.noticed_ms.get(check));
        let length = noticed.map(|ms| Duration::from_secs(ms / 1000) + TAIL);
        if let Some(length) = length.filter(|length| *length < self.smallest.plan.length) {
            let mut faults = self.smallest.faults.clone();
            faults.retain(|fault| fault.at < length);
            faults.iter_mut().for_each(|fault| fault.lasts = fault.lasts.min(length - fault.at));
            self.keep_if_failing(&faults, length);
        }
    }

    fn cut_tail(&mut self) {
        let faults = self.smallest.faults.clone();
        let length = faults.iter().map(|fault| fault.at + fault.lasts).max().unwrap_or_default() + TAIL;
        // Consumers that merely lack the time to catch up are another failure.
        if length < self.smallest.plan.length && self.failure.failed.first() != Some(&"left") {
            self.keep_if_failing(&faults, length);
        }
    }

    /// Return whether the failure remains if a fault lasts half as long.
    fn halve(&mut self, index: usize) -> bool {
        let mut faults = self.smallest.faults.clone();
        faults[index].lasts = Duration::from_secs(faults[index].lasts.as_secs() / 2);
        !faults[index].lasts.is_zero() && self.keep_if_failing(&faults, self.smallest.plan.length)
    }

    /// Try a smaller plan, and keep it if it fails.
    fn keep_if_failing(&mut self, faults: &[Fault], length: Duration) -> bool {
        let mut plan = self.smallest.plan.with_faults(faults.to_vec());
        plan.length = length;
        self.runs += 1;
        self.spent +=
            (plan.deliveries() + SECOND * (plan.warm_up() + length).as_secs()) * plan.nodes.len() as u64;
        let is_spent = match self.effort {
            Effort::Quick => self.runs > RUNS_MAX || self.spent > BUDGET,
            Effort::Thorough => self.runs > THOROUGH_RUNS_MAX,
        };
        if is_spent {
            self.smallest.gave_up = true;
            return false;
        }
        let Some(outcome) = (self.run)(&plan).ok().filter(|it| is_alike(self.failure, &it.report)) else {
            return false;
        };
        self.smallest = Smallest { plan, outcome: Some(outcome), faults: faults.to_vec(), ..self.smallest };
        true
    }
}

/// Whether `other` fails the first check that `original` has failed. A panic has to be at the same place.
fn is_alike(original: &Report, other: &Report) -> bool {
    let place = |report: &Report| Some(report.findings.first()?.lines().next()?.to_owned());
    original.failed.first().is_some_and(|check| {
        other.failed.contains(check) && (*check != "run" || place(original) == place(other))
    })
}

impl fmt::Display for Smallest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.faults.len(), self.of) {
            (0, _) => return writeln!(f, "It fails without any fault."),
            (1, 1) => write!(f, "This fault is enough")?,
            (1, of) => write!(f, "One of its {of} faults is enough")?,
            (left, of) if left == of => write!(f, "None of its {of} faults could be left out")?,
            (left, of) => write!(f, "{left} of its {of} faults are enough")?,
        }
        let limit = if self.gave_up { " (the search stopped at its limit)" } else { "" };
        writeln!(f, "{limit}:\n    faults = {:?}", Vec::from_iter(self.faults.iter().map(Fault::line)))
    }
}

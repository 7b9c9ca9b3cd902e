//! Which properties of the user's program a run has put to the test. It goes by what happened, not by the plan. Pure.

use std::ops::RangeInclusive;

use bruit_wire::human::counted;

use super::{
    Run,
    jobs::{self, Job},
    work::{Log, times},
};
use crate::{ledger::Delivered, outside::Outside, report::Report};

/// bruit's clients retry a publish for 15 s, with pauses of up to a second. Only then does the program learn of it.
const RETRIED_MS: u64 = 15_000;

/// A repeat is late if it comes this long after the first ack.
const LATE_MS: u64 = 20_000;

/// Something that can happen to a job.
struct Trial {
    name: &'static str,
    /// Whether it has, given the times at which the program was stopped.
    has_met: fn(&Job<'_>, &[u64]) -> bool,
    /// Whether work that is logged as `idempotent` passes it unseen.
    is_of_repeats: bool,
    missed: &'static str,
}

const TRIALS: [Trial; 5] = [
    Trial {
        name: "redelivery",
        has_met: |job, _| job.iter().any(|it| jobs::came_back(it)),
        is_of_repeats: true,
        missed: "no finished message came again",
    },
    Trial {
        name: "duplicate publish",
        // One that was discarded may have come back through a dead-letter exchange.
        has_met: |job, _| {
            job.iter().filter(|it| !it.is_discarded && jobs::deliveries(it).next().is_some()).count() > 1
        },
        is_of_repeats: true,
        missed: "no message is known to have come under two ids",
    },
    Trial {
        name: "repeat after restart",
        has_met: is_repeated_after_stop,
        is_of_repeats: true,
        missed: "no new process got a finished message",
    },
    Trial {
        name: "interrupted job",
        has_met: |job, stops| job.iter().any(|it| stops.iter().any(|stop| was_in_hand(it, 0..=*stop))),
        is_of_repeats: false,
        missed: "the program was not stopped during a job",
    },
    Trial {
        name: "late repeat",
        has_met: is_repeated_late,
        is_of_repeats: true,
        missed: "no job came again 20 s after it was finished",
    },
];

impl Report {
    pub(super) fn judge_coverage(&mut self, run: &Run<'_>, log: &Log<'_>) {
        let outside = &run.ledger.outside;
        // A check of the program's data sees all its work. A log shows only what it has lines for.
        let has_check = run.ledger.conduct.has_check;
        let logged = Vec::from_iter(log.work.iter().map(|(queue, work)| (work, jobs::of(run, queue))));
        let queues = run.ledger.channels.keys().filter(|_| has_check);
        let in_data = Vec::from_iter(queues.flat_map(|queue| jobs::of(run, queue)));
        for trial in TRIALS {
            let checked = logged.iter().flat_map(|(work, jobs)| {
                jobs.iter().filter(|job| !trial.is_of_repeats || job.iter().any(|it| times(work, it) > 0))
            });
            let checked = Vec::from_iter(checked.chain(&in_data));
            let why_not = if has_check {
                trial.missed
            } else if logged.is_empty() {
                "CHAOS_DONE_FILE has no record of the work"
            } else if checked.is_empty() {
                "no work is logged that must not be repeated"
            } else {
                trial.missed
            };
            self.cover(trial.name, checked.iter().any(|job| (trial.has_met)(job, &outside.stops)), why_not);
        }

        let mut publishes = outside
            .publishes
            .iter()
            .filter(|((topic, _), _)| has_check || log.published.contains_key(topic.as_str()));
        // One try without an `OK` may just have been under way when the program ended.
        let has_failed = publishes
            .any(|(_, it)| (it.oks == 0 && it.count > 1) || it.last > it.first + RETRIED_MS)
            || (has_check && run.ledger.amqp.has_failed_publish);
        let why_not = if log.published.is_empty() && !has_check {
            "CHAOS_DONE_FILE has no record of publishes"
        } else {
            "none was given up, or refused for 15 s"
        };
        self.cover("failed publish", has_failed, why_not);
        let has_failed_entry = outside.partial_batches.failures > 0;
        let why_not = match has_failed_entry {
            true => "that needs a check",
            false => "only SQS's SendMessageBatch can fail in part, and none did",
        };
        self.cover("partial batch", has_failed_entry && has_check, why_not);

        let mut messages = run.ledger.channels.keys().flat_map(|queue| run.ledger.messages(queue));
        let why_not = if outside.sigterms.is_empty() { "none was sent" } else { "none came during a job" };
        self.cover("SIGTERM", messages.any(|it| has_met_sigterm(it, outside)), why_not);

        for (queue, left) in run.ledger.unfinished_follow_ups().filter(|_| outside.is_service) {
            let left = counted(left, "message");
            self.notes.push(format!(
                "{queue}: {left} left from after the plan's end. A longer settle waits for more"
            ));
        }
        if !has_check {
            let counts_repeats =
                logged.iter().any(|(work, jobs)| jobs.iter().flatten().any(|it| times(work, it) > 0));
            self.unchecked.extend(logged.is_empty().then_some("lost work"));
            self.unchecked.extend((!counts_repeats).then_some("repeats"));
            self.unchecked.extend(["follow-up jobs", "order"]);
        }
    }

    /// What a run that passes says nothing about.
    pub fn unchecked(&self) -> Option<String> {
        let harms = self.unchecked.join(", ");
        (!harms.is_empty())
            .then(|| format!("nobody checked: {harms}. Have --check look at your program's data"))
    }

    fn cover(&mut self, property: &'static str, is_tested: bool, why_not: &'static str) {
        if is_tested {
            self.tested.push(property);
        } else {
            self.not_tested.insert(property, why_not);
        }
    }
}

fn is_repeated_after_stop(job: &Job<'_>, stops: &[u64]) -> bool {
    stops.iter().any(|stop| {
        job.iter().flat_map(|it| jobs::finishes(it)).any(|step| step.at <= *stop)
            && job.iter().flat_map(|it| jobs::deliveries(it)).any(|step| step.at > *stop)
    })
}

fn is_repeated_late(job: &Job<'_>, _stops: &[u64]) -> bool {
    let finished = job.iter().flat_map(|it| jobs::finishes(it)).map(|step| step.at).min();
    finished
        .is_some_and(|at| job.iter().flat_map(|it| jobs::deliveries(it)).any(|step| step.at >= at + LATE_MS))
}

fn has_met_sigterm(message: &Delivered, Outside { sigterms, stops, .. }: &Outside) -> bool {
    let started = |sigterm: u64| stops.iter().copied().rfind(|stop| *stop < sigterm).unwrap_or(0);
    sigterms.iter().any(|sigterm| was_in_hand(message, started(*sigterm)..=*sigterm))
}

/// Whether the program has got a message during a `period`, and has not answered by its end.
fn was_in_hand(message: &Delivered, period: RangeInclusive<u64>) -> bool {
    let Some(got) = jobs::deliveries(message).filter(|it| period.contains(&it.at)).last() else {
        return false;
    };
    let mut answers = jobs::finishes(message).map(|it| it.at).chain(message.setbacks.iter().map(|it| it.0));
    !answers.any(|at| (got.at..=*period.end()).contains(&at))
}

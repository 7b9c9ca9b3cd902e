//! The table of a job's life: what can happen to the user's program at each step from a publish to its ack, and how the record
//! of a run shows that it has. Pure.
//!
//! The plan `jobs` aims at every cell. A report lists each as `tested` or `not tested`, by what happened and not by the plan.

use std::ops::{Range, RangeInclusive};

use super::{
    jobs::{self, Job},
    seen::{Found, Seen, Shown},
};
use crate::{
    ledger::{Delivered, Setback},
    outside::Outside,
    plan::topic_of,
    timing::Moment,
};

/// A repeat is late if it comes this long after the first ack.
const LATE_MS: u64 = 20_000;

/// Something that the program has to cope with. Cells that look the same to it share one.
pub(super) struct Situation {
    pub(super) name: &'static str,
    pub(super) find: fn(&Seen<'_>) -> Found,
}

type Cell = &'static [Situation];

/// What can happen at one step.
struct Step {
    program_dies: Cell,
    late: Cell,
    never: Cell,
    second_copy: Cell,
    another_job: Cell,
}

const LIFE: [Step; 5] = [
    // The publish.
    Step {
        program_dies: &[KILL_BEFORE_PUBLISH],
        late: &[LATE_OK],
        never: &[FAILED_PUBLISH, PARTIAL_BATCH],
        second_copy: &[DUPLICATE_PUBLISH],
        another_job: &[OVERTAKEN_JOB],
    },
    // Its `OK`.
    Step {
        program_dies: &[KILL_BEFORE_OK],
        late: &[LATE_OK],
        never: &[LOST_OK],
        second_copy: &[DUPLICATE_PUBLISH],
        another_job: &[LATE_OK],
    },
    // The delivery.
    Step {
        program_dies: &[INTERRUPTED_JOB],
        late: &[OVERTAKEN_JOB, LATE_RECEIVE],
        never: &[INTERRUPTED_JOB],
        second_copy: &[COPIES_AT_ONCE],
        another_job: &[JOBS_AT_ONCE],
    },
    // The work.
    Step {
        program_dies: &[INTERRUPTED_JOB, SIGTERM],
        late: &[EXPIRED_LEASE],
        never: &[INTERRUPTED_JOB],
        second_copy: &[COPIES_AT_ONCE],
        another_job: &[JOBS_AT_ONCE],
    },
    // The ack.
    Step {
        program_dies: &[REPEAT_AFTER_RESTART, KILL_AFTER_ACK],
        late: &[EXPIRED_LEASE],
        never: &[REDELIVERY],
        second_copy: &[LATE_REPEAT],
        another_job: &[JOBS_AT_ONCE],
    },
];

/// Each situation once, in the order of the table.
pub(super) fn situations() -> Vec<&'static Situation> {
    let cells =
        LIFE.iter().flat_map(|it| [it.program_dies, it.late, it.never, it.second_copy, it.another_job]);
    let mut all = Vec::<&Situation>::new();
    for situation in cells.flatten() {
        if all.iter().all(|it| it.name != situation.name) {
            all.push(situation);
        }
    }
    all
}

const KILL_BEFORE_PUBLISH: Situation = Situation {
    name: "kill before publish",
    find: |seen| {
        seen.publishes()?;
        seen.moment(Moment::KillBeforePublish, "no kill met a publish")
    },
};

const KILL_BEFORE_OK: Situation = Situation {
    name: "kill before OK",
    find: |seen| {
        seen.gets_oks()?;
        seen.moment(Moment::KillBeforeOk, "no kill met a publish that was stored")
    },
};

const LATE_OK: Situation = Situation {
    name: "late OK",
    find: |seen| {
        seen.gets_oks()?;
        seen.moment(Moment::LateOk, "no job was finished while its OK was held")
    },
};

const LOST_OK: Situation = Situation {
    name: "lost OK",
    find: |seen| {
        seen.gets_oks()?;
        seen.moment(Moment::LostOk, "none of the program's was lost")
    },
};

const FAILED_PUBLISH: Situation = Situation { name: "failed publish", find: find_failed_publish };

const PARTIAL_BATCH: Situation = Situation {
    name: "partial batch",
    find: |seen| {
        seen.publishes()?;
        let has_failed = seen.outside().partial_batches.failures > 0;
        has_failed.ok_or("only SQS's SendMessageBatch can fail in part, and none did")?;
        seen.has_check().ok_or("that needs a check")
    },
};

const DUPLICATE_PUBLISH: Situation = Situation {
    name: "duplicate publish",
    find: |seen| {
        // One that was discarded may have come back through a dead-letter exchange.
        let is_copy = |it: &&&Delivered| !it.is_discarded && jobs::deliveries(it).next().is_some();
        let has_two = |job: &Job<'_>| job.iter().filter(is_copy).count() > 1;
        seen.job(Shown::Repeats, has_two, "no message is known to have come under two ids")
    },
};

const OVERTAKEN_JOB: Situation = Situation {
    name: "overtaken job",
    find: |seen| {
        let is_overtaken = |queue: &str, jobs: &[Job<'_>]| has_overtaken(seen, queue, jobs);
        seen.channel(is_overtaken, "no job is known to have come after a later one")
    },
};

const LATE_RECEIVE: Situation = Situation {
    name: "late receive",
    find: |seen| {
        let missed = match seen.outside().timing.asked_ahead.is_empty() {
            true => "the program never asked for more over HTTP or SQS while it held a job",
            false => "no job came again that the program held while it asked for more",
        };
        seen.moment(Moment::LateReceive, missed)
    },
};

const COPIES_AT_ONCE: Situation = Situation {
    name: "copies at once",
    find: |seen| {
        let is_held_twice = |job: &Job<'_>| is_held_twice(job, &seen.outside().stops);
        seen.job(Shown::Repeats, is_held_twice, "the program never held two copies of a job")
    },
};

const JOBS_AT_ONCE: Situation = Situation {
    name: "jobs at once",
    find: |seen| {
        let holds_two = |_: &str, jobs: &[Job<'_>]| holds_two(jobs, &seen.outside().stops);
        seen.channel(holds_two, "the program never held two jobs of a channel")
    },
};

const INTERRUPTED_JOB: Situation = Situation {
    name: "interrupted job",
    find: |seen| {
        let stops = &seen.outside().stops;
        let is_hit = |job: &Job<'_>| job.iter().any(|it| stops.iter().any(|stop| was_in_hand(it, 0..=*stop)));
        seen.job(Shown::Loss, is_hit, "the program was not stopped during a job")
    },
};

const SIGTERM: Situation = Situation {
    name: "SIGTERM",
    find: |seen| {
        let (ledger, outside) = (seen.run.ledger, seen.outside());
        outside.sigterms.first().ok_or("none was sent")?;
        let mut messages = ledger.channels.keys().flat_map(|queue| ledger.messages(queue));
        messages.any(|it| has_met_sigterm(it, outside)).ok_or("none came during a job")
    },
};

const EXPIRED_LEASE: Situation = Situation {
    name: "expired lease",
    find: |seen| seen.moment(Moment::ExpiredLease, "no lease was ended during its job"),
};

const REPEAT_AFTER_RESTART: Situation = Situation {
    name: "repeat after restart",
    find: |seen| {
        let is_repeated = |job: &Job<'_>| is_repeated_after_stop(job, &seen.outside().stops);
        seen.job(Shown::Repeats, is_repeated, "no new process got a finished message")
    },
};

const KILL_AFTER_ACK: Situation = Situation {
    name: "kill after ack",
    find: |seen| seen.moment(Moment::KillAfterAck, "no kill met an ack"),
};

const REDELIVERY: Situation = Situation {
    name: "redelivery",
    find: |seen| {
        let came_back = |job: &Job<'_>| job.iter().any(|it| jobs::came_back(it));
        seen.job(Shown::Repeats, came_back, "no finished message came again")
    },
};

const LATE_REPEAT: Situation = Situation {
    name: "late repeat",
    find: |seen| seen.job(Shown::Repeats, is_repeated_late, "no job came again 20 s after it was finished"),
};

fn find_failed_publish(seen: &Seen<'_>) -> Found {
    seen.publishes()?;
    let (outside, logged, now) = (seen.outside(), &seen.log.published, seen.run.now);
    (seen.has_check() || !logged.is_empty()).ok_or("CHAOS_DONE_FILE has no record of publishes")?;

    // A publish without confirms never gets an `OK`.
    let is_shown = |topic: &str| {
        (seen.has_check() || logged.contains_key(topic))
            && !seen.run.ledger.amqp.unconfirmed.contains_key(topic)
    };
    let by_key =
        outside.publishes.iter().any(|((topic, _), it)| is_shown(topic) && outside.has_failed(it, now));
    let by_body = outside.has_failed_body(now) || seen.run.ledger.amqp.has_failed_publish;
    (by_key || (by_body && seen.has_check()))
        .ok_or("none is known to have been given up, or refused for 15 s")
}

/// Whether the program has first got a job after one that was due, or stored, later.
fn has_overtaken(seen: &Seen<'_>, queue: &str, jobs: &[Job<'_>]) -> bool {
    let firsts =
        Vec::from_iter(jobs.iter().map(|job| job[0]).filter(|it| jobs::deliveries(it).next().is_some()));
    // Not every protocol tells which of several tries was stored.
    let attempts = seen.run.ledger.attempts.get(topic_of(queue));
    let is_sent_once = |it: &Delivered| attempts.is_some_and(|all| all.of(it.body).count() == 1);
    firsts.array_windows().any(|[before, after]| {
        seen.outside().timing.overtaken.contains(&after.body)
            || (after.published < before.published && is_sent_once(before) && is_sent_once(after))
    })
}

/// When the program has finished a message, or given it back.
fn answers(message: &Delivered) -> impl Iterator<Item = u64> {
    let setbacks = message.setbacks.iter().filter(|(_, it)| !matches!(it, Setback::LostAck));
    jobs::finishes(message).map(|it| it.at).chain(setbacks.map(|(at, _)| *at))
}

/// For each delivery of a job that the same process has answered: from when until when it had it.
fn times_in_hand(job: &Job<'_>, stops: &[u64]) -> Vec<Range<u64>> {
    let mut times = Vec::new();
    for message in job {
        for got in jobs::deliveries(message) {
            times.extend(answers(message).filter(|at| *at >= got.at).min().map(|answered| got.at..answered));
        }
    }
    times.retain(|time| !stops.iter().any(|stop| time.contains(stop)));
    times.sort_by_key(|time| time.start);
    times
}

/// A delivery that got lost on its way is followed by another too, but only one of them is answered.
fn is_held_twice(job: &Job<'_>, stops: &[u64]) -> bool {
    times_in_hand(job, stops).array_windows().any(|[first, second]| {
        let answers = job.iter().flat_map(|it| answers(it)).filter(|at| *at >= second.start);
        first.contains(&second.start) && answers.count() > 1
    })
}

fn holds_two(jobs: &[Job<'_>], stops: &[u64]) -> bool {
    // Only the last delivery of a job is sure to have arrived.
    let mut times = Vec::from_iter(jobs.iter().filter_map(|job| times_in_hand(job, stops).pop()));
    times.sort_by_key(|time| time.start);
    times.array_windows().any(|[first, second]| first.contains(&second.start))
}

fn is_repeated_after_stop(job: &Job<'_>, stops: &[u64]) -> bool {
    stops.iter().any(|stop| {
        job.iter().flat_map(|it| jobs::finishes(it)).any(|step| step.at <= *stop)
            && job.iter().flat_map(|it| jobs::deliveries(it)).any(|step| step.at > *stop)
    })
}

fn is_repeated_late(job: &Job<'_>) -> bool {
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
    !answers(message).any(|at| (got.at..=*period.end()).contains(&at))
}

#[cfg(test)]
mod tests {
    use crate::{conduct::OUTSIDER, judge::report, plan::Mode, scene::Scene};

    /// What is tested once the program has got (`+`) and finished (`-`) these jobs, 10 ms apart.
    fn tested(steps: &str) -> Vec<&'static str> {
        let mut scene = Scene::in_mode(Mode::Real { nodes: 3, has_program: true }, "");
        scene.ledger.conduct.has_check = true;
        scene.act_as(OUTSIDER);
        for (sign, body) in steps.split(' ').map(|step| step.split_at(1)) {
            scene.now += 10;
            if sign == "+" {
                scene.deliver("orders/billing", body);
            } else {
                scene.finish("orders/billing", body);
            }
        }
        let report = report(&scene.plan, 1, &scene.ledger, scene.now, "");
        assert_eq!(report.tested.len() + report.not_tested.len(), super::situations().len());
        report.tested
    }

    #[test]
    fn only_what_the_program_has_held_together_has_come_at_once() {
        assert!(tested("+a -a +b -b").is_empty());
        assert_eq!(tested("+a +b -a -b"), ["jobs at once"]);
        assert_eq!(tested("+a +a -a -a"), ["copies at once"]);
        assert_eq!(tested("+a -a +a -a"), ["redelivery"]);
        assert!(tested("+a +b -b +a -a").is_empty(), "the first delivery may not have arrived");
    }

    #[test]
    fn a_retry_without_a_key_is_a_duplicate_to_a_check_and_a_second_publish_is_not() {
        for (is_retry, has_check) in [(true, true), (true, false), (false, true)] {
            let mut scene = Scene::in_mode(Mode::Real { nodes: 3, has_program: true }, "");
            scene.ledger.conduct.has_check = has_check;
            if is_retry {
                scene.send("a")
            } else {
                scene.publish("a")
            }
            scene.now += 10;
            scene.publish("a");
            scene.deliver_as("orders/billing", "a", &[b'1'; 16]);
            scene.deliver_as("orders/billing", "a", &[b'2'; 16]);
            let log = "orders/billing 1111111111111111";
            let tested = report(&scene.plan, 1, &scene.ledger, scene.now, log).tested;
            assert_eq!(tested.contains(&"duplicate publish"), is_retry && has_check);
        }
    }
}

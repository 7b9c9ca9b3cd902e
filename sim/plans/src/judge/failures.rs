//! Whether the user's program fails at messages that it should finish. This needs no log. Pure.

use bruit_journal::replay::DEAD_SUFFIX;
use bruit_wire::human::counted;

use super::{
    Run,
    jobs::{self, Job},
    work::ids,
};
use crate::{
    ledger::{Delivered, STEPS_MAX, Setback},
    outside::{GRACE_PERIOD, Sigterm},
    plan::topic_of,
    report::Report,
};

impl Report {
    pub(super) fn judge_failures(&mut self, run: &Run<'_>) {
        for queue in run.ledger.channels.keys().filter(|queue| !queue.ends_with(DEAD_SUFFIX)) {
            let jobs = jobs::of(run, queue);
            self.judge_nothing_finished(run, queue, &jobs);
            self.judge_failed_repeats(run, queue, &jobs);
        }

        let (fails, what) = match run.ledger.outside.sigterm {
            Sigterm::NotSent | Sigterm::Exited => return,
            Sigterm::Slow => (false, "did not exit in time after SIGTERM"),
            Sigterm::Ignored => (true, "ignored SIGTERM"),
        };
        let text = format!(
            "the program {what}, and was killed after {} s. Have it finish its jobs and exit, or each deploy \
             repeats them",
            GRACE_PERIOD.as_secs()
        );
        self.remark(fails, text);
    }

    fn judge_nothing_finished(&mut self, run: &Run<'_>, queue: &str, jobs: &[Job<'_>]) {
        let messages = || jobs.iter().flatten().copied();
        let had_time = |it: &&Delivered| {
            jobs::deliveries(it).any(|step| Some(step.at) <= run.ledger.ended) && !it.is_put_off(run.plan)
        };
        let received = Vec::from_iter(messages().filter(had_time));
        if received.is_empty() || messages().any(|it| jobs::finishes(it).next().is_some()) {
            return;
        }

        // A program that brings its own messages may send only bad ones to a channel, as a test of dead letters does.
        let producer = run.plan.producers.iter().find(|it| it.topic == topic_of(queue));
        let is_rejected =
            |it: &&Delivered| it.setbacks.iter().any(|(_, it)| matches!(it, Setback::Rejected(_)));
        let fails =
            producer.is_some() || (run.ledger.outside.is_service && !received.iter().all(is_rejected));
        let fix = match producer {
            Some(it) if it.bodies.is_empty() => "If it needs real bodies, give the plan's producer a file",
            _ => "See why its handler fails",
        };
        let many = counted(received.len() as u64, "message");
        self.remark(fails, format!("{queue}: the program got {many} and finished none. {fix}"));
        if fails {
            self.illustrate(run, queue, &received[..1]);
        }
    }

    fn judge_failed_repeats(&mut self, run: &Run<'_>, queue: &str, jobs: &[Job<'_>]) {
        let finishes = |job: &Job<'_>| job.iter().flat_map(|it| jobs::finishes(it)).count();
        let failures = |job: &Job<'_>| job.iter().map(|it| last_failures(it)).sum::<usize>();
        let failed = Vec::from_iter(jobs.iter().filter(|job| finishes(job) > 0 && failures(job) > 0));
        let Some(first) = failed.first() else { return };

        // Any attempt may fail by chance, and be a message's last.
        let coped = jobs.iter().filter(|job| finishes(job) > 1 && failures(job) == 0).count();
        let fails = failed.iter().copied().map(failures).sum::<usize>() > coped.max(1);
        let text = format!(
            "{queue}: the program failed at the repeat of {} that it had finished, such as {}. A repeat is no error: \
             return from the handler, as after INSERT ... ON CONFLICT DO NOTHING",
            counted(failed.len() as u64, "message"),
            ids(first)
        );
        self.remark(fails, text);
        if fails {
            self.illustrate(run, queue, first);
        }
    }
}

/// How often the program has failed at a message since anybody last finished it.
fn last_failures(message: &Delivered) -> usize {
    // Its record is full, so a success may be missing.
    if message.steps.len() == STEPS_MAX {
        return 0;
    }
    let finished = message.steps.iter().rfind(|step| step.attempt.is_none()).map(|step| step.at);
    message
        .setbacks
        .iter()
        .filter(|(at, it)| Some(*at) > finished && matches!(it, Setback::Failed { .. }))
        .count()
}

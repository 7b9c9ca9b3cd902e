//! Whether the user's program has done the work of each job once, by its own log. Pure.

use std::collections::{BTreeMap, BTreeSet};

use bruit_wire::human::counted;

use super::{
    Run,
    jobs::{self, Job},
};
use crate::{
    conduct::OUTSIDER,
    id::short_id,
    ledger::Delivered,
    outside::Tries,
    report::{Report, clock},
};

/// The word after an id which says that doing this work again does no harm.
const IDEMPOTENT: &str = "idempotent";

/// `CHAOS_DONE_FILE`.
#[derive(Default)]
pub(super) struct Log<'a> {
    /// The lines `topic/channel ID`.
    pub(super) work: BTreeMap<&'a str, Work<'a>>,
    /// The lines `topic KEY`: what the program takes for published.
    pub(super) published: BTreeMap<&'a str, Vec<&'a str>>,
}

/// The ids that are logged for a channel, each with the number of its lines that do not say `idempotent`.
pub(super) type Work<'a> = BTreeMap<&'a [u8], usize>;

impl<'a> Log<'a> {
    pub(super) fn parse(text: &'a str) -> Self {
        let mut log = Self::default();
        for line in text.lines().map(str::trim).filter(|line| !line.is_empty()) {
            let (name, rest) = line.split_once(char::is_whitespace).unwrap_or((line, ""));
            if name.contains('/') {
                let mut words = rest.split_whitespace();
                let id = short_id(words.next().unwrap_or_default()).as_bytes();
                *log.work.entry(name).or_default().entry(id).or_default() +=
                    usize::from(words.next() != Some(IDEMPOTENT));
            } else {
                log.published.entry(name).or_default().push(rest.trim());
            }
        }
        log
    }
}

/// How often work that must not be repeated was done under a message's id.
pub(super) fn times(work: &Work<'_>, message: &Delivered) -> usize {
    work.get(&message.id[..]).copied().unwrap_or(0)
}

impl Report {
    /// Compare the work that the program has logged with the messages that it has finished.
    pub(super) fn judge_work(&mut self, run: &Run<'_>, log: &Log<'_>) {
        let mut strays = Vec::new();
        for (queue, work) in &log.work {
            let messages = run.ledger.channels.get(*queue);
            if let Some(id) = work.keys().find(|id| !messages.is_some_and(|all| all.contains_key(**id))) {
                strays.push(format!("{queue} {}", String::from_utf8_lossy(id)));
            } else {
                let jobs = jobs::of(run, queue);
                self.judge_repeated_work(run, queue, work, &jobs);
                self.note_equal_bodies(run, queue, work, &jobs);
                self.judge_skipped_work(run, queue, work, &jobs);
            }
        }

        // A program that logs some channels may have reasons to leave out others.
        let has_logged_nothing =
            run.ledger.conduct.has_opened_log && log.work.is_empty() && log.published.is_empty();
        for (queue, messages) in run.ledger.channels.iter().filter(|it| !log.work.contains_key(it.0.as_str()))
        {
            let finished = messages.values().filter(|it| jobs::finishes(it).next().is_some()).count();
            self.judge_unlogged_work(run, queue, finished as u64, has_logged_nothing);
        }

        for (topic, keys) in &log.published {
            let stray = keys.iter().find(|key| tries(run, topic, key).is_none());
            strays.extend(stray.map(|key| format!("{topic} {key}")));
            self.judge_publishes(run, topic, keys);
        }
        self.refuse_lines(&strays);
    }

    /// One wrong `print` spoils every line, so one example will do.
    fn refuse_lines(&mut self, lines: &[String]) {
        let Some((first, others)) = lines.split_first() else { return };
        let more = if others.is_empty() { "" } else { ". It has more such lines" };
        let finding = format!(
            "CHAOS_DONE_FILE has the line {:?}, which is not \"topic/channel ID\" of a delivered message, nor \
             \"topic KEY\" of a publish that has reached a node over HTTP or AMQP{more}",
            first.trim_end()
        );
        self.fail("work", &finding);
    }

    fn judge_unlogged_work(&mut self, run: &Run<'_>, queue: &str, finished: u64, has_logged_nothing: bool) {
        if finished > 0 && has_logged_nothing {
            let finding = format!(
                "{queue}: {} finished without the work being done: the program opened CHAOS_DONE_FILE and wrote \
                 nothing. Does it flush each line?",
                counted(finished, "message")
            );
            self.fail("work", &finding);
        } else if finished > 0 && !run.ledger.conduct.has_check {
            self.notes.push(format!(
                "{queue}: the work was not checked, because CHAOS_DONE_FILE has no line for it"
            ));
        }
    }

    fn judge_repeated_work(&mut self, run: &Run<'_>, queue: &str, work: &Work<'_>, jobs: &[Job<'_>]) {
        let again = jobs.iter().flatten().filter(|it| times(work, it) > 1);
        let again = Vec::from_iter(again.map(|it| vec![*it]));
        let worked =
            jobs.iter().map(|job| Job::from_iter(job.iter().copied().filter(|it| times(work, it) > 0)));
        let retried = Vec::from_iter(worked.filter(|job| job.len() > 1));

        let forgets_at_stop = again.iter().chain(&retried).all(|job| spans_stop(run, job));
        for (cases, how, fix) in [
            (again, "", "Remember what is done, by message.key or a key in the body"),
            (
                retried,
                " under two ids",
                "A retried publish has a new id: remember message.key, or a key from the body",
            ),
        ] {
            let Some(first) = cases.first() else { continue };
            let fix = if forgets_at_stop {
                "The program was stopped in between: store each key in the same transaction as its work"
            } else {
                fix
            };
            let many = counted(cases.len() as u64, "message");
            self.fail(
                "work",
                &format!("{queue}: {many} worked on twice{how}, such as {}. {fix}", ids(first)),
            );
            self.illustrate(run, queue, first);
        }
    }

    /// Without a key, work on a body more often than it got `OK` is only suspect.
    fn note_equal_bodies(&mut self, run: &Run<'_>, queue: &str, work: &Work<'_>, jobs: &[Job<'_>]) {
        let mut acknowledged = BTreeMap::<u64, usize>::new();
        for body in run.ledger.publishes(queue).iter().flat_map(|it| &it.bodies) {
            *acknowledged.entry(*body).or_default() += 1;
        }
        let mut worked = BTreeMap::<u64, Job<'_>>::new();
        for message in jobs.iter().filter_map(|job| job.iter().find(|it| times(work, it) > 0)) {
            worked.entry(message.body).or_default().push(message);
        }
        worked.retain(|body, same| acknowledged.get(body).is_some_and(|oks| *oks < same.len()));

        if let Some(first) = worked.values().next() {
            self.notes.push(format!(
                "{queue}: {} worked on twice under two ids, such as {}, unless equal bodies were published on purpose",
                counted(worked.len() as u64, "message"),
                ids(first)
            ));
        }
    }

    fn judge_skipped_work(&mut self, run: &Run<'_>, queue: &str, work: &Work<'_>, jobs: &[Job<'_>]) {
        let messages = || jobs.iter().flatten().copied();
        // The plan's own consumers log nothing.
        let is_worked = |it: &&Delivered| {
            work.contains_key(&it.id[..])
                || it.steps.iter().any(|step| step.attempt.is_none() && step.party.client != OUTSIDER)
        };
        // A program may recognise a repeat by either.
        let bodies = BTreeSet::from_iter(messages().filter(is_worked).map(|it| it.body));
        let keys = BTreeSet::from_iter(messages().filter(is_worked).filter_map(|it| it.key.as_deref()));
        let skipped = Vec::from_iter(messages().filter(|it| {
            it.finished.is_some()
                && !bodies.contains(&it.body)
                && !it.key.as_deref().is_some_and(|key| keys.contains(key))
        }));

        let Some(first) = skipped.get(..1) else { return };
        let fix = if jobs::finishes(first[0]).count() < jobs::deliveries(first[0]).count() {
            "An earlier attempt had not finished: remember a key only together with its work"
        } else {
            "Finish a message only after its work: wait for it, and let its errors reach the client"
        };
        let many = counted(skipped.len() as u64, "message");
        let finding =
            format!("{queue}: {many} finished without the work being done, such as {}. {fix}", ids(first));
        self.fail("work", &finding);
        self.illustrate(run, queue, first);
    }

    /// A program may give a publish up, and tell its caller. Only its log shows that it has taken one for done.
    fn judge_publishes(&mut self, run: &Run<'_>, topic: &str, keys: &[&str]) {
        let failed = Vec::from_iter(
            keys.iter().filter_map(|key| Some((key, tries(run, topic, key).filter(|it| it.oks == 0)?))),
        );
        if let Some((key, Tries { first, last, count, .. })) = failed.first() {
            let finding = format!(
                "{topic}: {} logged as published without an OK, such as {key}, after {} from {} to {}. Wait for each \
                 publish, and retry it or pass its error on",
                counted(failed.len() as u64, "message"),
                counted(*count, "attempt"),
                clock(*first),
                clock(*last),
            );
            self.fail("work", &finding);
        }
    }
}

/// The program's attempts to publish with a key.
fn tries<'a>(run: &Run<'a>, topic: &str, key: &str) -> Option<&'a Tries> {
    run.ledger.outside.publishes.get(&(topic.to_owned(), key.to_owned()))
}

/// Whether two processes of the program have got a job.
fn spans_stop(run: &Run<'_>, job: &[&Delivered]) -> bool {
    let times = || job.iter().flat_map(|it| jobs::deliveries(it)).map(|step| step.at);
    run.ledger.outside.stops.iter().any(|stop| times().any(|at| at <= *stop) && times().any(|at| at > *stop))
}

/// The first two ids of a job.
pub(super) fn ids(job: &[&Delivered]) -> String {
    Vec::from_iter(job.iter().take(2).map(|it| String::from_utf8_lossy(&it.id))).join(" and ")
}

#[cfg(test)]
mod tests {
    use crate::{judge::report, scene::Scene};

    #[test]
    fn thousands_of_wrong_lines_give_one_finding() {
        let scene = Scene::new("");
        for prefix in ["", "orders/billing:"] {
            let log = Vec::from_iter((0..3000).map(|id| format!("{prefix}{id:016x}"))).join("\n");
            let mut findings = report(&scene.plan, 1, &scene.ledger, 0, &log).findings;
            findings.retain(|it| it.contains("CHAOS_DONE_FILE"));
            assert_eq!(findings.len(), 1);
            assert!(findings[0].contains("0000000000000000") && findings[0].ends_with("more such lines"));
        }
    }
}

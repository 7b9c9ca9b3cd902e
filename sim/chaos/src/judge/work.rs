//! Whether the user's program has done the work of each message once. Pure.
//!
//! A publish that is retried may be stored twice, under two ids. So work is compared by body, and not by id.

use std::collections::{BTreeMap, BTreeSet};

use bruit_wire::human::counted;

use super::Run;
use crate::{
    conduct::OUTSIDER,
    ledger::{Delivered, Messages},
    report::Report,
    sqs::short_id,
};

/// The word after an id which says that doing this work again does no harm.
const IDEMPOTENT: &str = "idempotent";

/// A line of the program's log: `topic/channel ID`, and whatever else the program likes.
struct Line<'a> {
    id: &'a str,
    is_idempotent: bool,
}

/// How often a body was published.
#[derive(Default, Clone, Copy)]
struct Origin {
    acknowledged: usize,
    /// A producer of the plan has numbered it, so every further publish was a retry.
    is_numbered: bool,
}

impl Report {
    /// Compare the work that the program has logged as `done` with the messages that it has finished.
    pub(super) fn judge_work(&mut self, run: &Run<'_>, done: &str) {
        let mut logged: BTreeMap<&str, Vec<Line<'_>>> = BTreeMap::new();
        for line in done.lines() {
            let mut words = line.split_whitespace();
            let Some(queue) = words.next() else { continue };
            let (id, is_idempotent) = (words.next().unwrap_or_default(), words.next() == Some(IDEMPOTENT));
            logged.entry(queue).or_default().push(Line { id: short_id(id), is_idempotent });
        }

        let none = Messages::new();
        for (queue, lines) in &logged {
            let messages = run.ledger.channels.get(*queue).unwrap_or(&none);
            if let Some(Line { id, .. }) =
                lines.iter().find(|line| !messages.contains_key(line.id.as_bytes()))
            {
                let line = format!("{queue} {id}");
                let finding = format!(
                    "CHAOS_DONE_FILE has the line {:?}, which is not \"topic/channel ID\" of a delivered message",
                    line.trim_end()
                );
                self.fail("work", &finding);
            } else {
                self.judge_repeated_work(run, queue, lines, messages);
                self.judge_skipped_work(queue, lines, messages);
            }
        }

        // A program that logs some channels may have reasons to leave out others.
        let has_logged_nothing = run.ledger.conduct.has_opened_log && logged.is_empty();
        for (queue, messages) in run.ledger.channels.iter().filter(|it| !logged.contains_key(it.0.as_str())) {
            let finished = messages.values().filter(|it| finishers(it).any(|name| name == OUTSIDER)).count();
            self.judge_unlogged_work(queue, finished as u64, has_logged_nothing);
        }
    }

    fn judge_unlogged_work(&mut self, queue: &str, finished: u64, has_logged_nothing: bool) {
        if finished > 0 && has_logged_nothing {
            let finding = format!(
                "{queue}: {} finished without the work being done: the program opened CHAOS_DONE_FILE and wrote \
                 nothing. Does it flush each line?",
                counted(finished, "message")
            );
            self.fail("work", &finding);
        } else if finished > 0 {
            self.notes.push(format!(
                "{queue}: the work was not checked, because CHAOS_DONE_FILE has no line for it"
            ));
        }
    }

    fn judge_repeated_work(&mut self, run: &Run<'_>, queue: &str, lines: &[Line<'_>], messages: &Messages) {
        let (mut ids_by_body, mut twice) = (BTreeMap::<u64, BTreeSet<&str>>::new(), BTreeSet::new());
        for Line { id, .. } in lines.iter().filter(|line| !line.is_idempotent) {
            if !ids_by_body.entry(messages[id.as_bytes()].body).or_default().insert(id) {
                twice.insert(*id);
            }
        }
        if let Some(first) = twice.first() {
            let many = counted(twice.len() as u64, "message");
            self.fail("work", &format!("{queue}: {many} worked on twice, such as {first}"));
        }

        let (origins, mut retried, mut suspect) = (origins(run, queue), Vec::new(), Vec::new());
        for (body, ids) in ids_by_body.iter().filter(|(_, ids)| ids.len() > 1) {
            match origins.get(body) {
                Some(origin) if origin.is_numbered => retried.push(ids),
                Some(origin) if origin.acknowledged < ids.len() => suspect.push(ids),
                // Equal bodies that were published on purpose, or over HTTP, where they are not counted.
                _ => {}
            }
        }
        let describe = |cases: &[&BTreeSet<&str>]| {
            let ids = Vec::from_iter(cases.first()?.iter().copied().take(2)).join(" and ");
            Some(format!(
                "{queue}: {} worked on twice under two ids, such as {ids}",
                counted(cases.len() as u64, "message")
            ))
        };
        if let Some(text) = describe(&retried) {
            self.fail(
                "work",
                &format!("{text}. A retried publish has a new id: remember a key from the body"),
            );
        }
        if let Some(text) = describe(&suspect) {
            self.notes.push(format!("{text}, unless equal bodies were published on purpose"));
        }
    }

    fn judge_skipped_work(&mut self, queue: &str, lines: &[Line<'_>], messages: &Messages) {
        let mut worked = BTreeSet::from_iter(lines.iter().map(|line| messages[line.id.as_bytes()].body));
        // The plan's own consumers log nothing.
        worked.extend(
            messages.values().filter(|it| finishers(it).any(|name| name != OUTSIDER)).map(|it| it.body),
        );

        let skipped = messages.iter().filter(|(_, it)| it.finished.is_some() && !worked.contains(&it.body));
        let skipped = Vec::from_iter(skipped.map(|(id, _)| String::from_utf8_lossy(id)));
        if let Some(first) = skipped.first() {
            let many = counted(skipped.len() as u64, "message");
            self.fail(
                "work",
                &format!("{queue}: {many} finished without the work being done, such as {first}"),
            );
        }
    }
}

/// The clients that have finished a message.
fn finishers(message: &Delivered) -> impl Iterator<Item = &str> {
    message.steps.iter().filter(|step| step.attempt.is_none()).map(|step| step.party.client.as_str())
}

/// Where the bodies of a channel came from, by fingerprint.
fn origins(Run { plan, ledger, .. }: &Run<'_>, queue: &str) -> BTreeMap<u64, Origin> {
    let mut origins = BTreeMap::<u64, Origin>::new();
    for publish in ledger.publishes(queue) {
        let is_numbered =
            plan.producers.iter().any(|it| it.name == publish.party.client && it.bodies.is_empty());
        for body in &publish.bodies {
            let origin = origins.entry(*body).or_default();
            origin.acknowledged += 1;
            origin.is_numbered |= is_numbered;
        }
    }
    origins
}

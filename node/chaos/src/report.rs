//! The figures of a run, and whether it passed. Pure.

use std::collections::{BTreeMap, BTreeSet};

use bruit_wire::human::{count, counted, span};
use serde::Serialize;

use crate::{
    ledger::{Delivered, Ledger, Repeat},
    plan::Plan,
};

/// What the nodes say of a channel at the end.
#[derive(Debug, Clone, Copy, Default)]
pub struct Backlog {
    /// Messages that are not finished.
    pub left: u64,
    /// Whether some of those were published before the faults ended.
    pub is_behind: bool,
    /// Its dead letters.
    pub dead: u64,
    /// Connected consumers.
    pub consumers: u64,
}

/// The outcome of a run.
#[derive(Debug, Default, Serialize)]
pub struct Report {
    pub(crate) seed: u64,
    /// The faults that happened, as lines for a plan.
    pub(crate) faults: Vec<String>,
    /// By `topic/channel`.
    pub channels: BTreeMap<String, ChannelReport>,
    /// Publish commands that got an error.
    pub refused: u64,
    /// The longest time from a publish to its first delivery.
    pub longest_wait_ms: u64,
    /// Why the run failed. It passed if this is empty.
    pub findings: Vec<String>,
    /// What deserves a look, but fails nothing.
    pub notes: Vec<String>,
    pub(crate) repeated_messages: Vec<Repeat>,
}

/// The figures of one channel, in messages.
#[derive(Debug, Serialize)]
pub struct ChannelReport {
    pub published: u64,
    pub finished: u64,
    pub repeated: u64,
    pub dead: u64,
    pub left: u64,
}

type Messages = BTreeMap<[u8; 16], Delivered>;

impl Report {
    /// Fill in figures and findings. `done` is the file in which the program has logged its work.
    pub(crate) fn judge(
        &mut self,
        plan: &Plan,
        ledger: &Ledger,
        backlogs: &BTreeMap<String, Backlog>,
        done: &str,
    ) {
        (self.refused, self.longest_wait_ms) = (ledger.refused, ledger.longest_wait.as_millis() as u64);
        self.repeated_messages.clone_from(&ledger.repeats);
        for queue in BTreeSet::from_iter(backlogs.keys().chain(ledger.channels.keys())) {
            self.judge_channel(queue, plan, ledger, backlogs.get(queue).copied().unwrap_or_default());
        }
        let mut logged: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for line in done.lines().filter(|line| !line.trim().is_empty()) {
            let (queue, id) = line.split_once(' ').unwrap_or(("", line));
            logged.entry(queue).or_default().push(id.trim());
        }
        for (queue, ids) in logged {
            self.judge_work(queue, &ids, ledger.channels.get(queue).unwrap_or(&Messages::new()));
        }
        if ledger.acknowledged.is_empty() && self.channels.values().all(|channel| channel.published == 0) {
            self.findings.push("nothing was published, so nothing was tested: have the program publish, or add [producers] to a plan".to_owned());
        }
        let repeated = self.channels.values().map(|channel| channel.repeated).sum();
        self.expect("refused", self.refused, plan.expect.refused, count);
        self.expect("repeated", repeated, plan.expect.repeated, count);
        self.expect(
            "longest_wait",
            self.longest_wait_ms,
            plan.expect.longest_wait.map(|wait| wait.as_millis() as u64),
            span,
        );
    }

    fn expect(&mut self, name: &str, found: u64, worst: Option<u64>, show: fn(u64) -> String) {
        if let Some(worst) = worst.filter(|worst| found > *worst) {
            self.findings.push(format!("{name}: {}, expected at most {}", show(found), show(worst)));
        }
    }

    fn judge_channel(&mut self, queue: &String, plan: &Plan, ledger: &Ledger, backlog: Backlog) {
        let Backlog { left, is_behind, dead, consumers } = backlog;
        let topic = queue.split('/').next().unwrap_or_default();
        let acknowledged = ledger.acknowledged.get(topic).map_or(&[][..], Vec::as_slice);
        let delivered = || ledger.channels.get(queue).into_iter().flat_map(BTreeMap::values);
        let those =
            |holds: fn(&Delivered) -> bool| delivered().filter(|message| holds(message)).count() as u64;
        let (finished, repeated) = (those(|it| it.finished_at.is_some()), those(|it| it.repeated));
        let published = those(|_| true).max(acknowledged.len() as u64).max(left);
        self.channels.insert(queue.clone(), ChannelReport { published, finished, repeated, dead, left });

        if is_behind {
            let why = match (ledger.channels.contains_key(queue), consumers) {
                (false, _) => "It never had a consumer",
                (true, 0) => {
                    "Its consumers have not reconnected; some libraries wait a minute (bruit help consuming)"
                }
                (true, _) => "Its consumers are too slow, back off, or have deferred them",
            };
            // A test of a producer alone needs no consumer.
            let matters = ledger.channels.contains_key(queue) || !plan.producers.is_empty();
            let list = if matters { &mut self.findings } else { &mut self.notes };
            list.push(format!("{queue}: {} left. {why}", counted(left, "message")));
        }
        let late = those(|it| it.finished_at > Some(5));
        if late > 0 {
            self.notes.push(format!(
                "{queue}: {} finished after five attempts. By default, pynsq and go-nsq drop those unhandled",
                counted(late, "message")
            ));
        }
        // Policies drop messages on purpose, and a channel that came later has missed some.
        if left == 0 && !plan.has_policies && plan.channels.contains(queue) {
            let seen = BTreeSet::from_iter(delivered().map(|message| message.body));
            let lost = acknowledged.iter().filter(|body| !seen.contains(body)).count() as u64;
            if lost > 0 {
                self.findings
                    .push(format!("{queue}: {} acknowledged and never delivered", counted(lost, "message")));
            }
        }
    }

    /// Compare the work that the program has logged with the messages that it has finished.
    fn judge_work(&mut self, queue: &str, ids: &[&str], messages: &Messages) {
        if let Some(id) = ids.iter().find(|id| !messages.contains_key(id.as_bytes())) {
            let finding = format!(
                "CHAOS_DONE_FILE has the line \"{queue} {id}\", which is not \"topic/channel ID\" of a delivered message"
            );
            return self.findings.push(finding);
        }
        let mut once = BTreeSet::new();
        let twice = BTreeSet::from_iter(ids.iter().map(|id| id.as_bytes()).filter(|id| !once.insert(*id)));
        // A retried publish has a new id, and a consumer may rightly skip it.
        let worked = BTreeSet::from_iter(once.iter().map(|id| messages[*id].body));
        let skipped =
            messages.iter().filter(|(_, it)| it.finished_at.is_some() && !worked.contains(&it.body));
        let skipped = BTreeSet::from_iter(skipped.map(|(id, _)| &id[..]));
        for (ids, what) in [(twice, "worked on twice"), (skipped, "finished without the work being done")] {
            if let Some(first) = ids.first() {
                let (many, first) = (counted(ids.len() as u64, "message"), String::from_utf8_lossy(first));
                self.findings.push(format!("{queue}: {many} {what}, such as {first}"));
            }
        }
    }
}

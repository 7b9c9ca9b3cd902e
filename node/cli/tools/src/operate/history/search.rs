//! Following a selection through several answers, and saying what they leave out.

use std::{
    collections::BTreeMap,
    io::{self, IsTerminal},
    process::ExitCode,
};

use bruit_cluster::ask::Missing;
use bruit_queues::messages::{selection::Selection, target::Gone};
use bruit_wire::human::grouped;
use jiff::{Timestamp, tz::TimeZone};

use crate::{
    client::queue_name::QueueName,
    terminal::{
        exit::{IN_PART, exit_code},
        table,
    },
};

/// What one answer leaves out.
pub(super) struct Part {
    pub(super) missing: Vec<Missing>,
    pub(super) next_ms: Option<u64>,
    pub(super) gone: Option<Gone>,
}

/// What all answers to a selection leave out. Nodes look through a part of their messages at a time.
#[derive(Default)]
pub(super) struct Search {
    pub(super) missing: Vec<Missing>,
    pub(super) gone: Option<Gone>,
    /// How many of the skipped messages were not due yet.
    pub(super) deferred: u64,
    /// How many scheduled messages could not be cancelled.
    pub(super) unreached: u64,
    /// How many of the promoted messages are of each kind.
    pub(super) retries: u64,
    pub(super) scheduled: u64,
    /// The cancelled copies in each topic to which routes lead.
    pub(super) routed: BTreeMap<String, u64>,
    /// Where it has got no further.
    pub(super) stuck_ms: Option<u64>,
}

impl Search {
    /// Take note of an answer. If more has to be asked, make `rest` select that.
    pub(super) fn goes_on(&mut self, rest: &mut Selection, Part { missing, next_ms, gone }: Part) -> bool {
        self.missing.retain(|known| missing.iter().all(|new| new.at.node != known.at.node));
        self.missing.extend(missing);
        self.gone = self.gone.take().max(gone);
        let Some(next) = next_ms else { return false };
        if rest.from_ms.is_some_and(|from| next <= from) {
            self.stuck_ms = Some(next);
            return false;
        }
        if io::stderr().is_terminal() {
            remark!("bruit: searched up to {}", second(next));
        }
        rest.from_ms = Some(next);
        true
    }

    /// ` and routed copies (1 in audit, 0 in mail)`, or nothing without routes.
    pub(super) fn copies(&self) -> String {
        const NAMED_MAX: usize = 10;
        let mut routed = Vec::from_iter(&self.routed);
        routed.sort_by_key(|(_, count)| std::cmp::Reverse(**count));
        let (named, rest) = routed.split_at(routed.len().min(NAMED_MAX));

        let mut parts = Vec::from_iter(
            named.iter().map(|(topic, count)| format!("{count} in {}", table::printable(topic))),
        );
        if !rest.is_empty() {
            parts.push(format!("{} elsewhere", rest.iter().map(|(_, count)| *count).sum::<u64>()));
        }
        if parts.is_empty() { String::new() } else { format!(" and routed copies ({})", parts.join(", ")) }
    }

    /// What the promoted messages have been waiting for.
    pub(super) fn delays(&self) -> String {
        let shown = |count: u64| grouped(count as f64);
        let mut text =
            format!("{} waiting for a retry, {} scheduled", shown(self.retries), shown(self.scheduled));
        text.extend((self.scheduled > 0 && self.retries > 0).then_some(" (--retrying takes only retries)"));
        text
    }

    /// A clause for each node that has not answered.
    pub(super) fn gaps(&self) -> impl Iterator<Item = String> {
        self.missing.iter().map(|Missing { at, .. }| format!("{at} did not respond, so its part is missing"))
    }

    /// Name those nodes on standard error.
    pub(super) fn remark_on_gaps(&self) {
        for gap in self.gaps() {
            remark!("bruit: {gap}");
        }
    }

    /// Say what else is left out, and return the exit code.
    pub(super) fn end(&self, queue: &QueueName) -> ExitCode {
        if let Some(Gone { before_ms, why, is_unsure }) = &self.gone {
            let (topic, before) = (&queue.topic, second(*before_ms));
            let lacks = if *is_unsure { "may no longer have" } else { "no longer has" };
            remark!("bruit: {topic} {lacks} all messages from before {before}: {}", table::printable(why));
        }
        let Some(stuck) = self.stuck_ms else { return exit_code(&self.missing) };
        remark!(
            "bruit: stopped at {}, where too much has the same time; --from {} goes on after it",
            second(stuck),
            stuck.saturating_add(1)
        );
        IN_PART.into()
    }
}

pub(in crate::operate) fn second(ms: u64) -> String {
    Timestamp::from_millisecond(ms as i64)
        .unwrap_or_default()
        .to_zoned_datetime(TimeZone::system())
        .strftime("%F %T")
        .to_string()
}

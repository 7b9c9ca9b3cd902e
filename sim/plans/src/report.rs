//! The outcome of a run. Programs read it as JSON, so fields may be added but not changed. Pure.

use std::collections::BTreeMap;

use serde::Serialize;

use crate::{
    excuse::Tally,
    fault::Kind,
    figure::Figure,
    ledger::{Event, Outage, Repeat},
    traffic::Traffic,
};

/// The outcome of a run. Times are milliseconds since the plan began.
#[derive(Debug, Default, Serialize)]
pub struct Report {
    pub(crate) plan: String,
    pub(crate) simulated: bool,
    /// The seed of this run.
    pub seed: u64,
    pub(crate) length_ms: u64,
    pub(crate) nodes: Vec<String>,
    /// How many messages one simulated message stands for. The counts are multiplied already.
    pub(crate) bundle: u64,
    /// The faults that happened, as lines for a plan.
    pub faults: Vec<String>,
    /// The kind of each.
    #[serde(skip)]
    pub struck: Vec<Kind>,
    /// Messages that got `OK`.
    pub published: u64,
    /// Acknowledged messages that no consumer finished and no node has, summed over the channels that could be judged.
    pub lost: u64,
    /// The channels that `lost` leaves out, each with the reason.
    pub not_counted: BTreeMap<String, String>,
    /// The most unfinished messages that were on one disk only at one time.
    pub on_one_disk: u64,
    /// For how long there were any.
    pub(crate) on_one_disk_ms: u64,
    /// Publish commands that got an error.
    pub refused: u64,
    pub(crate) slowest_publish_ms: u64,
    /// Messages that were delivered more than once.
    pub repeated: u64,
    /// The longest time from a publish until work on it began, or for a program of the user, until its first delivery.
    pub longest_wait_ms: u64,
    /// The longest time for which a channel was still behind after a fault had ended.
    pub caught_up_ms: u64,
    /// The same, among the channels that were behind until the run ended.
    #[serde(skip)]
    pub(crate) still_behind_ms: u64,
    pub(crate) fullest_disk: Option<Disk>,
    pub traffic: Option<Traffic>,
    /// By `topic/channel`.
    pub channels: BTreeMap<String, ChannelReport>,
    /// The worst figures that pass.
    pub(crate) expected: BTreeMap<Figure, u64>,
    /// Why the run failed. It passed if this is empty.
    pub findings: Vec<String>,
    /// The check behind each finding: the key of a figure, `left`, `work`, `tested`, `program`, `check`, `run`, or a check of the audit.
    pub failed: Vec<&'static str>,
    /// When each check of the audit first failed.
    pub noticed_ms: BTreeMap<&'static str, u64>,
    /// How often each check judged, and was excused.
    pub checks: Tally,
    /// What deserves a look, but fails nothing.
    pub notes: Vec<String>,
    /// The properties of the user's program that the run has put to the test, and the others, each with the reason.
    pub(crate) tested: Vec<&'static str>,
    pub(crate) not_tested: BTreeMap<&'static str, &'static str>,
    /// The kinds of harm that neither its log of work nor a check could have shown.
    #[serde(skip)]
    pub(crate) unchecked: Vec<&'static str>,
    /// The story of one message behind the findings.
    pub example: Option<String>,
    /// What happened, in a sentence, if the run passed.
    #[serde(skip)]
    pub(crate) verdict: String,
    pub(crate) events: Vec<Event>,
    pub(crate) timeline: Timeline,
    /// How the figures vary, if several seeds ran.
    pub(crate) seeds: Option<Spread>,
    /// The run of another plan with the same seed.
    pub compared: Option<Box<Self>>,
    pub(crate) repeated_messages: Vec<Repeat>,
}

/// The figures of one channel, in messages.
#[derive(Debug, Default, Serialize)]
pub struct ChannelReport {
    pub published: u64,
    pub finished: u64,
    pub repeated: u64,
    /// `None` if they could not be counted.
    pub lost: Option<u64>,
    pub dead: u64,
    pub left: u64,
    pub longest_wait_ms: u64,
    pub caught_up_ms: u64,
}

#[derive(Debug, Serialize)]
pub(crate) struct Disk {
    pub(crate) node: String,
    pub(crate) used: u64,
    pub(crate) size: Option<u64>,
}

/// What the page draws. Each series has a value for each step.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Timeline {
    pub(crate) step_ms: u64,
    /// The beginning, the end and the text of each fault.
    pub(crate) faults: Vec<(u64, u64, String)>,
    pub(crate) outages: Vec<Outage>,
    pub(crate) on_one_disk: Vec<u64>,
    pub(crate) channels: BTreeMap<String, Series>,
}

/// Rates per second, and the messages that wait for a consumer.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Series {
    pub(crate) published: Vec<u64>,
    pub(crate) finished: Vec<u64>,
    pub(crate) waiting: Vec<u64>,
}

#[derive(Debug, Serialize)]
pub(crate) struct Spread {
    pub(crate) runs: usize,
    /// The seeds that failed.
    pub(crate) failed: Vec<u64>,
    pub(crate) figures: BTreeMap<Figure, Range>,
    /// The 5th and the 95th percentile of what waits in each channel, step by step.
    waiting: BTreeMap<String, [Vec<u64>; 2]>,
}

#[derive(Debug, Serialize)]
pub(crate) struct Range {
    pub(crate) best: u64,
    pub(crate) median: u64,
    pub(crate) worst: u64,
    pub(crate) worst_seed: u64,
}

/// What is kept of each run when there are many.
#[derive(Debug)]
pub struct Summary {
    seed: u64,
    has_failed: bool,
    figures: [u64; 6],
    waiting: BTreeMap<String, Vec<u64>>,
}

impl Report {
    pub(crate) const fn figure(&self, figure: Figure) -> u64 {
        [self.lost, self.on_one_disk, self.refused, self.repeated, self.longest_wait_ms, self.caught_up_ms]
            [figure as usize]
    }

    /// Whether the losses of any channel were counted.
    pub(crate) fn counts_losses(&self) -> bool {
        self.channels.values().any(|channel| channel.lost.is_some())
    }

    /// Whether a node has handed over everything, and its disk has gone.
    pub fn has_drained(&self) -> bool {
        self.timeline.outages.iter().any(|outage| outage.kind == Kind::Drain)
    }

    /// Whether `caught_up_ms` is only a lower bound, because the run ended first.
    pub const fn is_still_behind(&self) -> bool {
        self.still_behind_ms > 0 && self.still_behind_ms == self.caught_up_ms
    }

    /// A value of a figure, as people read it.
    pub(crate) fn show(&self, figure: Figure, value: u64) -> String {
        if figure == Figure::Lost && value == 0 && !self.counts_losses() {
            return "not counted".to_owned();
        }
        if figure == Figure::CaughtUp && value == self.caught_up_ms && self.is_still_behind() {
            return format!("not in {}", figure.show(value));
        }
        figure.show(value)
    }

    /// Add a finding of a `check`.
    pub fn fail(&mut self, check: &'static str, finding: &str) {
        self.failed.push(check);
        self.findings.push(finding.to_owned());
    }

    /// Record the most bytes that any node has `used`.
    pub fn set_fullest_disk(&mut self, node: &str, used: u64, size: Option<u64>) {
        self.fullest_disk = Some(Disk { node: node.to_owned(), used, size });
    }

    /// The little that [`Self::set_spread`] needs.
    pub fn summary(&self) -> Summary {
        let waiting =
            self.timeline.channels.iter().map(|(queue, series)| (queue.clone(), series.waiting.clone()));
        let figures = Figure::ALL.map(|figure| self.figure(figure));
        Summary {
            seed: self.seed,
            has_failed: !self.findings.is_empty(),
            figures,
            waiting: waiting.collect(),
        }
    }

    /// Record how the figures vary over `runs`, if there are several.
    pub fn set_spread(&mut self, runs: &[Summary]) {
        if runs.len() < 2 {
            return;
        }
        let sorted = |value: &dyn Fn(&Summary) -> u64| {
            let mut values = Vec::from_iter(runs.iter().map(|run| (value(run), run.seed)));
            values.sort_unstable();
            values
        };
        let last = runs.len() - 1;
        let figures = Figure::ALL.map(|figure| {
            let values = sorted(&|run| run.figures[figure as usize]);
            let (worst, worst_seed) = values[last];
            (figure, Range { best: values[0].0, median: values[last / 2].0, worst, worst_seed })
        });
        let mut waiting = BTreeMap::new();
        for (queue, series) in &self.timeline.channels {
            let band = (0..series.waiting.len()).map(|step| {
                let values =
                    sorted(&|run| run.waiting.get(queue).and_then(|it| it.get(step)).copied().unwrap_or(0));
                (values[runs.len() / 20].0, values[last - runs.len() / 20].0)
            });
            waiting.insert(queue.clone(), band.unzip::<_, _, Vec<_>, Vec<_>>().into());
        }
        let failed =
            sorted(&|run| run.has_failed.into()).into_iter().filter(|run| run.0 > 0).map(|run| run.1);
        self.seeds =
            Some(Spread { runs: runs.len(), failed: failed.collect(), figures: figures.into(), waiting });
    }
}

/// A time in a plan: `2:07`.
pub fn clock(ms: u64) -> String {
    format!("{}:{:02}", ms / 60_000, ms / 1000 % 60)
}

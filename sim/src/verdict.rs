//! The result of a run.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    time::Duration,
};

use bruit_machine::disk::Wear;
use bruit_sweep::{Finding, Outcome, write_findings};

use crate::history::{Down, Event, Record};

/// The result of a run.
#[derive(Debug)]
pub struct Verdict {
    /// The seed.
    pub seed: u64,
    /// The scenario's name.
    pub scenario: &'static str,
    /// Everything that was wrong.
    pub findings: Vec<Finding>,
    /// Hash over everything that happened.
    pub trace_hash: u64,
    /// Number of events that the hash covers.
    pub events: u64,
    /// Simulated time.
    pub took: Duration,
    /// Counts of what happened.
    pub tally: Tally,
    /// What was done to the disks.
    pub wear: Wear,
    /// Everything that clients and nemeses saw.
    pub history: Vec<Record>,
    /// Lines to show after the findings.
    pub explanation: String,
}

/// Counts of what happened in a run, to show that it was not idle.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Tally {
    /// Messages that were sent.
    pub published: usize,
    /// Messages that were acknowledged.
    pub acked: usize,
    /// Publishing commands that were refused.
    pub refused: usize,
    /// Messages that arrived at consumers.
    pub delivered: usize,
    /// Deliveries that were not a message's first on its channel.
    pub redelivered: usize,
    /// Processes that were killed or lost power.
    pub crashes: usize,
    /// Processes that ended by themselves or on request.
    pub exits: usize,
}

impl Outcome for Verdict {
    fn is_good(&self) -> bool {
        self.findings.is_empty()
    }

    fn figures(&self) -> Vec<(f64, &'static str)> {
        vec![
            (self.tally.acked as f64, "messages acked"),
            (self.tally.crashes as f64, "crashes"),
            (self.took.as_secs_f64(), "s simulated"),
        ]
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (word, tally, wear) = (if self.is_good() { "ok" } else { "FAILED" }, self.tally, self.wear);
        writeln!(
            f,
            "seed {} {}: {word}; {} published, {} acked, {} commands refused, {} delivered, {} redelivered; \
             {} crashes, {} exits; {:.1} s simulated; trace {:016x} of {} events",
            self.seed,
            self.scenario,
            tally.published,
            tally.acked,
            tally.refused,
            tally.delivered,
            tally.redelivered,
            tally.crashes,
            tally.exits,
            self.took.as_secs_f64(),
            self.trace_hash,
            self.events,
        )?;
        writeln!(
            f,
            "  disk: {} operations, {} syncs, {} failed; {} writes without room; {} sectors unsynced when \
             power went; {} files made, {} removed",
            wear.operations,
            wear.syncs,
            wear.failed_syncs,
            wear.refused_writes,
            wear.unsynced_sectors,
            wear.files_made,
            wear.files_removed,
        )?;
        write_findings(f, &self.findings, &format!("run --seed {} --scenario {}", self.seed, self.scenario))?;
        f.write_str(&self.explanation)
    }
}

pub(crate) fn tally(records: &[Record]) -> Tally {
    let mut tally = Tally::default();
    let mut sizes = BTreeMap::new();
    let mut seen = BTreeSet::new();
    let mut places = BTreeMap::new();
    for record in records {
        match &record.event {
            Event::Publish { op, keys, .. } => {
                tally.published += keys.len();
                sizes.insert(*op, keys.len());
            }
            Event::Published(op) => tally.acked += sizes.get(op).copied().unwrap_or(0),
            Event::Refused(..) => tally.refused += 1,
            Event::Subscribed { conn, place, .. } => {
                places.insert(*conn, *place);
            }
            Event::Delivered { conn, id, .. } => {
                tally.delivered += 1;
                tally.redelivered += usize::from(!seen.insert((places.get(conn).copied(), *id)));
            }
            Event::Down(Down::Crash | Down::Power) => tally.crashes += 1,
            Event::Down(Down::Stopped | Down::GaveUp) => tally.exits += 1,
            _ => {}
        }
    }
    tally
}

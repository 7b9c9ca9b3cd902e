//! The rare paths that a run has reached. A sweep that never takes one of them says nothing about it.
//!
//! Nodes do not know that they are simulated, so a path is recognised by what the node logs there.

use std::{
    collections::BTreeSet,
    fmt,
    io::{self, Write},
    sync::Arc,
};

use anyhow::Result;
use bruit_plans::{fault::Kind, plan::Plan, report::Report};
use bruit_simulate::command;
use parking_lot::Mutex;
use tracing::{Event, Level, Metadata, Subscriber, field::Field, subscriber::with_default};
use tracing_subscriber::{
    Layer, Registry,
    layer::{Context, SubscriberExt},
};

/// Each path, and a part of the line that a node logs on it.
const LOGGED: [(&str, &str); 19] = [
    ("a failover begins", "is away: this node serves"),
    ("a failover is handed on", "serves the messages of"),
    ("an owner fetches what it has lost", "that this one has lost"),
    ("a replica is released", "needs no copies here any more"),
    ("a replica is refused for its disk", "it keeps copies only above"),
    ("a drain goes on after a restart", "is still being drained"),
    ("damage is noticed", "journal damaged"),
    ("a write fails", "cannot write to the journal"),
    ("a read fails", "cannot read back topic"),
    ("a segment is cleaned", "is cleaned: "),
    ("a backlog is regrouped", "is regrouped: "),
    ("a disk is full", "refused until there is room"),
    ("messages become dead letters", "are dead letters now"),
    ("history is replayed", "redelivering"),
    ("a deletion comes by gossip", "was deleted in the mesh"),
    ("a removal comes late", "was away: "),
    ("a node is taken for dead", "took this one for dead"),
    ("a clone is noticed", "runs under this node's id"),
    ("a stream moves to a trunk", "moves to a trunk"),
];

/// The faults that wait for the mesh, and may never strike; and the kind of each.
const STRUCK: [(&str, Kind); 4] = [
    ("a disk is lost", Kind::Destroy),
    ("a host is stopped for good", Kind::Replace),
    ("a backup is restored", Kind::Restore),
    ("a record is damaged", Kind::Damage),
];
const SEVERAL_LOSSES: &str = "three disks are lost in one run";
const DRAINED: &str = "a drain ends";

pub(crate) type Paths = BTreeSet<&'static str>;

pub(crate) fn all() -> Paths {
    let (logged, struck) = (LOGGED.map(|(path, _)| path), STRUCK.map(|(path, _)| path));
    logged.into_iter().chain(struck).chain([SEVERAL_LOSSES, DRAINED]).collect()
}

/// Simulate a plan on this thread, and note the paths that it reaches. With `trace`, print what the nodes log.
pub(crate) fn simulate(plan: &Plan, seed: u64, trace: bool) -> Result<(Report, Paths)> {
    let reached = Arc::new(Mutex::new(Paths::new()));
    let listener = Registry::default().with(Listener { reached: Arc::clone(&reached), trace });
    let report = with_default(listener, || command::run(plan, seed, None))?.report;

    let mut reached = reached.lock().clone();
    let count = |kind: Kind| report.struck.iter().filter(|it| **it == kind).count();
    reached.extend(STRUCK.iter().filter(|(_, kind)| count(*kind) > 0).map(|(path, _)| path));
    reached.extend((count(Kind::Destroy) >= 3).then_some(SEVERAL_LOSSES));
    reached.extend(report.has_drained().then_some(DRAINED));
    Ok((report, reached))
}

struct Listener {
    reached: Arc<Mutex<Paths>>,
    trace: bool,
}

impl<S: Subscriber> Layer<S> for Listener {
    fn enabled(&self, metadata: &Metadata<'_>, _: Context<'_, S>) -> bool {
        let has_path = ["::cleaner", "::routing"].iter().any(|module| metadata.target().ends_with(module));
        let level = if self.trace || has_path { Level::DEBUG } else { Level::INFO };
        metadata.is_event() && *metadata.level() <= level && metadata.target().starts_with("bruit")
    }

    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let mut line = String::new();
        event.record(&mut |_: &Field, value: &dyn fmt::Debug| line += &format!(" {value:?}"));
        self.reached
            .lock()
            .extend(LOGGED.iter().filter(|(_, words)| line.contains(words)).map(|(path, _)| path));
        if self.trace {
            // A reader that has seen enough is no reason to stop the run.
            let _ = writeln!(io::stdout(), "{}{line}", command::whereabouts());
        }
    }
}

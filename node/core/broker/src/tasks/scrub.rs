//! Reads stored messages back before they are needed, so that damage is found while the other copy is intact.
//!
//! A pass reads each segment once, for all topics together. Only where that meets damage does it look which messages are hit.
//! [`damage`] has those repaired.

use std::{
    collections::BTreeMap,
    io,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use bruit_env::exit::Exiting;
use bruit_journal::{Run, store::Stretches};
use tokio::time::sleep;

use super::{damage, logs::Log};
use crate::{parts::Repairs, registry::Broker};

/// Bytes per second during a pass.
const RATE: f64 = 8e6;
/// Bytes per second while a drain waits for the pass. A new replica would be sent the backlog as fast.
const AWAITED_RATE: f64 = 50e6;
/// Bytes per second over the passes of one [`Part`] and the rests between them. A large backlog is read faster.
const MEAN_RATE: f64 = 256e3;
/// The least that a read counts for, bytes. Small ones cost as much.
const READ_MIN: u32 = 8 * 1024;
/// What a look at a topic counts for, bytes.
const LOOK: u32 = 2 * 1024;
/// Bytes that are read between two pauses.
const BURST: u64 = 256 * 1024;
/// How long after the start the first pass begins.
const FIRST_REST: Duration = Duration::from_secs(2);
/// Shortest and longest rest between two passes.
const REST_MIN: Duration = Duration::from_secs(10);
const REST_MAX: Duration = Duration::from_secs(86_400);
/// The rest between two passes over the backlog is no longer than this, or than so many times the pass. Until its damage is
/// found, an unfinished message is on one disk, and nothing says so.
const BACKLOG_REST: Duration = Duration::from_secs(30);
const BACKLOG_RESTS_PER_PASS: f64 = 3.0;

/// What a pass reads. Each part has its own pace, so that days of history do not keep the backlog from being read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Part {
    Backlog,
    History,
}

impl Part {
    /// How long to rest after a pass that counts for so many bytes.
    fn rest_after(self, bytes: u64) -> Duration {
        let rest = Duration::from_secs_f64(bytes as f64 / MEAN_RATE).clamp(REST_MIN, REST_MAX);
        let pass = Duration::from_secs_f64(bytes as f64 / RATE);
        match self {
            Self::Backlog => rest.min(pass.mul_f64(BACKLOG_RESTS_PER_PASS).max(BACKLOG_REST)),
            Self::History => rest,
        }
    }
}

/// Read everything that has another copy, again and again, until the node exits.
pub(crate) async fn run(broker: Arc<Broker>, exit: Exiting) {
    let passes = async |part: Part| {
        sleep(FIRST_REST).await;
        loop {
            let bytes = pass(&broker, part).await;
            sleep(part.rest_after(bytes)).await;
        }
    };
    tokio::select! {
        biased;
        () = exit.told() => {}
        () = passes(Part::Backlog) => {}
        () = passes(Part::History) => {}
    }
}

/// Read one part of all topics once. Return how many bytes that counts for.
pub(crate) async fn pass(broker: &Broker, part: Part) -> u64 {
    // A node without replicas could mend nothing. Any other has to know of damage when its replica is back.
    let has_replicas = broker.commits().outbox.is_on() || broker.repairs().has_holders();
    let is_worth_it = has_replicas || broker.quarantine.lock().has_open_damage;
    let own = own_logs(broker).filter(|_| is_worth_it);
    let logs = Vec::from_iter(own.chain(broker.replicas().keys().map(Log::Copy)));
    let mut reader = Reader::new(broker, part, RATE);
    reader.read_all(&logs).await;
    reader.bytes
}

fn own_logs(broker: &Broker) -> impl Iterator<Item = Log> {
    broker.topics().filter(|topic| topic.is_replicated()).map(Log::Own)
}

impl Repairs<'_> {
    /// Note whether other nodes may have copies of this one's messages, even if they are away.
    pub fn note_holders(&self, has_holders: bool) {
        self.broker.shared().has_holders.store(has_holders, Ordering::Relaxed);
    }

    /// Whether other nodes may have copies of this one's messages.
    pub fn has_holders(&self) -> bool {
        self.broker.shared().has_holders.load(Ordering::Relaxed)
    }

    /// Read an owner's history and unfinished messages back now; `None` is this node. Return whether all of them are intact.
    pub async fn read_back(&self, owner: Option<u64>) -> bool {
        let logs = match owner {
            None => Vec::from_iter(own_logs(self.broker)),
            Some(owner) => self.broker.replicas().keys_of(owner).map(Log::Copy).collect(),
        };
        // This can take hours, in which the disk would fill if the cleaner had to wait. What that moves, it has just read.
        let mut history = Reader::new(self.broker, Part::History, AWAITED_RATE);
        history.read_all(&logs).await;

        let mut backlog = Reader::new(self.broker, Part::Backlog, AWAITED_RATE);
        // What the cleaner moved meanwhile would not be read.
        let _still = self.broker.cleaning.lock().await;
        backlog.read_all(&logs).await;
        history.is_intact && backlog.is_intact
    }
}

struct Reader<'a> {
    broker: &'a Broker,
    part: Part,
    /// Bytes per second.
    rate: f64,
    /// Whether every message so far could be read.
    is_intact: bool,
    bytes: u64,
    /// Bytes since the last pause.
    unpaid: u64,
}

impl<'a> Reader<'a> {
    const fn new(broker: &'a Broker, part: Part, rate: f64) -> Self {
        Self { broker, part, rate, is_intact: true, bytes: 0, unpaid: 0 }
    }

    #[bruit_env::compiled_once]
    async fn read_all(&mut self, logs: &[Log]) {
        let mut segments = BTreeMap::<u64, Stretches>::new();
        for log in logs {
            self.each_run(log, |run| segments.entry(run.segment).or_default().add(run)).await;
            self.pay(LOOK).await;
        }

        let store = &self.broker.shared().store;
        for (segment, stretches) in segments {
            let is_reclaimed =
                |error: &io::Error| error.kind() == io::ErrorKind::NotFound && store.size_of(segment) == 0;
            let mut scan = store.scan(segment, stretches);
            loop {
                match scan.step_in_background(|_| {}).await {
                    Ok(Some(bytes)) => self.pay(bytes.max(READ_MIN)).await,
                    Ok(None) => break,
                    // History keeps expiring, so a pass that began again for that might never end.
                    Err(error) if self.part == Part::History && is_reclaimed(&error) => break,
                    // That says nothing about the messages: the segment may have been cleaned, or the disk may come back.
                    Err(error) => {
                        if std::mem::take(&mut self.is_intact) && error.kind() != io::ErrorKind::NotFound {
                            tracing::error!("cannot scrub segment {segment}: {error}");
                        }
                    }
                }
            }
            if scan.has_found_damage() && self.forget_damaged(logs, segment).await.is_err() {
                self.is_intact = false;
            }
        }
    }

    /// Call `visit` with the runs of a log that this pass is about.
    async fn each_run(&self, log: &Log, mut visit: impl FnMut(&Run)) {
        let broker = self.broker;
        match (log, self.part) {
            // Without history, few runs are not needed, and picking them out would cost more than reading them.
            (Log::Own(topic), Part::Backlog)
                if topic.replication().rest_after_listing() > BACKLOG_REST
                    && !broker.late_news().copies_finished(topic.key()) =>
            {
                topic.with_tail(|tail| tail.runs().for_each(visit));
            }
            (Log::Own(topic), part) => {
                let needed = if part == Part::Backlog {
                    topic.replication().backlog()
                } else {
                    topic.history().retained().await
                };
                let is_needed = |run: &&Run| needed.within(run.span.first, run.span.end()).next().is_some();
                topic.with_tail(|tail| tail.runs().filter(is_needed).for_each(visit));
            }
            (Log::Copy(key), Part::Backlog) => broker.replicas.lock().each_unfinished_run(key, visit),
            (Log::Copy(key), Part::History) => {
                // Each node that has ever retired leaves events, and those have no other copy.
                let name = key.name().as_str();
                if !broker.is_reserved(name) && broker.policies().history(name).is_some() {
                    broker.replicas().replica_runs(key).iter().for_each(&mut visit);
                }
            }
        }
    }

    /// Read a segment again, and forget the messages that it lacks.
    async fn forget_damaged(&mut self, logs: &[Log], segment: u64) -> io::Result<()> {
        let mut wanted = Vec::new();
        for log in logs {
            let mut runs = Vec::new();
            self.each_run(log, |run| runs.extend(Some(*run).filter(|_| run.segment == segment))).await;
            wanted.push((log, runs));
        }
        self.is_intact &= !damage::forget_unread(self.broker, segment, &wanted).await?;
        Ok(())
    }

    /// Count a read, or a look at a topic, and pause if enough have come together.
    async fn pay(&mut self, bytes: u32) {
        let bytes = u64::from(bytes);
        self.bytes += bytes;
        self.unpaid += bytes;
        if self.unpaid >= BURST {
            sleep(Duration::from_secs_f64(std::mem::take(&mut self.unpaid) as f64 / self.rate)).await;
        }
    }
}

//! Reads stored messages back before they are needed, so that damage is found while the other copy is intact.
//!
//! A message that cannot be read is forgotten here. The streams of its owner then begin again, both ends compare what they
//! have, and the message comes back from the other one.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use bruit_delivery::tail::unread;
use bruit_env::exit::Exiting;
use bruit_journal::{Run, Span, ranges::RangeSet, store::ReadBack};
use bruit_wire::TopicKey;
use tokio::time::sleep;

use crate::{registry::Broker, topic::Topic};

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
    let mut reader = Reader::new(broker, part, RATE);
    // A node without replicas could mend nothing. Any other has to know of damage when its replica is back.
    if broker.commits().outbox.is_on() || broker.shared().has_holders.load(Ordering::Relaxed) {
        reader.all_own().await;
    }
    for key in broker.replica_keys() {
        reader.copy(&key).await;
    }
    reader.bytes
}

impl Broker {
    /// Note whether other nodes may have copies of this one's messages, even if they are away.
    pub fn note_holders(&self, has_holders: bool) {
        self.shared().has_holders.store(has_holders, Ordering::Relaxed);
    }

    /// Whether other nodes may have copies of this one's messages.
    pub fn has_holders(&self) -> bool {
        self.shared().has_holders.load(Ordering::Relaxed)
    }

    /// Read an owner's unfinished messages back now; `None` is this node. Return whether all of them are intact.
    pub async fn read_back(&self, owner: Option<u64>) -> bool {
        let mut reader = Reader::new(self, Part::Backlog, AWAITED_RATE);
        match owner {
            None => reader.all_own().await,
            Some(owner) => {
                for key in self.replicas_of(owner) {
                    reader.copy(&key).await;
                }
            }
        }
        reader.is_intact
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

    async fn all_own(&mut self) {
        for topic in self.broker.topics().filter(|topic| topic.is_replicated()) {
            self.own(&topic).await;
        }
    }

    /// Read the records of a run. An error says nothing about its messages: a segment may have been cleaned, or the disk may
    /// come back.
    async fn read(&mut self, key: &TopicKey, run: &Run) -> Option<Vec<ReadBack>> {
        let records = self.broker.shared().store.read(key, run).await.ok();
        self.is_intact &= records.as_ref().is_some_and(|records| unread(run, records).is_empty());
        records
    }

    async fn own(&mut self, topic: &Topic) {
        let needed = match self.part {
            Part::Backlog => topic.backlog(),
            Part::History => topic.retained().await,
        };
        self.pay(LOOK).await;

        let mut at = 0;
        // The cleaner may move runs meanwhile, so each is looked up when its turn has come.
        while let Some(run) =
            next_number(&needed, at).and_then(|at| topic.with_tail(|tail| tail.run_from(at)))
        {
            at = run.span.end();
            if let Some(records) = self.read(topic.key(), &run).await {
                topic.note_unread(&run, &records);
            }
            self.pay(run.len.max(READ_MIN)).await;
        }
    }

    async fn copy(&mut self, key: &TopicKey) {
        let broker = self.broker;
        // Each node that has ever retired leaves events, and those have no other copy.
        let name = key.name().as_str();
        let has_history = || !broker.is_reserved(name) && broker.policies().history(name).is_some();
        let runs = match self.part {
            Part::Backlog => broker.replicas.lock().unfinished_runs(key),
            Part::History if has_history() => broker.replica_runs(key),
            Part::History => Vec::new(),
        };
        self.pay(LOOK).await;

        for run in runs {
            if let Some(records) = self.read(key, &run).await {
                for span in unread(&run, &records).into_iter().flat_map(|it| Span::over(it.start, it.end)) {
                    if broker.replicas.lock().forget_damaged(key, run.segment, span) {
                        broker.shared().request_resync(key);
                    }
                }
            }
            self.pay(run.len.max(READ_MIN)).await;
        }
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

/// The first number of `set` from `at` on.
fn next_number(set: &RangeSet, at: u64) -> Option<u64> {
    set.iter().find(|(_, end)| at < *end).map(|(first, _)| first.max(at))
}

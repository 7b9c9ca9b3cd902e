//! Counts what the topics of each [quota](crate::quotas) store, and cuts their history where that is too much.
//!
//! A cut only raises the number from which a log keeps history. [`reclaim`](super::reclaim) frees the space, and it keeps every
//! unfinished message whatever that number is. What a node retains for channels beyond a partition is neither counted nor cut.
//!
//! History that is being replayed stays history, or any reader could stop the publishers. A cut passes over it and frees nothing,
//! so it gets as much room again as the quota has. Beyond that it counts as unfinished.

mod replays;
mod sizes;

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use bruit_journal::{Run, ranges::RangeSet};
use bruit_policy::Policies;
use bruit_wire::TopicKey;
use tokio::time::{Instant, sleep, timeout};

use self::sizes::Sizes;
use super::{logs::Log, reclaim::level};
use crate::{
    log::rest,
    quotas::{Count, QuotaUsage},
    registry::Broker,
};

/// The pause between two counts, and the same while publishes wait for room. Large counts add to it.
const INTERVAL: Duration = Duration::from_secs(1);
const FULL_INTERVAL: Duration = Duration::from_millis(200);
/// Finding where a log's history begins may read the disk, and counts as a walk over so many entries.
const SEARCH_COST: usize = 200;
/// Most bytes that are read in an [`INTERVAL`] to learn the sizes of messages.
const READ_MAX: u64 = 8 << 20;
/// None are read for a quota that guesses can miss by no more than this part of it.
const TOLERATED_PART: u64 = 20;

/// What one count leaves for the next.
#[derive(Default)]
struct Memory {
    sizes: BTreeMap<TopicKey, Sizes>,
    last_read: Option<Instant>,
}

/// One log of a topic with a quota.
struct Measured {
    log: Log,
    /// The numbers that some channel needs, and apart from those, the ones that only replays need.
    backlog: RangeSet,
    replayed: RangeSet,
    sizes: Sizes,
    /// The number at which its history begins.
    history_from: u64,
    /// In bytes.
    unfinished: u64,
    history: u64,
    /// The bytes of replayed messages below `history_from`.
    overstaying: u64,
}

impl Broker {
    /// What the topics of each quota store on this node.
    pub fn quotas(&self) -> Vec<QuotaUsage> {
        self.shared().quotas.usage(&self.policies())
    }

    /// Count that now. A node that starts must not take publishes before.
    pub async fn count_quotas(&self) {
        count(self, &mut Memory::default()).await;
    }
}

pub(crate) async fn run(broker: Arc<Broker>) {
    let quotas = &broker.shared().quotas;
    let mut memory = Memory::default();
    loop {
        let rest = rest::after(count(&broker, &mut memory).await);
        // However often it is asked for, counting leaves most of the thread to others.
        sleep(rest / 100).await;
        if quotas.exist() {
            let pause = if quotas.may_refuse() { FULL_INTERVAL + rest / 20 } else { INTERVAL + rest / 5 };
            let _ = timeout(pause, quotas.outdated.notified()).await;
        } else {
            quotas.outdated.notified().await;
        }
    }
}

/// Return how many entries it has walked over.
#[bruit_env::compiled_once]
async fn count(broker: &Broker, memory: &mut Memory) -> usize {
    let quotas = &broker.shared().quotas;
    let policies = broker.policies();
    let seen = quotas.begin_count();

    let mut entries = 0;
    let mut logs = Vec::new();
    let mut members = BTreeMap::<&str, Vec<usize>>::new();
    for log in Log::all(broker).take_while(|_| quotas.exist()) {
        let patterns = Vec::from_iter(policies.quotas_of(log.key().name().as_str()).map(|it| it.pattern));
        let mut walked = 1;
        if !patterns.is_empty() {
            patterns.into_iter().for_each(|pattern| members.entry(pattern).or_default().push(logs.len()));
            let sizes = memory.sizes.remove(log.key()).unwrap_or_default();
            logs.push(Measured::of(broker, &policies, log, sizes, &mut walked).await);
        }
        entries += walked;
        rest::yield_after(walked).await;
    }
    let members_of = |pattern: &str| members.get(pattern).map_or(&[] as &[usize], Vec::as_slice);

    // The mesh may have raised a limit of which this node has not heard.
    let is_sure = !broker.is_unsure();
    let latest = broker.policies();
    let may_cut = is_sure && policies.quotas().eq(latest.quotas());
    let mut floors =
        BTreeMap::from_iter(logs.iter().map(|it| (it.log.key().clone(), quotas.floor(it.log.key()))));
    // What the smaller quotas cut may be enough for the larger ones.
    let mut smallest_first = Vec::from_iter(policies.quotas().filter(|_| may_cut));
    smallest_first.sort_by_key(|quota| quota.limit);
    for quota in smallest_first {
        let members = members_of(quota.pattern);
        let stored: u64 = members.iter().map(|at| logs[*at].unfinished + logs[*at].history).sum();
        let level =
            level(members.iter().map(|at| logs[*at].history).collect(), stored.saturating_sub(quota.limit));
        for at in members {
            let log = &mut logs[*at];
            if log.history > level {
                log.cut_history(broker, level);
                floors.insert(log.log.key().clone(), log.history_from);
            }
        }
    }
    floors.retain(|_, floor| *floor > 0);
    *quotas.floors.lock() = floors;

    let counts = policies
        .quotas()
        .map(|quota| (quota, sum(quota.limit, members_of(quota.pattern).iter().map(|at| &logs[*at]))));
    quotas.end_count(counts.collect(), &seen);

    if memory.last_read.is_none_or(|last| last.elapsed() >= INTERVAL) {
        let quotas = policies.quotas().map(|quota| (quota.limit, members_of(quota.pattern)));
        let uncertain = uncertain(&logs, quotas);
        read_sizes(broker, &mut logs, uncertain).await;
        memory.last_read = Some(Instant::now());
    }
    memory.sizes = logs.into_iter().map(|it| (it.log.key().clone(), it.sizes)).collect();
    entries
}

/// The logs of those quotas whose counts may be far off. Each quota is given by its limit and its logs.
fn uncertain<'a>(logs: &[Measured], quotas: impl Iterator<Item = (u64, &'a [usize])>) -> BTreeSet<usize> {
    let mut uncertain = BTreeSet::new();
    for (limit, members) in quotas {
        let guessed = members.iter().flat_map(|at| logs[*at].sizes.guessed());
        if guessed.map(|(run, _)| u64::from(run.own)).sum::<u64>() > limit / TOLERATED_PART {
            uncertain.extend(members);
        }
    }
    uncertain
}

/// Read the runs about which least is known, for the next count.
async fn read_sizes(broker: &Broker, logs: &mut [Measured], uncertain: BTreeSet<usize>) {
    let mut guessed = Vec::new();
    for at in uncertain {
        guessed.extend(logs[at].sizes.guessed().map(|(run, was_read)| (at, run, was_read)));
    }
    guessed.sort_by_key(|(_, run, was_read)| (*was_read, Reverse(run.own)));

    let mut cost = 0;
    for (at, run, _) in guessed {
        let Measured { log, sizes, backlog, .. } = &mut logs[at];
        sizes.read(&broker.shared().store, log.key(), &run, backlog).await;
        cost += run.read_cost();
        if cost >= READ_MAX {
            return;
        }
    }
}

fn sum<'a>(limit: u64, logs: impl Iterator<Item = &'a Measured>) -> Count {
    let mut count = Count::default();
    let mut topics = BTreeMap::<_, u64>::new();
    let mut room_for_replays = limit;
    for Measured { log, unfinished, history, overstaying, .. } in logs {
        let excused = room_for_replays.min(*overstaying);
        room_for_replays -= excused;
        let (unfinished, history) = (unfinished + overstaying - excused, history + excused);

        count.unfinished += unfinished;
        count.own += if log.key().is_replica() { 0 } else { unfinished };
        count.history += history;
        *topics.entry(log.key().name()).or_default() += unfinished + history;
    }
    count.largest = topics.into_iter().max_by_key(|(_, bytes)| *bytes).map(|(name, _)| name.clone());
    count
}

impl Measured {
    async fn of(broker: &Broker, policies: &Policies, log: Log, sizes: Sizes, walked: &mut usize) -> Self {
        let history_from = history_from(broker, policies, &log).await;
        // The runs first: messages that come in between are then in neither.
        let runs = log.runs(broker, None);
        let replayed = history_from.map(|_| replays::only_replayed(broker, &log, &runs)).unwrap_or_default();
        let backlog = match &log {
            Log::Own(topic) => topic.retention().backlog(),
            Log::Copy(key) => broker.replicas.lock().unfinished(key, 0, u64::MAX),
        };
        *walked += runs.len() + backlog.entries() + history_from.map_or(0, |_| SEARCH_COST);

        let backlog = if replayed.is_empty() { backlog } else { backlog.difference(&replayed) };
        let sizes = sizes.updated(&runs, &backlog);
        let history_from = history_from.unwrap_or(u64::MAX);
        let mut measured =
            Self { log, backlog, replayed, sizes, history_from, unfinished: 0, history: 0, overstaying: 0 };
        for run in &runs {
            measured.unfinished += measured.sizes.unfinished(run, measured.unfinished_in(run));
            measured.history += measured.bytes_of_finished(run, measured.history_in(run));
            measured.overstaying += measured.bytes_of_finished(run, measured.overstaying_in(run));
        }
        measured
    }

    fn unfinished_in(&self, run: &Run) -> u64 {
        self.backlog.count_within(run.span.first, run.span.end())
    }

    fn history_in(&self, run: &Run) -> u64 {
        let end = run.span.end();
        let first = run.span.first.max(self.history_from);
        if first < end { end - first - self.backlog.count_within(first, end) } else { 0 }
    }

    fn overstaying_in(&self, run: &Run) -> u64 {
        self.replayed.count_within(run.span.first, self.history_from.clamp(run.span.first, run.span.end()))
    }

    /// About as many bytes as `count` messages of a run take that are not in the backlog.
    fn bytes_of_finished(&self, run: &Run, count: u64) -> u64 {
        if count == 0 {
            return 0;
        }
        let unfinished = self.unfinished_in(run);
        let bytes = u64::from(run.own) - self.sizes.unfinished(run, unfinished);
        bytes * count / (u64::from(run.span.count) - unfinished).max(1)
    }

    /// Give up the oldest history, until about `level` bytes are left.
    fn cut_history(&mut self, broker: &Broker, level: u64) {
        let had = self.history;
        let mut gone = 0;
        self.overstaying = 0;
        for run in self.log.runs(broker, None) {
            while self.history > level
                && let before @ 1.. = self.history_in(&run)
            {
                let messages = (self.history - level).div_ceil(self.bytes_of_finished(&run, 1).max(1));
                self.history_from = (self.history_from.max(run.span.first) + messages).min(run.span.end());
                let after = self.history_in(&run);
                let freed = self.bytes_of_finished(&run, before) - self.bytes_of_finished(&run, after);
                self.history = self.history.saturating_sub(freed);
                gone += before - after;
            }
            self.overstaying += self.bytes_of_finished(&run, self.overstaying_in(&run));
        }

        let mut evictions = broker.evictions.lock();
        let untold = evictions.untold.entry(self.log.key().name().clone()).or_default();
        untold.messages += gone;
        untold.bytes += had - self.history;
        untold.is_for_quota = true;
    }
}

/// Where the history that policies ask for begins. `None` if they ask for none, or are not known yet.
async fn history_from(broker: &Broker, policies: &Policies, log: &Log) -> Option<u64> {
    if policies.keeps_all() {
        return None;
    }
    let name = log.key().name().as_str();
    let (keep, topic) = match log {
        Log::Own(topic) => (policies.keep(name)?, Arc::clone(topic)),
        Log::Copy(key) => (policies.history(name)?, broker.replicas().replica_reader(key)?),
    };
    Some(topic.history().history_from(keep).await)
}

//! Counts what the topics of each [quota](crate::quotas) store, and cuts their history where that is too much.
//!
//! A cut only raises the number from which a log keeps history. [`reclaim`](super::reclaim) frees the space, and it keeps every
//! unfinished message whatever that number is. What a node retains for channels beyond a partition is neither counted nor cut.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bruit_journal::{Run, ranges::RangeSet};
use bruit_policy::Policies;
use tokio::time::{sleep, timeout};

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

/// One log of a topic with a quota.
struct Measured {
    log: Log,
    /// The numbers that some channel needs.
    backlog: RangeSet,
    /// The number at which its history begins.
    history_from: u64,
    /// In bytes.
    unfinished: u64,
    history: u64,
}

impl Broker {
    /// What the topics of each quota store on this node.
    pub fn quotas(&self) -> Vec<QuotaUsage> {
        self.shared().quotas.usage(&self.policies())
    }

    /// Count that now. A node that starts must not take publishes before.
    pub async fn count_quotas(&self) {
        count(self).await;
    }
}

pub(crate) async fn run(broker: Arc<Broker>) {
    let quotas = &broker.shared().quotas;
    loop {
        let rest = rest::after(count(&broker).await);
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
async fn count(broker: &Broker) -> usize {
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
            logs.push(Measured::of(broker, &policies, log, &mut walked).await);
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

    let counts =
        policies.quotas().map(|quota| (quota, sum(members_of(quota.pattern).iter().map(|at| &logs[*at]))));
    quotas.end_count(counts.collect(), &seen);
    entries
}

fn sum<'a>(logs: impl Iterator<Item = &'a Measured>) -> Count {
    let mut count = Count::default();
    let mut topics = BTreeMap::<_, u64>::new();
    for Measured { log, unfinished, history, .. } in logs {
        count.unfinished += unfinished;
        count.own += if log.key().is_replica() { 0 } else { *unfinished };
        count.history += history;
        *topics.entry(log.key().name()).or_default() += unfinished + history;
    }
    count.largest = topics.into_iter().max_by_key(|(_, bytes)| *bytes).map(|(name, _)| name.clone());
    count
}

impl Measured {
    async fn of(broker: &Broker, policies: &Policies, log: Log, walked: &mut usize) -> Self {
        let history_from = history_from(broker, policies, &log).await;
        // The runs first: messages that come in between are then in neither.
        let runs = log.runs(broker, None);
        let backlog = match &log {
            Log::Own(topic) => topic.retention().backlog(),
            Log::Copy(key) => broker.replicas.lock().unfinished(key, 0, u64::MAX),
        };
        *walked += runs.len() + backlog.entries() + history_from.map_or(0, |_| SEARCH_COST);

        let mut measured =
            Self { log, backlog, history_from: history_from.unwrap_or(u64::MAX), unfinished: 0, history: 0 };
        for run in &runs {
            measured.unfinished +=
                u64::from(run.bytes_of(measured.backlog.count_within(run.span.first, run.span.end())));
            measured.history += measured.history_in(run);
        }
        measured
    }

    fn history_in(&self, run: &Run) -> u64 {
        let end = run.span.end();
        let first = run.span.first.max(self.history_from);
        if first < end { run.bytes_of(end - first - self.backlog.count_within(first, end)).into() } else { 0 }
    }

    /// Give up the oldest history, until about `level` bytes are left.
    fn cut_history(&mut self, broker: &Broker, level: u64) {
        let had = self.history;
        let mut gone = 0;
        for run in self.log.runs(broker, None) {
            while self.history > level
                && let before @ 1.. = self.history_in(&run)
            {
                let messages = (self.history - level).div_ceil(run.bytes_of(1).max(1).into());
                self.history_from = (self.history_from.max(run.span.first) + messages).min(run.span.end());
                let freed = before - self.history_in(&run);
                self.history = self.history.saturating_sub(freed);
                gone += freed / u64::from(run.bytes_of(1).max(1));
            }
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
        Log::Copy(key) => (policies.history(name)?, broker.replica_reader(key)?),
    };
    Some(topic.history_from(keep).await)
}

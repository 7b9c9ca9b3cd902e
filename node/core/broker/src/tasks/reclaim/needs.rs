//! Which messages of a log have to stay on disk.

use bruit_journal::{Run, ranges::RangeSet};
use bruit_policy::Keep;
use bruit_wire::TopicKey;

use crate::{log::retention::Retention, registry::Broker, tasks::logs::Log, topic::Topic};

/// What a log needs, for a look at single runs.
pub(super) struct Needs {
    pub(super) unfinished: RangeSet,
    /// From this number on it keeps the others too.
    kept: Option<u64>,
}

impl Needs {
    pub(super) async fn of(broker: &Broker, log: &Log) -> Self {
        let (retention, mut unfinished) = match log {
            Log::Own(topic) => (retention_of(broker, topic).await, RangeSet::default()),
            Log::Copy(key) => {
                (replica_retention(broker, key).await, broker.replicas.lock().unfinished(key, 0, u64::MAX))
            }
        };
        unfinished.extend(retention.backlog().iter());
        Self { unfinished, kept: retention.kept }
    }

    pub(super) fn unfinished_in(&self, run: &Run) -> u64 {
        self.unfinished.count_within(run.span.first, run.span.end())
    }

    /// The needed messages of a run.
    pub(super) fn within(&self, run: &Run) -> RangeSet {
        let kept = self.kept.map(|from| (from.max(run.span.first), run.span.end()));
        self.unfinished.within(run.span.first, run.span.end()).chain(kept).collect()
    }
}

/// What a topic's channels need, and what its policy keeps.
pub(crate) async fn retention_of(broker: &Broker, topic: &Topic) -> Retention {
    let mut retention = topic.retention();
    let awaited = match topic.key().is_replica() {
        true => Vec::from_iter(broker.late_news().kept_for_unheard(topic.key())),
        // No other node can create a channel of it.
        false if topic.is_private() => Vec::new(),
        // Finding a time takes reads, which a backlog that nobody has touched can do without.
        false if topic.positions().stored(retention.mark).difference(&retention.backlog()).is_empty() => {
            Vec::new()
        }
        false => broker.shared().kept_for_channels.lock().clone(),
    };
    let dropped = topic.channels().iter().filter_map(|channel| channel.lowest_dropped()).min();
    let mut starts = Vec::from_iter(dropped.filter(|_| broker.has_room_to_spare()));
    if !awaited.is_empty() && !topic.key().is_replica() && broker.has_room_to_spare() {
        starts.push(broker.late_news().kept_for_strangers(topic));
    }
    for keep in awaited {
        starts.push(awaited_from(broker, topic, keep).await);
    }
    if let Some(keep) = broker.policies().keep(topic.name().as_str()) {
        starts.push(topic.history().history_from(broker.shared().enforceable(keep)).await);
    }
    retention.kept = starts.into_iter().min();
    let evicted = evicted_below(broker, topic.key());
    if let Some(from) = retention.kept.as_mut().filter(|from| **from < evicted) {
        // Since the eviction, `keep` may have been raised, or this node may have taken over.
        *from = evicted.min(promised_from(broker, topic).await).max(*from);
    }
    retention
}

/// The number from which `keep` or `dedupe` asks for a topic's finished messages. The node that serves it evicts none of them.
pub(super) async fn promised_from(broker: &Broker, topic: &Topic) -> u64 {
    let (policies, name) = (broker.policies(), topic.name().as_str());
    let Some(keep) = policies.written_keep(name).or_else(|| policies.kept_for_dedupe(name)) else {
        return u64::MAX;
    };
    // A node that is out of touch retains more, but only while it has room. One with a wrong clock knows no ages.
    let is_clock_right = broker.shared().standing.lock().clock_ahead.is_none();
    topic.history().history_from(Keep { age: keep.age.filter(|_| is_clock_right), ..keep }).await
}

/// The lowest number that is kept for channels of which this node has yet to hear. Keeping a few seconds more does no harm.
async fn awaited_from(broker: &Broker, topic: &Topic, keep: Keep) -> u64 {
    let now = broker.shared().clock.now();
    match keep.age.and_then(|age| topic.with_tail(|tail| tail.progress.end_before(age, now))) {
        Some(young) => young.max(topic.history().kept_from(Keep { age: None, ..keep }).await),
        None => topic.history().kept_from(keep).await,
    }
}

/// What a replica retains besides its unfinished messages.
pub(super) async fn replica_retention(broker: &Broker, key: &TopicKey) -> Retention {
    if let Some(topic) = broker.served.get(key.as_str()) {
        return retention_of(broker, &topic).await;
    }
    let mut retention = Retention { redeliveries: 0, mark: u64::MAX, channels: Vec::new(), kept: None };
    let history = broker.policies().history(key.name().as_str());
    let window = history.and(broker.policies().kept_for_dedupe(key.name().as_str()));
    let asked = history.into_iter().chain(window.filter(|_| window != history));
    let within_quota = asked.map(|keep| (keep, broker.shared().quotas.floor(key)));
    let keeps =
        Vec::from_iter(within_quota.chain(broker.late_news().kept_for_unheard(key).map(|keep| (keep, 0))));
    let Some(topic) = keeps.first().and_then(|_| broker.replicas().replica_reader(key)) else {
        return retention;
    };

    let mut from = u64::MAX;
    for (keep, floor) in keeps {
        let keep = broker.shared().enforceable(keep);
        // Sizes are estimates, and differ between nodes. The replica must not drop what the owner still has.
        let keep = Keep { bytes: keep.bytes.map(|bytes| bytes.saturating_add(bytes / 10)), ..keep };
        from = from.min(topic.history().kept_from(keep).await.max(floor));
    }
    retention.kept = Some(from.max(evicted_below(broker, key)));
    retention
}

fn evicted_below(broker: &Broker, key: &TopicKey) -> u64 {
    broker.evictions.lock().below.get(key).copied().unwrap_or(0)
}

//! Forgets the runs that nobody needs, and counts what the others take in each segment.

use std::collections::BTreeMap;

use bruit_journal::{Run, ranges::RangeSet};
use bruit_wire::TopicKey;

use super::{
    choice::{SegmentUse, is_backlog},
    needs::{replica_retention, retention_of},
};
use crate::{log::rest, registry::Broker, tasks::logs::Log, topic::Topic};

#[derive(Default)]
pub(super) struct Census {
    /// Nobody needs a segment that is not here.
    pub(super) segments: BTreeMap<u64, SegmentUse>,
    /// The logs that keep finished messages, each with their bytes.
    pub(super) history: Vec<(Log, u64)>,
    /// The runs and ranges that it has walked over.
    pub(super) entries: usize,
}

/// Counts one log.
struct Tally<'a> {
    segments: &'a mut BTreeMap<u64, SegmentUse>,
    history: u64,
    entries: usize,
    last: Option<Run>,
}

impl Census {
    pub(super) async fn take(broker: &Broker) -> Self {
        let mut census = Self::default();
        for log in Log::all(broker) {
            let mut tally = Tally { segments: &mut census.segments, history: 0, entries: 0, last: None };
            match &log {
                Log::Own(topic) => tally.own(broker, topic).await,
                Log::Copy(key) => tally.copy(broker, key).await,
            }
            census.entries += tally.entries;
            census.history.extend((tally.history > 0).then_some((log, tally.history)));
            rest::yield_after(tally.entries).await;
        }
        census
    }

    pub(super) fn live_bytes(&self) -> u64 {
        self.segments.values().map(|usage| usage.live).sum()
    }
}

impl Tally<'_> {
    /// Count a run of which so many bytes are needed, and so many of those `unfinished`.
    fn add(&mut self, run: &Run, live: u64, unfinished: u64) {
        let last = self.last.replace(*run);
        let follows = last
            .is_some_and(|it| it.segment == run.segment && it.span.end() == run.span.first && it.due == 0);
        self.entries += 1;
        self.history += live.saturating_sub(unfinished);

        let usage = self.segments.entry(run.segment).or_default();
        usage.live += live;
        usage.all.add(run, follows);
        if is_backlog(run, unfinished) {
            usage.backlog.add(run, follows);
        }
    }

    async fn own(&mut self, broker: &Broker, topic: &Topic) {
        let retention = retention_of(broker, topic).await;
        self.entries += retention.channels.iter().map(|(_, held)| held.entries()).sum::<usize>();
        topic.with_tail(|tail| {
            tail.progress.note(tail.end(), broker.clock().now());
            // A channel may have queued redeliveries since it was asked.
            if tail.redeliveries == retention.redeliveries {
                tail.retain_runs(retention.lowest(), |run| retention.needs(run));
            }
            for run in tail.runs() {
                self.add(run, retention.live_bytes(run), retention.unfinished_bytes(run));
            }
        });
    }

    async fn copy(&mut self, broker: &Broker, key: &TopicKey) {
        let before = broker.served.get(key.as_str()).map(|topic| topic.number());
        let retention = replica_retention(broker, key).await;
        let served = broker.served.get(key.as_str());
        // A user can replay whatever the served topic still lists, so the replica has to keep all of that.
        let mut listed = RangeSet::default();
        if let Some(topic) = &served {
            topic.with_tail(|tail| {
                if before == Some(topic.number()) && tail.redeliveries == retention.redeliveries {
                    tail.retain_runs(0, |run| retention.needs(run));
                }
                for run in tail.runs() {
                    self.segments.entry(run.segment).or_default();
                }
                listed.extend(tail.existing(0..u64::MAX));
            });
        }
        let mut dropped_below = 0;
        broker.replicas.lock().retain_by_backlog(key, |run, backlog| {
            let (first, end) = (run.span.first, run.span.end());
            let unfinished = backlog.count_within(first, end);
            self.entries += backlog.overlapping(first, end).count();
            let needed = match unfinished < end - first {
                true => unfinished + retention.within(run).difference(backlog).count(),
                false => unfinished,
            };
            let stays = needed > 0 || listed.count_within(first, end) > 0;
            if stays {
                self.add(run, run.bytes_of(needed).into(), run.bytes_of(unfinished).into());
            } else {
                dropped_below = dropped_below.max(run.span.end());
            }
            stays
        });

        let mut given_up = broker.history_given_up.lock();
        if served.is_none() || !broker.late_news().copies_finished(key) {
            given_up.remove(key);
        } else if dropped_below > 0 {
            let below = given_up.entry(key.clone()).or_default();
            *below = dropped_below.max(*below);
        }
    }
}

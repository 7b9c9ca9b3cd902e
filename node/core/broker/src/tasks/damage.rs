//! What becomes of messages that cannot be read.
//!
//! They leave the index. The streams of their owner then begin again, both ends compare what they have, and the messages come
//! back from the other one. Those in bad blocks also go into [quarantine](crate::quarantine), and this task keeps trying them.

use std::{collections::BTreeMap, io, sync::Arc};

use bruit_env::Backoff;
use bruit_journal::{
    Run,
    ranges::RangeSet,
    store::{Placed, ReadBack},
};
use bruit_wire::TopicKey;
use tokio::{select, sync::Notify, time::timeout};

use super::logs::Log;
use crate::{
    log::commits::{Move, Stored},
    parts::Repairs,
    quarantine::{Owed, Quarantine, Quarantined},
    registry::Broker,
    topic::Topic,
};

/// The time between two attempts at the bad blocks. Each can keep a disk busy for seconds.
const RETRY: Backoff = Backoff::millis(1_000, 300_000);

/// Take the readers' reports, and try the quarantined messages again.
pub(crate) async fn run(broker: Arc<Broker>) {
    let reports = &broker.shared().damage_reports;
    let take_reports = async {
        loop {
            reports.arrived.notified().await;
            for report in reports.take() {
                if let Some(log) = Log::named(&broker, &report.key) {
                    forget(&broker, &log, &report.run);
                }
            }
        }
    };
    select! {
        biased;
        () = take_reports => {}
        () = keep_retrying(&broker, &broker.quarantined) => {}
    }
}

async fn keep_retrying(broker: &Arc<Broker>, added: &Notify) {
    loop {
        added.notified().await;
        let mut pause = RETRY.first;
        while !broker.repairs().still_quarantined().is_empty() {
            if timeout(pause, added.notified()).await.is_ok() {
                pause = RETRY.first;
                continue;
            }
            pause = RETRY.after(pause);
            broker.shared().store.retry_bad_blocks().await;
            for entry in broker.repairs().still_quarantined() {
                take_back(broker, &entry).await;
            }
        }
    }
}

/// Read these runs of a segment, and [`forget`] the messages that it lacks. Return whether there are any.
pub(super) async fn forget_unread(
    broker: &Broker,
    segment: u64,
    logs: &[(&Log, Vec<Run>)],
) -> io::Result<bool> {
    let by_name = logs.iter().map(|(log, runs)| (log.key().as_str(), (log, runs, RangeSet::default())));
    let mut by_name = BTreeMap::from_iter(by_name);
    let mut scan = broker.shared().store.scan(segment, logs.iter().flat_map(|(_, runs)| runs).collect());
    let mut note = |placed: Placed<'_>| {
        if let Some((_, runs, found)) = by_name.get_mut(placed.topic) {
            found.extend(placed.within(runs).map(|record| record.span.first..record.span.end()));
        }
    };
    while scan.step_in_background(&mut note).await?.is_some() {}

    let mut lacks_any = false;
    for (log, runs, found) in by_name.into_values() {
        for run in runs {
            for (first, end) in found.missing(run.span.first, run.span.end()) {
                lacks_any = true;
                forget(broker, log, &run.part(first, end));
            }
        }
    }
    Ok(lacks_any)
}

/// Take messages out of the index, unless they have moved meanwhile, and have them fetched from another copy.
fn forget(broker: &Broker, log: &Log, run: &Run) {
    // Held throughout, so that reclaim finds the messages either in the index or here.
    let mut quarantine = broker.quarantine.lock();
    let (was_indexed, owed) = match log {
        Log::Own(topic) => {
            let owed = owed(topic, run);
            (topic.replication().forget_unread(run, &[]), Some(owed))
        }
        Log::Copy(key) => {
            if let Some(served) = broker.served.get(key.as_str()) {
                served.replication().note_unread(run, &[]);
            }
            (broker.replicas.lock().forget_damaged(key, run.segment, run.span), None)
        }
    };
    if !was_indexed {
        return;
    }

    let key = log.key();
    tracing::error!(
        "{} messages of {key} cannot be read from segment {}, and are left out",
        run.span.count,
        run.segment
    );
    broker.shared().request_resync(key);
    if broker.shared().store.has_had_bad_block(run) {
        quarantine.entries.push(Quarantined { key: key.clone(), run: *run, owed });
        broker.quarantined.notify_one();
    }
}

fn numbers_of(run: &Run) -> RangeSet {
    RangeSet::from_iter([(run.span.first, run.span.end())])
}

fn owed(topic: &Topic, run: &Run) -> Owed {
    let numbers = numbers_of(run);
    let mut unfinished: RangeSet = numbers.within(topic.with_tail(|tail| tail.mark()), u64::MAX).collect();
    unfinished.extend(topic.unclaimed().numbers().intersection(&numbers).iter());
    let mut finished = BTreeMap::new();
    for channel in topic.channels() {
        let done = channel.finished_among(&numbers);
        if !channel.name().is_ephemeral() {
            unfinished.extend(numbers.difference(&done).iter());
        }
        finished.insert(channel.name().clone(), done);
    }
    Owed { topic: topic.number(), unfinished, finished }
}

/// Write those of the messages anew that can be read by now.
async fn take_back(broker: &Arc<Broker>, entry: &Quarantined) {
    let Quarantined { key, run, .. } = entry;
    let Ok(records) = broker.shared().store.read(key, run).await else { return };
    if records.is_empty() {
        return;
    }

    let count: u32 = records.iter().map(|record| record.span.count).sum();
    let returning: Arc<dyn Stored> = Arc::new(Returning { broker: Arc::clone(broker), entry: entry.clone() });
    let moves = records.into_iter().map(|ReadBack { span, due, frames }| {
        // With a due time, cursors pass over them.
        Move { topic: Arc::clone(&returning), from: run.segment, span, due: due.max(1), frames }
    });
    if broker.settled(broker.commits().relocate(moves.collect())).await.is_ok() {
        tracing::info!("{count} messages of {key} can be read again");
    }
}

/// Quarantined messages on their way back into their log.
#[derive(Debug)]
struct Returning {
    broker: Arc<Broker>,
    entry: Quarantined,
}

impl Stored for Returning {
    fn key(&self) -> &TopicKey {
        &self.entry.key
    }

    fn is_closed(&self) -> bool {
        self.broker.repairs().absent_of(&self.entry).is_empty()
    }

    fn moved(&self, _: u64, run: Run) {
        let topic = self.broker.topic_here(self.key().as_str());
        match (&self.entry.owed, topic) {
            (Some(owed), Some(topic)) if topic.number() == owed.topic => {
                topic.replication().restore(run, &owed.finished)
            }
            (Some(_), _) => {}
            (None, served) => {
                self.broker.replicas.lock().restore(self.key(), run);
                if let Some(topic) = served {
                    topic.replication().restore(run, &self.broker.outgoing().finished_in_replica(self.key()));
                }
                self.broker.shared().request_resync(self.key());
            }
        }
    }
}

impl Repairs<'_> {
    /// How many unfinished messages lie in bad blocks, and have yet to come back from there or from another node.
    /// A segment that the start could not read whole counts for one, while it may have the only copy of any.
    pub fn unreadable_messages(&self) -> u64 {
        let known: u64 = self.still_quarantined().iter().map(|entry| self.unfinished_of(entry).count()).sum();
        let unread = &self.broker.quarantine.lock().unread;
        // Each node that has ever retired leaves events, and will not be heard again.
        let is_repaired = unread.are_own_repaired
            && unread.unrepaired_copies.iter().all(|key| self.broker.is_reserved(key.name().as_str()));
        known + if is_repaired { 0 } else { unread.segments.len() as u64 }
    }

    /// Note whether damage has been found, perhaps before this start, and not dismissed. Even a lone node then scrubs.
    pub fn note_open_damage(&self, is_open: bool) {
        self.broker.quarantine.lock().has_open_damage = is_open;
    }

    /// Stop waiting for bad blocks to become readable. Other nodes can still send the messages.
    pub fn give_up_unreadable(&self) {
        *self.broker.quarantine.lock() = Quarantine::default();
    }

    /// End the quarantine of what is back or no longer needed, and return the rest.
    pub(super) fn still_quarantined(&self) -> Vec<Quarantined> {
        let entries = &mut self.broker.quarantine.lock().entries;
        entries.retain(|entry| self.is_missing_from_history(entry) || !self.unfinished_of(entry).is_empty());
        entries.clone()
    }

    /// Whether a topic that this node serves retains history, and still lacks some of the messages.
    fn is_missing_from_history(&self, entry: &Quarantined) -> bool {
        let is_served = entry.owed.is_some() || self.broker.served.get(entry.key.as_str()).is_some();
        is_served
            && self.broker.policies().history(entry.key.name().as_str()).is_some()
            && !self.absent_of(entry).is_empty()
    }

    /// Those of the messages that their log still lacks. One that is gone lacks none.
    fn absent_of(&self, Quarantined { key, run, owed }: &Quarantined) -> RangeSet {
        let absent = match owed {
            Some(owed) => {
                let topic = self.broker.topic(key.as_str()).filter(|topic| topic.number() == owed.topic);
                topic.map(|topic| topic.with_tail(|tail| tail.wanted_back(run.span)))
            }
            None => self.broker.replicas().present(key).map(|present| numbers_of(run).difference(&present)),
        };
        absent.unwrap_or_default()
    }

    fn unfinished_of(&self, entry: &Quarantined) -> RangeSet {
        let Quarantined { key, run, owed } = entry;
        let unfinished = match owed {
            Some(owed) => owed.unfinished.clone(),
            None => self.broker.replicas.lock().unfinished(key, run.span.first, run.span.end()),
        };
        self.absent_of(entry).intersection(&unfinished)
    }
}

//! Brings a copy the replays that only another replica has heard of.
//!
//! They go into the copy and not into the served topic, which knows only the messages whose bodies are here. The topic is made
//! anew from the copy afterwards.

use bruit_env::AlignedBuf;
use bruit_journal::{
    NewRecord, Redelivery, Span,
    known_replays::{self, is_marker},
    ranges::RangeSet,
    record::Record,
};
use bruit_wire::TopicKey;

use super::description::Description;
use crate::{log::chunk::Chunk, parts::Failovers, registry::Broker};

impl Failovers<'_> {
    /// Append the records that make the messages of missed replays as unfinished here as they are there. `theirs` is the
    /// description of `key` in `chunk`.
    pub(super) fn put_missed_replays(
        &self,
        key: &TopicKey,
        theirs: &Description,
        chunk: &Chunk,
        is_wanted: impl Fn(&str) -> bool,
        out: &mut AlignedBuf,
    ) {
        let ours = self.broker.replicas.lock().known_replays(key);
        let mut learnt = known_replays::ByChannel::new();
        for (name, described) in &theirs.channels {
            let (topic, channel) = (key.as_str(), name.as_str());
            let missed = theirs.missed_here(&ours, name);
            if missed.is_empty()
                || !is_wanted(channel)
                || !self.broker.replicas.lock().has_channel(key, channel)
            {
                continue;
            }

            let unfinished = missed.difference(&described.finished);
            let redeliveries = &self.to_reopen(key, channel, &unfinished);
            if !redeliveries.is_empty() {
                NewRecord::Redelivered { topic, channel, redeliveries }.encode(chunk.stamp, out);
            }
            for record in chunk.walk().filter(|it| (it.topic(), it.channel()) == (topic, channel)) {
                put_times_and_attempts(&record, &unfinished, chunk.stamp, out);
            }
            if !described.replays.is_empty() {
                learnt.insert(channel.to_owned(), described.replays.clone());
            }
        }
        // Last, so that a torn write leaves no id without its messages.
        known_replays::describe(key.as_str(), &learnt, chunk.stamp, out);
    }

    /// Entries for those of `numbers` that a channel of a copy has finished. A scheduled message keeps its time.
    fn to_reopen(self, key: &TopicKey, channel: &str, numbers: &RangeSet) -> Vec<Redelivery> {
        let finished = self.broker.replicas.lock().finished(key, channel).intersection(numbers);
        let mut entries = Vec::from_iter(finished.spans().map(|span| Redelivery { span, due: 0 }));
        for run in self.broker.replicas().replica_runs(key).into_iter().filter(|run| run.due > 0) {
            entries.extend(parts_among(Redelivery { span: run.span, due: run.due }, &finished));
        }
        entries
    }
}

impl Broker {
    /// The owners to whose copies these [news](crate::ReplicaStore::news) bring a replay. Their served topics have to be made anew.
    pub fn owners_with_new_replays(news: &Chunk) -> impl Iterator<Item = u64> {
        news.walk().filter_map(|record| match record {
            Record::Redelivered { topic, redeliveries, .. }
                if redeliveries.iter().any(|it| is_marker(&it)) =>
            {
                TopicKey::parse_replica(topic)?.owner()
            }
            _ => None,
        })
    }
}

/// Append what a record of a description says about the unfinished messages `numbers`.
fn put_times_and_attempts(record: &Record<'_>, numbers: &RangeSet, stamp: u64, out: &mut AlignedBuf) {
    match *record {
        Record::Redelivered { topic, channel, redeliveries } => {
            let redeliveries = &Vec::from_iter(redeliveries.iter().flat_map(|it| parts_among(it, numbers)));
            if !redeliveries.is_empty() {
                NewRecord::Redelivered { topic, channel, redeliveries }.encode(stamp, out);
            }
        }
        Record::Requeued { topic, channel, held } => {
            let held = &Vec::from_iter(held.iter().filter(|held| numbers.contains(held.sequence)));
            if !held.is_empty() {
                NewRecord::Requeued { topic, channel, held }.encode(stamp, out);
            }
        }
        _ => {}
    }
}

fn parts_among(
    Redelivery { span, due }: Redelivery,
    numbers: &RangeSet,
) -> impl Iterator<Item = Redelivery> + use<> {
    let parts = numbers.within(span.first, span.end()).flat_map(|(first, end)| Span::over(first, end));
    parts.map(move |span| Redelivery { span, due })
}

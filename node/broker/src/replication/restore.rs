//! Messages of this node that its disk has lost and other nodes still have: after damage, or because the disk was set back
//! to an earlier state, as by a backup.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, atomic::Ordering},
};

use bruit_journal::{
    Run,
    ranges::RangeSet,
    record::{Found, Record, Walk},
};
use bruit_wire::{ChannelName, TopicKey, TopicName};

use super::description::Description;
use crate::{
    log::{
        chunk::Chunk,
        commits::{Move, Stored, Ticket},
    },
    registry::Broker,
    topic::Topic,
};

/// What consumers of each channel have finished at another node.
type Finished = BTreeMap<ChannelName, RangeSet>;

/// Messages on their way back into a topic.
#[derive(Debug)]
struct Restored {
    topic: Arc<Topic>,
    finished: Finished,
}

impl Stored for Restored {
    fn key(&self) -> &TopicKey {
        self.topic.key()
    }

    fn is_closed(&self) -> bool {
        self.topic.is_closed()
    }

    fn moved(&self, _: u64, run: Run) {
        self.topic.restore(run, &self.finished);
    }
}

impl Broker {
    /// The messages of one of this node's topics to fetch from a replica: lost ones, and gaps in the history.
    pub async fn missing_from_topic(&self, topic: &Topic, theirs: &mut Description) -> RangeSet {
        // If the journal cannot be written, neither can what is fetched.
        drop(topic.number_above(theirs.next).await);
        let needed_there =
            theirs.channels.values().flat_map(|channel| channel.dead.values().flat_map(RangeSet::iter));
        let needed_there: RangeSet = needed_there.chain(theirs.present.iter()).collect();
        topic.close_gaps(theirs.change, |name| {
            theirs
                .channels
                .get(name)
                .map(|channel| channel.finished.difference(&needed_there))
                .unwrap_or_default()
        });

        let mut useful = theirs.redeliveries();
        // History that has given way for lack of space would only fill the disk again.
        if self.history_from.load(Ordering::Relaxed) == 0 && self.room_for_history().await > 0 {
            useful.extend(topic.retained().await.iter().next().map(|(first, _)| (first, u64::MAX)));
        }
        useful.remove(0, self.deleted_below(topic.name()));
        let (gaps, mut missing) = topic.with_tail(|tail| {
            let gaps = tail.gaps(0..tail.mark());
            let gaps = gaps.intersection(&useful).intersection(&theirs.present).difference(&tail.lost);
            tail.requested.extend(gaps.iter());
            (gaps, theirs.present.intersection(&tail.lost))
        });
        missing.extend(gaps.iter());
        // Every channel here has finished these, whatever the replica believes.
        for channel in theirs.channels.values_mut() {
            channel.finished.extend(gaps.iter());
        }
        theirs.finished_here = gaps;
        missing
    }

    /// The messages of a replica to fetch from another replica.
    pub fn missing_from_replica(&self, key: &TopicKey, theirs: &Description) -> RangeSet {
        let mut useful = self.worth_having(key);
        useful.extend(theirs.redeliveries().iter());
        // The replica's index still lists what the served topic has found damaged.
        let damaged = self.served.get(key.as_str()).map(|topic| topic.with_tail(|tail| tail.damaged.clone()));
        let replicas = self.replicas.lock();
        if !replicas.contains(key) {
            return RangeSet::default();
        }
        let intact = replicas.present(key).difference(&damaged.unwrap_or_default());
        theirs.present.intersection(&useful).difference(&intact)
    }

    /// Make a topic that this node has lost, since another node has messages of it.
    pub fn topic_lost(&self, name: &TopicName) -> Option<Arc<Topic>> {
        let topic = self.topic_or_new(name, true).ok()?;
        let has_channels = !topic.channels().is_empty();
        let first = self.deleted_below(name);
        topic.with_tail(|tail| tail.lose_from(first, has_channels));
        Some(topic)
    }

    /// Take messages back that another node had. Channels get those that are unfinished there.
    pub fn restore(&self, topic: &Arc<Topic>, chunk: &Chunk, theirs: &Description) -> Ticket {
        let finished = theirs.channels.iter().map(|(name, channel)| (name.clone(), channel.finished.clone()));
        let mut finished: Finished = finished.collect();
        // The replica knows neither ephemeral channels nor the newest ones.
        for channel in topic.channels() {
            finished.entry(channel.name().clone()).or_insert_with(|| theirs.finished_here.clone());
        }
        let restored = Arc::new(Restored { topic: Arc::clone(topic), finished });
        let records = Walk::new(&chunk.records, chunk.stamp, 0);
        let moves = records.filter_map(|found| match found {
            Found::Record { record: Record::Messages { span, due, frames, .. }, .. } => {
                let topic = Arc::clone(&restored) as _;
                // With a due time, cursors pass over them.
                Some(Move { topic, from: 0, span, due: due.max(1), frames: chunk.records.slice_ref(frames) })
            }
            _ => None,
        });
        self.commits().relocate(moves.collect())
    }

    /// Take the owners whose streams have to begin again, so that both ends compare what they have. `None` is this node.
    pub fn take_resync_requests(&self) -> BTreeSet<Option<u64>> {
        std::mem::take(&mut self.shared().resyncs.lock())
    }
}

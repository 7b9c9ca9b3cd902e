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
use bruit_wire::{
    ChannelName, TopicKey, TopicName,
    nsq::{MessageView, message_frames},
};

use super::description::Description;
use crate::{
    log::{
        chunk::Chunk,
        commits::{Move, Stored, Ticket},
    },
    parts::Repairs,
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
        self.topic.replication().restore(run, &self.finished);
    }
}

impl Repairs<'_> {
    /// The messages of one of this node's topics to fetch from a replica: lost ones, and gaps in the history.
    pub async fn missing_from_topic(&self, topic: &Topic, theirs: &mut Description) -> RangeSet {
        // If the journal cannot be written, neither can what is fetched.
        drop(topic.replication().number_above(theirs.next).await);
        if self.broker.has_deleted_earlier_lives(topic.name()) {
            topic.replication().give_up_earlier_lives();
        }
        // What has given way for lack of space would only fill the disk again, and a full disk has to get the backlog first.
        let is_asked_for = self.broker.policies().history(topic.name().as_str()).is_some();
        let has_given_way = self.broker.intake().is_disk_full()
            || (!is_asked_for && self.broker.evictions.lock().has_hit_own);
        let worth_fetching = if has_given_way { theirs.backlog() } else { theirs.present.clone() };
        self.close_gaps_except(topic, theirs, &worth_fetching);

        let mut useful = theirs.redeliveries();
        if self.broker.room_for_history().await > 0 {
            useful.extend(topic.history().retained().await.iter().next().map(|(first, _)| (first, u64::MAX)));
        }
        useful.remove(0, self.broker.deleted_below(topic.name()));
        let (gaps, mut missing) = topic.with_tail(|tail| {
            let gaps = tail.gaps(0..tail.mark());
            let gaps = gaps.intersection(&useful).intersection(&theirs.present).difference(&tail.lost);
            let lost = theirs.present.intersection(&tail.lost);
            // Another replica may say that lost ones are finished before they have come. They are history then.
            tail.requested.extend(gaps.iter().chain(lost.intersection(&useful).iter()));
            (gaps, lost)
        });
        missing.extend(gaps.iter());
        // Every channel here has finished these, whatever the replica believes.
        for channel in theirs.channels.values_mut() {
            channel.finished.extend(gaps.iter());
        }
        theirs.finished_here = gaps;
        missing
    }

    /// Stop looking for the messages that every channel has finished at a replica. It lists them until it reclaims them, but
    /// sends them back only as history.
    pub fn close_finished_gaps(&self, topic: &Topic, theirs: &Description) {
        self.close_gaps_except(topic, theirs, &theirs.backlog());
    }

    fn close_gaps_except(&self, topic: &Topic, theirs: &Description, wanted: &RangeSet) {
        let dead =
            theirs.channels.values().flat_map(|channel| channel.dead.values().flat_map(RangeSet::iter));
        let wanted: RangeSet = dead.chain(wanted.iter()).collect();
        let ours = topic.replication().known_replays();
        let finished =
            topic.replication().close_gaps(|name| theirs.finished_since(&ours, name).difference(&wanted));
        self.broker.quarantine.lock().note_finished(topic.key(), &finished);
    }

    /// The numbers of the newest messages that one of this node's topics stores, as first and end.
    pub fn newest_numbers(&self, topic: &str) -> Option<(u64, u64)> {
        self.broker
            .topic(topic)?
            .with_tail(|tail| tail.runs().last().map(|run| (run.span.first, run.span.end())))
    }

    /// The numbers for which this node cannot account, if an earlier life has given them to messages of a topic.
    pub fn unknown_of_earlier_lives(&self, topic: &str) -> RangeSet {
        let name = TopicName::new(topic).ok().filter(|name| !self.broker.has_deleted_earlier_lives(name));
        let Some(name) = name else { return RangeSet::default() };
        let all = || RangeSet::all();
        let mut unknown =
            self.broker.topic(topic).map_or_else(all, |topic| topic.replication().unknown_of_earlier_lives());
        unknown.remove(0, self.broker.deleted_below(&name).max(self.broker.deleted_before_start()));
        unknown
    }

    /// The messages of a replica to fetch from another replica.
    pub async fn missing_from_replica(&self, key: &TopicKey, theirs: &Description) -> RangeSet {
        let mut useful = self.broker.replicas().worth_having(key);
        // Each fetch restarts the other streams. Two replicas that still have expired history would take turns for ever.
        let given_up = self.broker.history_given_up.lock().get(key).copied().unwrap_or(0);
        let given_up = if self.broker.room_for_history().await > 0 { given_up } else { u64::MAX };
        useful.remove(0, given_up);
        useful.extend(self.broker.replicas.lock().unfinished(key, 0, given_up).iter());
        useful.extend(theirs.redeliveries().iter());
        // The replica's index still lists what the served topic has found damaged.
        let damaged =
            self.broker.served.get(key.as_str()).map(|topic| topic.with_tail(|tail| tail.damaged.clone()));
        let replicas = self.broker.replicas.lock();
        if !replicas.contains(key) {
            return RangeSet::default();
        }
        let intact = replicas.present(key).difference(&damaged.unwrap_or_default());
        theirs.present.intersection(&useful).difference(&intact)
    }

    /// Make a topic that this node has lost, since another node has messages of it.
    pub fn topic_lost(&self, name: &TopicName) -> Option<Arc<Topic>> {
        let topic = self.broker.topic_or_new(name, true).ok()?;
        let has_channels = !topic.channels().is_empty();
        let first = self.broker.deleted_below(name);
        topic.with_tail(|tail| tail.lose_from(first, has_channels));
        Some(topic)
    }

    /// Take messages back that another node had. Channels get those that are unfinished there. `deleted_ms` tells when the
    /// mesh has last deleted a channel of some name, or with `None` a topic of this name.
    pub fn restore(
        &self,
        topic: &Arc<Topic>,
        chunk: &Chunk,
        theirs: &Description,
        deleted_ms: impl Fn(Option<&ChannelName>) -> u64,
    ) -> Ticket {
        let ours = topic.replication().known_replays();
        let finished = theirs.channels.keys().map(|name| (name.clone(), theirs.finished_since(&ours, name)));
        let mut finished: Finished = finished.collect();
        // The replica knows neither ephemeral channels nor the newest ones. One of dead letters gets only what it had there.
        for channel in topic.channels().iter().filter(|channel| channel.follows()) {
            finished.entry(channel.name().clone()).or_insert_with(|| {
                // It may have carried out a deletion of the channel, which has been made again since.
                let mut removed = published_before(chunk, deleted_ms(Some(channel.name())));
                removed.extend(theirs.finished_here.iter());
                removed.extend(theirs.removed_here.get(channel.name()).into_iter().flat_map(RangeSet::iter));
                removed
            });
        }
        let restored = Arc::new(Restored { topic: Arc::clone(topic), finished });
        let records = Walk::new(&chunk.records, chunk.stamp, 0);
        let (floor, deleted_ms) = (self.broker.deleted_before_start(), deleted_ms(None));
        let moves = records.filter_map(|found| match found {
            // The journal does not say which topic its floor is of, and a clock may be wrong. Together they are proof enough.
            Found::Record { record: Record::Messages { span, frames, .. }, .. }
                if topic.is_restored() && span.end() <= floor && is_published_before(frames, deleted_ms) =>
            {
                topic.with_tail(|tail| tail.lost.remove(span.first, span.end()));
                None
            }
            Found::Record { record: Record::Messages { span, due, frames, .. }, .. } => {
                if !topic.is_reserved() {
                    self.broker.fetched_back.fetch_add(span.count.into(), Ordering::Relaxed);
                }
                let topic = Arc::clone(&restored) as _;
                // With a due time, cursors pass over them.
                Some(Move { topic, from: 0, span, due: due.max(1), frames: chunk.records.slice_ref(frames) })
            }
            _ => None,
        });
        self.broker.commits().relocate(moves.collect())
    }

    /// Whether a channel has been [extended](Topic::extend_channel) since the last call. Replicas may lack what it got.
    pub fn take_backdated(&self) -> bool {
        self.broker.shared().has_backdated.swap(false, Ordering::Relaxed)
    }

    /// Take the owners whose streams have to begin again, so that both ends compare what they have. `None` is this node.
    pub fn take_resync_requests(&self) -> BTreeSet<Option<u64>> {
        std::mem::take(&mut self.broker.shared().resyncs.lock())
    }
}

/// The messages of those records in `chunk` that were published before `time_ms`.
fn published_before(chunk: &Chunk, time_ms: u64) -> RangeSet {
    let earlier = chunk.walk().filter_map(|record| match record {
        Record::Messages { span, frames, .. } if is_published_before(frames, time_ms) => {
            Some((span.first, span.end()))
        }
        _ => None,
    });
    earlier.collect()
}

/// Whether all these messages were published before `time_ms`.
fn is_published_before(frames: &[u8], time_ms: u64) -> bool {
    let is_before =
        |message: MessageView<'_>| u64::try_from(message.timestamp / 1_000_000).is_ok_and(|at| at < time_ms);
    message_frames(frames).all(|frame| MessageView::parse_frame(frame).is_some_and(is_before))
}

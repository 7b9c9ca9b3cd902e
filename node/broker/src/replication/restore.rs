//! Messages of this node that its disk has lost and other nodes still have: after damage, or because the disk was set back
//! to an earlier state, as by a backup.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering},
};

use bruit_journal::{
    Run,
    ranges::RangeSet,
    record::{Found, Record, Walk},
};
use bruit_wire::{ChannelName, TopicKey, TopicName};

use super::catchup::ask;
use crate::{
    log::{
        commits::{Move, Stored, Ticket},
        outbox::Chunk,
    },
    registry::Broker,
    topic::Topic,
};

/// What consumers of each channel have finished at another node.
pub type Finished = BTreeMap<ChannelName, RangeSet>;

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
    /// Ask another node for those of the messages in `present` that this node has lost. `None` if there are none.
    pub fn ask_for_lost(&self, topic: &Topic, owner: u64, present: &RangeSet) -> Option<Chunk> {
        let lost = topic.with_tail(|tail| {
            present.iter().flat_map(|(first, end)| tail.lost.within(first, end)).collect::<RangeSet>()
        });
        ask(&TopicKey::replica(owner, topic.name())?, &lost)
    }

    /// Make a topic that this node has lost, since another node has messages of it.
    pub fn topic_lost(&self, name: &TopicName) -> Option<Arc<Topic>> {
        let topic = self.topic_or_new(name, true).ok()?;
        let has_channels = !topic.channels().is_empty();
        topic.with_tail(|tail| tail.lose_all(has_channels));
        Some(topic)
    }

    /// Take messages back that another node had. `finished` is what consumers have finished there.
    pub fn restore(&self, topic: &Arc<Topic>, chunk: &Chunk, finished: &Finished) -> Ticket {
        let restored = Arc::new(Restored { topic: Arc::clone(topic), finished: finished.clone() });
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

    /// Whether all streams to replicas have to begin again since this was asked last: both ends say then what they have.
    pub fn take_resync_request(&self) -> bool {
        self.shared().needs_resync.swap(false, Ordering::Relaxed)
    }
}

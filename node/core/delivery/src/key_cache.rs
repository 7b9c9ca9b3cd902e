//! Where the JSON keys of recent messages are, so that the channels of a topic parse each body once.
//!
//! One table of a fixed size serves all topics of a node. It has the place of a key in its body, and nothing that depends on what a
//! policy makes of the key, so a change of policies leaves it true. A message's number decides its slot, and a later message takes
//! that over. So channels share their work while they are within [`SLOTS`] messages of each other, in memory or on disk.
//!
//! A channel that is alone in reading its topic's bodies does without the table.

use std::{
    ops::Range,
    sync::{Arc, Weak},
};

use bruit_policy::{Keyed, Pointer};
use bruit_wire::nsq::{Content, MessageView};
use parking_lot::Mutex;

/// How many keys a node remembers. Each takes 40 bytes.
const SLOTS: usize = 32 * 1024;
/// Sets the first slots of topics with consecutive numbers far apart. It is 2^64 over the golden ratio.
const SPREAD: u64 = 0x9e37_79b9_7f4a_7c15;

/// The table of a node. No other lock is taken while its own is held.
#[derive(Debug, Default, Clone)]
pub struct KeyCache(Arc<Mutex<Table>>);

#[derive(Debug, Default)]
struct Table {
    /// Empty until two channels of a topic read a key.
    slots: Vec<Slot>,
    /// The last number that a topic has got. None has 0, as unused slots do.
    last_topic: u64,
    #[cfg(test)]
    parsed: u64,
}

#[derive(Debug, Default, Clone)]
struct Slot {
    name: KeyName,
    /// Empty if the body has no such key.
    place: Range<u32>,
}

/// One key of one message.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
struct KeyName {
    topic: u64,
    pointer: u64,
    sequence: u64,
    /// A node that was restored from a backup may have given one number to two messages.
    timestamp: i64,
}

/// What the channels of one topic hold that read JSON keys.
#[derive(Debug)]
struct Readers {
    cache: KeyCache,
    topic: u64,
}

/// Lets the channels of a topic find each other.
#[derive(Debug, Default)]
pub(crate) struct TopicKeys(Weak<Readers>);

/// How a channel gets at the keys of its messages. The default parses each body itself.
#[derive(Debug, Default)]
pub struct KeyReader(Option<Arc<Readers>>);

/// A message whose keys another channel may have found already.
#[derive(Debug, Clone, Copy)]
pub struct Message<'a> {
    content: Content<'a>,
    sequence: u64,
    timestamp: i64,
    readers: Option<&'a Readers>,
}

impl KeyCache {
    /// How many bodies were parsed for the table, and how many slots it has.
    #[cfg(test)]
    pub(crate) fn counts(&self) -> (u64, usize) {
        let table = self.0.lock();
        (table.parsed, table.slots.len())
    }
}

impl Table {
    fn get(&self, name: KeyName) -> Option<Range<usize>> {
        let slot = self.slots.get(name.slot()).filter(|slot| slot.name == name)?;
        Some(slot.place.start as usize..slot.place.end as usize)
    }

    fn put(&mut self, name: KeyName, place: Range<usize>) {
        #[cfg(test)]
        {
            self.parsed += 1;
        }
        self.slots.resize(SLOTS, Slot::default());
        if let Some(slot) = self.slots.get_mut(name.slot()) {
            // The length of a frame has 32 bits.
            *slot = Slot { name, place: place.start as u32..place.end as u32 };
        }
    }
}

impl KeyName {
    const fn slot(self) -> usize {
        let first = (self.topic ^ self.pointer).wrapping_mul(SPREAD) >> (u64::BITS - SLOTS.ilog2());
        first.wrapping_add(self.sequence) as usize % SLOTS
    }
}

impl TopicKeys {
    /// A reader for one more channel.
    pub(crate) fn join(&mut self, cache: &KeyCache) -> KeyReader {
        let readers = self.0.upgrade().unwrap_or_else(|| {
            let mut table = cache.0.lock();
            table.last_topic += 1;
            Arc::new(Readers { cache: cache.clone(), topic: table.last_topic })
        });
        self.0 = Arc::downgrade(&readers);
        KeyReader(Some(readers))
    }
}

impl KeyReader {
    /// The message in `frame`, which has this number. If the frame is malformed, it is an empty one.
    pub fn message<'a>(&'a self, sequence: u64, frame: &'a [u8]) -> Message<'a> {
        let view = MessageView::parse_frame(frame);
        let (content, timestamp) = view.map(|it| (it.content(), it.timestamp)).unwrap_or_default();
        Message { content, sequence, timestamp, readers: self.shared().map(Arc::as_ref) }
    }

    /// A second reader for the same channel, which can be used without the channel's lock.
    #[must_use]
    pub fn lend(&self) -> Self {
        Self(self.shared().cloned())
    }

    fn shared(&self) -> Option<&Arc<Readers>> {
        self.0.as_ref().filter(|readers| Arc::strong_count(readers) > 1)
    }
}

impl<'a> Keyed<'a> for Message<'a> {
    fn content(self) -> Content<'a> {
        self.content
    }

    fn find(self, pointer: &Pointer) -> Range<usize> {
        let Self { content, sequence, timestamp, readers } = self;
        let Some(Readers { cache, topic }) = readers else { return content.find(pointer) };
        let name = KeyName { topic: *topic, pointer: pointer.fingerprint(), sequence, timestamp };
        if let Some(place) = cache.0.lock().get(name) {
            return place;
        }
        let place = content.find(pointer);
        cache.0.lock().put(name, place.clone());
        place
    }
}

#[cfg(test)]
mod tests {
    use bruit_policy::Key;
    use bruit_wire::{MessageId, nsq};
    use bytes::BytesMut;

    use super::*;

    fn read(reader: &KeyReader, key: &str, (sequence, timestamp): (u64, i64), body: &str) -> Option<String> {
        let mut frame = BytesMut::new();
        nsq::put_message(&mut frame, timestamp, 1, MessageId::new(7, sequence), body.as_bytes());
        let key = Key::parse(key).unwrap().read(reader.message(sequence, &frame))?;
        Some(String::from_utf8_lossy(&key).into_owned())
    }

    fn two_readers(cache: &KeyCache) -> [KeyReader; 2] {
        let mut topic = TopicKeys::default();
        [(); 2].map(|()| topic.join(cache))
    }

    #[test]
    fn a_second_reader_gets_the_same_key_without_parsing() {
        let cache = KeyCache::default();
        let readers = two_readers(&cache);
        let bodies = [
            (r#"{"b":1,"a":"x"}"#, Some("x")),
            (r#"{"a":""}"#, Some("")),
            ("\u{feff}{\"a\": 17 }", Some("17")),
            (r#"{"a":"\u00e9"}"#, Some("é")),
            (r#"{"a":null}"#, None),
            (r#"{"b":1}"#, None),
            ("no JSON", None),
        ];
        for reader in &readers {
            for ((body, key), sequence) in bodies.into_iter().zip(1..) {
                assert_eq!(read(reader, "json:/a", (sequence, 1), body).as_deref(), key, "{body}");
            }
        }
        assert_eq!(cache.counts().0, bodies.len() as u64);
    }

    #[test]
    fn no_key_is_taken_for_that_of_another_topic_pointer_or_message() {
        let cache = KeyCache::default();
        let ([one, _second], [other, _also]) = (two_readers(&cache), two_readers(&cache));
        let same_slot = 1 + SLOTS as u64;
        for (reader, key, id) in [
            (&other, "json:/a", (1, 1)),
            (&one, "json:/b", (1, 1)),
            (&one, "json:/a", (1, 2)),
            (&one, "json:/a", (same_slot, 1)),
        ] {
            assert_eq!(read(&one, "json:/a", (1, 1), r#"{"a":1}"#).as_deref(), Some("1"));
            assert_eq!(read(reader, key, id, r#"{"c":1,"a":22,"b":22}"#).as_deref(), Some("22"));
        }
        assert_eq!((cache.counts().1, size_of::<Slot>()), (SLOTS, 40));
    }
}

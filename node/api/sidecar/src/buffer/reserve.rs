//! Room beyond the buffer's size, through which other topics pass when one that is stuck has filled it. Pure.
//!
//! Room within the size would not do. A topic that is alone could not use all of it, and an outage may fill the buffer before
//! anybody knows which topic the mesh is going to refuse.

use std::collections::BTreeMap;

use bruit_wire::TopicName;

/// The reserve is this part of the size, up to so many bytes.
const PART: u64 = 10;
const BYTES_MAX: u64 = 64 << 20;
/// A larger publish may turn out to be beyond the mesh's limits.
const SMALL_MAX: u64 = 32 << 10;

/// Counts the bytes of headers and bodies.
pub(super) struct Reserve {
    size: u64,
    limit: u64,
    /// What earlier runs may still have in it. That is all of it, until the buffer has been measured.
    inherited: u64,
    used: u64,
    by_topic: BTreeMap<TopicName, u64>,
}

impl Reserve {
    pub(super) fn beyond(size: u64) -> Self {
        let limit = (size / PART).min(BYTES_MAX);
        Self { size, limit, inherited: limit, used: 0, by_topic: BTreeMap::new() }
    }

    pub(super) const fn has_room(&self) -> bool {
        self.inherited + self.used < self.limit
    }

    /// Dead letters keep their room until somebody removes them. So what may well become one has to leave half of it free.
    pub(super) const fn admits(&self, bytes: u64, has_dead_letters: bool) -> bool {
        if has_dead_letters || bytes > SMALL_MAX {
            self.inherited + self.used + bytes <= self.limit / 2
        } else {
            self.has_room()
        }
    }

    /// Note the bytes of all topics, and of the largest. The disk does not say which messages came through the reserve, so all
    /// beyond the size count, unless the largest topic alone has exceeded that.
    pub(super) fn note_stored(&mut self, all: u64, largest: u64) {
        self.inherited = self.inherited.min(all.saturating_sub(self.size.max(largest)));
    }

    pub(super) fn take(&mut self, topic: &TopicName, bytes: u64) {
        *self.by_topic.entry(topic.clone()).or_default() += bytes;
        self.used += bytes;
    }

    /// So many bytes of a topic have left the buffer.
    pub(super) fn release(&mut self, topic: &TopicName, bytes: u64) {
        let Some(taken) = self.by_topic.get_mut(topic) else { return };
        let freed = bytes.min(*taken);
        *taken -= freed;
        self.used -= freed;
    }

    /// Release all that the other topics have taken.
    pub(super) fn retain(&mut self, is_in_need: impl Fn(&TopicName) -> bool) {
        self.by_topic.retain(|topic, _| is_in_need(topic));
        self.used = self.by_topic.values().sum();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_start_inherits_only_what_other_topics_have_beyond_the_size() {
        for (all, largest, has_room) in
            [(1100, 1000, false), (1100, 600, false), (1050, 600, true), (3050, 3000, true)]
        {
            let mut reserve = Reserve::beyond(1000);
            reserve.note_stored(all, largest);
            assert_eq!(reserve.has_room(), has_room, "{largest} of {all}");
        }
    }

    #[test]
    fn what_may_stay_for_good_leaves_room_for_others() {
        for (bytes, has_dead_letters, count) in
            [(1_500_000, false, 0), (200_000, false, 2), (1000, true, 500)]
        {
            let (mut reserve, topic) = (Reserve::beyond(10_000_000), TopicName::new("t").unwrap());
            reserve.note_stored(0, 0);
            while reserve.admits(bytes, has_dead_letters) {
                reserve.take(&topic, bytes);
            }
            assert_eq!(reserve.used, count * bytes);
            assert!(reserve.admits(SMALL_MAX, false));
        }
    }
}

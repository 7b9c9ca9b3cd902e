//! The model: each channel has a list of the messages that it has not finished. There is no cursor, record or segment.
//!
//! Messages go by their sequence numbers, and times are ms since 1970.

use std::collections::{BTreeMap, BTreeSet};

use super::steps::{Name, dead_letters};

/// The policy of all channels but those of dead letters.
pub(super) const MAX_ATTEMPTS: u16 = 3;

pub(super) type Lists = BTreeMap<Name, TopicList>;

#[derive(Debug, Default, Clone)]
pub(super) struct TopicList {
    pub(super) paused: bool,
    /// All that were published and not emptied from the topic, finished or not.
    pub(super) messages: BTreeMap<u64, Message>,
    /// Those that wait for the end of a pause, or for the first channel.
    pub(super) hidden: BTreeSet<u64>,
    pub(super) channels: BTreeMap<Name, ChannelList>,
}

#[derive(Debug, Default, Clone, Copy)]
pub(super) struct Message {
    /// Tells publishes apart that got the same numbers, because a crash has undone the first.
    pub(super) publish: u64,
    pub(super) size: usize,
    /// 0 unless it is scheduled.
    pub(super) due: u64,
}

#[derive(Debug, Default, Clone)]
pub(super) struct ChannelList {
    pub(super) paused: bool,
    pub(super) unfinished: BTreeMap<u64, Entry>,
}

#[derive(Debug, Default, Clone, Copy)]
pub(super) struct Entry {
    pub(super) due: u64,
    pub(super) in_flight: bool,
    pub(super) attempts: u16,
    /// The attempts up to its last nack. A crash may forget later ones.
    pub(super) nacked: u16,
    /// Whether it waits for a first delivery in the order of publishing.
    pub(super) in_line: bool,
}

impl Message {
    pub(super) fn body(&self, number: u64) -> String {
        crate::tests::simulated::body(self.publish as usize, number as usize % 1_000_000, self.size)
    }
}

impl TopicList {
    pub(super) fn channel(&mut self, name: Name) -> &mut ChannelList {
        self.channels.entry(name).or_default()
    }

    /// Give the hidden messages to the channels, if nothing holds them back.
    pub(super) fn fan_out(&mut self) {
        let follows = |channel: Name| dead_letters(channel).is_some();
        if self.paused || !self.channels.keys().copied().any(follows) {
            return;
        }
        for number in std::mem::take(&mut self.hidden) {
            let due = self.messages[&number].due;
            for (_, channel) in self.channels.iter_mut().filter(|(name, _)| follows(name)) {
                channel.unfinished.insert(number, Entry { due, in_line: due == 0, ..Entry::default() });
            }
        }
    }

    pub(super) fn nack(&mut self, channel: Name, number: u64, due: u64) {
        let entry = self.channel(channel).unfinished.get_mut(&number).unwrap();
        *entry = Entry { due, in_flight: false, nacked: entry.attempts, ..*entry };
    }

    /// Move a message to another channel, unless that has it already. Its attempts begin anew.
    pub(super) fn hand_over(&mut self, from: Name, to: Name, number: u64) {
        self.channel(from).unfinished.remove(&number);
        self.channel(to).unfinished.entry(number).or_default();
    }

    pub(super) fn replay(&mut self, channel: Name, number: u64) {
        if !self.hidden.contains(&number) {
            let due = self.messages[&number].due;
            self.channel(channel).unfinished.entry(number).or_insert(Entry { due, ..Entry::default() });
        }
    }
}

impl ChannelList {
    pub(super) fn numbers(&self, wanted: impl Fn(&Entry) -> bool) -> impl Iterator<Item = u64> {
        self.unfinished.iter().filter(move |(_, entry)| wanted(entry)).map(|(number, _)| *number)
    }

    /// Drop those of `numbers` that no consumer has.
    pub(super) fn skip(&mut self, numbers: &BTreeSet<u64>) {
        self.unfinished.retain(|number, entry| entry.in_flight || !numbers.contains(number));
    }

    /// Check that the broker may deliver this message `now`, and note that it has.
    pub(super) fn deliver(&mut self, number: u64, attempts: u16, now: u64) {
        assert!(!self.paused, "{number} came from a paused channel");
        let next_in_line = self.numbers(|entry| entry.in_line).next();
        let Some(entry) = self.unfinished.get_mut(&number) else {
            panic!("{number} came, and is not on the list")
        };
        assert!(!entry.in_flight, "{number} came twice");
        assert!(entry.due <= now, "{number} came {} ms early", entry.due - now);
        assert!(!entry.in_line || next_in_line == Some(number), "{number} came before {next_in_line:?}");
        assert_eq!(attempts, entry.attempts + 1, "the attempts of {number}");
        *entry = Entry { in_flight: true, in_line: false, attempts, ..*entry };
    }
}

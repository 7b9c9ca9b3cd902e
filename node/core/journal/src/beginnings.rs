//! Where channels began in their topics. Pure.
//!
//! A cursor does not tell messages that a channel has finished from those that came before it. That matters when it turns out
//! that another node had created the channel earlier.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::record::{Op, Redelivery};

/// The first number of each channel, by topic and channel. A channel that was emptied has none, since it is owed nothing older.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Beginnings(BTreeMap<(String, String), u64>);

impl Beginnings {
    /// Where a channel began, if that is known.
    pub fn get(&self, topic: &str, channel: &str) -> Option<u64> {
        self.0.get(&(topic.to_owned(), channel.to_owned())).copied()
    }

    pub(crate) fn set(&mut self, topic: &str, channel: &str, first: u64) {
        self.0.insert((topic.to_owned(), channel.to_owned()), first);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Apply a redelivery. One without a time is no replay: the channel was extended to those messages.
    pub(crate) fn redeliver(&mut self, topic: &str, channel: &str, Redelivery { span, due }: Redelivery) {
        if due == 0 && self.get(topic, channel).is_some_and(|first| span.first < first) {
            self.set(topic, channel, span.first);
        }
    }

    /// Apply a change. The checkpoint may have it already, since all that came later is applied again too.
    pub(crate) fn change(&mut self, topic: &str, channel: &str, op: Op) {
        match op {
            Op::ChannelCreated { first, follows: true } => self.set(topic, channel, first),
            Op::ChannelEmptied { end } if self.get(topic, channel).is_some_and(|first| first <= end) => {
                self.0.remove(&(topic.to_owned(), channel.to_owned()));
            }
            _ => {}
        }
    }
}

//! Which channels hold dead letters, and why a message is one.

use std::collections::BTreeMap;

use bruit_journal::{ranges::RangeSet, replay::DEAD_SUFFIX};
use bruit_wire::{ChannelName, TopicName};
use siphasher::sip::SipHasher13;

/// Longest name of a channel, in bytes.
pub const CHANNEL_NAME_MAX: usize = 64;

/// Messages of a channel that are dead letters, by the cause.
pub type DeadLetters = BTreeMap<Cause, RangeSet>;

/// Why a message is a dead letter.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cause {
    /// A consumer requeued it too often.
    Requeued,
    /// Its last consumer did not answer in time.
    TimedOut,
    /// Its last consumer lost the connection.
    ConnectionLost,
    /// It was too old.
    Expired,
    /// Too many messages waited.
    TooMany,
}

impl Cause {
    pub const ALL: [Self; 5] =
        [Self::Requeued, Self::TimedOut, Self::ConnectionLost, Self::Expired, Self::TooMany];

    /// What users read.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Requeued => "requeued",
            Self::TimedOut => "timed out",
            Self::ConnectionLost => "connection lost",
            Self::Expired => "expired",
            Self::TooMany => "too many",
        }
    }
}

/// Whether a channel holds dead letters, and so gets only what is handed over to it.
pub fn is_dead_letter_channel(channel: &impl AsRef<str>) -> bool {
    channel.as_ref().ends_with(DEAD_SUFFIX)
}

/// The channel for the dead letters of another. `None` if it can have none: it is ephemeral, or has dead letters itself.
pub fn dead_letter_channel(topic: &TopicName, channel: &ChannelName) -> Option<ChannelName> {
    if topic.is_ephemeral() || channel.is_ephemeral() || is_dead_letter_channel(channel) {
        return None;
    }
    ChannelName::new(&dead_letter_name(channel.as_str())).ok()
}

/// The name for the dead letters of a channel. If there is no room for the suffix, a number made from the whole name
/// stands in place of its end.
pub fn dead_letter_name(channel: &str) -> String {
    let name = format!("{channel}{DEAD_SUFFIX}");
    if name.len() <= CHANNEL_NAME_MAX {
        return name;
    }
    let end = format!("-{:08x}{DEAD_SUFFIX}", SipHasher13::new().hash(channel.as_bytes()) as u32);
    let begin = channel.get(..CHANNEL_NAME_MAX - end.len()).unwrap_or_default();
    format!("{begin}{end}")
}

/// The channel whose dead letters are in this one. `None` if it holds none. `channels` are those of the topic: a long name
/// can only be found among them.
pub fn source_channel<'a>(
    dead_channel: &'a ChannelName,
    channels: impl IntoIterator<Item = &'a ChannelName>,
) -> Option<&'a str> {
    let begin = dead_channel.as_str().strip_suffix(DEAD_SUFFIX).filter(|begin| !begin.is_empty())?;
    let is_full = dead_channel.as_str().len() == CHANNEL_NAME_MAX;
    let mut long = channels.into_iter().filter(|channel| is_full && channel.as_str().len() > begin.len());
    let found = long.find(|channel| dead_letter_name(channel.as_str()) == dead_channel.as_str());
    Some(found.map_or(begin, |channel| channel.as_str()))
}

/// The messages of `ranges` that are no dead letters.
pub fn without(ranges: &RangeSet, dead: &DeadLetters) -> RangeSet {
    let mut others = ranges.clone();
    dead.values().flat_map(RangeSet::iter).for_each(|(first, end)| others.remove(first, end));
    others
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_channel_has_a_name_for_its_dead_letters_that_leads_back() {
        let name = |name: &str| ChannelName::new(name).unwrap();
        let topic = TopicName::new("t").unwrap();
        let long = |end: &str| name(&format!("{}{end}", "c".repeat(64 - end.len())));
        let channels = [name("c"), name(&"c".repeat(59)), name(&"c".repeat(60)), long("a"), long("b")];
        let dead_channel: Vec<ChannelName> =
            channels.iter().map(|channel| dead_letter_channel(&topic, channel).unwrap()).collect();
        assert_eq!(dead_channel[0].as_str(), "c.dead");
        assert_eq!(dead_channel[1].as_str(), format!("{}.dead", "c".repeat(59)));
        // Every version and node has to find the same name.
        assert_eq!(dead_channel[3].as_str(), format!("{}-184a09fd.dead", "c".repeat(50)));
        for (channel, dead_channel) in channels.iter().zip(&dead_channel) {
            assert!(
                is_dead_letter_channel(dead_channel) && dead_letter_channel(&topic, dead_channel).is_none()
            );
            assert_eq!(source_channel(dead_channel, &channels), Some(channel.as_str()));
        }
        assert_eq!(source_channel(&dead_channel[4], &[]), dead_channel[4].as_str().strip_suffix(DEAD_SUFFIX));
        assert_eq!(source_channel(&channels[4], &channels), None);
    }
}

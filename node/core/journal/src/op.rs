//! Changes to topics and channels. On disk each is a byte and three numbers (see `FORMAT.md`); only this file knows what
//! the numbers mean.

/// A change to a topic or channel. Changes are numbered, so that replay after a checkpoint applies each one once.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Op {
    /// The topic exists, and its sequence numbers start at `first`. So many numbers are `unused` below its next message, and all
    /// others have had one; 0 if the writer does not know.
    TopicCreated { first: u64, unused: u64 },
    /// The topic is gone. It used the sequence numbers below `end`.
    TopicDeleted { end: u64 },
    /// Fan-out stops at `mark`, or resumes.
    TopicPaused { mark: u64, paused: bool },
    /// The messages `from..to` are dropped before they reach any channel.
    TopicEmptied { from: u64, to: u64 },
    /// The channel exists. If it `follows` the topic it receives every message from `first` on, otherwise only
    /// redeliveries.
    ChannelCreated { first: u64, follows: bool },
    /// The channel is gone. The topic's fan-out mark was at `mark`.
    ChannelDeleted { mark: u64 },
    /// The channel stops delivering, or resumes.
    ChannelPaused { paused: bool },
    /// Only read: journals and copies from 0.7.0 and earlier have it beside each replay. It counts as a change, and repeats
    /// whether the channel is paused.
    ChannelReplayed { paused: bool },
    /// The channel's messages below `end` are dropped.
    ChannelEmptied { end: u64 },
    /// No topic needs the segment any longer; its file may be gone.
    SegmentDropped { segment: u64 },
}

impl Op {
    /// The change's byte, and the fields that `FORMAT.md` calls `a` and `b`.
    pub const fn encode(self) -> (u8, u64, u64) {
        match self {
            Self::TopicCreated { first, .. } => (1, first, 0),
            Self::TopicDeleted { end } => (2, end, 0),
            Self::TopicPaused { mark, paused } => (3, mark, paused as u64),
            Self::TopicEmptied { from, to } => (4, from, to),
            Self::ChannelCreated { first, follows } => (5, first, !follows as u64),
            Self::ChannelDeleted { mark } => (6, mark, 0),
            Self::ChannelPaused { paused } => (7, 0, paused as u64),
            Self::ChannelReplayed { paused } => (7, 1, paused as u64),
            Self::ChannelEmptied { end } => (8, end, 0),
            Self::SegmentDropped { segment } => (9, segment, 0),
        }
    }

    /// The field `c`, which 0.7.0 leaves at 0 and does not read.
    pub(crate) const fn extra(self) -> u64 {
        match self {
            Self::TopicCreated { unused, .. } => unused,
            _ => 0,
        }
    }

    /// The inverse of those two. `None` if only a newer version knows the change.
    pub(crate) const fn decode(byte: u8, a: u64, b: u64, c: u64) -> Option<Self> {
        Some(match (byte, b) {
            (1, 0) => Self::TopicCreated { first: a, unused: c },
            (2, 0) => Self::TopicDeleted { end: a },
            (3, 0 | 1) => Self::TopicPaused { mark: a, paused: b == 1 },
            (4, _) => Self::TopicEmptied { from: a, to: b },
            (5, 0 | 1) => Self::ChannelCreated { first: a, follows: b == 0 },
            (6, 0) => Self::ChannelDeleted { mark: a },
            (7, 0 | 1) if a == 1 => Self::ChannelReplayed { paused: b == 1 },
            (7, 0 | 1) => Self::ChannelPaused { paused: b == 1 },
            (8, 0) => Self::ChannelEmptied { end: a },
            (9, 0) => Self::SegmentDropped { segment: a },
            _ => return None,
        })
    }

    /// The change's name in `FORMAT.md` and in `bruit journal dump`.
    pub fn name(self) -> String {
        format!("{self:?}").chars().take_while(char::is_ascii_alphabetic).collect()
    }

    /// The highest sequence number that the change mentions, or 0.
    pub fn sequence(self) -> u64 {
        match self {
            Self::TopicEmptied { from, to } => from.max(to),
            Self::ChannelReplayed { .. } | Self::SegmentDropped { .. } => 0,
            _ => self.encode().1,
        }
    }
}

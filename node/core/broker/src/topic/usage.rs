//! Who needs how much of a topic's messages on disk.

use std::sync::Arc;

use super::Topic;
use crate::{channel::Channel, log::retention::Retention};

/// Why messages are on disk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Why {
    /// This channel is not done with them.
    Channel(String),
    /// No channel has received them yet.
    Waiting,
    /// Everybody is done with them: the topic keeps them, or they are not cleared away yet.
    History,
    /// This node keeps them for another node.
    Replica,
}

/// What one of them needs. Two channels may need the same bytes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Usage {
    /// Who or what needs them.
    pub why: Why,
    /// An estimate of the bytes on disk.
    pub bytes: u64,
    /// When the oldest of them was published, in milliseconds since 1970, if that is known.
    pub since_ms: Option<u64>,
}

impl Topic {
    /// Which messages the topic's channels still need.
    pub(crate) fn retention(&self) -> Retention {
        self.retention_by(|_| true)
    }

    /// The same for some of the channels. What waits for a first one is always needed.
    pub(super) fn retention_by(&self, counts: impl Fn(&Channel) -> bool) -> Retention {
        // Read the mark first: it only grows, and messages above it are needed anyway.
        let (redeliveries, mark) = self.with_tail(|tail| (tail.redeliveries, tail.mark()));
        // A first channel has the waiting messages before they cease to wait.
        let waiting = (u64::MAX, self.unclaimed().numbers());
        let channels = self.channels().into_iter().filter(|it| counts(it)).map(|it| it.cursor_and_held());
        Retention { redeliveries, mark, channels: channels.chain([waiting]).collect(), kept: None }
    }

    /// Whether the topic is paused, or has delayed messages that no channel has got.
    pub(crate) fn is_held_back(&self) -> bool {
        let is_paused = self.core.lock().paused;
        is_paused || self.with_tail(|tail| tail.has_hidden_due_after(self.shared.clock.wall()))
    }

    /// List who needs messages of the topic on disk.
    pub async fn usage(self: &Arc<Self>) -> Vec<Usage> {
        let bytes = |retention: &Retention| -> u64 {
            self.with_tail(|tail| tail.runs().map(|run| retention.live_bytes(run)).sum())
        };
        let all = self.retention();
        let mark = all.mark;
        let waiting = Retention {
            redeliveries: 0,
            mark,
            channels: vec![(u64::MAX, self.unclaimed().numbers())],
            kept: None,
        };
        let (total, first) = self.with_tail(|tail| {
            (
                tail.runs().map(|run| u64::from(run.own)).sum::<u64>(),
                tail.runs().next().map(|run| run.span.first),
            )
        });
        let mut usage = Vec::new();
        for channel in self.channels() {
            let one = Retention {
                redeliveries: 0,
                mark: u64::MAX,
                channels: vec![channel.cursor_and_held()],
                kept: None,
            };
            let why = Why::Channel(channel.name().as_str().to_owned());
            usage.push(Usage {
                why,
                bytes: bytes(&one),
                since_ms: self.messages().oldest_ms(&channel).await,
            });
        }
        usage.push(Usage {
            why: Why::Waiting,
            bytes: bytes(&waiting),
            since_ms: self.messages().published_ms(self.unclaimed().waiting_from()).await,
        });
        let since_ms = match first {
            Some(first) => self.messages().published_ms(first).await,
            None => None,
        };
        usage.push(Usage { why: Why::History, bytes: total.saturating_sub(bytes(&all)), since_ms });
        usage.retain(|usage| usage.bytes > 0);
        usage
    }
}

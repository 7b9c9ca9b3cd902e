//! Learns at the start of a node what was published before, so that publishes that repeat it are found.

use std::io;

use bruit_policy::{Dedupe, Gate};
use bruit_wire::nsq::MessageView;
use bytes::Bytes;

use crate::{log::dedupe::REMEMBERED_MAX, registry::Broker, topic::Topic};

/// Bytes of the journal to read at once.
const READ: usize = 4 * 1024 * 1024;

impl Broker {
    /// Learn from the journal what was published before this start, so that repeats of it are found. Call this before publishes
    /// are taken.
    pub async fn recover_dedupe(&self) {
        for topic in self.topics() {
            if let Some(policy) = self.shared().policies().dedupe(topic.name().as_str())
                && let Err(error) = topic.recover_dedupe(&policy).await
            {
                tracing::warn!(
                    "what was published to {} before cannot be read: publishes that repeat it count as new: {error}",
                    topic.name()
                );
            }
        }
    }
}

impl Topic {
    async fn recover_dedupe(&self, policy: &Dedupe) -> io::Result<()> {
        let clock = &self.shared().clock;
        let last_ahead_ms = self.last_ahead_ms().await?;
        let remember = |messages: &[(u64, Bytes)]| {
            self.with_dedupe(|dedupe| {
                for (sequence, frame) in messages {
                    let Some(message) = MessageView::parse_frame(frame) else { continue };
                    let published = u64::try_from(message.timestamp / 1_000_000).unwrap_or(0);
                    let published =
                        published.saturating_sub(Gate::ahead_ms(message.headers).max(last_ahead_ms));
                    if let Some(hash) = dedupe.hash(message.content()) {
                        dedupe.add_earlier(
                            clock.now(),
                            hash,
                            clock.wall().saturating_sub(published) + Dedupe::CLOCK_TOLERANCE,
                            *sequence,
                        );
                    }
                }
            });
        };
        self.read_recent(policy.within, remember).await
    }

    /// By how much the newest message's timestamp is too late at least: it [says so](Gate::AHEAD), or lies in the future. Either is
    /// noticed late, so it holds for earlier messages too.
    ///
    /// # Errors
    /// The disk cannot be read.
    pub async fn last_ahead_ms(&self) -> io::Result<u64> {
        let newest = self.browse(self.last(1), 1, READ).await?.messages.pop();
        let newest = newest.as_ref().and_then(|(_, frame)| MessageView::parse_frame(frame));
        let Some(newest) = newest else { return Ok(0) };

        // To a clock that is behind the mesh's, right timestamps lie in the future too.
        let behind_ms =
            self.shared().standing.lock().clock_ahead.map_or(0, |ahead| ahead.min(0).unsigned_abs());
        let now_ms = self.shared().clock.wall().saturating_add(behind_ms);
        let future_ms = (newest.timestamp.unsigned_abs() / 1_000_000).saturating_sub(now_ms);
        Ok(Gate::ahead_ms(newest.headers).max(future_ms))
    }

    /// The number at which the messages of the last `within` ms begin, as many as `dedupe` remembers.
    pub async fn first_recent(&self, within: u64) -> u64 {
        let since = self.sequence_at(self.shared().clock.wall().saturating_sub(within)).await;
        since.max(self.last(REMEMBERED_MAX as u64))
    }

    /// Read [those messages](Self::first_recent), in batches with their numbers.
    ///
    /// # Errors
    /// The disk cannot be read.
    pub async fn read_recent(&self, within: u64, mut visit: impl FnMut(&[(u64, Bytes)])) -> io::Result<()> {
        let mut next = self.first_recent(within).await;
        loop {
            let browsed = self.browse(next, usize::MAX, READ).await?;
            if browsed.next == next {
                return Ok(());
            }
            next = browsed.next;
            visit(&browsed.messages);
        }
    }
}

//! What a topic tells of itself.

use std::sync::atomic::Ordering;

use bruit_delivery::{latency::Sketch, tail::Hidden};

use super::Topic;

/// A topic's figures (protocol.md, "Stats").
#[derive(Debug, Clone, Copy, Default)]
pub struct TopicStats {
    /// Messages that wait in the topic, because it is paused or has had no channel for them.
    pub depth: u64,
    /// Those of `depth` that nsqd would have on disk.
    pub backend_depth: u64,
    /// Messages published.
    pub message_count: u64,
    /// Bytes of their bodies.
    pub message_bytes: u64,
    /// Whether the topic is paused.
    pub paused: bool,
    /// Publishes that repeated an earlier one, and added nothing.
    pub repeat_count: u64,
    /// Messages that were stored nowhere, because the topic only routes and no route took them.
    pub unrouted_count: u64,
}

impl Topic {
    /// Latencies of recently finished messages, over all channels; `None` if they are not kept, or if there is no
    /// channel.
    pub fn latency(&self) -> Option<Sketch> {
        let mut channels = self.channels().into_iter().filter_map(|channel| channel.latency());
        let mut whole = channels.next()?;
        channels.for_each(|part| whole.merge(&part));
        Some(whole)
    }

    /// The latency quantiles to show.
    pub fn percentiles(&self) -> &[f64] {
        &self.shared.latency.percentiles
    }

    /// A number that rises whenever the figures of the topic or of its channels change. While it stays, nobody who knows them
    /// has to look at them again.
    pub fn moves(&self) -> u64 {
        self.moves.load(Ordering::Relaxed)
    }

    /// A snapshot for `/stats`.
    pub fn stats(&self) -> TopicStats {
        let repeat_count = self.stage.lock().dedupe.as_ref().map_or(0, |dedupe| dedupe.found);
        let core = self.core.lock();
        let tail = self.tail.lock();
        let Hidden { waiting, deferred } = tail.hidden();
        let depth = waiting + deferred + core.waiting.numbers.count_within(0, tail.mark());
        TopicStats {
            depth,
            backend_depth: self.shared.limits.backend_depth(depth, self.name().is_ephemeral()),
            message_count: tail.message_count,
            message_bytes: tail.message_bytes,
            paused: core.paused,
            repeat_count,
            unrouted_count: self.entrance.unrouted.load(Ordering::Relaxed),
        }
    }
}

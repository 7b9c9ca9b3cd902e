//! The memory that an `#ephemeral` topic takes, and how it gives some up.

use bruit_journal::admission::Refused;

use super::Topic;

impl Topic {
    /// Refuse a publish if the messages that may not be dropped take too much memory.
    pub(super) fn check_memory(&self) -> Result<(), Refused> {
        let meters = &self.shared.ephemeral;
        if meters.all.bytes().saturating_sub(meters.in_line.bytes()) < self.shared.limits.mem_queue_bytes {
            return Ok(());
        }
        Err(Refused::Failed(
            "too many messages of #ephemeral topics are in flight, requeued or deferred: finish some, or raise --mem-queue-bytes".into(),
        ))
    }

    /// Bytes of the messages that wait for their first delivery in some channel, or did at the last commit.
    pub(crate) fn bytes_in_line(&self) -> usize {
        self.tail.lock().meters.as_ref().map_or(0, |meters| meters.in_line.bytes())
    }

    /// Drop the oldest of them, at least `bytes`. With 0, free only those that every channel has taken.
    pub(crate) fn drop_oldest(&self, bytes: usize) {
        let core = self.core.lock();
        let end = if bytes == 0 { 0 } else { self.tail.lock().behind_oldest(bytes) };
        let lowest = core.channels.values().map(|channel| channel.drop_in_line_below(end)).min();
        let mut tail = self.tail.lock();
        tail.forget_below(lowest.unwrap_or(u64::MAX));
        tail.drop_below(end);
        self.moves.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
    }
}

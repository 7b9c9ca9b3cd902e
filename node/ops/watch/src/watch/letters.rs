//! Which messages count as dead letters: those in a `.dead` channel, and those that were moved to a queue which nobody consumes.
//! `bruit dead`, `bruit doctor`, the web UI and `/metrics` all ask here.

use bruit_delivery::dead_letters::is_dead_letter_channel;
use bruit_policy::moves::Letters;

use super::rows::ChannelRow;

impl ChannelRow {
    /// Whether it is a dead-letter queue of either kind.
    pub fn holds_letters(&self) -> bool {
        match self.gets_letters {
            None => is_dead_letter_channel(&self.channel),
            Some(Letters::Failed) => self.consumers == 0 && self.idle_ms != Some(0),
            // What comes from a delay queue is work, also while its consumers are away.
            Some(Letters::Expired) => self.consumers == 0 && self.idle_ms.is_none(),
        }
    }

    /// The dead letters that stay in it.
    pub fn letters(&self) -> u64 {
        if self.holds_letters() { self.unfinished().saturating_sub(self.in_transit) } else { 0 }
    }

    /// How long the first of them has been dead. A moved one was published when it died.
    pub const fn dead_for_ms(&self) -> Option<u64> {
        if self.gets_letters.is_some() { self.oldest_ms } else { self.dead_ms }
    }

    /// Whether its messages wait to expire into a dead-letter exchange. A queue that has had consumers misses them instead.
    pub const fn is_delay_queue(&self) -> bool {
        self.expires_to_exchange && self.has_had_no_consumer()
    }

    /// Whether its messages only pass through to a dead-letter exchange, so that nobody has to read them.
    pub const fn is_passage(&self) -> bool {
        self.is_delay_queue() || (self.in_transit > 0 && self.in_transit >= self.unfinished())
    }

    /// Whether nobody is expected to consume it.
    pub(super) fn needs_no_consumer(&self) -> bool {
        is_dead_letter_channel(&self.channel)
            || self.is_passage()
            || (self.holds_letters() && self.has_had_no_consumer())
    }

    const fn has_had_no_consumer(&self) -> bool {
        self.consumers == 0 && (self.idle_ms.is_none() || self.is_young)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn moved_letters_count_while_nobody_consumes_them_and_expired_ones_only_if_nobody_ever_has() {
        let judged = |letters, idle_ms| {
            let row = ChannelRow { gets_letters: Some(letters), idle_ms, depth: 3, ..ChannelRow::default() };
            (row.letters(), row.needs_no_consumer())
        };
        let idle = [None, Some(0), Some(60_000)];
        assert_eq!(idle.map(|it| judged(Letters::Failed, it)), [(3, true), (0, false), (3, false)]);
        assert_eq!(idle.map(|it| judged(Letters::Expired, it)), [(3, true), (0, false), (0, false)]);
    }
}

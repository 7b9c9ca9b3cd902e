//! Whether the streams of a connection carry enough to pay for a trunk's handshake and heartbeats. Pure.

use std::time::Duration;

use tokio::time::Instant;

/// They do from this many bytes within one period.
const MUCH: usize = 1024 * 1024;
const PERIOD: Duration = Duration::from_secs(10);
/// What each read and write counts as on top, since QUIC's cost is mostly per packet.
const PER_CALL: usize = 2 * 1024;

#[derive(Debug, Default)]
pub(crate) struct Volume {
    period_ends: Option<Instant>,
    bytes: usize,
}

impl Volume {
    /// Count a read or write. Return whether there has been much.
    pub(crate) fn add(&mut self, now: Instant, bytes: usize) -> bool {
        if self.period_ends.is_none_or(|end| end <= now) {
            *self = Self { period_ends: Some(now + PERIOD), bytes: 0 };
        }
        self.bytes = self.bytes.saturating_add(bytes + PER_CALL);
        self.bytes >= MUCH
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_or_frequent_messages_are_much_and_a_long_trickle_is_not() {
        let becomes_much = |per_second: u32, bytes| {
            let (mut volume, start) = (Volume::default(), Instant::now());
            (0..10_000).any(|n| volume.add(start + Duration::from_secs(n) / per_second, bytes))
        };
        assert_eq!(
            [becomes_much(20, 200), becomes_much(100, 20), becomes_much(1, 200_000)],
            [false, true, true]
        );
    }
}

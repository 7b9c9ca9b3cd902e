//! How much of a backlog may be on its way to a replica. Pure.
//!
//! New messages and gossip wait behind it, in the network and on the replica's disk. A fixed rate cannot know how fast those
//! are. So the backlog goes in pieces, which grow while confirmations come promptly, and shrink when they do not.

use std::{collections::VecDeque, time::Duration};

use tokio::time::Instant;

/// Pieces on their way. With only one, the line would be idle while its confirmation travels.
const PIECES: usize = 2;
/// The first piece is small, so that its confirmation tells the distance. Bytes.
const SIZE_FIRST: u64 = 4 * 1024;
/// The smallest and the largest of the later ones. Two of the smallest pass a link of 1 Mbit/s in a quarter of a second.
const SIZE_MIN: u64 = 16 * 1024;
const SIZE_MAX: u64 = 4 * 1024 * 1024;
/// How much longer than the quickest one a confirmation may take, on a quick path and on a slow one. The quickest one stands
/// for the distance and a sync.
const QUEUEING_MIN: Duration = Duration::from_millis(100);
const QUEUEING_MAX: Duration = Duration::from_millis(500);

/// The pieces that the replica has yet to confirm.
#[derive(Debug)]
pub(super) struct Window {
    /// Of the piece that is being sent: the bytes that it should have, and those that it has.
    size: u64,
    filled: u64,
    /// The earlier ones: their bytes, and when they were sent.
    unconfirmed: VecDeque<(u64, Instant)>,
    quickest: Duration,
}

impl Window {
    pub(super) const fn new() -> Self {
        Self { size: SIZE_FIRST, filled: 0, unconfirmed: VecDeque::new(), quickest: Duration::MAX }
    }

    /// Bytes that may be sent now.
    pub(super) fn room(&self) -> u64 {
        // One large message can take the room of all pieces.
        let bytes: u64 = self.unconfirmed.iter().map(|(bytes, _)| bytes).sum();
        let is_full = self.unconfirmed.len() >= PIECES || bytes >= PIECES as u64 * self.size;
        if is_full { 0 } else { self.size.saturating_sub(self.filled).max(1) }
    }

    /// Count bytes that are being sent. Return whether they end a piece, which the replica has to confirm.
    pub(super) fn fill(&mut self, bytes: u64, now: Instant) -> bool {
        self.filled += bytes;
        let ends_piece = self.filled >= self.size;
        if ends_piece {
            self.unconfirmed.push_back((std::mem::take(&mut self.filled), now));
            self.size = self.size.max(SIZE_MIN);
        }
        ends_piece
    }

    /// Note that the replica has confirmed the oldest piece.
    pub(super) fn confirmed(&mut self, now: Instant) {
        let Some((bytes, sent)) = self.unconfirmed.pop_front() else { return };
        let after = now - sent;
        self.quickest = self.quickest.min(after);

        // However small a piece is, it may have to wait for the sync of the one before.
        let queueing = (self.quickest * 3 / 2).clamp(QUEUEING_MIN, QUEUEING_MAX);
        let size = if after <= self.quickest + QUEUEING_MIN / 4 {
            2 * bytes.min(self.size)
        } else {
            let fitting = u128::from(bytes) * (self.quickest + queueing).as_micros() / after.as_micros();
            u64::try_from(fitting).unwrap_or(SIZE_MAX).min(2 * bytes.min(self.size))
        };
        self.size = size.clamp(SIZE_MIN, SIZE_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// With a replica at this distance and of this speed: the longest queue in ms, the percentage of the time for which the
    /// line was busy, and the last size.
    fn catch_up(distance_ms: u64, bytes_per_ms: u64) -> (u64, u64, u64) {
        let (mut window, start, mut due) = (Window::new(), Instant::now(), VecDeque::new());
        let (mut now, mut free_at, mut busy, mut longest) = (0, 0, 0, 0);
        for _ in 0..500 {
            while let bytes @ 1.. = window.room() {
                assert!(window.fill(bytes, start + Duration::from_millis(now)));
                busy += bytes / bytes_per_ms;
                free_at = now.max(free_at) + bytes / bytes_per_ms;
                longest = longest.max(free_at - now);
                due.push_back(free_at + distance_ms);
            }
            now = due.pop_front().unwrap();
            window.confirmed(start + Duration::from_millis(now));
        }
        (longest, 100 * busy / free_at, window.size)
    }

    #[test]
    fn a_thin_line_stays_busy_and_its_queue_short() {
        for (distance_ms, bytes_per_ms) in [(40, 250), (0, 4096)] {
            let (queue_ms, busy, _) = catch_up(distance_ms, bytes_per_ms);
            assert!(queue_ms < 200 && busy >= 95, "{queue_ms} ms, {busy} %");
        }
    }

    #[test]
    fn slow_syncs_do_not_keep_the_pieces_small() {
        let (mut window, mut now) = (Window::new(), Instant::now());
        for _ in 0..100 {
            while let bytes @ 1.. = window.room() {
                window.fill(bytes, now);
            }
            now += Duration::from_millis(150);
            window.confirmed(now);
        }
        assert_eq!(window.size, SIZE_MAX);
    }

    #[test]
    fn a_distant_replica_gets_as_much_as_a_near_one() {
        assert_eq!([1, 300].map(|distance| catch_up(distance, 1 << 20).2), [SIZE_MAX; 2]);
    }
}

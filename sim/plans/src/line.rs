//! The lines of hosts. Each direction of a line has one queue for all TCP and UDP traffic with other nodes. Pure.
//!
//! A datagram that finds the queue full is lost. A stream loses nothing: like TCP once it has found the rate, it keeps the queue
//! mostly full, and takes turns with other streams.

use std::{collections::BTreeMap, time::Duration};

use tokio::time::Instant;

use crate::bit_rate::BitRate;

/// How much a line queues.
pub(crate) const QUEUE: Duration = Duration::from_millis(200);
/// A stream sends more once its last bytes have no longer than this to wait.
pub const STANDING_QUEUE: Duration = Duration::from_millis(150);
/// How long a stream has the line at a time.
const TURN: Duration = Duration::from_millis(10);

/// The headers of IPv4 with those of UDP, and of TCP with timestamps.
pub const UDP_HEADERS: usize = 28;
const TCP_HEADERS: usize = 52;
/// The payload of a TCP segment on an Ethernet.
const SEGMENT: usize = 1500 - TCP_HEADERS;

/// One direction of the line of the node at a position.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Direction {
    From(usize),
    To(usize),
}

/// The lines between two nodes that have a rate, the sender's first.
pub(crate) type Path = [(Direction, BitRate)];

#[derive(Default)]
pub struct Lines(BTreeMap<Direction, Queue>);

struct Queue {
    /// When everything will have passed.
    empty: Instant,
    /// When the last bytes of streams will have.
    streamed: Instant,
}

impl Lines {
    /// Queue bytes of a stream, and return how long they take to pass.
    pub fn send(&mut self, path: &Path, bytes: usize, now: Instant) -> Duration {
        let mut wait = Duration::ZERO;
        for (direction, rate) in path {
            let queue = self.queue(*direction, now);
            queue.empty += rate.time_for(bytes);
            queue.streamed = queue.empty;
            wait = wait.max(queue.empty - now);
        }
        whole_millis(wait)
    }

    /// The same for a packet that a full queue drops. It has used the lines before that one.
    pub fn try_send(&mut self, path: &Path, bytes: usize, now: Instant) -> Option<Duration> {
        let mut wait = Duration::ZERO;
        for (direction, rate) in path {
            let queue = self.queue(*direction, now);

            // Many streams book more turns than the standing queue has room for. TCP would back off and keep those bytes in its
            // sockets, so they are not ahead of this packet. Otherwise three streams could shut out all gossip.
            let held_back = queue.streamed.saturating_duration_since(now + STANDING_QUEUE);
            let ahead = (queue.empty - now).saturating_sub(held_back);
            if ahead > QUEUE {
                return None;
            }

            queue.empty += rate.time_for(bytes);
            wait = wait.max(ahead + rate.time_for(bytes));
        }
        Some(whole_millis(wait))
    }

    fn queue(&mut self, direction: Direction, now: Instant) -> &mut Queue {
        let queue = self.0.entry(direction).or_insert(Queue { empty: now, streamed: now });
        queue.empty = queue.empty.max(now);
        queue
    }
}

/// Timers round up, which would add a millisecond on the fastest line.
const fn whole_millis(time: Duration) -> Duration {
    Duration::from_millis(time.as_millis() as u64)
}

/// How many bytes a stream sends in one turn, if the path has a rate. They fill pairs of segments, which share an ACK.
pub fn turn(path: &Path) -> Option<usize> {
    let bytes = path.iter().map(|(_, rate)| rate.bytes_in(TURN)).min()?;
    Some(if bytes < SEGMENT { SEGMENT } else { bytes.next_multiple_of(2 * SEGMENT) })
}

/// The bytes of the IP packets that carry one write to a stream.
pub const fn segment_bytes(payload: usize) -> usize {
    payload + payload.div_ceil(SEGMENT) * TCP_HEADERS
}

/// The bytes of their ACKs.
pub const fn ack_bytes(payload: usize) -> usize {
    payload.div_ceil(2 * SEGMENT) * TCP_HEADERS
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn many_streams_leave_room_for_a_datagram() {
        let (mut lines, now) = (Lines::default(), Instant::now());
        let path = [(Direction::From(0), BitRate::parse("512kbit/s").unwrap())];
        for _ in 0..20 {
            lines.send(&path, 1500, now);
        }
        assert_eq!(lines.try_send(&path, 64, now), Some(Duration::from_millis(151)));
    }

    #[tokio::test(start_paused = true)]
    async fn datagrams_wait_behind_streams_and_are_lost_while_the_queue_is_full() {
        let (mut lines, now, ms) = (Lines::default(), Instant::now(), Duration::from_millis);
        let rate = BitRate::parse("8Mbit/s").unwrap();
        let [out, back] = [Direction::From(0), Direction::To(0)].map(|direction| [(direction, rate)]);

        assert_eq!(lines.send(&out, 150_000, now), STANDING_QUEUE);
        assert_eq!(lines.try_send(&out, 50_000, now), Some(QUEUE));
        assert_eq!(lines.try_send(&out, 1000, now), Some(ms(201)));
        assert_eq!(lines.try_send(&out, 1000, now), None);
        assert_eq!(lines.try_send(&back, 1000, now), Some(ms(1)));
        assert_eq!(lines.try_send(&out, 1000, now + QUEUE), Some(ms(2)));
    }
}

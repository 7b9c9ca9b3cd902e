//! Connections that subscribe, finish what they receive, and count it.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail};
use bruit_wire::{
    MessageId,
    nsq::{
        FrameDecoder, FrameType, MESSAGE_OVERHEAD, MessageView, put_close, put_finish, put_nop, put_ready,
    },
};

use super::{
    body::Stamp,
    clock, join_all,
    latency::Latencies,
    nsq,
    socket::{Received, Socket},
    tally::Tally,
};

/// How long a consumer waits for the server to close the connection.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// The messages that the consumers of one channel wait for together.
#[derive(Debug)]
struct Arrivals {
    expected: u64,
    idle_timeout: Duration,
    arrived: AtomicU64,
    stopped: AtomicBool,
}

impl Arrivals {
    /// Make all consumers of the channel stop soon.
    fn stop(&self) {
        self.stopped.store(true, Ordering::Relaxed);
    }

    fn are_over(&self) -> bool {
        self.stopped.load(Ordering::Relaxed) || self.arrived.load(Ordering::Relaxed) >= self.expected
    }
}

/// Which deliveries of a paced run are timed: those that were due from `measured_from` on.
#[derive(Clone, Copy)]
pub(super) struct Timing {
    pub(super) start: Instant,
    pub(super) measured_from: Instant,
}

/// A channel and its consumers.
pub(super) struct Channel {
    arrivals: Arc<Arrivals>,
    consumers: Vec<Consumer>,
}

/// A connection that consumes.
struct Consumer {
    socket: Socket,
    arrivals: Arc<Arrivals>,
    decoder: FrameDecoder,
    tally: Tally,
    rdy: u64,
    /// Commands to send with the next write.
    out: Vec<u8>,
    closing: bool,
}

/// What one consumer received, or all consumers of a channel.
#[derive(Debug)]
pub(super) struct Consumed {
    pub(super) tally: Tally,
    /// When the last message that counts arrived, if one did.
    pub(super) last: Option<Instant>,
    /// From due time to arrival.
    pub(super) latencies: Latencies,
}

/// Drain `channels` while this thread runs `publish`, and wait until everything has arrived.
///
/// # Errors
/// `publish` or a consumer has failed.
pub(super) fn drain_during<T>(
    channels: Vec<Channel>,
    timing: Option<Timing>,
    publish: impl FnOnce() -> Result<T>,
) -> Result<(T, Vec<Consumed>)> {
    std::thread::scope(|scope| {
        let spawn = |consumer: Consumer| scope.spawn(move || consumer.drain(timing));
        let start = |Channel { arrivals, consumers }| (arrivals, consumers.into_iter().map(spawn).collect());
        let (arrivals, threads): (Vec<_>, Vec<_>) = channels.into_iter().map(start).unzip();
        let published = publish().inspect_err(|_| arrivals.iter().for_each(|arrivals| arrivals.stop()))?;
        let total = |threads| join_all(threads)?.into_iter().reduce(Consumed::merge).context("no consumer");
        Ok((published, threads.into_iter().map(total).collect::<Result<_>>()?))
    })
}

impl Consumed {
    fn merge(mut self, other: Self) -> Self {
        self.tally.merge(other.tally);
        self.latencies.merge(&other.latencies);
        Self { last: self.last.max(other.last), ..self }
    }
}

impl Channel {
    /// Expect `expected` messages, and give up after `idle_timeout` without any.
    pub(super) fn new(expected: u64, idle_timeout: Duration) -> Self {
        let arrivals = Arrivals { expected, idle_timeout, arrived: 0.into(), stopped: false.into() };
        Self { arrivals: Arc::new(arrivals), consumers: Vec::new() }
    }

    /// Connect and subscribe; nothing is delivered yet. If `run` is given, only its messages count.
    ///
    /// # Errors
    /// The server cannot be reached, or refuses.
    pub(super) fn subscribe(
        &mut self,
        address: &str,
        (topic, channel): (&str, &str),
        rdy: u64,
        run: Option<u32>,
    ) -> Result<()> {
        let (mut socket, arrivals) = (Socket::connect(address)?, Arc::clone(&self.arrivals));
        nsq::subscribe(&mut socket, topic, channel, rdy)?;
        let tally = Tally::new(run, if arrivals.expected == u64::MAX { 0 } else { arrivals.expected });
        let decoder = FrameDecoder::new(nsq::FRAME_SIZE_MAX);
        self.consumers.push(Consumer {
            socket,
            arrivals,
            decoder,
            tally,
            rdy,
            out: Vec::new(),
            closing: false,
        });
        Ok(())
    }
}

impl Consumer {
    /// Receive and finish messages until all of the channel's messages have arrived or no more arrive, and leave
    /// once the server has every FIN.
    ///
    /// # Errors
    /// The server sends an error or closes the connection.
    fn drain(mut self, timing: Option<Timing>) -> Result<Consumed> {
        let mut latencies = Latencies::new();
        let last = self.receive_all(|stamp, at| {
            let Some(Timing { start, measured_from }) = timing else { return };
            let due = start + Duration::from_nanos(stamp.intended_ns);
            if due >= measured_from {
                latencies.record(at.saturating_duration_since(due), 1);
            }
        });
        Ok(Consumed { last: last.inspect_err(|_| self.arrivals.stop())?, tally: self.tally, latencies })
    }

    fn receive_all(&mut self, mut seen: impl FnMut(&Stamp, Instant)) -> Result<Option<Instant>> {
        put_ready(&mut self.out, self.rdy);
        let mut last = None;
        let mut busy_at = clock::now();
        let mut known = 0;
        while !self.arrivals.are_over() {
            self.flush()?;
            match self.socket.receive()? {
                Received::Closed => bail!("the server closed the connection of a consumer"),
                Received::Bytes => {
                    let at = clock::now();
                    let new = self.take(at, &mut seen)?;
                    if new > 0 {
                        self.arrivals.arrived.fetch_add(new, Ordering::Relaxed);
                        last = Some(at);
                    }
                }
                Received::Nothing => {
                    let arrived = self.arrivals.arrived.load(Ordering::Relaxed);
                    if arrived != known {
                        (known, busy_at) = (arrived, clock::now());
                    } else if clock::now() - busy_at > self.arrivals.idle_timeout {
                        self.arrivals.stop();
                    }
                }
            }
        }
        self.leave(&mut seen).context("the server did not close an idle consumer in order")?;
        Ok(last)
    }

    /// Take every whole frame out of the inbox, and return the number of new messages. Their FINs are left in
    /// `out`, for a single write.
    fn take(&mut self, at: Instant, seen: &mut impl FnMut(&Stamp, Instant)) -> Result<u64> {
        let input = self.socket.unread();
        let (mut consumed, mut new) = (0, 0);
        while let Some((frame, len)) = self.decoder.decode(&input[consumed..])? {
            consumed += len;
            match frame.kind {
                FrameType::Message => {
                    let message = MessageView::parse_payload(frame.body)
                        .with_context(|| format!("a message frame of less than {MESSAGE_OVERHEAD} bytes"))?;
                    if let Some(stamp) =
                        self.tally.record(id_number(message.id), message.attempts, message.body)
                    {
                        new += 1;
                        seen(&stamp, at);
                    }
                    put_finish(&mut self.out, message.id);
                }
                FrameType::Response if frame.body == b"_heartbeat_" => put_nop(&mut self.out),
                FrameType::Response if frame.body == b"CLOSE_WAIT" => self.closing = true,
                FrameType::Response | FrameType::Error => {
                    bail!("the server answered {:?} to a consumer", String::from_utf8_lossy(frame.body))
                }
            }
        }
        self.socket.consume(consumed);
        Ok(new)
    }

    fn flush(&mut self) -> Result<()> {
        if !self.out.is_empty() {
            self.socket.send(&self.out)?;
            self.out.clear();
        }
        Ok(())
    }

    /// Ask the server to stop delivering, finish what it has already sent, and wait until it closes the
    /// connection. Every FIN has then reached the server, and its work for them is counted.
    fn leave(&mut self, seen: &mut impl FnMut(&Stamp, Instant)) -> Result<()> {
        put_close(&mut self.out);
        self.flush()?;
        let deadline = clock::now() + CLOSE_TIMEOUT;
        while !self.closing {
            match self.socket.receive()? {
                Received::Closed => bail!("the server closed the connection before CLOSE_WAIT"),
                Received::Bytes => self.take(clock::now(), seen).map(drop)?,
                Received::Nothing if clock::now() > deadline => bail!("no CLOSE_WAIT came"),
                Received::Nothing => {}
            }
            self.flush()?;
        }
        self.socket.finish_sending()?;
        while clock::now() < deadline && self.socket.receive()? != Received::Closed {}
        Ok(())
    }
}

/// The number of a message id. An id that is not hexadecimal gets a number that is almost certainly unique.
fn id_number(id: &[u8; 16]) -> u64 {
    MessageId::from_hex(id).map_or_else(
        || {
            let (high, low) = id.split_at(8);
            let word = |bytes: &[u8]| bytes.iter().fold(0_u64, |word, byte| word << 8 | u64::from(*byte));
            word(high).wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ word(low)
        },
        |id| u64::from(id.node()) << 48 | id.sequence(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_of_either_kind_have_numbers() {
        assert_eq!(id_number(&MessageId::new(3, 77).to_hex()), 3 << 48 | 77);
        assert_ne!(id_number(b"ZZZZZZZZZZZZZZZ1"), id_number(b"ZZZZZZZZZZZZZZZ2"));
        assert_ne!(id_number(b"1ZZZZZZZZZZZZZZZ"), id_number(b"2ZZZZZZZZZZZZZZZ"));
    }

    #[test]
    fn arrivals_are_over_when_all_came_or_when_told() {
        let arrivals = Channel::new(2, Duration::from_secs(1)).arrivals;
        arrivals.arrived.store(1, Ordering::Relaxed);
        assert!(!arrivals.are_over());
        arrivals.arrived.store(2, Ordering::Relaxed);
        assert!(arrivals.are_over());
        let stopped = Channel::new(2, Duration::from_secs(1)).arrivals;
        stopped.stop();
        assert!(stopped.are_over());
    }
}

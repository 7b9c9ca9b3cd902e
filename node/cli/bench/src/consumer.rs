//! Connections that subscribe, finish what they receive, and count it.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail};
use clap::ValueEnum;

use super::{
    body::Stamp,
    clock,
    dialect::Protocol,
    join_all,
    latency::Latencies,
    nsq::Subscriber,
    pull_consumer::PullConsumer,
    socket::{Received, Socket},
    subscription::{Delivery, Subscription},
    tally::Tally,
};

/// How long a consumer waits for the server to close the connection.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// A protocol to consume by.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum ConsumerProtocol {
    /// SUB and FIN, to bruit or nsqd.
    Nsq,
    /// A durable pull consumer of a JetStream work-queue stream, with an ack for each message.
    Nats,
}

impl From<ConsumerProtocol> for Protocol {
    fn from(protocol: ConsumerProtocol) -> Self {
        match protocol {
            ConsumerProtocol::Nsq => Self::Nsq,
            ConsumerProtocol::Nats => Self::Nats,
        }
    }
}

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
    subscription: Box<dyn Subscription>,
    tally: Tally,
    /// Commands to send with the next write.
    out: Vec<u8>,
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
        protocol: ConsumerProtocol,
        (topic, channel): (&str, &str),
        rdy: u64,
        run: Option<u32>,
    ) -> Result<()> {
        let (mut socket, arrivals) = (Socket::connect(address)?, Arc::clone(&self.arrivals));
        let subscription: Box<dyn Subscription> = match protocol {
            ConsumerProtocol::Nsq => Box::new(Subscriber::open(&mut socket, topic, channel, rdy)?),
            ConsumerProtocol::Nats => Box::new(PullConsumer::open(&mut socket, topic, channel, rdy)?),
        };
        let tally = Tally::new(run, if arrivals.expected == u64::MAX { 0 } else { arrivals.expected });
        self.consumers.push(Consumer { socket, arrivals, subscription, tally, out: Vec::new() });
        Ok(())
    }
}

impl Consumer {
    /// Receive and finish messages until all of the channel's messages have arrived or no more arrive, and leave
    /// once the server has every ack.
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
        self.subscription.start(&mut self.out);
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

    /// Take every whole frame out of the inbox, and return the number of new messages. Their acks are left in
    /// `out`, for a single write.
    fn take(&mut self, at: Instant, seen: &mut impl FnMut(&Stamp, Instant)) -> Result<u64> {
        let mut new = 0;
        let mut record = |Delivery { id, attempts, body }: Delivery<'_>| {
            if let Some(stamp) = self.tally.record(id, attempts, body) {
                new += 1;
                seen(&stamp, at);
            }
        };
        let consumed = self.subscription.take(self.socket.unread(), &mut self.out, &mut record)?;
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
    /// connection. Every ack has then reached the server, though JetStream may still be applying them.
    fn leave(&mut self, seen: &mut impl FnMut(&Stamp, Instant)) -> Result<()> {
        self.subscription.stop(&mut self.out);
        self.flush()?;
        let deadline = clock::now() + CLOSE_TIMEOUT;
        while !self.subscription.has_stopped() {
            match self.socket.receive()? {
                Received::Closed => bail!("the server closed the connection too early"),
                Received::Bytes => self.take(clock::now(), seen).map(drop)?,
                Received::Nothing if clock::now() > deadline => bail!("the server did not confirm the end"),
                Received::Nothing => {}
            }
            self.flush()?;
        }
        self.socket.finish_sending()?;
        while clock::now() < deadline && self.socket.receive()? != Received::Closed {}
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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

//! Connections that publish, either as fast as acknowledgements arrive or on a schedule.

use std::{
    collections::VecDeque,
    io::{self, Write},
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    time::{Duration, Instant},
};

use anyhow::{Result, bail, ensure};
use clap::Args;
use parking_lot::Mutex;

use super::{
    body::{Stamp, blank},
    clock,
    dialect::{Dialect, Protocol, Template},
    join_all,
    latency::Latencies,
    pace::Schedule,
    socket::{Received, Socket},
};

/// A server that sends no acknowledgement for this long hangs.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(60);

/// Shortest time between two wake-ups of a paced connection; commands that are due by then go out together. A
/// wake-up costs some 10 µs of CPU, so 20,000 of them a second would leave little of a core to the server.
const WAKE_INTERVAL_MIN: Duration = Duration::from_micros(100);

/// What is published, and how.
#[derive(Debug, Clone, Args)]
pub(super) struct PublishArgs {
    /// Size of a message's body, 32 bytes or more
    #[arg(long, default_value = "200", value_name = "SIZE", value_parser = crate::size)]
    pub(super) size: usize,
    /// Connections that publish, each on a thread of its own
    #[arg(long, default_value_t = 2, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=4096))]
    pub(super) connections: u32,
    /// Messages in a command: 1 publishes by PUB, more by MPUB
    #[arg(long, default_value_t = 1, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub(super) batch: u32,
    /// Commands that each connection sends before it waits for a response
    #[arg(long, default_value_t = 100, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub(super) pipeline: u32,
    /// Sends each command by a system call of its own, as most client libraries do, instead of as many at once
    /// as the pipeline has room for
    #[arg(long)]
    pub(super) write_each: bool,
    /// Publishes inside of TLS (NSQ's protocol without --rate only); takes any certificate
    #[arg(long)]
    pub(super) tls: bool,
}

/// When commands are sent.
#[derive(Debug, Clone, Copy)]
pub(super) enum Pace {
    /// As fast as acknowledgements arrive.
    Pipelined,
    /// As fast as acknowledgements arrive until this time, however many messages that makes.
    Until(Instant),
    /// So many messages a second from `start` on, however slow the server is. Acknowledgements are read only every
    /// `answer_pause`, which saves CPU if they are not timed.
    Scheduled { rate: u64, start: Instant, answer_pause: Duration },
}

/// A connection that publishes.
pub(super) struct Publisher {
    socket: Socket,
    dialect: Box<dyn Dialect>,
    template: Template,
    pipeline: u64,
    send_at_once: u64,
    /// The identity of the next message.
    next: Stamp,
}

/// What a connection has published.
#[derive(Debug, Clone)]
pub(super) struct Published {
    /// Acknowledged messages, which are all messages sent.
    pub(super) messages: u64,
    /// From each command to its acknowledgement; in a paced run, from the command's due time.
    pub(super) latencies: Latencies,
    /// From due time to sending: the generator's own share of a paced run's latencies.
    pub(super) lateness: Latencies,
    /// When the last acknowledgement arrived.
    pub(super) last: Instant,
}

impl PublishArgs {
    /// Open the connections.
    ///
    /// # Errors
    /// The server cannot be reached, or refuses.
    pub(super) fn open(
        &self,
        address: &str,
        protocol: Protocol,
        topic: &str,
        run: u32,
    ) -> Result<Vec<Publisher>> {
        ensure!(!self.tls || protocol == Protocol::Nsq, "--tls is for --protocol nsq only");
        (0..self.connections)
            .map(|publisher| {
                let mut socket = Socket::connect(address)?;
                let mut dialect = protocol.dialect(topic, self.tls);
                dialect.open(&mut socket)?;
                if publisher == 0 {
                    dialect.create(&mut socket)?;
                }
                let command = dialect.command(&blank(self.size), self.batch as usize)?;
                let template = Template::new(command, self.pipeline as usize)?;
                let send_at_once = if self.write_each { 1 } else { template.slots() as u64 };
                let next = Stamp { run, publisher, sequence: 0, intended_ns: 0 };
                Ok(Publisher {
                    socket,
                    dialect,
                    template,
                    pipeline: self.pipeline.into(),
                    send_at_once,
                    next,
                })
            })
            .collect()
    }

    /// Publish `messages`, with a thread for each of the `publishers`.
    ///
    /// # Errors
    /// The server refuses a message, hangs, or closes a connection.
    pub(super) fn run(&self, publishers: Vec<Publisher>, messages: u64, pace: Pace) -> Result<Published> {
        let (batch, connections) = (self.batch.into(), self.connections.into());
        let publish = move |(publisher, commands): (Publisher, u64)| match pace {
            Pace::Pipelined => publisher.publish(commands, None),
            Pace::Until(end) => publisher.publish(u64::MAX, Some(end)),
            Pace::Scheduled { rate, start, answer_pause } => {
                let connection = publisher.next.publisher.into();
                let schedule = Schedule { rate, batch, connections, connection };
                let (sent, failed) = Default::default();
                publisher.publish_paced(&Paced { schedule, commands, start, answer_pause, sent, failed })
            }
        };
        let shares = publishers.into_iter().zip(self.shares(messages));
        std::thread::scope(|scope| {
            join_all(shares.map(|share| scope.spawn(move || publish(share))).collect()).map(Published::total)
        })
    }

    /// How many commands each connection sends, so that together they publish at least `messages`.
    pub(super) fn shares(&self, messages: u64) -> Vec<u64> {
        let commands = messages.div_ceil(self.batch.into());
        let connections = u64::from(self.connections);
        (0..connections).map(|i| commands / connections + u64::from(i < commands % connections)).collect()
    }
}

impl Publisher {
    /// Publish `commands` with a full pipeline, but none after `end`.
    fn publish(mut self, commands: u64, end: Option<Instant>) -> Result<Published> {
        let mut published = Published::new();
        let mut in_flight: VecDeque<(Instant, u64)> = VecDeque::new();
        let (mut sent, mut unanswered) = (0, 0);
        loop {
            let wanted = if end.is_some_and(|end| clock::now() >= end) { 0 } else { commands - sent };
            let mut room = wanted.min(self.pipeline - unanswered);
            while room > 0 {
                let count = room.min(self.send_at_once);
                in_flight.push_back((clock::now(), count));
                stamp(&mut self.template, &mut self.next, count, |_| 0);
                self.socket.send(self.template.commands(count as usize))?;
                (sent, unanswered, room) = (sent + count, unanswered + count, room - count);
            }
            if unanswered == 0 {
                published.messages = sent * self.template.batch();
                return Ok(published);
            }
            let acknowledged = receive(&mut self.socket, &mut *self.dialect, || true, Socket::send)?;
            published.last = clock::now();
            ensure!(acknowledged <= unanswered, "the server acknowledged more than was sent");
            unanswered -= acknowledged;
            settle(&mut in_flight, acknowledged, published.last, &mut published.latencies);
        }
    }

    /// Send on another thread, and receive on this one.
    fn publish_paced(self, paced: &Paced) -> Result<Published> {
        let Self { mut socket, mut dialect, mut template, mut next, .. } = self;
        let (sender, messages) = (Mutex::new(socket.sender()?), paced.commands * template.batch());
        let send = |bytes: &[u8]| sender.lock().write_all(bytes);
        std::thread::scope(|scope| {
            let pacing = scope.spawn(|| paced.send(&mut template, &mut next, &send));
            let published = paced.receive(&mut socket, dialect.as_mut(), &send);
            let published = published.inspect_err(|_| paced.failed.store(true, Ordering::Relaxed))?;
            Ok(Published { messages, lateness: join_all(vec![pacing])?.remove(0), ..published })
        })
    }

    /// Return how many messages the server holds, if the protocol can tell.
    ///
    /// # Errors
    /// The server refuses, or closes the connection.
    pub(super) fn held(&mut self) -> Result<Option<u64>> {
        self.dialect.held(&mut self.socket)
    }
}

/// Wait for acknowledgements, and return their number. Silence is an error only if `is_owed`. Heartbeats are answered by
/// `send`.
fn receive(
    socket: &mut Socket,
    dialect: &mut dyn Dialect,
    is_owed: impl Fn() -> bool,
    send: impl Fn(&mut Socket, &[u8]) -> io::Result<()>,
) -> Result<u64> {
    let mut since = clock::now();
    loop {
        match socket.receive()? {
            Received::Closed => bail!("the server closed the connection before it had acknowledged all"),
            Received::Nothing if !is_owed() => since = clock::now(),
            Received::Nothing => ensure!(
                clock::now() - since < ANSWER_TIMEOUT,
                "no response for {} s with commands in flight",
                ANSWER_TIMEOUT.as_secs()
            ),
            Received::Bytes => {
                let mut owed = Vec::new();
                let replies = dialect.replies(socket.unread(), &mut owed)?;
                socket.consume(replies.consumed);
                if !owed.is_empty() {
                    send(socket, &owed)?;
                }
                if replies.acknowledged > 0 {
                    return Ok(replies.acknowledged);
                }
            }
        }
    }
}

impl Published {
    fn new() -> Self {
        Self { messages: 0, latencies: Latencies::new(), lateness: Latencies::new(), last: clock::now() }
    }

    /// Add up what several connections have published.
    fn total(all: Vec<Self>) -> Self {
        let mut total = Self::new();
        total.last = all.iter().map(|published| published.last).max().unwrap_or(total.last);
        for published in all {
            total.messages += published.messages;
            total.latencies.merge(&published.latencies);
            total.lateness.merge(&published.lateness);
        }
        total
    }
}

/// What the sending and the receiving thread of a paced connection share.
struct Paced {
    schedule: Schedule,
    commands: u64,
    start: Instant,
    answer_pause: Duration,
    sent: AtomicU64,
    failed: AtomicBool,
}

/// Writes to the connection, from either thread.
type Sender<'a> = &'a dyn Fn(&[u8]) -> io::Result<()>;

impl Paced {
    fn send(&self, template: &mut Template, next: &mut Stamp, send: Sender<'_>) -> Result<Latencies> {
        clock::sharpen_sleep();
        // With a shorter interval between commands, spinning would take a whole core from the server.
        let exact = self.schedule.interval() >= Duration::from_micros(500);
        let mut lateness = Latencies::new();
        let mut index = 0;
        let mut earliest = self.start;
        while index < self.commands && !self.failed.load(Ordering::Relaxed) {
            clock::sleep_until(earliest.max(self.start + self.schedule.due_at(index)), exact);
            let now = clock::now();
            earliest = now + WAKE_INTERVAL_MIN;
            let elapsed = now.saturating_duration_since(self.start);
            let due = self.schedule.due_by(elapsed).min(self.commands).max(index + 1);
            let count = (due - index).min(template.slots() as u64);
            let due_at = |i: u64| self.schedule.due_at(index + i);
            stamp(template, next, count, |i| due_at(i).as_nanos() as u64);
            (0..count).for_each(|i| lateness.record(elapsed.saturating_sub(due_at(i)), 1));
            // Update the count before sending: the acknowledgement must not overtake it.
            self.sent.store(index + count, Ordering::Release);
            send(template.commands(count as usize))?;
            index += count;
        }
        Ok(lateness)
    }

    fn receive(&self, socket: &mut Socket, dialect: &mut dyn Dialect, send: Sender<'_>) -> Result<Published> {
        let (mut published, mut acknowledged) = (Published::new(), 0);
        let sent = || self.sent.load(Ordering::Acquire);
        while acknowledged < self.commands {
            let until =
                acknowledged + receive(socket, dialect, || sent() > acknowledged, |_, bytes| send(bytes))?;
            published.last = clock::now();
            ensure!(until <= sent(), "the server acknowledged more than was sent");
            let elapsed = published.last.saturating_duration_since(self.start);
            for index in acknowledged..until {
                published.latencies.record(elapsed.saturating_sub(self.schedule.due_at(index)), 1);
            }
            acknowledged = until;
            clock::sleep_until(published.last + self.answer_pause, false);
        }
        Ok(published)
    }
}

/// Stamp the first `commands` prepared commands. `intended_ns` gives the due time of each.
fn stamp(template: &mut Template, next: &mut Stamp, commands: u64, intended_ns: impl Fn(u64) -> u64) {
    for slot in 0..commands {
        next.intended_ns = intended_ns(slot);
        for body in template.bodies(slot as usize) {
            next.put(body);
            next.sequence += 1;
        }
    }
}

/// Record the latencies of the `acknowledged` oldest commands.
fn settle(
    in_flight: &mut VecDeque<(Instant, u64)>,
    mut acknowledged: u64,
    at: Instant,
    latencies: &mut Latencies,
) {
    while let Some((sent_at, count)) = in_flight.front_mut() {
        let settled = acknowledged.min(*count);
        if settled == 0 {
            return;
        }
        latencies.record(at.saturating_duration_since(*sent_at), settled);
        acknowledged -= settled;
        *count -= settled;
        if *count == 0 {
            in_flight.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_are_whole_commands_and_add_up() {
        let args =
            PublishArgs { size: 200, connections: 3, batch: 100, pipeline: 1, write_each: false, tls: false };
        assert_eq!(args.shares(1000), [4, 3, 3]);
        assert_eq!(args.shares(1001), [4, 4, 3]);
        assert_eq!(args.shares(0), [0, 0, 0]);
    }

    #[test]
    fn an_acknowledgement_settles_the_oldest_commands_first() {
        let (early, late) = (clock::now(), clock::now() + Duration::from_millis(1));
        let mut in_flight = VecDeque::from([(early, 3), (late, 2)]);
        let mut latencies = Latencies::new();
        settle(&mut in_flight, 4, late + Duration::from_millis(1), &mut latencies);
        assert_eq!(in_flight, [(late, 1)]);
        let summary = latencies.summary().unwrap();
        assert_eq!(summary.count, 4);
        assert!(summary.max_us >= 1990.0 && summary.p50_us >= 1990.0, "{summary:?}");
    }
}
